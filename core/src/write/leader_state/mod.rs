//! The leader's working state. The working state includes the effects of all entries that the leader has proposed, even if they are not
//! committed yet.
//!
//! At first, the working state is a copy of the replica's state. The replica makes this copy when it applies the leader's barrier
//! ([`LeaderStart`]). After that, each proposal changes the working state. For each batch, this module decides which records may enter the
//! log, and combines them into one entry. A primary also executes the records. The resulting entry depends only on the working state, the
//! batch and the time. After the first failed entry, the proposer drops the working state. See [`crate::format::fence`] and
//! [`crate::service::primary_backup`].

mod admission;
mod drain;
mod failing_sessions;
mod just_skipped;
mod keys;

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};

use crate::format::codec::{Bincode, Codec};
use crate::format::entry::{Entry, EntryKind};
use crate::format::fence::{Fence, Token};
use crate::format::identity::{ClusterId, GroupId};
use crate::format::link::LinkId;
use crate::format::note::{self, Note};
use crate::format::once::Once;
use crate::format::record::{Number, RecordRef, push_record, records_in};
use crate::format::versions::VersionEntry;
use crate::planted::{self, Bug};
use crate::ports::runtime::Instant;
use crate::ports::transport::refusal::{Code, Refusal};
use crate::ports::transport::{Outcome, ProposalKind};
use crate::replica::LeaderStart;
use crate::service::Model;
use crate::service::context::Context;
use crate::service::machine::{Validator, WorkingCopy};
use crate::service::panics::contain;
use crate::service::wakes::Wake;
use crate::session::{KeyBudgets, Opening, Sessions, WhenFull, batch_name};
use crate::write::door::{Allowance, Door};
use crate::write::planner::ExecutionTimer;
use crate::write::proposal::{Batch, may_end_between};
use crate::write::proposer::ENTRY_TIME;
use failing_sessions::FailingSessions;
use just_skipped::JustSkipped;
use keys::Keys;

/// Maximum time for which a primary executes requests for one entry, if they are slower than the earlier ones. After this time, the primary
/// proposes the entry, so that the callers get their replies. It puts the remaining requests off.
const EXECUTION_MAX: Duration = ENTRY_TIME.saturating_mul(3);

/// The leader's working state; see the module documentation.
pub(crate) struct LeaderState {
    origin: ClusterId,
    cluster: ClusterId,
    group: GroupId,
    model: Model,
    term: u64,
    token: Token,
    position: u64,
    last_index: u64,
    time: u64,
    version_entry: VersionEntry,
    validator: Validator,
    sessions: Sessions,
    keys: Keys,
    /// The last command of a range that has entered the current entry. `sessions` does not know this range yet.
    open_range: Option<Number>,
    copy: Option<Box<dyn WorkingCopy>>,
    /// Time at which the primary stops executing requests for the current entry.
    executes_until: Instant,
    /// Whether the service has panicked while it executed a request. After a panic, the working copy may be half-changed.
    is_poisoned: bool,
    /// `None` in a group without a name.
    door: Option<Arc<Door>>,
    just_skipped: JustSkipped,
    failing_sessions: FailingSessions,
}

/// The decision about one record, or about several consecutive records that enter the log.
#[derive(Debug)]
pub(crate) enum Decision {
    /// The records enter the log, in the order of arrival.
    Enter(u32),
    /// The record is a duplicate. The replica has the reply, or will have it when the entries in flight are applied.
    Duplicate(Number, Option<Note>),
    /// The record does not enter the log. This variant holds the outcome for the caller.
    Refused(Outcome),
    /// The entry has no time for the remaining records of the batch. Their client sends them again.
    PutOff(u32),
}

impl Decision {
    /// Whether a committed entry must confirm this node's leadership before the callers get this decision. Only final refusals need this
    /// confirmation. A duplicate gets the reply to a command that is already committed. A refusal that allows a retry does no harm, even if
    /// another node has become the leader.
    fn needs_confirmation(&self) -> bool {
        match self {
            Decision::Enter(_) | Decision::Duplicate(..) | Decision::PutOff(_) => false,
            Decision::Refused(_) if planted::is(Bug::UnconfirmedVerdict) => false,
            Decision::Refused(outcome) => {
                !matches!(outcome, Outcome::NotCommitted(Refusal { retry: true, .. }))
            }
        }
    }
}

