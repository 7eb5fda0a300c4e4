//! Checks the commands that clients send, and the results that they get.

use std::time::Duration;

use bytes::Bytes;
use lovebird_core::error::ProposeError;

use super::{Checker, Invariant, Seen};
use crate::service::Name;
use crate::trace::{Stage, What};

/// All client handles that share one session. The client sends the commands of these handles in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Line {
    /// A unique number.
    pub number: u64,
    /// Whether the shared session may expire during the run.
    pub lapses: bool,
}

/// The way in which a command is proposed. Each way has its own guarantees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    /// The command is proposed in the session of this [`Line`]. The command is applied once and in order. The client retries until its
    /// timeout.
    Session(Line),
    /// The command has a key. Such a command is applied once, even if several clients propose it several times.
    Key {
        /// Whether keys may expire during the run.
        lapses: bool,
    },
    /// The command has no session and no key. Simulated clients never retry such a command, so it is applied at most once.
    Alone,
}

/// The time for which a caller waited for a result, and the caller's timeout.
#[derive(Clone, Copy, Debug)]
pub struct Wait {
    /// Time for which the caller waited.
    pub waited: Duration,
    /// The timeout.
    pub patience: Duration,
}

/// A caller's result: the log index and the reply, or an error.
pub(crate) type Result = std::result::Result<(u64, Bytes), ProposeError>;

/// A command that a client has sent.
#[derive(Clone, Debug)]
pub(super) struct Sent {
    pub(super) way: Way,
    /// Position of this command among all commands, in the order in which the clients sent them.
    pub(super) place: u64,
    operation: u64,
    /// Time when the command was first sent, in nanoseconds since the start of the run.
    pub(super) at_nanos: u64,
    /// The highest log index that any client had seen before this command was sent.
    floor: u64,
    /// The log index and the reply, if the command was acknowledged.
    pub(super) acknowledged: Option<(u64, Bytes)>,
    /// Whether the result is unknown: the command may be in the log or not.
    pub(super) doubtful: bool,
    /// Whether the client was told that the command is not committed.
    pub(super) refused: bool,
    /// Only set if the client was told that its session has expired. The value is the number of commands that all clients had sent before
    /// the client was told.
    pub(super) expired: Option<u64>,
}

impl Seen {
    fn acknowledged(&mut self, name: Name, sent: &mut Sent, told: &(u64, Bytes)) {
        let index = told.0;
        if let Some(first) = &sent.acknowledged {
            self.tally.repeated += 1;
            if first != told {
                let sentence = format!(
                    "{name:?} was acknowledged with log index {index} and {}, but earlier with {} and {}",
                    (self.shown.reply)(&told.1),
                    first.0,
                    (self.shown.reply)(&first.1)
                );
                self.broken(Invariant::Once, Vec::new(), sentence);
            }
            return;
        }
        let floor = sent.floor;
        self.demand(index > floor, Invariant::Linearizable, || {
            format!(
                "{name:?} got log index {index}, but a client had seen log index {floor} before it was sent"
            )
        });
        sent.acknowledged = Some(told.clone());
        self.tally.acknowledged += 1;
        self.note_index(index);
    }

    /// Checks that a caller with a session or a key got no error before its timeout. Before this timeout, the client must retry.
    fn check_timeout(&mut self, name: Name, way: Way, wait: Wait, error: &ProposeError) {
        self.demand(way == Way::Alone || wait.waited >= wait.patience, Invariant::Patience, || {
            let Wait { waited, patience } = wait;
            format!(
                "the caller of {name:?} got an error after {waited:?}, before its timeout of {patience:?}: {error}"
            )
        });
    }

