//! A *hold* is a reason to keep a group's log from some entry on, instead of purging it. This file lists the holds as the rows of a
//! [table](table), and the [`Purger`] acts on the table's decision.
//!
//! The rank of a hold says what happens when disk space runs short:
//!
//! - *promised*: the hold stays, even if commands are then refused.
//! - *needed*: the hold stays, and an early snapshot makes it short.
//! - *wanted*: the hold is dropped when the spare disk space is nearly gone.
//! - *convenient*: the hold is dropped as soon as it takes more than the spare disk space that is left.
//!
//! | holder | rank | its own limit, besides disk space |
//! |---|---|---|
//! | a retention, a feed, the history | promised | [their settings](crate::history) |
//! | the records after the newest snapshot | needed | the next snapshot |
//! | `keep_records` | wanted | `keep_bytes`, and the node's budget for the log |
//! | a follower that makes progress | wanted | `catch_up_bytes`, and that budget |
//! | a follower that has stalled after it was sent a snapshot | convenient | the same, and a minute of silence |
//! | a member that is [away](absent) | convenient | the size of the state, that budget, and ten minutes |
//! | a backup | convenient | [its renewals](crate::history) |
//!
//! A new reason to keep records is a new row in [`Holds::table`].

mod absent;
mod purger;
mod table;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

pub(super) use purger::Purger;
pub(super) use table::Schedule;
use table::{Cost, Rank, Row, Space, Table, decide};

use crate::collections::SmallMap;
use crate::format::identity::RaftId;
use crate::history::{History, LivePast};
use crate::peers::Peers;
use crate::peers::shortage::Shortage;
use crate::planted::{self, Bug};
use crate::ports::extension::Holder;
use crate::ports::past::Base;
use crate::ports::room::{Margin, Room};
use crate::ports::runtime::lock;
use crate::raft::{Consensus, Replication};
use crate::replica::Turn;

/// The most bytes of log that a group keeps for absent members. A shard gets less if the node's budget for the log is short.
const ABSENT_BYTES_MAX: u64 = 2 << 30;

/// No entries are kept for a follower that has sent no reply for this time.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// See the module. Positions in the log are raft indexes.
pub(crate) struct Holds {
    consensus: Consensus,
    history: Arc<History>,
    peers: Arc<Peers>,
    room: Room,
    margin: Margin,
    keep_records: u64,
    /// The entry after the newest snapshot that the replica has found at its start, or taken. Consensus reports it only some time later.
    first_after_own_snapshot: AtomicU64,
    /// The first entry that `keep_records` and `keep_bytes` ask for, as of the newest snapshot.
    first_by_settings: AtomicU64,
    /// The first entry that the node's budget allows those two settings to keep. If no snapshot covers the entries before it, one is due.
    first_by_budget: AtomicU64,
    /// The first entry that the budget allows for followers.
    first_for_followers: AtomicU64,
    /// The bytes that the budget allows for absent members.
    absent_bytes: AtomicU64,
    /// The first entry that an absent member may need, by the members' last answers.
    first_for_absent: Mutex<Option<u64>>,
    /// Whether the snapshots must not wait for more log, however large they are.
    pub(crate) needs_regular_snapshots: AtomicBool,
}

impl Holds {
    pub(super) fn new(
        consensus: Consensus,
        history: Arc<History>,
        peers: Arc<Peers>,
        room: Room,
        keep_records: u64,
    ) -> Self {
        let newest = history.past.snapshots.list().pop().and_then(|newest| newest.last);
        let holds = Holds {
            consensus,
            history,
            peers,
            margin: room.margin(),
            room,
            keep_records,
            first_after_own_snapshot: AtomicU64::new(newest.map_or(0, |last| last.raft_index + 1)),
            first_by_settings: AtomicU64::new(0),
            first_by_budget: AtomicU64::new(0),
            first_for_followers: AtomicU64::new(0),
            absent_bytes: AtomicU64::new(ABSENT_BYTES_MAX),
            first_for_absent: Mutex::default(),
            needs_regular_snapshots: AtomicBool::new(false),
        };
        // The limits of the history may have changed, and a crash may have brought deleted snapshots back.
        if let Some(last) = newest.filter(|_| holds.history.keeper.keeps_old_snapshots()) {
            holds.note_snapshot(last.raft_index);
        }
        holds
    }