/// A batch, and the decisions about its records.
pub(crate) struct Plan {
    pub(crate) batch: Batch,
    pub(crate) decisions: Vec<Decision>,
    /// The entry to propose, or `None` if the plan needs no entry. A final refusal needs an entry, even if no record enters the log. The
    /// callers get the refusal only if this entry is committed and valid. Otherwise a leader that was replaced long ago could send a wrong
    /// final refusal.
    pub(crate) entry: Option<Entry>,
}

impl Plan {
    /// The number of records that enter the log.
    pub(crate) fn records(&self) -> u32 {
        self.entry.as_ref().map_or(0, |entry| entry.header.record_count)
    }

    fn without_callers(entry: Entry) -> Plan {
        Plan { batch: Batch::default(), decisions: Vec::new(), entry: Some(entry) }
    }
}

impl LeaderState {
    pub(crate) fn new(
        origin: ClusterId,
        group: GroupId,
        model: Model,
        validator: Validator,
        term: u64,
        start: LeaderStart,
    ) -> Self {
        let LeaderStart { token, numbering, version_entry, sessions, applied, reached, copy } = start;
        crate::sometimes!(copy.is_some(), "a primary's working copy is made anew");
        LeaderState {
            origin,
            cluster: origin,
            group,
            model,
            term,
            token,
            position: 0,
            last_index: numbering.last_index,
            time: numbering.time,
            version_entry,
            validator,
            sessions,
            keys: Keys::new(applied, reached),
            open_range: None,
            copy,
            executes_until: Instant::now(),
            is_poisoned: false,
            door: None,
            just_skipped: JustSkipped::new(),
            failing_sessions: FailingSessions::new(Instant::now()),
        }
    }

    /// Makes the leader keep the limits of a name.
    pub(crate) fn behind(self, door: Option<Arc<Door>>) -> Self {
        LeaderState { door, ..self }
    }

    /// Whether the leader needs a new working copy. The plans that the leader has already made remain valid.
    pub(crate) fn needs_new_copy(&self) -> bool {
        self.is_poisoned
    }

    /// Decides which records of a batch enter the log, and updates the state. `now` is the current log time. When a primary begins to
    /// execute a request, it stores the start time in `executing`.
    pub(super) fn plan(&mut self, mut batch: Batch, now: u64, executing: &ExecutionTimer) -> Plan {
        // Sessions and keys expire by the time of the entry, here as on the replicas.
        self.time = if planted::is(Bug::TurnTimeBack) { now } else { self.time.max(now) };
        self.sessions.advance(self.time);
        self.drop_early_notes(&mut batch);
        match batch.kind {
            ProposalKind::Openings => self.openings(batch),
            ProposalKind::Commands => self.commands(batch, executing),
        }
    }

    /// Older replicas cannot read notes. Without them, each record means what it has meant in release 0.2.4.
    #[inline]
    fn drop_early_notes(&self, batch: &mut Batch) {
        if !self.version_entry.versions.allow_notes() {
            batch.batch = note::split(std::mem::take(&mut batch.batch)).0;
        }
    }

    /// Whether the log has neither records nor a version entry yet.
    pub(crate) fn is_new(&self) -> bool {
        self.last_index == 0 && self.version_entry.is_missing()
    }

