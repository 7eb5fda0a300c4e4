//! Counts the applied records and bytes. These numbers decide when a snapshot is due, and which entries the log may drop.

use std::sync::{Arc, Mutex};

use tokio::sync::Notify;

use super::kept_outputs::KeptOutputs;
use super::lock;
use super::recent::RecentEntries;
use crate::ports::runtime;

/// A snapshot is due when the replica has applied this number of records or bytes since the last snapshot.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SnapshotPolicy {
    pub(crate) records: u64,
    pub(crate) bytes: u64,
    /// After a snapshot, the log keeps its newest entries up to this total size, in bytes.
    pub(crate) keep_bytes: u64,
    /// The leader's log keeps entries for a follower that lags behind, up to this total size in bytes.
    pub(crate) catch_up_bytes: u64,
    /// Whether a large snapshot delays the next one.
    pub(crate) delays_snapshots: bool,
    /// Whether the log stays for a member that is away.
    pub(crate) waits_for_members: bool,
}

/// Says when a node takes or fetches its next snapshot. All replicas apply the same records. So without turns, they would all take their
/// snapshots at the same moment. For small limits, all turns are equal.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Turn {
    /// At two thirds of the limits. A leader that fetches its snapshots asks then, before the follower's own turn. Otherwise the follower
    /// would take two snapshots in a row.
    First,
    /// At a random point from the first turn on, and before the last turn. Followers take their snapshots then.
    Random,
    /// At the limits. A leader takes its own snapshot then.
    Last,
}

impl SnapshotPolicy {
    /// The growth after which a snapshot is due. `luck` has two random numbers that stay the same until the next snapshot.
    fn limit(&self, turn: Turn, luck: [u64; 2]) -> Amount {
        let lower = |limit: u64, step: u64, luck: u64| {
            let steps = limit / 3 / step;
            let early = match turn {
                Turn::First => steps,
                Turn::Random => luck.checked_rem(steps).map_or(0, |early| early + 1),
                Turn::Last => 0,
            };
            limit - early * step
        };
        Amount { records: lower(self.records, 1000, luck[0]), bytes: lower(self.bytes, 1 << 20, luck[1]) }
    }
}

/// However large the last snapshot is, the next one waits for no more log than this.
const DELAY_BYTES_MAX: u64 = 2 << 30;

/// A delayed snapshot is considered again after one part in this many of the policy's limits.
const DELAY_STEPS: u64 = 16;

/// Each entry takes about this much of the log, beside its records.
const ENTRY_PADDING_BYTES: u64 = 512;

/// The log that should follow a snapshot of this size before the next one. That is half of the size at the first turn, so
/// snapshots cost at most twice as many bytes as the log.
fn delay_bytes(snapshot_bytes: u64, turn: Turn, luck: u64) -> u64 {
    let third = (snapshot_bytes / 4).min(DELAY_BYTES_MAX / 3);
    let later = match turn {
        Turn::First => 0,
        Turn::Random => luck.checked_rem(third).unwrap_or(0),
        Turn::Last => third,
    };
    2 * third + later
}

fn draw_luck() -> [u64; 2] {
    [runtime::random_u64(), runtime::random_u64()]
}

/// A number of records, and the size of their entries.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Amount {
    records: u64,
    bytes: u64,
}

/// Counts the records and bytes that were applied since the start of the node. Also stores how many of these records and bytes the newest
/// snapshot covers.
pub(super) struct Growth {
    pub(super) policy: SnapshotPolicy,
    state: Mutex<State>,
    due: Arc<Notify>,
    review_due: Arc<Notify>,
}

struct State {
    applied: Amount,
    covered: Amount,
    /// The growth after which the next snapshot is due.
    limit: Amount,
    luck: [u64; 2],
    recent: RecentEntries,
    /// The recent entries that a follower may need to catch up, up to [`SnapshotPolicy::catch_up_bytes`].
    needed: RecentEntries,
    outputs: KeptOutputs,
    /// The bytes that the log and the store may take before the next review of the holds.
    until_review: u64,
}

impl State {
    fn is_due(&self) -> bool {
        let State { applied, covered, limit, .. } = self;
        applied.records - covered.records >= limit.records || applied.bytes - covered.bytes >= limit.bytes
    }
}

impl Growth {
    pub(super) fn new(policy: SnapshotPolicy) -> Self {
        let recent = RecentEntries::new(policy.keep_bytes);
        let needed = RecentEntries::new(policy.catch_up_bytes);
        let state = State {
            applied: Amount::default(),
            covered: Amount::default(),
            limit: policy.limit(Turn::First, [0; 2]),
            luck: draw_luck(),
            recent,
            needed,
            outputs: KeptOutputs::default(),
            until_review: u64::MAX,
        };
        Growth { policy, state: Mutex::new(state), due: Arc::default(), review_due: Arc::default() }
    }

