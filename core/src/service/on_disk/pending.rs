//! The records that a store has applied since its last commit.
//!
//! A commit writes whole pages, and the log has made the records durable already. So a transaction stays open across
//! entries, while their replies leave. But a failed call undoes the whole transaction. So the calls are kept beside it,
//! and the next transaction begins by repeating them. Only the service sees that.

use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;

use super::CallEnd;
use super::live::LiveStore;
use super::notes::{Head, Stamp, write_note};
use super::opened::Opened;
use super::untyped::{AnyTransaction, Call, Failure};
use crate::format::identity::ClusterId;
use crate::format::output::RawOutput;
use crate::format::versions::Versions;
use crate::planted::{self, Bug};
use crate::ports::room::TransactionRoom;
use crate::ports::runtime::{Instant, lock};
use crate::service::context::Context;
use crate::service::panics::contain;

/// A commit is due when the calls have taken this long, because a rollback repeats all of them.
const WORK_MAX: Duration = Duration::from_millis(200);

/// It is also due when the calls and their outputs take this much memory. A store commits at least once a second, so all groups of a
/// node together hold no more than it applies in that time.
const BYTES_MAX: usize = 8 * NOTE_BYTES;

/// A note of outputs ends with the first record beyond this size, because a reader of one record reads its whole note.
const NOTE_BYTES: usize = if cfg!(madsim) { 512 } else { 1 << 20 };

/// A commit removes the outputs of this many purged records, plus twice as many as it adds. So no commit pays for a whole purge.
const REMOVED_RECORDS: u64 = 64;

/// The same for a commit that does nothing else.
const REMOVED_RECORDS_ALONE: u64 = 1024;

pub(super) struct Pending {
    live: Arc<LiveStore>,
    /// `None` before the first call, and after a rollback.
    open: Option<Open>,
    /// The head that a commit would write.
    pub(super) head: Head,
    records: Vec<Applied>,
    outputs: BytesMut,
    call_bytes: usize,
    /// The time of the calls up to the last postponement, and the beginning of the first call since then.
    work: Duration,
    resumed: Option<Instant>,
    /// The room that the postponed commit will take.
    room: Option<TransactionRoom>,
}

struct Open {
    transaction: Box<dyn AnyTransaction>,
    store: Arc<Opened>,
}

struct Applied {
    context: Context,
    /// `None` if the call has rolled itself back.
    call: Option<Call>,
    outputs_start: usize,
}

impl Pending {
    pub(super) fn new(live: &Arc<LiveStore>) -> Pending {
        Pending {
            live: live.clone(),
            open: None,
            head: live.head(),
            records: Vec::new(),
            outputs: BytesMut::new(),
            call_bytes: 0,
            work: Duration::ZERO,
            resumed: None,
            room: None,
        }
    }

    /// Whether the calls must be repeated. A commit should follow, so that none is repeated twice.
    pub(super) fn is_rolled_back(&self) -> bool {
        self.open.is_none()
    }

    /// Takes a transaction that has the effects of all records. So each early return of the caller undoes it.
    fn take_open(&mut self) -> Result<Open, Failure> {
        if let Some(open) = self.open.take() {
            return Ok(open);
        }
        let store = self.live.opened()?;
        let mut open = Open { transaction: store.store.begin()?, store };
        let has_shown = self.room.is_some();
        crate::sometimes!(has_shown, "a rollback makes a store repeat records whose replies have left");
        let forgotten = usize::from(has_shown && planted::is(Bug::ForgetPostponedRecord));
        for Applied { context, call, .. } in self.records.iter().skip(forgotten) {
            if let Some(call) = call
                && contained(|| open.transaction.call(context, call, &mut BytesMut::new()))? != CallEnd::Kept
            {
                return Err(Failure::Service(format!("record {} is not deterministic", context.index())));
            }
        }
        Ok(open)
    }

    /// Applies the next record. After a failure, the earlier ones are still pending.
    pub(super) fn apply(
        &mut self,
        context: &Context,
        call: Call,
        replies: &mut BytesMut,
    ) -> Result<(), Failure> {
        let stamp @ Stamp { index, term, time } = Stamp::of(context);
        assert_eq!(index, self.head.last.index + 1, "a store gets each record once, in order");
        self.resumed.get_or_insert_with(Instant::now);
        // A command writes what the store's cache cannot hold.
        let _watch = self.live.watch_disk();
        let (reply_start, outputs_start) = (replies.len(), self.outputs.len());
        let mut open = self.take_open()?;
        let is_kept = contained(|| open.transaction.call(context, &call, replies))? == CallEnd::Kept;
        self.open = is_kept.then_some(open);

        self.head.last = stamp;
        context.with_events(|events| {
            if !is_kept {
                events.clear();
            }
            RawOutput::<&[u8]> { index, term, time, command: &[], reply: &replies[reply_start..], events }
                .push_whole(&mut self.outputs);
        });
        self.call_bytes +=
            size_of::<Applied>() + if let Call::Command(bytes) = &call { bytes.len() } else { 0 };
        self.records.push(Applied {
            context: context.for_repeat(),
            call: is_kept.then_some(call),
            outputs_start,
        });
        Ok(())
    }