    /// Plans a batch of which nothing may enter the log. Each record that is certainly new gets `refusal`, and a
    /// duplicate gets its reply. The plan has no entry, so the caller must confirm the leadership in another way.
    pub(super) fn refuse_all(&self, mut batch: Batch, refusal: &Refusal) -> Plan {
        self.drop_early_notes(&mut batch);
        let refused = |retry| Decision::Refused(Outcome::NotCommitted(Refusal { retry, ..refusal.clone() }));
        let decide = |record: RecordRef<'_>| match batch.kind {
            // The session of a known name may have committed the command for which its client opens it again.
            ProposalKind::Openings => {
                let opening = Bincode::decode::<Opening>(record.payload);
                refused(opening.is_ok_and(|opening| self.sessions.knows_name(&opening.name)))
            }
            ProposalKind::Commands => match self.admit(record) {
                Ok(()) | Err(Decision::Refused(Outcome::NotCommitted(Refusal { retry: true, .. }))) => {
                    refused(false)
                }
                Err(duplicate @ Decision::Duplicate(..)) => duplicate,
                // This only sends a batch to its session.
                Err(expired @ Decision::Refused(Outcome::Expired)) if Once::is_item(record.number) => expired,
                // Any other verdict, such as an expiry, may depend on a log time that no entry has recorded yet.
                Err(_) => refused(true),
            },
        };
        let decisions = records_in(&batch.batch).filter_map(Result::ok).map(decide).collect();
        Plan { batch, decisions, entry: None }
    }

    /// The content of the latest version entry, committed or not.
    pub(crate) fn version_entry(&self) -> VersionEntry {
        self.version_entry
    }

    /// The log index of the latest record, committed or not.
    pub(crate) fn last_index(&self) -> u64 {
        self.last_index
    }

    /// The log time of the latest entry.
    pub(crate) fn time(&self) -> u64 {
        self.time
    }

    /// Plans a version entry.
    pub(crate) fn set_versions(&mut self, after: VersionEntry) -> Plan {
        let before = std::mem::replace(&mut self.version_entry, after);
        self.sessions.apply_versions(before, after);
        Plan::without_callers(self.entry(EntryKind::Version, Bincode::ID, after.encode().into(), 0))
    }

    /// Plans an entry that raises the budgets for keys. The caller has seen their version in force.
    pub(super) fn raise_budgets(&mut self, wish: KeyBudgets) -> Plan {
        self.sessions.budgets = self.sessions.budgets.raised_to(wish);
        let mut body = BytesMut::new();
        push_record(&mut body, KeyBudgets::NUMBER, &self.sessions.budgets.encode());
        Plan::without_callers(self.entry(EntryKind::Sessions, Bincode::ID, body.freeze(), 0))
    }

    /// Plans `count` wakes at log time `now`. A timer must be due in the state after all earlier entries.
    pub(super) fn wakes(&mut self, now: u64, first: Wake, count: u32, executing: &ExecutionTimer) -> Plan {
        self.time = self.time.max(now);
        let mut body = BytesMut::new();
        for wake in std::iter::once(first).chain(std::iter::repeat(Wake::Further)).take(count as usize) {
            self.last_index += 1;
            let mut context = self.context(self.last_index);
            // A wake cannot be refused. If it panics here, it still enters the log, and the replicas report the panic.
            if let Some(copy) = self.copy.as_mut().filter(|_| !self.is_poisoned) {
                executing.begin();
                context.set_wake(Some(wake));
                self.is_poisoned = contain(|| copy.wake(&context)).is_err();
            }
            match wake {
                Wake::AfterFailure(time) => push_record(&mut body, Number::NONE, &time.to_le_bytes()),
                _ => push_record(&mut body, Number::NONE, &[]),
            }
        }
        Plan::without_callers(self.entry(EntryKind::Wake, Bincode::ID, body.freeze(), count))
    }

    /// The context that the record at this log index will have on the replicas.
    fn context(&self, index: u64) -> Context {
        let seed = self.token.seed(self.origin, self.version_entry.versions.library);
        Context::new(seed, index, self.term, Duration::from_nanos(self.time))
            .with_version(self.version_entry.versions.service)
            .with_library_version(self.version_entry.versions.library)
    }

    fn openings(&mut self, batch: Batch) -> Plan {
        let mut allowance = self.door.as_ref().map(Door::allowance);
        let mut decisions = Vec::new();
        for record in records_in(&batch.batch) {
            let record = record.expect("the propose server has checked the batch");
            if let Err(refusal) = self.open_or_close(record, &mut allowance) {
                decisions.push(Decision::Refused(refusal));
                continue;
            }
            match decisions.last_mut() {
                Some(Decision::Enter(count)) => *count += 1,
                _ => decisions.push(Decision::Enter(1)),
            }
        }
        let body = match decisions[..] {
            [Decision::Enter(_)] => batch.batch.clone(),
            _ => entering_records(&batch.batch, &decisions),
        };
        let entry = self.entry(EntryKind::Sessions, batch.codec, body, 0);
        Plan { batch, decisions, entry: Some(entry) }
    }

    fn open_or_close(
        &mut self,
        record: RecordRef<'_>,
        allowance: &mut Option<Allowance>,
    ) -> Result<(), Outcome> {
        if let Some(Note::Close(session)) = Note::of(record) {
            self.sessions.close(session);
            return Ok(());
        }
        let opening =
            Bincode::decode::<Opening>(record.payload).expect("the propose server has checked the opening");
        if self.sessions.has_other_request(&opening.name) {
            return Err(key_reused());
        }
        // A session could not tell that an attempt has run with notes. So a batch gets one only where its items are sent there.
        if self.version_entry.versions.allow_notes()
            && batch_name::prefix_of(&opening.name)
                .is_some_and(|prefix| !self.sessions.may_hold_batch(prefix))
        {
            return Err(Outcome::Expired);
        }
        if let Some(allowance) = allowance.as_mut().filter(|_| !self.sessions.knows_name(&opening.name)) {
            allowance.admit_session(self.sessions.open_count(), record.payload.len())?;
        }
        self.sessions.open(&opening, self.time, self.when_full());
        crate::sometimes!("a leader opens a session");
        Ok(())
    }

    /// Decides about each command, and makes one entry of those that enter the log.
    fn commands(&mut self, batch: Batch, executing: &ExecutionTimer) -> Plan {
        assert!(self.open_range.is_none(), "the sessions know all commands of earlier entries");
        self.forget_old_skips();
        self.keys.begin_batch();
        let mut decisions = Vec::new();
        let mut outcomes = BytesMut::new();
        self.executes_until = Instant::now() + EXECUTION_MAX;
        let mut entering = 0;
        let mut needs_confirmation = false;
        let mut allowance = self.door.as_ref().map(Door::allowance);
        let mut earlier = Number::NONE;
        for (place, record) in (0..).zip(records_in(&batch.batch)) {
            let record = record.expect("the propose server has checked the batch");
            let number = record.number;
            if (entering >= batch.records_max && may_end_between(earlier, number, batch.is_divisible))
                || self.has_executed_enough(entering)
            {
                crate::sometimes!("a leader puts off the rest of a long proposal");
                decisions.push(Decision::PutOff(batch.count - place));
                break;
            }
            earlier = number;
            // Consecutive commands of one session enter its table together, as a range.
            if !self.open_range.is_some_and(|last| number.continues(last)) {
                self.close_range();
            }
            let index = self.last_index + 1 + u64::from(entering);
            let decision = match self.decide(record, index, &mut outcomes, executing, &mut allowance) {
                Ok(()) => {
                    if let Some(allowance) = &mut allowance {
                        allowance.spend(record.payload.len());
                    }
                    self.remember(record, index);
                    entering += 1;
                    if let Some(Decision::Enter(count)) = decisions.last_mut() {
                        *count += 1;
                        continue;
                    }
                    Decision::Enter(1)
                }
                Err(decision) => {
                    if let Decision::Refused(Outcome::NotCommitted(refusal)) = &decision {
                        self.keys.note_refusal(record, refusal);
                    }
                    decision
                }
            };
            needs_confirmation |= decision.needs_confirmation();
            decisions.push(decision);
        }
        self.close_range();

        // Without a new command, only a final refusal needs an entry: an empty one, which proves that this node still leads.
        if entering == 0 {
            crate::sometimes!(needs_confirmation, "a refusal waits for the entry that confirms it");
            let entry =
                needs_confirmation.then(|| self.entry(EntryKind::Sessions, batch.codec, Bytes::new(), 0));
            return Plan { batch, decisions, entry };
        }

        // The entry has a primary's outcomes, or else the commands as they have arrived.
        let body = match &self.copy {
            Some(_) => outcomes.freeze(),
            // If all records of the batch enter the log, the entry shares the buffer of the batch.
            None if entering == batch.count => batch.batch.clone(),
            None => {
                crate::sometimes!("only a part of a batch enters the log");
                entering_records(&batch.batch, &decisions)
            }
        };
        let entry = self.entry(self.model.entry_kind(), batch.codec, body, entering);
        self.last_index += u64::from(entering);
        Plan { batch, decisions, entry: Some(entry) }
    }

    #[inline]
    fn has_executed_enough(&self, entering: u32) -> bool {
        self.copy.is_some() && entering > 0 && Instant::now() > self.executes_until
    }

    /// Notes that a command has entered the log, so that a second copy of it does not.
    #[inline]
    fn remember(&mut self, record: RecordRef<'_>, index: u64) {
        let number = record.number;
        if let Some(link) = LinkId::of(number) {
            self.sessions.links.enter(link, number);
        } else if let Some(key) = Once::of(number, Note::of(record)) {
            self.keys.enter(key, index);
        } else if self.open_range.is_some() || self.sessions.takes_ranges(number.session, self.when_full()) {
            self.open_range = Some(number);
        } else if number.session != 0 {
            self.sessions.enter(number, self.time, self.when_full());
        }
    }

    fn close_range(&mut self) {
        if let Some(last) = self.open_range.take() {
            self.sessions.enter(last, self.time, self.when_full());
        }
    }

    fn when_full(&self) -> WhenFull {
        WhenFull::of(self.version_entry.versions.library)
    }

    fn entry(&mut self, kind: EntryKind, codec: u8, body: Bytes, record_count: u32) -> Entry {
        self.position += 1;
        let mut entry = Entry::new(kind, body);
        entry.header.group = self.group;
        entry.header.codec = codec;
        entry.header.record_count = record_count;
        entry.header.time = self.time;
        entry.header.fence = Fence { token: self.token, position: self.position };
        entry
    }
}

