//! The rules for a log whose records are data. They work on the [stretches](super::keep) of its history.
//!
//! A stretch goes only if *all* its records are beyond a limit. So a replica also takes snapshots to end stretches, and discards snapshots
//! to join them. Both aim at [`PARTS`] stretches, however long the log is. With a limit of 8 days:
//!
//! | day | |
//! |---:|---|
//! | 0 | a snapshot covers record 100. Records 101 to 150 follow |
//! | 1 | an eighth of the limit has passed, so the replica takes a snapshot at 150, even if its group sleeps |
//! | 9 | that snapshot is 8 days old. The records up to 150 go, and so does the snapshot at 100 |

use std::time::Duration;

use super::keep::Stretch;
use crate::ports::past::Base;

/// A stretch should take this part of a limit.
const PARTS: u32 = 8;

/// No snapshot ends a smaller stretch than this, unless a limit asks for it.
const SMALL_STRETCH_BYTES: u64 = 1 << 20;

/// How long the groups of a name keep their records. A record stays until it is beyond one of the limits. The default is for ever.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub struct Retention {
    pub(super) time: Duration,
    bytes: u64,
}

/// The error of `Node::set_retention`: the name is empty, or its state machine was defined without a [`Retention`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} has no retention to change: give its state machine one with `NodeBuilder::retention`")]
pub struct NoRetention(pub(crate) String);

impl Default for Retention {
    fn default() -> Self {
        Retention::forever()
    }
}

impl Retention {
    /// Keeps every record.
    pub const fn forever() -> Self {
        Retention { time: Duration::MAX, bytes: u64::MAX }
    }

    /// Keeps each record for at least this time after its append.
    pub const fn time(time: Duration) -> Self {
        Retention { time, ..Retention::forever() }
    }

    /// Keeps at least the newest `bytes` of the log of **each group**. This counts space on disk: the encoded records, 20 bytes for each,
    /// and about 600 bytes for each batch that the leader writes.
    pub const fn bytes(bytes: u64) -> Self {
        Retention::forever().or_bytes(bytes)
    }

    /// Adds the limit of [`Retention::bytes`]. Records beyond it go even if they are younger than the limit for time.
    pub const fn or_bytes(self, bytes: u64) -> Self {
        Retention { bytes, ..self }
    }

    /// The two limits, for showing them.
    #[doc(hidden)]
    pub const fn as_keep(self) -> super::Keep {
        super::Keep { time: self.time, bytes: self.bytes, records: u64::MAX }
    }

    /// The position of the oldest stretch that stays. `log_bytes` returns the size of the applied entries after a base.
    pub(super) fn oldest(&self, stretches: &[Stretch], log_bytes: impl Fn(&Base) -> u64) -> usize {
        let frees_earlier = |next: &&Stretch| self.is_filled_by(next.age, log_bytes(&next.base));
        stretches.iter().skip(1).take_while(frees_earlier).count()
    }

    /// Whether the records before a snapshot may go, if it has this age and so many bytes follow it.
    pub(super) fn is_filled_by(&self, age: Duration, log_bytes: u64) -> bool {
        age >= self.time || log_bytes >= self.bytes
    }

    /// The size at which a snapshot should end the stretch after `newest`, if all stretches together have `all_bytes`.
    pub(super) fn stretch_bytes(&self, newest: &Base, all_bytes: u64) -> u64 {
        let parts = u64::from(PARTS);
        // A stretch cannot be divided later. So a log far below its limit needs stretches, too, or a shorter retention would free nothing.
        let by_log = (all_bytes / parts).max(SMALL_STRETCH_BYTES).max(newest.file_bytes * parts);
        // With a large state and a small limit, the node would otherwise write more snapshots than log.
        let by_limit = (self.bytes / parts).max(newest.file_bytes);
        by_log.min(by_limit)
    }

    /// Whether a snapshot should end the newest stretch because of its age.
    pub(super) fn has_lasted(&self, newest: Stretch) -> bool {
        self.time < Duration::MAX && newest.age >= self.stretch_time()
    }

    pub(super) fn stretch_time(&self) -> Duration {
        self.time / PARTS
    }

    /// The snapshots whose two stretches fit into one. The oldest and the newest two are never among them.
    pub(super) fn needless(&self, stretches: &[Stretch], log_bytes: impl Fn(&Base) -> u64) -> Vec<Base> {
        let [first, later @ .., _] = stretches else { return Vec::new() };
        let bytes_max = self.bytes.min(log_bytes(&first.base)) / u64::from(PARTS);
        let (mut start, mut needless) = (first.base, Vec::new());
        for pair in later.windows(2) {
            let (middle, end) = (pair[0].base, pair[1].base);
            let fits = log_bytes(&start).saturating_sub(log_bytes(&end)) <= bytes_max
                && Duration::from_nanos(end.time.saturating_sub(start.time)) <= self.stretch_time();
            if fits || middle.index == start.index { needless.push(middle) } else { start = middle }
        }
        needless
    }

    /// The limits at which the node warns of a subscriber.
    pub(super) fn three_quarters(self) -> Retention {
        Retention { time: self.time - self.time / 4, bytes: self.bytes - self.bytes / 4 }
    }
}
