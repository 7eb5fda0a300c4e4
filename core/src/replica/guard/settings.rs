//! What a node does at a record that it cannot apply.

use std::time::Duration;

const DEFAULT_TIME_LIMIT: Duration = Duration::from_secs(30);

/// What a node does when a committed record fails. The default is [`FailedRecords::skip`]. Pass another value to
/// `NodeBuilder::failed_records` on all nodes.
///
/// A record fails if `apply` panics, returns an error, ends the process, or exceeds a limit. The replica then *parks*:
/// it returns to the state before the record, and waits there. If another member has applied the record, the replica
/// tries again without limits, or takes over that member's state. If none has, the record can be skipped.
///
/// The limits are local to a node, and may differ between nodes. They never make replicas differ.
///
/// Two panics still stop the replica, because no single record can be blamed. One is a panic in `next_wake` or `restore`. The other is
/// that of an earlier command while the state is loaded again after a failure, which happens only if `apply` is not deterministic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub struct FailedRecords {
    pub(crate) skips_per_minute: u32,
    pub(crate) time_limit: Duration,
    pub(crate) memory_bytes: u64,
}

impl FailedRecords {
    /// The group waits until an operator runs `lovebird skip`, or starts a build that can apply the record.
    pub fn park() -> Self {
        FailedRecords { skips_per_minute: 0, time_limit: DEFAULT_TIME_LIMIT, memory_bytes: 512 << 20 }
    }

    /// The group skips a client's command by itself, once all members have proven that they never applied it. The
    /// caller gets [`Cause::Skipped`](crate::error::Cause::Skipped).
    pub fn skip() -> Self {
        FailedRecords::park().automatic()
    }

    /// The same limits, with automatic skips.
    #[doc(hidden)]
    pub fn automatic(self) -> Self {
        if self.skips_per_minute == 0 { self.skips_per_minute(u32::MAX) } else { self }
    }

    /// A group skips at most this many records a minute by itself. At a further one, it waits for the rest of the minute.
    /// [`FailedRecords::skip`] sets no limit, because a caller who reaches one stops the writes of all others.
    pub fn skips_per_minute(self, skips_per_minute: u32) -> Self {
        FailedRecords { skips_per_minute, ..self }
    }

    /// A record fails if it runs for longer than this. The default is 30 seconds. A store interrupts the record. But nothing
    /// can interrupt Rust code, so its replica continues only when `apply` returns or the node restarts.
    ///
    /// With `NodeBuilder::apply_in_place`, the limit does not cover the commands that run in place.
    pub fn time_limit(self, time_limit: Duration) -> Self {
        FailedRecords { time_limit, ..self }
    }

    /// A record fails if its SQL needs more memory than this. The default is 512 MiB.
    pub fn memory_limit(self, bytes: u64) -> Self {
        FailedRecords { memory_bytes: bytes, ..self }
    }
}
