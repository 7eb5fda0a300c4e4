//! The events of a run, as plain data. The simulator computes a hash of them, compares them between processes, and draws them.

use std::borrow::Cow;
use std::fmt;

use serde::{Deserialize, Serialize};

/// One event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// Time of the event, in nanoseconds of true time since the start of the run.
    pub at_nanos: u64,
    /// The event itself.
    pub what: What,
    /// Additional text, such as a command, a reply or an error. May be empty. This text can be long, so it is not part of the run's hash.
    pub detail: String,
}

/// The kinds of events. Nodes have the numbers 1, 2, …, clients have numbers above 100.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum What {
    /// A fault was inflicted, or ended.
    Fault {
        /// Its kind.
        kind: Cow<'static, str>,
        /// The affected nodes.
        nodes: Vec<u64>,
    },
    /// A run of a node began or ended.
    Life {
        /// The node.
        node: u64,
        /// The number of this run of the node. The first run is number 1.
        life: u64,
        /// The change.
        turn: Turn,
    },
    /// The status of a node has changed.
    Seen {
        /// The node.
        node: u64,
        /// `leader`, `candidate`, `follower` or `learner`.
        role: Cow<'static, str>,
        /// Its term.
        term: u64,
        /// The highest log index that the node knows to be committed.
        committed: u64,
        /// The highest log index that the node has applied.
        applied: u64,
    },
    /// A message went over a link.
    Message {
        /// The sender.
        from: u64,
        /// The receiver.
        to: u64,
        /// Its kind, such as `append`, `append reply`, `vote`.
        kind: Cow<'static, str>,
        /// Its size.
        bytes: u64,
        /// Its arrival time, in nanoseconds since the start of the run. `None` if the message is lost.
        arrives_nanos: Option<u64>,
    },
    /// A disk has finished a sync.
    Sync {
        /// The node.
        node: u64,
        /// The duration, in nanoseconds.
        lasts_nanos: u64,
    },
    /// A replica applied the command at a log index.
    Applied {
        /// The node.
        node: u64,
        /// The number of this run of the node.
        life: u64,
        /// The log index.
        index: u64,
        /// The digest of the state after this command.
        digest: u64,
    },
    /// A primary executed a request.
    Executed {
        /// The node.
        node: u64,
        /// The number of this run of the node.
        life: u64,
        /// The term.
        term: u64,
    },
    /// A replica restored a snapshot.
    Restored {
        /// The node.
        node: u64,
        /// The number of this run of the node.
        life: u64,
        /// The snapshot's log index.
        index: u64,
        /// The digest of the restored state.
        digest: u64,
    },
    /// A client began an operation, or got its result. Both events of an operation have the same `number`.
    Operation {
        /// The client.
        client: u64,
        /// The operation's number within the run.
        number: u64,
        /// The kind of operation, such as `propose` or `read linearizable`.
        kind: Cow<'static, str>,
        /// The progress of the operation.
        stage: Stage,
    },
    /// A subscriber got a record or a state, or was told that its next record is purged.
    Followed {
        /// The subscriber.
        subscriber: u64,
        /// `record`, `state` or `purged`.
        kind: Cow<'static, str>,
        /// The log index.
        index: u64,
    },
    /// An invariant was broken.
    Violation {
        /// The name of the invariant.
        invariant: Cow<'static, str>,
        /// The nodes that broke the invariant, if they are known.
        nodes: Vec<u64>,
    },
}

/// A change in the life of a node, such as its start or its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Turn {
    /// The node starts.
    Starts,
    /// The node has opened its data, and now serves.
    Serves,
    /// The node was killed, was shut down, or lost power.
    Killed,
    /// The node stopped by itself.
    Stopped,
    /// The node refused to start.
    Refused,
}

/// The progress of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Stage {
    /// It begins.
    Begins,
    /// The operation succeeded at this log index.
    Succeeded(u64),
    /// This attempt certainly failed.
    Failed,
    /// The outcome is unknown.
    Unknown,
}

/// Formats one line of a trace: the time in seconds, the event and its detail. All numbers are decimal, except for digests.
impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Event { at_nanos, what, detail } = self;
        write!(f, "{:>4}.{:09} ", at_nanos / 1_000_000_000, at_nanos % 1_000_000_000)?;
        match what {
            What::Applied { node, life, index, digest } => {
                write!(f, "Applied {{ node: {node}, life: {life}, index: {index}, digest: {digest:016x} }}")?;
            }
            What::Restored { node, life, index, digest } => {
                write!(
                    f,
                    "Restored {{ node: {node}, life: {life}, index: {index}, digest: {digest:016x} }}"
                )?;
            }
            what => write!(f, "{what:?}")?,
        }
        if detail.is_empty() { Ok(()) } else { write!(f, " {detail}") }
    }
}