    /// Adds applied records, the size of their entries, and that of the outputs which a store keeps. `last` is the last applied entry.
    pub(super) fn grow(&self, records: u64, entry_bytes: u64, output_bytes: u64, last: u64) {
        let mut state = lock(&self.state);
        // A store keeps the outputs of all records in the log. So large outputs must shorten the log, too.
        let bytes = entry_bytes.max(output_bytes);
        state.recent.add(bytes, last);
        state.needed.add(bytes, last);
        state.outputs.add(output_bytes, last);
        state.applied.records += records;
        state.applied.bytes += bytes;
        let left = state.until_review.checked_sub(entry_bytes + ENTRY_PADDING_BYTES + output_bytes);
        state.until_review = left.unwrap_or(u64::MAX);
        let is_due = state.is_due();
        drop(state);

        // `Notify` stores only one permit, so repeated calls do no harm.
        if is_due {
            self.due.notify_one();
        }
        if left.is_none() {
            self.review_due.notify_one();
        }
    }

    pub(super) fn review_due(&self) -> Arc<Notify> {
        self.review_due.clone()
    }

    /// Asks for the next review of the holds after `bytes` more bytes. The log begins at the raft index `first_stored`.
    pub(super) fn review_after(&self, bytes: u64, first_stored: u64) {
        let mut state = lock(&self.state);
        state.until_review = bytes;
        state.outputs.forget_before(first_stored);
    }

    pub(super) fn output_bytes_from(&self, first: u64) -> u64 {
        lock(&self.state).outputs.bytes_from(first)
    }

    /// Returns a handle that is notified when a snapshot is due.
    pub(super) fn due(&self) -> Arc<Notify> {
        self.due.clone()
    }

    /// Whether a snapshot is due for a node with this turn. If not, the next notification comes at this turn.
    pub(super) fn is_due_at(&self, turn: Turn) -> bool {
        let mut state = lock(&self.state);
        state.limit = self.policy.limit(turn, state.luck);
        state.is_due()
    }

    /// Delays a due snapshot if too little log has followed the last one. Returns whether it has done so.
    pub(super) fn delay(&self, turn: Turn, snapshot_bytes: u64, log_bytes: u64) -> bool {
        let State { applied, covered, limit, luck, .. } = &mut *lock(&self.state);
        if log_bytes >= delay_bytes(snapshot_bytes, turn, luck[1]) {
            return false;
        }
        limit.records = applied.records - covered.records + self.policy.records.div_ceil(DELAY_STEPS);
        limit.bytes = applied.bytes - covered.bytes + self.policy.bytes.div_ceil(DELAY_STEPS);
        true
    }

    /// The number of records and bytes that were applied since the start of the node.
    pub(super) fn applied(&self) -> Amount {
        lock(&self.state).applied
    }

    /// Size of the applied entries that no snapshot covers.
    pub(super) fn uncovered_bytes(&self) -> u64 {
        let State { applied, covered, .. } = &*lock(&self.state);
        applied.bytes - covered.bytes
    }

    /// Called when a new snapshot is durable. `amount` is the number of records and bytes that the snapshot covers.
    pub(super) fn cover(&self, amount: Amount) {
        let State { covered, limit, luck, .. } = &mut *lock(&self.state);
        // The node's role may change until then, so the node chooses its turn only after the first notification.
        (*limit, *luck) = (self.policy.limit(Turn::First, [0; 2]), draw_luck());
        covered.records = covered.records.max(amount.records);
        covered.bytes = covered.bytes.max(amount.bytes);
    }

    /// The last entry that the log may drop. The log must keep all later entries. Their total size is about [`SnapshotPolicy::keep_bytes`].
    pub(super) fn last_outdated(&self) -> Option<u64> {
        lock(&self.state).recent.last_before()
    }

    /// The last entry that the log may drop even if a follower still needs this entry.
    pub(super) fn last_too_old(&self) -> Option<u64> {
        lock(&self.state).needed.last_before()
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn followers_take_their_snapshots_at_different_records_and_before_the_leader() {
        let due_at = |turn| {
            let growth = Growth::new(SnapshotPolicy {
                delays_snapshots: false,
                waits_for_members: false,
                records: 100_000,
                bytes: u64::MAX,
                keep_bytes: 1 << 20,
                catch_up_bytes: 1 << 20,
            });
            (1..=100).find(|thousands| {
                growth.grow(1000, 1, 0, *thousands);
                let is_notified = lock(&growth.state).is_due();
                is_notified && growth.is_due_at(turn)
            })
        };
        let moments: BTreeSet<Option<u64>> = (0..100).map(|_| due_at(Turn::Random)).collect();
        assert!(
            moments.len() > 10 && moments.first() >= Some(&Some(67)) && moments.last() < Some(&Some(100)),
            "{moments:?}"
        );
        assert_eq!((due_at(Turn::First), due_at(Turn::Last)), (Some(67), Some(100)));
    }
}
