//! The state machine of the group `lovebird.sources`. Only a cluster with a source has this group.
//!
//! **These types are a data format.** Rename nothing. Version 2 adds the reset that leaves the rows of a table in place.

use std::collections::BTreeMap;
use std::time::SystemTime;

use bytes::Bytes;
use lovebird_core::client::Client;
use lovebird_core::format::codec::Encoding;
use lovebird_core::format::identity::NodeId;
use lovebird_core::ports::transport::Read;
use lovebird_core::service::context::Context;
use lovebird_core::service::state_machine::StateMachine;
use serde::{Deserialize, Serialize};

use crate::Mode;
use crate::delivery::place::Place;
use crate::streams::time::nanos_of;

/// The name of the group.
pub const SOURCES_NAME: &str = "lovebird.sources";

/// Encoded commands in their order, each with the number of its group.
pub(super) type Commands = Vec<(u32, Bytes)>;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Staging(BTreeMap<String, Entry>);

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(super) target: String,
    /// Where the last worker has started.
    pub(super) node: Option<NodeId>,
    pub(super) mode: Mode,
    /// The random id of the last order.
    pub(super) last_order: u64,
    /// A reset has yet to release the outside system.
    pub(super) must_reset: bool,
    /// The target has not heard of the last reset yet.
    pub(super) must_announce: bool,
    /// During a reset into a table: the last log index that each of its groups had before the new copy.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) stale_through: Vec<u64>,
    /// The connector's position after `batch`.
    pub(super) position: Option<Bytes>,
    pub(super) batch: Batch,
    pub(super) condition: Condition,
    pub(super) last_error: Option<String>,
    /// The cluster has the changes up to this time, in nanoseconds since the Unix epoch.
    pub(super) as_of_ns: u64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Batch {
    /// It grows with each batch. In the target's cursors, it stands where a link has its source's log index.
    pub(super) number: u64,
    /// The number of the source's commands that the target had before this batch.
    pub(super) earlier: u64,
    pub(super) count: u64,
    /// The number of the target's groups at the time of staging.
    pub(super) groups: u32,
    /// [`Commands`] in bincode.
    pub(super) commands: Bytes,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Condition {
    #[default]
    Reading,
    /// The outside system has nothing new.
    Idle,
    Failing,
    Lost,
}

/// What a worker believes to be stored. Its command counts only if that is true.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Expected {
    last_order: u64,
    batch: u64,
}

