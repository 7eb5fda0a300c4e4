//! Decides for each record whether the replica applies it, skips it, or waits.
//!
//! The replica's thread calls [`Gate::admit`] before a record, [`Gate::finish`] or [`Gate::fail`] after it, and
//! [`Gate::pass`] before anybody can see its effect.
//!
//! An ordinary record takes no lock. Another thread can still hold back a record that is running: it raises `attention`
//! and then reads `finished`, while the replica writes `finished` and then reads `attention`. So at least one of the two
//! sees the other.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use super::marks::Mark;
use super::{Book, FailedRecords};
use crate::format::entry::Header;
use crate::format::identity::{GroupId, Membership, RaftId};
use crate::format::skip::{FailureKind, KeptRecord, Ledger, RecordId, Verdicts};
use crate::format::versions::SURVIVAL_VERSION;
use crate::ports::log_store::LogState;
use crate::ports::runtime::{Instant, Signal, lock};
use crate::service::allowance::Allowance;

/// After the process has ended this often within one record, the replica does not begin it again.
const ATTEMPTS_MAX: u8 = 2;

/// The answer of [`Gate::admit`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::replica) enum Admission {
    Apply,
    Skip,
    Wait,
}

/// How a replica learns of the skips within one entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::replica) enum Standpoint {
    /// No record can be skipped without it, because it was a member then.
    Member,
    /// It has joined later. So it follows only as far as a member has told it all verdicts.
    Newcomer,
    /// The same, but the entry is older than the version for skips. Only an operator can have skipped a record in it,
    /// and the members that have applied it may all be gone. So one answer is enough.
    NewcomerToOldLog,
}

/// The record before which a replica waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stall {
    pub(crate) index: u64,
    pub(crate) obstacle: Obstacle,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Obstacle {
    Failed(FailureKind),
    /// The record has exceeded its time, and is still running.
    Overdue,
    Promised,
    /// The replica is a newcomer, and must ask whether the record was skipped.
    Uncleared,
}

impl Obstacle {
    pub(crate) fn failure(self) -> Option<FailureKind> {
        match self {
            Obstacle::Failed(failure) => Some(failure),
            Obstacle::Overdue => Some(FailureKind::Time),
            Obstacle::Promised | Obstacle::Uncleared => None,
        }
    }
}

/// The default belongs to no node, and admits every record.
#[derive(Default)]
pub(crate) struct Gate {
    /// `None` if a failed record stops the replica.
    pub(crate) settings: Option<FailedRecords>,
    pub(super) book: Arc<Book>,
    pub(super) group: GroupId,
    pub(super) replica: Option<RaftId>,
    /// The end of the log at the start. One of the records up to here may have ended the previous run.
    log_end: u64,
    /// The records up to this log index need a look at `state`.
    pub(super) attention: AtomicU64,
    /// The log index of the last record that was begun, and that of the last one that is in the state.
    begun: AtomicU64,
    pub(super) finished: AtomicU64,
    pub(super) state: Mutex<State>,
    /// Held while the ledger changes and is saved.
    pub(super) saving: Mutex<()>,
    /// Held while the mark changes and is written.
    marking: Mutex<()>,
    pub(crate) allowance: Arc<Allowance>,
    /// Whether the replica is replacing a state that has the effect of a skipped record.
    pub(crate) is_replacing: AtomicBool,
    /// Raised when the replica stalls, or may be able to continue.
    pub(crate) changes: Signal,
}

#[derive(Default)]
pub(super) struct State {
    pub(super) ledger: Ledger,
    pub(super) mark: Mark,
    pub(super) stall: Option<Stall>,
    /// Whether a member has said during this run that the group has skipped nothing.
    pub(super) has_asked: bool,
    /// Another member has applied the records up to this log index.
    pub(super) passed_elsewhere: u64,
    /// When the verdicts of the last minute have arrived.
    pub(super) recent_verdicts: VecDeque<Instant>,
    /// The log index and the failure of each verdict that this run has taken, and has not logged yet.
    pub(super) unannounced: Vec<(u64, Option<FailureKind>)>,
    /// The suspects that have not confirmed a verdict during this run.
    pub(super) untold: BTreeSet<(RaftId, RecordId)>,
}

