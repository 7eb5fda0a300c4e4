//! A replica's part in the agreement on a skip: it testifies, promises, and takes verdicts.
//!
//! A promise binds as soon as it is in memory, and is reported when it is durable. Every other change of the ledger is
//! durable before it takes effect. The methods that return an `io::Result` may wait for the disk.

use std::collections::btree_map::Entry;
use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::gate::{Gate, Obstacle, Stall, State};
use crate::format::identity::RaftId;
use crate::format::skip::{FailureKind, Ledger, RecordId, Verdict, Verdicts};
use crate::format::versions::SURVIVAL_VERSION;
use crate::ports::runtime::{Instant, lock};
use crate::ports::transport::skips::{Demand, FailedRecord, Inquiry, Testimony};

/// The period to which the limit on automatic skips applies.
pub(crate) const RATE_PERIOD: Duration = Duration::from_secs(60);

/// The reason why a replica cannot take a verdict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Objection {
    /// Its state has the record's effect.
    Applied,
    /// Its settings do not let it hold a record back.
    Unguarded,
}

impl Gate {
    /// Answers an inquiry. `stored` is the last record in the replica's store, which can be ahead of the replica. Returns
    /// `None` if the replica no longer knows whether it has applied the record or skipped it.
    pub(crate) fn testify(&self, inquiry: Inquiry, stored: u64) -> io::Result<Option<Testimony>> {
        let Inquiry { record, raft_index, demand } = inquiry;
        let _saving = lock(&self.saving);
        let mut state = lock(&self.state);
        if let Some(verdict) = state.ledger.verdicts.get(&record) {
            return Ok(Some(Testimony::Skipped(verdict.clone())));
        }
        if state.ledger.has_forgotten(record.index) {
            return Ok(None);
        }
        let promise = state.ledger.promises.get(&record).copied();
        if promise.is_none() {
            if record.index <= state.mark.passed {
                return Ok(Some(Testimony::Passed));
            }
            match self.objection(record, stored) {
                Some(Objection::Applied) => return Ok(Some(Testimony::Passing)),
                Some(Objection::Unguarded) => return Ok(Some(Testimony::Unguarded)),
                None => {}
            }
        }
        let is_proven = promise.unwrap_or(state.mark.unmarked_until.is_some_and(|until| until < raft_index));
        let stall = state.stall.filter(|stall| stall.index == record.index);
        let failure = stall.and_then(|stall| stall.obstacle.failure());
        let promises = demand == Demand::AnyPromise || (demand == Demand::ProvenPromise && is_proven);
        if promises {
            state.ledger.promises.insert(record, is_proven);
            let ledger = state.ledger.clone();
            drop(state);
            self.book.save(self.group, ledger)?;
        }
        Ok(Some(Testimony::Open { failure, is_proven, has_promised: promises || promise.is_some() }))
    }

    /// The caller holds the state's lock. Without an objection, the record cannot finish before it releases that lock.
    fn objection(&self, record: RecordId, stored: u64) -> Option<Objection> {
        if self.settings.is_none() {
            return Some(Objection::Unguarded);
        }
        self.watch(record.index);
        (record.index <= self.finished.load(Ordering::SeqCst).max(stored)).then_some(Objection::Applied)
    }

    /// Lets the replica skip a record. `stored` is as for [`Gate::testify`].
    pub(crate) fn take_verdict(
        &self,
        record: RecordId,
        verdict: Verdict,
        stored: u64,
    ) -> io::Result<Result<(), Objection>> {
        let _saving = lock(&self.saving);
        let mut state = lock(&self.state);
        if state.ledger.has_skipped(record) {
            return Ok(Ok(()));
        }
        if let Entry::Vacant(promise) = state.ledger.promises.entry(record) {
            if let Some(objection) = self.objection(record, stored) {
                return Ok(Err(objection));
            }
            promise.insert(false);
        }
        state.recent_verdicts.push_back(Instant::now());
        drop(state);
        let failure = verdict.failure;
        self.save_and_adopt(|ledger| _ = ledger.verdicts.insert(record, verdict))?;
        lock(&self.state).unannounced.push((record.index, failure));
        self.changes.raise();
        Ok(Ok(()))
    }

    /// Returns each skip of [`Gate::take_verdict`] once. The verdicts in a snapshot or a clearance are no news.
    pub(crate) fn take_unannounced(&self) -> Vec<(u64, Option<FailureKind>)> {
        std::mem::take(&mut lock(&self.state).unannounced)
    }

    /// Lets the replica run the records up to this log index without limits, because an earlier cluster has applied them.
    pub(in crate::replica) fn settle(&self, index: u64) {
        self.watch(index);
        let mut state = lock(&self.state);
        state.passed_elsewhere = state.passed_elsewhere.max(index);
    }

    /// Lets the replica run a record without limits. Only the proof that a member has applied the record allows this.
    pub(crate) fn release(&self, record: RecordId) -> io::Result<()> {
        let _saving = lock(&self.saving);
        lock(&self.state).passed_elsewhere = record.index;
        self.save_and_adopt(|ledger| _ = ledger.promises.remove(&record))?;
        let mut state = lock(&self.state);
        if state.stall.is_some_and(|stall| stall.index == record.index && stall.obstacle != Obstacle::Overdue)
        {
            self.set_stall(&mut state, None);
        }
        Ok(())
    }