    fn failed(&mut self, name: Name, sent: &mut Sent, wait: Wait, error: &ProposeError) -> Stage {
        let way = sent.way;
        match error {
            ProposeError::NotCommitted { .. } => {
                self.check_timeout(name, way, wait, error);
                self.tally.not_committed += 1;
                sent.refused = true;
                // The result of an earlier attempt may be unknown. If the command has a key, the earlier attempt may still be committed. If
                // the command has no key, this error means that no attempt is committed.
                sent.doubtful &= matches!(way, Way::Key { .. });
                return Stage::Failed;
            }
            ProposeError::Unknown { .. } => {
                self.check_timeout(name, way, wait, error);
                lovebird_core::sometimes!("a caller is told that nobody knows");
                self.tally.unknown += 1;
                sent.doubtful = true;
            }
            ProposeError::Expired { .. } => {
                self.tally.expired += 1;
                sent.doubtful = true;
                sent.expired = Some(self.commands_sent);
                let lapses = match way {
                    Way::Session(line) => line.lapses,
                    Way::Key { lapses } => lapses,
                    Way::Alone => false,
                };
                self.demand(lapses, Invariant::Once, || {
                    format!("the session of {name:?} was reported as expired too early")
                });
            }
            ProposeError::ReplyGone { .. } | ProposeError::Codec { .. } => {
                self.broken(
                    Invariant::Once,
                    Vec::new(),
                    format!("the caller of {name:?} got an impossible error: {error}"),
                );
            }
        }
        Stage::Unknown
    }

    /// Records the start of a client's operation. Returns the number of the operation.
    pub(super) fn operation(
        &mut self,
        client: u64,
        kind: &'static str,
        detail: impl FnOnce() -> String,
    ) -> u64 {
        self.operations += 1;
        let number = self.operations;
        let what = What::Operation { client, number, kind: kind.into(), stage: Stage::Begins };
        self.note(what, |_| detail());
        number
    }

    pub(super) fn operated(
        &mut self,
        client: u64,
        number: u64,
        stage: Stage,
        detail: impl FnOnce(&Seen) -> String,
    ) {
        self.note(What::Operation { client, number, kind: "".into(), stage }, detail);
    }
}

impl Checker {
    /// Creates the [`Line`] of a new client handle.
    pub fn line(&self, lapses: bool) -> Line {
        let mut seen = self.seen();
        seen.lines += 1;
        Line { number: seen.lines, lapses }
    }

    /// Records that a client sends a command. After the error "not committed", a client may send the command again. Then the client calls
    /// this function again.
    pub fn sent(&self, name: Name, way: Way, detail: impl FnOnce() -> String) {
        let mut seen = self.seen();
        let kind = match way {
            Way::Session(_) => "propose",
            Way::Key { .. } => "propose under a key",
            Way::Alone => "propose without a session",
        };
        let operation = seen.operation(name.client, kind, detail);
        seen.commands_sent += 1;
        let at_nanos = seen.commands.get(&name).map_or_else(|| seen.now_nanos(), |sent| sent.at_nanos);
        let sent = Sent {
            way,
            place: seen.commands_sent,
            operation,
            at_nanos,
            floor: seen.highest_told,
            acknowledged: None,
            doubtful: false,
            refused: false,
            expired: None,
        };
        seen.commands.insert(name, sent);
    }

    /// Records the result that a caller got for its command.
    pub(crate) fn told(&self, name: Name, wait: Wait, result: &Result) {
        let mut seen = self.seen();
        let Some(mut sent) = seen.commands.get(&name).cloned() else {
            let sentence = format!("a caller got a result for {name:?}, which no client has sent");
            return seen.broken(Invariant::RefusedIsGone, Vec::new(), sentence);
        };
        let stage = match result {
            Ok(told) => {
                seen.acknowledged(name, &mut sent, told);
                Stage::Succeeded(told.0)
            }
            Err(error) => seen.failed(name, &mut sent, wait, error),
        };
        seen.operated(name.client, sent.operation, stage, |seen| match result {
            Ok(told) => (seen.shown.reply)(&told.1),
            Err(error) => error.to_string(),
        });
        seen.commands.insert(name, sent);
    }

    /// Records that a caller stopped waiting before it got a result.
    pub fn dropped(&self, name: Name) {
        let mut seen = self.seen();
        seen.tally.unknown += 1;
        let Some(sent) = seen.commands.get_mut(&name) else { return };
        sent.doubtful = true;
        let operation = sent.operation;
        seen.operated(name.client, operation, Stage::Unknown, |_| "the caller stopped waiting".to_owned());
    }
}