impl State {
    /// The records up to this log index can no longer be skipped, so a limit would be of no use.
    pub(super) fn settled(&self) -> u64 {
        self.mark.passed.max(self.passed_elsewhere)
    }

    fn obstacle_at(&self, index: u64) -> Option<Obstacle> {
        self.stall.filter(|stall| stall.index == index).map(|stall| stall.obstacle)
    }
}

impl Gate {
    pub(crate) fn new(
        book: Arc<Book>,
        group: GroupId,
        replica: RaftId,
        settings: Option<FailedRecords>,
        log: &LogState,
    ) -> Gate {
        // A replica saves a vote before it takes an entry from any leader. So without one, it has applied nothing.
        let unmarked_until = log.vote.is_none().then_some(0);
        let incarnation = replica.incarnation;
        let stored = settings.and_then(|_| book.mark(group)).filter(|mark| mark.incarnation == incarnation);
        let mark = stored.unwrap_or(Mark { incarnation, unmarked_until, ..Mark::default() });
        let ledger = book.ledger(group, incarnation);
        let log_end = log.last_index;
        let gate = Gate { settings, book, group, replica: Some(replica), log_end, ..Gate::default() };
        gate.watch(settings.map_or(0, |_| log_end.max(mark.passed)));
        gate.limit_memory(true);
        let mut state = lock(&gate.state);
        state.mark = mark;
        gate.adopt(&mut state, ledger);
        drop(state);
        gate
    }

    /// Gives the replica its place in the file of marks. That it has applied nothing is evidence, too.
    pub(crate) fn write_first_mark(&self) -> io::Result<()> {
        let mark = lock(&self.state).mark;
        self.book.set_mark(self.group, mark)
    }

    /// A gate for applying old records a second time. It skips the same records, and never waits.
    pub(in crate::replica) fn for_replay(&self) -> Gate {
        let gate = Gate::default();
        gate.adopt(&mut lock(&gate.state), Ledger { verdicts: self.verdicts(), ..Ledger::default() });
        gate
    }

    /// Whether this is the gate of a node's replica, and not of a replay.
    pub(in crate::replica) fn is_live(&self) -> bool {
        self.replica.is_some()
    }

    /// Makes the records up to `index` look at the state.
    pub(super) fn watch(&self, index: u64) {
        self.attention.fetch_max(index, Ordering::SeqCst);
    }

    /// `members` and `library` are in force at an entry with records.
    pub(in crate::replica) fn standpoint(&self, members: &Membership, library: u32) -> Standpoint {
        match members.members.is_empty() || self.replica.is_none_or(|own| members.members.contains_key(&own))
        {
            true => Standpoint::Member,
            false if library >= SURVIVAL_VERSION => Standpoint::Newcomer,
            false => Standpoint::NewcomerToOldLog,
        }
    }

    #[inline]
    pub(in crate::replica) fn admit(
        &self,
        record: RecordId,
        standpoint: Standpoint,
    ) -> io::Result<Admission> {
        if record.index <= self.attention.load(Ordering::SeqCst) || standpoint != Standpoint::Member {
            return self.admit_with_care(record, standpoint);
        }
        self.begun.store(record.index, Ordering::Relaxed);
        Ok(Admission::Apply)
    }