    /// Lets the replica try the record at `index` again, if it has failed for lack of memory or disk space. Unlike `release`, this keeps
    /// the record's limits, and any promise of this replica not to apply it.
    pub(crate) fn try_again(&self, index: u64) {
        let mut state = lock(&self.state);
        if state.stall == Some(Stall { index, obstacle: Obstacle::Failed(FailureKind::Space) }) {
            self.set_stall(&mut state, None);
        }
    }

    /// A log index, and all verdicts from their horizon up to there.
    pub(crate) fn clearance(&self) -> (u64, Verdicts) {
        let state = lock(&self.state);
        (state.mark.passed.max(state.ledger.cleared.unwrap_or(0)), state.ledger.shared())
    }

    /// Takes a member's [`Gate::clearance`], while this replica waits for it under the version `library`.
    pub(crate) fn clear(&self, index: u64, verdicts: Verdicts, library: u32) -> io::Result<()> {
        // A group that knows nothing of skips gets no ledger on the disk.
        if self.settings.is_none() && library < SURVIVAL_VERSION && verdicts.is_empty() {
            lock(&self.state).has_asked = true;
            self.changes.raise();
            return Ok(());
        }
        self.change_ledger(|ledger| {
            ledger.cleared = ledger.cleared.max(Some(index));
            ledger.learn(verdicts);
        })
    }

    /// Called when a snapshot with these verdicts has replaced the state, before anybody sees it.
    pub(in crate::replica) fn restored(&self, index: u64, verdicts: Verdicts) -> io::Result<()> {
        // No testimony may come between these steps: it would find neither the promise nor the mark.
        let _saving = lock(&self.saving);
        self.save_and_adopt(|ledger| {
            ledger.promises.retain(|record, _| record.index > index);
            ledger.learn(verdicts);
        })?;
        self.rewind_to(index);
        self.pass(index)?;
        self.set_stall(&mut lock(&self.state), None);
        Ok(())
    }

    /// The log index of the oldest verdict that the ledger would forget, once no log has its record.
    pub(crate) fn oldest_forgettable(&self) -> Option<u64> {
        lock(&self.state).ledger.forgettable().next_back().map(|record| record.index)
    }

    pub(crate) fn ledger(&self) -> Ledger {
        lock(&self.state).ledger.clone()
    }

    pub(crate) fn change_ledger(&self, change: impl FnOnce(&mut Ledger)) -> io::Result<()> {
        let _saving = lock(&self.saving);
        self.save_and_adopt(change)
    }

    /// The caller holds `saving`.
    fn save_and_adopt(&self, change: impl FnOnce(&mut Ledger)) -> io::Result<()> {
        let before = self.ledger();
        let mut ledger = before.clone();
        change(&mut ledger);
        ledger.promises.retain(|record, _| !ledger.verdicts.contains_key(record));
        if ledger != before {
            self.book.save(self.group, ledger.clone())?;
            self.adopt(&mut lock(&self.state), ledger);
        }
        Ok(())
    }

    /// Puts a durable ledger into force.
    pub(super) fn adopt(&self, state: &mut State, ledger: Ledger) {
        for record in ledger.verdicts.keys().next_back().into_iter().chain(ledger.promises.keys()) {
            self.watch(record.index);
        }
        self.watch(ledger.forgotten.horizon);
        state.untold.retain(|(_, record)| ledger.has_skipped(*record));
        for (record, verdict) in &ledger.verdicts {
            if !state.ledger.has_skipped(*record) {
                let others = verdict.suspects.iter().filter(|id| Some(**id) != self.replica);
                state.untold.extend(others.map(|id| (*id, *record)));
            }
        }
        state.ledger = ledger;
        self.changes.raise();
    }

    /// Whether the replica must learn how far an earlier run without marks can have come.
    pub(crate) fn lacks_bound(&self) -> bool {
        self.settings.is_some() && lock(&self.state).mark.unmarked_until.is_none()
    }

    /// Notes that no entry after this raft index was committed when this run began.
    pub(crate) fn set_bound(&self, raft_index: u64) -> io::Result<()> {
        self.change_mark(|mark| mark.unmarked_until = Some(raft_index))
    }

    /// The number of verdicts that have arrived within the last minute.
    pub(crate) fn recent_skips(&self) -> usize {
        let mut state = lock(&self.state);
        state.recent_verdicts.retain(|at| at.until(Instant::now()) < RATE_PERIOD);
        state.recent_verdicts.len()
    }

    /// The members that may have applied a skipped record, each with that record and its verdict.
    pub(crate) fn untold(&self) -> Vec<(RaftId, RecordId, Verdict)> {
        let state = lock(&self.state);
        state
            .untold
            .iter()
            .map(|(id, record)| (*id, *record, state.ledger.verdicts[record].clone()))
            .collect()
    }

    /// Whether this member may have applied a skipped record.
    pub(crate) fn suspects(&self, member: RaftId) -> bool {
        lock(&self.state).untold.iter().any(|(id, _)| *id == member)
    }

    pub(crate) fn note_told(&self, member: RaftId, record: RecordId) {
        lock(&self.state).untold.remove(&(member, record));
    }

    /// The skipped records, and then the record at which the replica is parked.
    pub(crate) fn failed_records(&self) -> Vec<FailedRecord> {
        let state = lock(&self.state);
        let mut records = Vec::new();
        for (record, verdict) in &state.ledger.verdicts {
            records.push(FailedRecord { index: record.index, failure: verdict.failure, is_skipped: true });
        }
        if let Some(stall) = state.stall.filter(|stall| stall.obstacle != Obstacle::Uncleared) {
            records.push(FailedRecord {
                index: stall.index,
                failure: stall.obstacle.failure(),
                is_skipped: false,
            });
        }
        records
    }
}