    fn past(&self) -> &LivePast {
        &self.history.past
    }

    /// Makes the purger decide again, because a fact of the table has changed.
    pub(crate) fn review(&self) {
        self.past().replica.review_due().notify_one();
    }

    /// Called after a snapshot that covers the entries up to `last`.
    pub(super) fn note_snapshot(&self, last: u64) {
        self.first_after_own_snapshot.fetch_max(last + 1, Ordering::Relaxed);
        let LivePast { log, replica, .. } = self.past();
        let by_records = || {
            let covered = log.numbering_at(last)?.last_index;
            let first_kept = (covered + 1).checked_sub(self.keep_records).filter(|first| *first > 1)?;
            if first_kept > covered { Some(last + 1) } else { log.find(first_kept) }
        };
        let by_bytes = replica.purge_limit().map(|outdated| outdated.min(last) + 1);
        self.first_by_settings.fetch_max(by_records().max(by_bytes).unwrap_or(0), Ordering::Relaxed);
    }

    /// Whether a snapshot would be due at this turn, if disk space did not matter.
    pub(super) fn schedule(&self, turn: Turn) -> Schedule {
        let LivePast { log, replica, snapshots } = self.past();
        let first_uncovered = snapshots.list().last().map_or(0, Base::next_entry);
        if self.history.keeper.wants_snapshot()
            || self.first_by_budget.load(Ordering::Relaxed) > first_uncovered
        {
            return Schedule::Due;
        }
        if !replica.is_snapshot_due(turn) {
            return Schedule::NotDue;
        }
        let may_wait = replica.snapshot_policy().delays_snapshots
            && !self.needs_regular_snapshots.load(Ordering::Relaxed);
        let tail_bytes = log.bytes_from(first_uncovered).max(self.output_bytes_from(first_uncovered));
        match may_wait && replica.delay_snapshot(turn, self.past().snapshot_bytes(), tail_bytes) {
            true => Schedule::Delayed,
            false => Schedule::Due,
        }
    }

    /// Lists each reason to keep records.
    fn table(&self, schedule: Schedule) -> Table {
        let files = self.past().snapshots.list();
        let row = |holder, rank, first| Row { holder, rank, first, cost: self.cost_from(first, &files) };
        let tail = row(Holder::NextSnapshot, Rank::Needed, self.first_uncovered());

        // The holders on this node. Only a retention says how long its records stay, so `keep_records` does not add to it.
        let mut rows = Vec::new();
        if !self.history.keeper.retains() {
            rows.push(row(Holder::KeptRecords, Rank::Wanted, self.first_of_kept_records().min(tail.first)));
        }
        for (holder, oldest) in self.history.keeper.held_bases() {
            let may_yield = holder == Holder::Backup && !planted::is(Bug::HoldForEver);
            let rank = if may_yield { Rank::Convenient } else { Rank::Promised };
            rows.push(row(holder, rank, oldest.next_entry()));
        }
        let first_of_own = rows.iter().map(|row| row.first).fold(tail.first, u64::min);

        // The other members.
        for (first, rank) in self.followers() {
            if self.is_allowed_for_follower(first, first_of_own) {
                rows.push(row(Holder::SlowMember, rank, first));
            }
        }
        let first_for_absent = *lock(&self.first_for_absent);
        if let Some(needed) = first_for_absent {
            // A silent member may need anything. If not all of that may stay, the newest part is the most likely to help.
            let allowed =
                self.first_within(self.bytes_allowed_for_absent(first_of_own), |first| self.size_from(first));
            rows.push(row(Holder::AbsentMember, Rank::Convenient, needed.max(allowed)));
        }

        let stored = self.cost_from(0, &files);
        let snapshot_bytes = files.last().map_or(0, |newest| newest.file_bytes);
        Table { tail, rows, stored, snapshot_bytes, schedule }
    }

    fn space(&self) -> Space {
        let Some(disk) = self.room.latest() else { return Space::UNLIMITED };
        let (groups, margin_of_others) = self.margin.of_others();
        Space { spare: disk.spare_bytes(), floor: disk.floor(), groups, margin_of_others }
    }