    #[cold]
    fn admit_with_care(&self, record: RecordId, standpoint: Standpoint) -> io::Result<Admission> {
        let index = record.index;
        self.watch(index);
        let mut state = lock(&self.state);
        if state.ledger.has_skipped(record) {
            self.finished.store(index, Ordering::SeqCst);
            self.set_stall(&mut state, None);
            return Ok(Admission::Skip);
        }
        let is_cleared = match standpoint {
            Standpoint::Member => true,
            Standpoint::Newcomer => Some(index) <= state.ledger.cleared,
            // A program that asks for nothing must be able to replay its own log without a leader.
            Standpoint::NewcomerToOldLog if self.settings.is_none() && index <= self.log_end => true,
            Standpoint::NewcomerToOldLog => state.has_asked || state.ledger.cleared.is_some(),
        };
        let (attempted, attempts) = state.mark.attempts;
        let attempts = if attempted == index { attempts } else { 0 };
        let is_new = index > state.mark.passed;
        let obstacle = match state.obstacle_at(index) {
            Some(failed @ Obstacle::Failed(_)) => Some(failed),
            // No member's log has such a record. Should one come back, it must not run.
            _ if state.ledger.has_forgotten(index) => Some(Obstacle::Uncleared),
            _ if is_new && !is_cleared => Some(Obstacle::Uncleared),
            _ if is_new && attempts >= ATTEMPTS_MAX => Some(Obstacle::Failed(FailureKind::Abort)),
            _ if state.ledger.promises.contains_key(&record) => Some(Obstacle::Promised),
            _ => None,
        };
        self.set_stall(&mut state, obstacle.map(|obstacle| Stall { index, obstacle }));
        if obstacle.is_some() {
            return Ok(Admission::Wait);
        }
        let time_limit =
            self.settings.filter(|_| is_new && attempts + 1 == ATTEMPTS_MAX).map(|it| it.time_limit);
        if time_limit.is_some_and(|limit| !self.book.last_attempts.begin(self.group, index, limit)) {
            return Ok(Admission::Wait);
        }
        self.limit_memory(index > state.settled());
        drop(state);

        // If the process ends within this record, the next run finds the count.
        if is_new && self.settings.is_some() && (attempted..=self.log_end).contains(&index) {
            self.change_mark(|mark| mark.attempts = (index, attempts + 1))?;
        }
        self.begun.store(index, Ordering::Relaxed);
        Ok(Admission::Apply)
    }

    /// Called when the service has applied a record. Returns `false` if its effect must be undone, because the replica has
    /// made a promise meanwhile.
    #[inline]
    pub(in crate::replica) fn finish(&self, record: RecordId) -> bool {
        if self.settings.is_none() {
            return true;
        }
        self.finished.store(record.index, Ordering::SeqCst);
        record.index > self.attention.load(Ordering::SeqCst) || self.finish_with_care(record)
    }

    #[cold]
    fn finish_with_care(&self, record: RecordId) -> bool {
        let mut state = lock(&self.state);
        let is_held = state.ledger.promises.contains_key(&record) || state.ledger.has_skipped(record);
        self.end_call(&mut state, record.index, is_held.then_some(Obstacle::Promised));
        !is_held
    }

    /// Parks the replica before this record.
    pub(in crate::replica) fn fail(&self, index: u64, failure: FailureKind) -> io::Result<()> {
        self.watch(index);
        let mut state = lock(&self.state);
        let was_interrupted = state.obstacle_at(index) == Some(Obstacle::Overdue);
        let failure = if was_interrupted { FailureKind::Time } else { failure };
        self.end_call(&mut state, index, Some(Obstacle::Failed(failure)));
        drop(state);
        self.forget_attempts(index)
    }

    /// Lets this record begin again later. It is not to blame for its failure.
    pub(in crate::replica) fn put_back(&self, index: u64) -> io::Result<()> {
        let mut state = lock(&self.state);
        self.end_call(&mut state, index - 1, None);
        drop(state);
        self.forget_attempts(index)
    }

    fn forget_attempts(&self, index: u64) -> io::Result<()> {
        self.change_mark(|mark| mark.attempts = Default::default())?;
        self.book.last_attempts.end(self.group, index);
        Ok(())
    }

    fn end_call(&self, state: &mut State, index: u64, obstacle: Option<Obstacle>) {
        self.rewind_to(index - u64::from(obstacle.is_some()));
        self.allowance.set_interrupted(false);
        self.limit_memory(true);
        self.set_stall(state, obstacle.map(|obstacle| Stall { index, obstacle }));
    }