/// What a batch does to the position.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Advance {
    Stay,
    To {
        position: Bytes,
        time_ns: Option<u64>,
        is_idle: bool,
    },
    /// The outside system is released, for a reset or a removal.
    ToBeginning,
    /// The position stays, and the batch tells the target of a reset.
    Announce,
    /// Like `Announce`, for a table that keeps its rows.
    MarkStale {
        through: Vec<u64>,
    },
    /// The position stays, and the table has no stale rows left.
    Swept,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Order {
    Pause,
    Resume,
    Reset,
    Remove,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Change {
    /// A worker starts. This creates the source if it is new.
    Claim {
        node: NodeId,
        target: String,
    },
    Stage {
        expected: Expected,
        batch: Batch,
        advance: Advance,
    },
    Report {
        expected: Expected,
        condition: Condition,
        error: Option<String>,
    },
    /// `id` is random, and makes the order safe to repeat.
    Order {
        id: u64,
        order: Order,
    },
    /// The connector asks for a reset. Unlike an order, this cannot undo a removal that the worker has not seen.
    CopyAgain {
        expected: Expected,
        cause: String,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Refusal {
    Unknown,
    /// Another worker or an operator was faster.
    Overtaken,
    Removed,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Query {
    /// All entries, without their commands.
    Summaries,
    Whole(String),
}

impl Advance {
    /// The advance for a first part of this batch.
    pub(super) fn only_to(&self, position: Bytes) -> Advance {
        let time_ns = if let Advance::To { time_ns, .. } = self { *time_ns } else { None };
        Advance::To { position, time_ns, is_idle: false }
    }
}

impl Entry {
    pub(super) fn expected(&self) -> Expected {
        Expected { last_order: self.last_order, batch: self.batch.number }
    }

    /// A worker also calls this on its own copy.
    pub(super) fn change(&mut self, change: Change, now: SystemTime) -> Result<(), Refusal> {
        if self.condition == Condition::Idle || self.node.is_none() {
            self.as_of_ns = nanos_of(now);
        }
        match change {
            Change::Stage { expected, .. }
            | Change::Report { expected, .. }
            | Change::CopyAgain { expected, .. }
                if expected != self.expected() =>
            {
                return Err(Refusal::Overtaken);
            }
            Change::Claim { node, target } => {
                self.node = Some(node);
                self.target = target;
            }
            Change::Stage { batch, advance, .. } => self.stage(batch, advance, now),
            Change::Report { condition, error, .. } => {
                self.condition = condition;
                self.last_error = error.or(self.last_error.take());
            }
            Change::CopyAgain { cause, .. } => {
                self.must_reset = true;
                self.condition = Condition::Reading;
                self.last_error = Some(cause);
            }
            Change::Order { id, .. } if id == self.last_order => {}
            Change::Order { id, order } => {
                self.obey(order)?;
                self.last_order = id;
            }
        }
        Ok(())
    }

    fn stage(&mut self, batch: Batch, advance: Advance, now: SystemTime) {
        self.batch = batch;
        self.condition = Condition::Reading;
        match advance {
            Advance::Stay => {}
            Advance::To { position, time_ns, is_idle } => {
                if is_idle {
                    self.condition = Condition::Idle;
                }
                self.position = Some(position);
                self.as_of_ns = time_ns.unwrap_or(nanos_of(now));
            }
            Advance::ToBeginning => {
                self.position = None;
                self.must_announce |= self.must_reset;
                self.must_reset = false;
            }
            Advance::Announce => {
                self.must_announce = false;
                self.stale_through.clear();
            }
            Advance::MarkStale { through } => {
                self.must_announce = false;
                self.stale_through = through;
            }
            Advance::Swept => self.stale_through.clear(),
        }
    }

    fn obey(&mut self, order: Order) -> Result<(), Refusal> {
        self.mode = match (order, self.mode) {
            (Order::Remove, _) => Mode::Removed,
            (Order::Pause | Order::Resume, Mode::Removed) => return Err(Refusal::Removed),
            (Order::Pause, _) | (Order::Reset, Mode::Paused) => Mode::Paused,
            (Order::Resume | Order::Reset, _) => Mode::Running,
        };
        self.must_reset |= matches!(order, Order::Reset);
        if self.condition != Condition::Lost || matches!(order, Order::Reset | Order::Remove) {
            self.condition = Condition::Reading;
        }
        Ok(())
    }
}

impl StateMachine for Staging {
    /// The name of the source, and the change.
    type Command = (String, Change);
    type Reply = Result<(), Refusal>;
    type Query = Query;
    type Answer = BTreeMap<String, Entry>;
    type Snapshot = Staging;

    const ENCODING: Encoding = Encoding::SelfDescribing;
    const VERSION: u32 = 2;

    fn version_needed((_, change): &Self::Command) -> u32 {
        match change {
            Change::Stage { advance: Advance::MarkStale { .. } | Advance::Swept, .. }
            | Change::CopyAgain { .. } => 2,
            _ => 1,
        }
    }

    fn apply(&mut self, context: &Context, (name, change): Self::Command) -> Self::Reply {
        let entry = match change {
            Change::Claim { .. } => self.0.entry(name).or_default(),
            _ => self.0.get_mut(&name).ok_or(Refusal::Unknown)?,
        };
        entry.change(change, context.time())
    }

    fn query(&self, _: &Context, query: Query) -> Self::Answer {
        let mut entries = self.0.clone();
        match query {
            Query::Summaries => entries.values_mut().for_each(|entry| entry.batch.commands.clear()),
            Query::Whole(wanted) => entries.retain(|name, _| *name == wanted),
        }
        entries
    }

    fn snapshot(&self, _: u32) -> Staging {
        self.clone()
    }

    fn restore(&mut self, _: u32, staging: Staging) {
        *self = staging;
    }
}

/// Each change is safe to repeat. So the client needs no session, whose upkeep would wake the group.
pub(super) async fn client(place: &Place) -> Result<Client<Staging>, String> {
    place.ids(SOURCES_NAME).ok_or("it starts when the programs of all nodes have a source")?;
    Ok(place.groups(SOURCES_NAME).await?.client(0)?.retyped().without_session())
}

/// The error is a sentence.
pub(super) async fn ask(place: &Place, query: Query, read: Read) -> Result<BTreeMap<String, Entry>, String> {
    let answered = client(place).await?.query(query, read).await;
    Ok(answered.map_err(|error| format!("{SOURCES_NAME}: {error}"))?.answer)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: SystemTime = SystemTime::UNIX_EPOCH;

    fn next_batch(entry: &Entry, position: &'static str) -> Change {
        Change::Stage {
            expected: entry.expected(),
            batch: Batch { number: entry.batch.number + 1, ..Batch::default() },
            advance: Advance::To { position: position.into(), time_ns: None, is_idle: false },
        }
    }

    #[test]
    fn of_two_workers_only_the_first_stages_and_reports() {
        let mut entry = Entry::default();
        let late_batch = next_batch(&entry, "late");
        let late_report =
            Change::Report { expected: entry.expected(), condition: Condition::Lost, error: None };
        entry.change(next_batch(&entry, "first"), NOW).unwrap();
        assert_eq!(entry.change(late_batch, NOW), Err(Refusal::Overtaken));
        assert_eq!(entry.change(late_report, NOW), Err(Refusal::Overtaken));
        assert_eq!((entry.position.unwrap(), entry.condition), ("first".into(), Condition::Reading));
    }

    #[test]
    fn a_snapshot_names_the_stale_rows_only_during_a_reset() {
        let has_marks = |entry: &Entry| {
            let bytes = lovebird_core::format::codec::to_cbor(entry).unwrap();
            String::from_utf8_lossy(&bytes).contains("stale_through")
        };
        let mut entry = Entry::default();
        assert!(!has_marks(&entry), "the states of old and new nodes would differ");
        entry.stage(Batch::default(), Advance::MarkStale { through: vec![0] }, NOW);
        assert!(has_marks(&entry));
    }

    #[test]
    fn a_late_request_for_a_copy_does_not_follow_a_removal() {
        let mut entry = Entry::default();
        let late = Change::CopyAgain { expected: entry.expected(), cause: String::new() };
        entry.change(Change::Order { id: 7, order: Order::Remove }, NOW).unwrap();
        assert_eq!(entry.change(late, NOW), Err(Refusal::Overtaken));
    }

    #[test]
    fn an_order_ends_the_batch_in_progress_and_counts_once() {
        let mut entry = Entry::default();
        let in_progress = next_batch(&entry, "old");
        let reset = Change::Order { id: 7, order: Order::Reset };
        entry.change(reset.clone(), NOW).unwrap();
        assert_eq!(entry.change(in_progress, NOW), Err(Refusal::Overtaken));
        entry.stage(Batch::default(), Advance::ToBeginning, NOW);
        entry.change(reset, NOW).unwrap();
        assert!(!entry.must_reset);
    }
}