    /// Undoes the records after `last`. Returns `None` if no record is left.
    pub(super) fn up_to(mut self, last: u64) -> Option<Pending> {
        while let Some(undone) = self.records.pop_if(|record| record.context.index() > last) {
            self.outputs.truncate(undone.outputs_start);
            self.open = None;
        }
        self.head.last = Stamp::of(&self.records.last()?.context);
        Some(self)
    }

    pub(super) fn migrate(&mut self, seed: ClusterId, versions: Versions) -> Result<(), Failure> {
        let _watch = self.live.watch_disk();
        let mut open = self.take_open()?;
        let first_version = self.head.version + 1;
        super::machine::migrate(&mut *open.transaction, &mut self.head, seed, versions, None)?;
        self.open = Some(open);
        // In a dry run, commands follow in the same transaction. If one of them rolls it back, the migrations are repeated, too.
        for version in first_version..=self.head.version {
            self.records.push(Applied {
                context: self.head.context(seed).with_version(version).with_library_version(versions.library),
                call: Some(Call::Migration),
                outputs_start: self.outputs.len(),
            });
        }
        Ok(())
    }

    pub(super) fn update_next_wake(&mut self, seed: ClusterId) -> Result<(), Failure> {
        let mut open = self.take_open()?;
        let context = self.head.context(seed);
        contained(|| self.head.ask_timers(&mut *open.transaction, &context))?;
        self.open = Some(open);
        Ok(())
    }

    /// Prepares the records to be shown without a commit. Returns `false` if the commit cannot wait.
    pub(super) fn postpone(&mut self, seed: ClusterId) -> Result<bool, Failure> {
        self.work += self.resumed.take().map_or(Duration::ZERO, |resumed| resumed.until(Instant::now()));
        if self.work >= WORK_MAX || self.call_bytes + self.outputs.len() >= BYTES_MAX {
            crate::sometimes!("a store commits, because its transaction is large");
            return Ok(false);
        }
        let Some(store_bytes) = self.open.as_ref().and_then(|open| open.transaction.commit_bytes()) else {
            return Ok(false);
        };
        // Once a reply has left, its record must not fail for lack of room. A store may write the outputs twice.
        let bytes = store_bytes.saturating_add(2 * self.outputs.len().next_multiple_of(NOTE_BYTES) as u64);
        if !self.live.setting().room.book_commit(&mut self.room, bytes) {
            crate::sometimes!("a store commits, because its disk has little room");
            return Ok(false);
        }
        self.update_next_wake(seed)?;
        if self.live.postponed.extend_to(&self.outputs) {
            self.live.changed.notify_one();
        }
        Ok(true)
    }

    /// Adds the notes, and commits.
    pub(super) fn commit(mut self, seed: ClusterId) -> Result<(), Failure> {
        let _watch = self.live.watch_disk();
        let Open { store, mut transaction } = self.take_open()?;
        let (live, mut head) = (&self.live, self.head);
        contained(|| head.ask_timers(&mut *transaction, &head.context(seed)))?;
        if planted::is(Bug::PositionOutsideTransaction) {
            store.commit(transaction)?;
            transaction = store.store.begin()?;
        }
        let mut start = 0;
        for Applied { context, outputs_start, .. } in &self.records {
            if outputs_start - start >= NOTE_BYTES && *outputs_start < self.outputs.len() {
                write_note(
                    &mut *transaction,
                    context.index() - 1,
                    self.outputs[start..*outputs_start].into(),
                )?;
                start = *outputs_start;
            }
        }
        if !self.outputs.is_empty() {
            write_note(&mut *transaction, head.last.index, self.outputs[start..].into())?;
        }
        Open { store, transaction }.commit(live, head, REMOVED_RECORDS + 2 * self.records.len() as u64)
    }

    /// Commits no record, but removes purged outputs. The service is not called.
    pub(super) fn remove_purged_outputs(live: &Arc<LiveStore>) -> Result<(), Failure> {
        let _watch = live.watch_disk();
        Pending::new(live).take_open()?.commit(live, live.head(), REMOVED_RECORDS_ALONE)
    }
}

impl Open {
    /// Removes the outputs of up to `removed_max` purged records, writes the head, and commits.
    fn commit(self, live: &LiveStore, mut head: Head, removed_max: u64) -> Result<(), Failure> {
        let Open { store, mut transaction } = self;
        let last = live.last_purged(head).min(head.outputs_after + removed_max);
        if last > head.outputs_after {
            transaction.remove_notes(head.outputs_after + 1..last + 1)?;
            head.outputs_after = last;
        }
        head.write(&mut *transaction)?;
        live.change(|| store.commit(transaction).map(|()| *lock(&live.current) = Some((store, head))))?;
        // A postponed commit has asked for its sync already.
        if !live.postponed.end() {
            live.changed.notify_one();
        }
        Ok(())
    }
}

/// Ends a panic of the service before it drops the transaction. redb undoes no transaction that a panic drops: its
/// pages leak until the next start has read the whole file.
pub(super) fn contained<T>(call: impl FnOnce() -> Result<T, Failure>) -> Result<T, Failure> {
    contain(call).map_err(Failure::Service)?
}