    /// Notes that the state ends at this log index, and that no record is running.
    pub(super) fn rewind_to(&self, index: u64) {
        self.begun.store(index, Ordering::Relaxed);
        self.finished.store(index, Ordering::SeqCst);
    }

    fn limit_memory(&self, is_limited: bool) {
        let limit = self.settings.filter(|_| is_limited).map(|settings| settings.memory_bytes);
        self.allowance.set_memory_bytes(limit.unwrap_or(u64::MAX));
    }

    /// The log index of the record that the service is applying.
    pub(super) fn running(&self) -> Option<u64> {
        Some(self.begun.load(Ordering::Relaxed)).filter(|begun| *begun > self.finished.load(Ordering::SeqCst))
    }

    /// Interrupts a record that has exceeded its time. Returns `false` if it has ended, or must run to its end.
    pub(super) fn interrupt(&self, index: u64) -> bool {
        let mut state = lock(&self.state);
        self.watch(index);
        let is_overdue = self.running() == Some(index) && index > state.settled();
        if is_overdue {
            self.allowance.set_interrupted(true);
            self.set_stall(&mut state, Some(Stall { index, obstacle: Obstacle::Overdue }));
        }
        is_overdue
    }

    /// Allows the replica to show its state up to this log index.
    pub(in crate::replica) fn pass(&self, index: u64) -> io::Result<()> {
        self.change_mark(|mark| mark.passed = mark.passed.max(index))?;
        self.book.last_attempts.end(self.group, index);
        Ok(())
    }

    /// The other members hear of a new mark only after it is written.
    pub(super) fn change_mark(&self, change: impl FnOnce(&mut Mark)) -> io::Result<()> {
        let _marking = lock(&self.marking);
        let before = lock(&self.state).mark;
        let mut mark = before;
        change(&mut mark);
        if mark != before && self.settings.is_some() {
            self.book.set_mark(self.group, mark)?;
        }
        lock(&self.state).mark = mark;
        Ok(())
    }

    pub(super) fn set_stall(&self, state: &mut State, stall: Option<Stall>) {
        if std::mem::replace(&mut state.stall, stall) != stall {
            self.changes.raise();
        }
    }

    /// Whether this replica has shown the record's effect, perhaps in an earlier run.
    pub(crate) fn has_passed(&self, index: u64) -> bool {
        index <= lock(&self.state).mark.passed
    }

    /// Whether any replica is known to have shown the record's effect.
    pub(crate) fn is_settled(&self, index: u64) -> bool {
        index <= lock(&self.state).settled()
    }

    pub(crate) fn stall(&self) -> Option<Stall> {
        lock(&self.state).stall
    }

    pub(crate) fn verdicts(&self) -> Verdicts {
        lock(&self.state).ledger.verdicts.clone()
    }

    /// The verdicts for a snapshot. They say how far they reach back.
    pub(crate) fn shared_verdicts(&self) -> Verdicts {
        lock(&self.state).ledger.shared()
    }

    /// A number that rises with each new verdict, and never falls.
    pub(crate) fn skip_count(&self) -> usize {
        lock(&self.state).ledger.skip_count()
    }

    /// Whether the verdict of the record with this log index may be gone. Whoever reads the log asks this *after* the look for a
    /// verdict, because the entry may have been purged since it was read.
    pub(crate) fn has_forgotten(&self, index: u64) -> bool {
        index <= self.attention.load(Ordering::SeqCst) && lock(&self.state).ledger.has_forgotten(index)
    }

    pub(crate) fn has_skipped(&self, record: RecordId) -> bool {
        record.index <= self.attention.load(Ordering::SeqCst) && lock(&self.state).ledger.has_skipped(record)
    }

    /// Returns `false` if no record from this log index on was skipped. Takes no lock.
    pub(crate) fn may_have_skipped_from(&self, index: u64) -> bool {
        index <= self.attention.load(Ordering::SeqCst)
    }