/// Copies the records that enter the log. This copy is needed only if some records of the batch do not enter the log.
fn entering_records(batch: &[u8], decisions: &[Decision]) -> Bytes {
    let mut entering = BytesMut::with_capacity(batch.len());
    let mut all = records_in(batch).map(|record| record.expect("the propose server has checked the batch"));
    for decision in decisions {
        match decision {
            Decision::Enter(count) => {
                for record in all.by_ref().take(*count as usize) {
                    record.push_to(&mut entering);
                }
            }
            Decision::Duplicate(..) | Decision::Refused(_) => {
                all.next();
            }
            Decision::PutOff(_) => break,
        }
    }
    entering.freeze()
}

pub(super) fn key_reused() -> Outcome {
    let refusal = Refusal::permanent("the key was used for another request, whose command has run");
    Outcome::NotCommitted(refusal.with_code(Code::KeyReused))
}

fn final_refusal(reason: &str) -> Outcome {
    Outcome::NotCommitted(Refusal::permanent(reason))
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;
    use crate::format::fence::FenceState;
    use crate::format::record::records;
    use crate::ports::queue::Queue;
    use crate::ports::runtime::Instant;
    use crate::write::proposal::{Proposal, Sender};

    fn batch(numbers: &[Number]) -> Batch {
        let mut records = BytesMut::new();
        for number in numbers {
            push_record(&mut records, *number, b"command");
        }
        let queue = Queue::default();
        let (replies, _outcomes) = tokio::sync::mpsc::unbounded_channel();
        queue.push(Proposal {
            only_in_term: None,
            kind: ProposalKind::Commands,
            batch: records.freeze(),
            count: numbers.len() as u32,
            codec: Bincode::ID,
            is_divisible: false,
            deadline: Instant::now() + Duration::from_secs(60),
            sender: Sender::new(1, replies),
        });
        Batch::take(&queue, None, u32::MAX).unwrap()
    }

    fn state(sessions: Sessions) -> LeaderState {
        let numbering = FenceState { last_index: 7, time: 100, ..FenceState::default() };
        let version_entry = VersionEntry::default();
        let token = Token::default();
        let start = LeaderStart {
            token,
            numbering,
            version_entry,
            sessions,
            applied: Arc::default(),
            reached: 0,
            copy: None,
        };
        LeaderState::new(ClusterId(1), 0, Model::StateMachine, |_| Ok(1), 3, start)
    }

    #[test]
    fn a_clock_that_is_behind_the_log_does_not_turn_log_time_back() {
        let mut state = state(Sessions::default());
        for (now, time) in [(50, 100), (120, 120), (110, 120)] {
            assert_eq!(
                state
                    .plan(batch(&[Number::NONE]), now, &ExecutionTimer::default())
                    .entry
                    .unwrap()
                    .header
                    .time,
                time
            );
        }
    }

    #[test]
    fn an_entry_puts_off_what_it_has_no_time_for_but_never_divides_a_batch_without_a_session() {
        let mut sessions = Sessions::default();
        let opening = Opening { name: String::new(), expiry_ms: 1000, order: crate::session::Order::Ordered };
        sessions.open(&opening, 100, WhenFull::Refuse);
        let own = |sequence| Number { session: 1, sequence, window: sequence as u16 - 1 };
        for (numbers, is_divisible, decisions) in [
            (vec![own(1), own(2), own(3), own(4), Number::NONE], true, "[Enter(2), PutOff(3)]"),
            (vec![Number::NONE; 5], true, "[Enter(2), PutOff(3)]"),
            (vec![Number::NONE; 5], false, "[Enter(5)]"),
            (vec![own(1), Number::NONE, Number::NONE, own(2)], false, "[Enter(3), PutOff(1)]"),
        ] {
            let mut batch = batch(&numbers);
            batch.records_max = 2;
            batch.is_divisible = is_divisible;
            let plan = state(sessions.clone()).plan(batch, 100, &ExecutionTimer::default());
            assert_eq!(format!("{:?}", plan.decisions), decisions);
            let entry = plan.entry.unwrap();
            assert_eq!(records(entry.body).count() as u32, entry.header.record_count);
        }
    }

    #[test]
    fn an_entry_has_only_the_records_that_may_enter_in_their_order() {
        let mut sessions = Sessions::default();
        let opening = Opening { name: String::new(), expiry_ms: 1000, order: crate::session::Order::Ordered };
        sessions.open(&opening, 100, WhenFull::Refuse);
        let mut state = state(sessions);
        let number = |sequence| Number { session: 1, sequence, window: sequence as u16 - 1 };
        let whole = batch(&[number(1), Number::NONE]);
        let sent = whole.batch.clone();
        let plan = state.plan(whole, 100, &ExecutionTimer::default());
        let entry = plan.entry.unwrap();
        assert_eq!(entry.body.as_ptr(), sent.as_ptr(), "a batch that enters as a whole is not copied");
        let plan = state.plan(
            batch(&[number(1), number(2), number(9), Number::NONE]),
            100,
            &ExecutionTimer::default(),
        );
        let entry = plan.entry.unwrap();
        let entered: Vec<Number> = records(entry.body).map(|record| record.unwrap().number).collect();
        assert_eq!(entered, [number(2), Number::NONE]);
        assert_eq!((entry.header.record_count, entry.header.fence.position), (2, 2));
        let kinds: Vec<String> = plan.decisions.iter().map(|decision| format!("{decision:?}")).collect();
        assert!(kinds[0].starts_with("Duplicate"), "{kinds:?}");
        assert_eq!(kinds[1], "Enter(1)");
        assert!(kinds[2].contains("retry: true"), "{kinds:?}");
        assert_eq!(kinds[3], "Enter(1)");
        assert_eq!(state.last_index, 7 + 2 + 2);
    }
}