    /// The holders that stay, and the disk space that each would take if it were the only one. A promised hold shows what it adds to the
    /// records after the newest snapshot, `keep_records` what it adds to the promised holds, and a member or a backup what it adds to
    /// `keep_records`.
    pub(crate) fn holders(&self) -> SmallMap<Holder, u64> {
        let table = self.table(Schedule::NotDue);
        let first_kept = decide(&table, self.space()).first_kept;
        let staying = || table.rows.iter().filter(|row| row.first >= first_kept);
        let usual = staying().find(|row| row.holder.is_usual()).unwrap_or(&table.tail);
        let mut holders = SmallMap::new();
        holders.insert(table.tail.holder.clone(), table.tail.cost.bytes());
        let promises = staying().filter(|row| row.rank == Rank::Promised);
        let promised = promises.chain([&table.tail]).min_by_key(|row| row.first).unwrap_or(&table.tail);
        for Row { holder, rank, cost, .. } in staying() {
            let base = match rank {
                Rank::Promised | Rank::Needed => &table.tail,
                _ if holder.is_usual() => promised,
                Rank::Wanted | Rank::Convenient => usual,
            };
            let bytes = cost.beyond(base.cost).bytes();
            if bytes > 0 || !holder.is_member() {
                // Two members have a row each. A feed has one by the registry, and one by this node's program.
                let most = holders.entry(holder.clone()).or_default();
                *most = bytes.max(*most);
            }
        }
        holders
    }

    // ----- the rows of the other members -----

    /// For each follower that gets its entries from this log, or will after its snapshot: the first entry that it lacks, and its rank.
    fn followers(&self) -> Vec<(u64, Rank)> {
        let membership = self.consensus.membership();
        let catching_up = self.peers.catching_up();
        let others = membership.members.keys().filter(|id| **id != self.peers.local());
        let rows = others.filter_map(|id| self.follower(*id, catching_up.get(id).copied()));
        rows.filter(|(first, _)| *first >= self.first_stored()).collect()
    }

    /// One item of `followers`. `snapshot` is the last entry of the snapshot that the follower was sent, unless it has caught up since.
    fn follower(&self, id: RaftId, snapshot: Option<u64>) -> Option<(u64, Rank)> {
        let Replication { matched, silent_ms } = self.consensus.replication(id)?;
        let first = matched.max(snapshot).map_or(0, |last| last + 1);
        if Duration::from_millis(silent_ms?) >= SILENCE_MAX {
            return None;
        }
        if planted::is(Bug::HoldLogForFullFollower) {
            return Some((first, Rank::Promised));
        }
        if self.peers.shortages.of(id.node) == Shortage::Full {
            return None;
        }
        if self.peers.sending(id).is_some() || !self.consensus.followers.get(id).has_stalled() {
            return Some((first, Rank::Wanted));
        }
        // One broken connection must not cost a follower a second snapshot.
        snapshot.map(|_| (first, Rank::Convenient))
    }

    /// Forgets the snapshot of each follower that has come so far past it that the usual holds serve it.
    fn forget_filled_followers(&self) {
        let first_uncovered = self.first_uncovered();
        let first_usual = self.first_of_kept_records().min(first_uncovered);
        for (id, snapshot) in self.peers.catching_up() {
            let has_come_far = |matched: u64| {
                matched >= snapshot && matched + 1 >= first_usual && first_uncovered > snapshot + 1
            };
            if self
                .consensus
                .replication(id)
                .is_none_or(|follower| follower.matched.is_some_and(has_come_far))
            {
                self.peers.has_caught_up(id);
            }
        }
    }

    /// Whether the log may stay from `first` on for a follower. One that never catches up must not make the log grow for ever. But a
    /// follower begins to copy the history at its oldest end, which is also the next to go, so it might begin again and again. So with a
    /// history, the log may grow to twice the size that this node keeps for itself, from `first_of_own` on.
    fn is_allowed_for_follower(&self, first: u64, first_of_own: u64) -> bool {
        let log = &self.past().log;
        first >= self.first_allowed_for_followers()
            || (self.history.keeper.is_on() && log.bytes_from(first) <= 2 * log.bytes_from(first_of_own))
    }

    fn first_allowed_for_followers(&self) -> u64 {
        let by_settings = self.past().replica.purge_limit_for_followers().map_or(0, |last| last + 1);
        by_settings.max(self.first_for_followers.load(Ordering::Relaxed))
    }