    /// The log indexes of the skipped records of one entry.
    pub(crate) fn skipped_in(&self, header: &Header) -> Vec<u64> {
        let id_of = |index| RecordId::of(header, index);
        let range = id_of(header.first_index)..id_of(header.first_index + u64::from(header.record_count));
        let state = lock(&self.state);
        let records = state.ledger.verdicts.range(range).map(|(record, _)| *record);
        records.filter(|record| *record == id_of(record.index)).map(|record| record.index).collect()
    }

    /// Keeps a record for the debugger. The replica does not depend on that.
    pub(in crate::replica) fn keep(&self, record: &KeptRecord) {
        if let Err(error) = self.book.keep_record(self.group, record) {
            crate::throttled!(warn, %error, index = record.id.index, "cannot keep a copy of a failed record");
        }
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;
    use crate::format::skip::Verdict;
    use crate::ports::transport::skips::{Demand, Inquiry, Testimony};

    /// The gate of a group whose record 1 was running in so many crashes.
    fn after_crashes(book: &Arc<Book>, group: GroupId, attempts: u8) -> Gate {
        let log = LogState { last_index: 1, ..LogState::default() };
        let gate = Gate::new(book.clone(), group, RaftId::from(1), Some(FailedRecords::skip()), &log);
        lock(&gate.state).mark.attempts = (1, attempts);
        gate
    }

    fn admit(gate: &Gate) -> Admission {
        let header =
            crate::format::entry::Entry::new(crate::format::entry::EntryKind::Commands, Default::default())
                .header;
        gate.admit(RecordId::of(&header, 1), Standpoint::Member).unwrap()
    }

    #[tokio::test]
    async fn no_replica_vouches_for_a_record_whose_verdict_is_forgotten() {
        let id = |index| RecordId { index, term: 1, time: 0 };
        let verdict = Verdict { failure: None, suspects: Vec::new() };
        let [first, heir] = [2, 3].map(|group| after_crashes(&Arc::default(), group, 0));
        first.restored(50, (1..=30).map(|index| (id(index), verdict.clone())).collect()).unwrap();
        first.change_ledger(|ledger| ledger.forget(5)).unwrap();
        heir.restored(50, first.shared_verdicts()).unwrap();
        for gate in [&first, &heir] {
            let testimony = |index| {
                let inquiry = Inquiry { record: id(index), raft_index: index, demand: Demand::Nothing };
                gate.testify(inquiry, 0).unwrap()
            };
            let skipped = Testimony::Skipped(verdict.clone());
            assert_eq!([1, 5, 6, 31].map(testimony), [None, None, Some(skipped), Some(Testimony::Passed)]);
            assert_eq!(crate::format::skip::horizon_of(&gate.clearance().1), 5);
            assert_eq!(gate.admit(id(5), Standpoint::Member).unwrap(), Admission::Wait);
        }
    }

    #[tokio::test]
    async fn a_crash_counts_against_only_one_of_two_records_on_their_last_attempts() {
        let book = Arc::default();
        let [crashing, slow, unsuspected] =
            [(2, 1), (3, 1), (4, 0)].map(|(group, count)| after_crashes(&book, group, count));
        assert_eq!(
            [&crashing, &slow, &unsuspected].map(admit),
            [Admission::Apply, Admission::Wait, Admission::Apply]
        );
        assert_eq!([&crashing, &slow].map(|gate| lock(&gate.state).mark.attempts.1), [ATTEMPTS_MAX, 1]);
        assert_eq!(slow.stall(), None, "no member may take the wait for a failure");
    }

    #[tokio::test]
    async fn the_next_last_attempt_begins_when_a_record_has_passed_or_failed() {
        let endings: [fn(&Gate) -> io::Result<()>; 3] =
            [|gate| gate.pass(1), |gate| gate.fail(1, FailureKind::Panic), |gate| gate.put_back(1)];
        for end in endings {
            let book = Arc::default();
            let [first, second] = [2, 3].map(|group| after_crashes(&book, group, 1));
            assert_eq!(admit(&first), Admission::Apply);
            first.pass(0).unwrap();
            assert_eq!(admit(&second), Admission::Wait);
            end(&first).unwrap();
            assert_eq!(admit(&second), Admission::Apply);
        }
    }
}