    /// The most bytes of log that may stay for absent members. Beyond the size of the state, a snapshot is cheaper. The budget limits only
    /// what stays in addition to the entries from `first` on.
    fn bytes_allowed_for_absent(&self, first: u64) -> u64 {
        self.past().state_bytes().min(self.size_from(first) + self.absent_bytes.load(Ordering::Relaxed))
    }

    // ----- the node's budget for the log; see `groups::budgets` -----

    /// Size of the entries that count towards the budget. Those that stay only for a promised hold or for a member do not.
    pub(crate) fn budgeted_bytes(&self) -> u64 {
        self.past().log.bytes_from(self.first_of_kept_records())
    }

    /// Size of the entries that may stay for a follower.
    pub(crate) fn bytes_for_followers(&self) -> u64 {
        self.past().log.bytes_from(self.first_allowed_for_followers().max(self.first_stored()))
    }

    pub(crate) fn allow_for_absent(&self, bytes: u64) {
        self.absent_bytes.store(bytes.min(ABSENT_BYTES_MAX), Ordering::Relaxed);
    }

    /// Gives up the oldest entries, until the [budgeted bytes](Holds::budgeted_bytes) are at most `bytes`. New entries add to them again.
    pub(crate) fn shrink(&self, bytes: u64) {
        self.cut(&self.first_by_budget, bytes);
    }

    /// Gives up the oldest applied entries, until [those that may stay for followers](Holds::bytes_for_followers) take at most `bytes`.
    /// This is no lasting limit: new entries add to the size again.
    pub(crate) fn shrink_for_followers(&self, bytes: u64) {
        self.cut(&self.first_for_followers, bytes);
    }

    fn cut(&self, limit: &AtomicU64, bytes: u64) {
        limit.fetch_max(
            self.first_within(bytes, |first| self.past().log.bytes_from(first)),
            Ordering::Relaxed,
        );
        self.review();
    }

    // ----- positions and sizes -----

    fn first_stored(&self) -> u64 {
        self.past().log.state().purged.map_or(0, |last| last.raft_index + 1)
    }

    fn first_uncovered(&self) -> u64 {
        let registered = self.consensus.snapshot().map_or(0, |last| last.raft_index + 1);
        registered.max(self.first_after_own_snapshot.load(Ordering::Relaxed))
    }

    fn first_unapplied(&self) -> u64 {
        self.past().replica.position().last.map_or(0, |last| last.raft_index + 1)
    }

    fn first_of_kept_records(&self) -> u64 {
        let by_settings = match self.history.keeper.retains() {
            true => self.first_uncovered(),
            false => self.first_by_settings.load(Ordering::Relaxed),
        };
        by_settings.max(self.first_by_budget.load(Ordering::Relaxed)).max(self.first_stored())
    }

    /// The first entry from which on `size` is at most `bytes`, or else the first one that is not applied.
    fn first_within(&self, bytes: u64, size: impl Fn(u64) -> u64) -> u64 {
        let mut high = self.first_unapplied();
        let mut low = self.first_stored();
        while low < high {
            let middle = low.midpoint(high);
            if size(middle) <= bytes { high = middle } else { low = middle + 1 }
        }
        high
    }

    fn output_bytes_from(&self, first: u64) -> u64 {
        if planted::is(Bug::DelayIgnoresReplies) { 0 } else { self.past().replica.output_bytes_from(first) }
    }

    /// The size of the entries from `first` on, or of the replies and events that the store keeps for them, whichever is larger.
    fn size_from(&self, first: u64) -> u64 {
        self.past().log.bytes_from(first).max(self.output_bytes_from(first))
    }

    /// The disk space that it takes to keep the log from `first` on. No purge and no snapshot can free the entries that are not applied, or
    /// the newest two of the snapshots `files`. So they do not count.
    fn cost_from(&self, first: u64, files: &[Base]) -> Cost {
        let entries_from =
            |first| Cost { files: self.past().log.bytes_from(first), store: self.output_bytes_from(first) };
        let entries =
            entries_from(first.max(self.first_stored())).beyond(entries_from(self.first_unapplied()));
        let older = files.iter().rev().skip(2).filter(|file| file.next_entry() >= first);
        Cost { files: entries.files + older.map(|file| file.file_bytes).sum::<u64>(), ..entries }
    }
}
