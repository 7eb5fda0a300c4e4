//! Applies records to a store. For a record that the store has seen, repeats the stored reply and events.

use std::any::Any;
use std::collections::VecDeque;
use std::io::{self, Read};
use std::panic::resume_unwind;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::{Bytes, BytesMut};

use super::healing::Wanted;
use super::live::{LiveStore, without_panic};
use super::notes::{Head, Stamp, damaged, outputs_from, write_note};
use super::opened::Opened;
use super::untyped::{AnyTransaction, Call, Failure};
use super::{CallEnd, NO_PAST};
use crate::format::codec::CodecError;
use crate::format::identity::ClusterId;
use crate::format::output::{RawOutput, take_output};
use crate::format::skip::FailureKind;
use crate::format::versions::Versions;
use crate::planted::{self, Bug};
use crate::ports::runtime::lock;
use crate::service::allowance::Allowance;
use crate::service::context::Context;
use crate::service::machine::{Capture, Describer, Machine, StateCheck, Validator, WorkingCopy};
use crate::service::panics::contain;
use crate::service::{Erased, Model};

/// Stored outputs are read about this many bytes at a time.
const READ_BYTES: usize = 64 << 10;

/// A commit removes the outputs of this many purged records, plus twice as many as it adds. So no commit pays for a whole purge.
const REMOVED_RECORDS: u64 = 64;

pub(super) struct DiskMachine {
    live: Arc<LiveStore>,
    /// The newest version that this build supports.
    version: u32,
    /// The version of the library's rules for the next migration.
    library: u32,
    /// Set while the replica applies the entries of an earlier cluster.
    old_seed: Option<ClusterId>,
    /// A replay only repeats stored outputs.
    is_replay: bool,
    /// The log index of the last record that was applied or repeated.
    index: u64,
    pending: Option<Pending>,
    /// The next stored outputs.
    stored: VecDeque<RawOutput<Bytes>>,
    /// Whether the replica survives a failure of the current call.
    is_guarded: bool,
    last_failure: Option<FailureKind>,
    /// Whether the open transaction has repeated its calls. A commit keeps it from repeating them again.
    wants_commit: bool,
}

/// The open transaction.
struct Pending {
    transaction: Box<dyn AnyTransaction>,
    opened: Arc<Opened>,
    head: Head,
    outputs: BytesMut,
    /// The calls so far, in case a later one rolls them back.
    calls: Vec<(Context, Call)>,
}

impl LiveStore {
    /// Creates a state machine from which a replay gets the outputs of old records.
    pub(crate) fn replay(self: &Arc<Self>, version: u32) -> Erased {
        Erased(Box::new(DiskMachine { is_replay: true, ..DiskMachine::new(self.clone(), version) }))
    }
}

impl DiskMachine {
    pub(super) fn new(live: Arc<LiveStore>, version: u32) -> Self {
        DiskMachine {
            live,
            version,
            library: 0,
            old_seed: None,
            is_replay: false,
            index: 0,
            pending: None,
            stored: VecDeque::new(),
            is_guarded: false,
            last_failure: None,
            wants_commit: false,
        }
    }

    fn seed(&self) -> ClusterId {
        self.old_seed.unwrap_or(self.live.setting().origin)
    }

    /// Whether the next record is in the store already.
    fn repeats(&self) -> bool {
        self.pending.is_none() && (self.is_replay || self.index < self.live.head().last.index)
    }

    /// Turns a failure into a panic, which the interpreter catches. The open transaction is undone first.
    fn or_stop(&mut self, work: impl FnOnce(&mut Self) -> Result<(), Failure>) -> Result<(), CodecError> {
        let failure = match contain(|| work(self)) {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(failure)) => failure,
            Err(panic) => Failure::Service(panic),
        };
        self.last_failure = None;
        let text = match failure {
            Failure::Undecodable(error) => return Err(error),
            Failure::Store(error) if self.is_guarded && is_lack_of_space(&error) => {
                self.last_failure = Some(FailureKind::Space);
                error.to_string()
            }
            Failure::Service(text) if self.is_guarded => {
                self.last_failure = Some(FailureKind::Panic);
                text
            }
            Failure::Store(error) => {
                if self.is_replay {
                    self.live.fail_if_damaged(&error)
                } else {
                    self.live.fail(&error)
                }
                error.to_string()
            }
            // Damaged data can make a service fail, too.
            Failure::Service(text) => {
                self.live.doubt();
                text
            }
        };
        resume_unwind(Box::new(text))
    }

    fn record(&mut self, context: &Context, call: Call, replies: &mut BytesMut) -> Result<(), CodecError> {
        self.is_guarded = context.allowance().is_some() && !matches!(call, Call::Skip);
        let start = replies.len();
        self.or_stop(|this| {
            let result = match this.repeats() {
                true => this.repeat(context, replies).map_err(Failure::Store),
                false => this.execute(context, call, replies),
            };
            if !this.has_healed(&result, context.index(), context.version()) {
                return result;
            }
            replies.truncate(start);
            context.with_events(BytesMut::clear);
            Ok(this.repeat(context, replies)?)
        })?;
        self.index = context.index();
        if !self.is_replay {
            let mut bytes = replies.len() - start;
            context.with_events(|events| bytes += events.len());
            self.live.output_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        }
        Ok(())
    }

    /// If `result` shows damage, waits for a new store that has this record and this version already.
    fn has_healed(&mut self, result: &Result<(), Failure>, index: u64, version: u32) -> bool {
        let Err(Failure::Store(error)) = result else { return false };
        self.stored.clear();
        let wanted = Wanted { applied: self.index, index, version, is_within_entry: true };
        !self.is_replay && self.live.heal_after(error, wanted)
    }

    fn migrate_and_finish(&mut self, service: u32) -> Result<(), Failure> {
        let mut pending = self.take_pending()?;
        let versions = Versions { library: self.library, service };
        migrate(&mut *pending.transaction, &mut pending.head, self.seed(), versions, None)?;
        self.finish(pending)
    }

    fn repeat(&mut self, context: &Context, replies: &mut BytesMut) -> io::Result<()> {
        let wanted = Stamp::of(context);
        if self.stored.is_empty() {
            without_panic(|| self.read_outputs(wanted.index))?;
        }
        let output = self.stored.pop_front().filter(|output| output.index == wanted.index);
        let RawOutput { index, term, time, reply, events, .. } =
            output.ok_or_else(|| damaged(format!("it lacks the reply to record {}", wanted.index)))?;
        if (Stamp { index, term, time }) != wanted {
            let text = format!(
                "it has another record {index} than the log, which was cut short while this replica caught up: repair it from another node, or restore a backup"
            );
            return Err(io::Error::other(text));
        }
        replies.extend_from_slice(&reply);
        context.with_events(|batch| batch.extend_from_slice(&events));
        Ok(())
    }

    fn read_outputs(&mut self, first: u64) -> io::Result<()> {
        let (view, mut next, mut bytes) = (self.live.view()?, first, 0);
        if !(view.head.outputs_after + 1..=view.head.last.index).contains(&first) {
            return Err(io::Error::other(format!("it does not keep the reply to record {first}")));
        }
        while bytes < READ_BYTES
            && let Some((last, mut note)) = outputs_from(&*view.inner, next)?
        {
            (next, bytes) = (last + 1, bytes + note.len());
            self.stored
                .extend(std::iter::from_fn(|| take_output(&mut note)).filter(|output| output.index >= first));
        }
        Ok(())
    }

    /// Takes the open transaction, or begins one. So each early return undoes it.
    fn take_pending(&mut self) -> io::Result<Pending> {
        if let Some(pending) = self.pending.take() {
            return Ok(pending);
        }
        let (opened, head) = (self.live.opened()?, self.live.head());
        Ok(Pending {
            transaction: opened.store.begin()?,
            opened,
            head,
            outputs: BytesMut::new(),
            calls: Vec::new(),
        })
    }

    fn execute(&mut self, context: &Context, call: Call, replies: &mut BytesMut) -> Result<(), Failure> {
        let (mut pending, start, stamp) = (self.take_pending()?, replies.len(), Stamp::of(context));
        assert_eq!(stamp.index, pending.head.last.index + 1, "a store gets each record once, in order");
        let end = pending.transaction.call(context, &call, replies)?;
        pending.head.last = stamp;
        context.with_events(|events| {
            if end == CallEnd::RolledBack {
                events.clear();
            }
            let Stamp { index, term, time } = stamp;
            RawOutput::<&[u8]> { index, term, time, command: &[], reply: &replies[start..], events }
                .push_whole(&mut pending.outputs);
        });
        if end == CallEnd::Kept {
            pending.calls.push((context.clone().without_events(), call));
            self.pending = Some(pending);
            return Ok(());
        }
        drop(pending.transaction);
        pending.transaction = pending.opened.store.begin()?;
        for (context, call) in &pending.calls {
            if pending.transaction.call(context, call, &mut BytesMut::new())? != CallEnd::Kept {
                return Err(Failure::Service(format!("record {} is not deterministic", context.index())));
            }
        }
        self.pending = Some(pending);
        self.wants_commit = true;
        Ok(())
    }

    /// Adds the notes, and commits.
    fn finish(
        &self,
        Pending { mut transaction, opened, mut head, outputs, calls }: Pending,
    ) -> Result<(), Failure> {
        let (live, setting) = (&self.live, self.live.setting());
        head.next_wake = transaction.next_wake(&head.context(self.seed()))?;
        if planted::is(Bug::PositionOutsideTransaction) {
            opened.commit(transaction)?;
            transaction = opened.store.begin()?;
        }
        if !outputs.is_empty() {
            write_note(&mut *transaction, head.last.index, outputs.into())?;
        }
        let purged = setting.log.state().first_index.saturating_sub(1).min(head.last.index);
        if purged > head.outputs_after {
            let last = purged.min(head.outputs_after + REMOVED_RECORDS + 2 * calls.len() as u64);
            transaction.remove_notes(head.outputs_after + 1..last + 1)?;
            head.outputs_after = last;
        }
        head.write(&mut *transaction)?;
        live.change(|| opened.commit(transaction).map(|()| *lock(&live.current) = Some((opened, head))))?;
        live.committed.notify_one();
        Ok(())
    }
}

fn is_lack_of_space(error: &io::Error) -> bool {
    Allowance::is_exceeded(error)
        || matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::OutOfMemory)
}

/// Takes a store through each version up to `versions.service`, under the library's rules of `versions`.
pub(super) fn migrate(
    transaction: &mut dyn AnyTransaction,
    head: &mut Head,
    origin: ClusterId,
    versions: Versions,
    allowance: Option<&Arc<Allowance>>,
) -> Result<(), Failure> {
    while head.version < versions.service {
        head.version += 1;
        let context = head.context(origin).with_library_version(versions.library);
        let context = allowance.into_iter().cloned().fold(context, Context::with_allowance);
        let text = match contain(|| transaction.call(&context, &Call::Migration, &mut BytesMut::new())) {
            Ok(Ok(CallEnd::Kept)) => continue,
            Ok(Ok(CallEnd::RolledBack)) => "it has rolled the transaction back".to_owned(),
            Ok(Err(Failure::Service(text))) | Err(text) => text,
            Ok(Err(failure)) => return Err(failure),
        };
        return Err(Failure::Service(format!("in `migrate` to version {}: {text}", head.version)));
    }
    Ok(())
}

impl Machine for DiskMachine {
    fn model(&self) -> Model {
        Model::StateMachine
    }

    fn version(&self) -> u32 {
        self.version
    }

    fn support(&mut self, newest: u32) {
        self.version = newest;
    }

    fn validator(&self) -> Validator {
        self.live.service.validator
    }

    fn describer(&self) -> Describer {
        self.live.service.describer
    }

    fn store(&self) -> Option<&Arc<LiveStore>> {
        (!self.is_replay).then_some(&self.live)
    }

    fn apply(
        &mut self,
        context: &Context,
        _: u32,
        payload: &[u8],
        replies: &mut BytesMut,
    ) -> Result<(), CodecError> {
        self.record(context, Call::Command(payload.to_vec()), replies)
    }

    fn wake(&mut self, context: &Context) {
        self.record(context, Call::Wake, &mut BytesMut::new()).expect("a wake has no command");
    }

    /// The timers of an earlier state are unknown. But the store has followed each of their wakes.
    fn next_wake(&self, _: u32) -> Option<u64> {
        if self.repeats() { Some(0) } else { self.live.head().next_wake }
    }

    fn skip(&mut self, context: &Context, replies: &mut BytesMut) {
        self.record(context, Call::Skip, replies).expect("a skip decodes no command");
    }

    fn last_failure(&self) -> Option<FailureKind> {
        self.last_failure
    }

    fn roll_back(&mut self, committed: u64) {
        self.pending = None;
        self.index = committed;
        self.stored.clear();
    }

    fn wants_commit(&self) -> bool {
        self.wants_commit
    }

    fn follow_library(&mut self, library: u32) {
        self.library = library;
    }

    fn follow_seed(&mut self, old_seed: Option<ClusterId>) {
        self.old_seed = old_seed;
    }

    fn commit(&mut self, version: u32) {
        self.is_guarded = false;
        self.wants_commit = false;
        if self.pending.is_some() || self.live.head().version < version {
            let committed = self.or_stop(|this| {
                let result = this.migrate_and_finish(version);
                if this.has_healed(&result, this.index, version) { Ok(()) } else { result }
            });
            committed.expect("a commit decodes no command");
        }
    }

    /// Queries use views.
    fn query(&self, _: &Context, _: &[u8], _: &mut BytesMut) -> Result<(), String> {
        Err(NO_PAST.to_owned())
    }

    /// Only the audit uses this. It compares the text, because the files of equal stores differ.
    fn capture(&self, version: u32) -> Result<Capture, String> {
        self.capture_text(version)
    }

    fn capture_text(&self, version: u32) -> Result<Capture, String> {
        let view = self.live.view_at(self.index, version).map_err(|error| error.to_string())?;
        Ok(Box::new(|out| view.describe(out).map(|()| 0)))
    }

    fn state_check(&self) -> StateCheck {
        |_, _| Ok(0)
    }

    fn restore(&mut self, _: u32, input: &mut dyn Read) -> io::Result<()> {
        let checkpoint = self.live.read_checkpoint(input)?;
        (self.index, self.stored) = (checkpoint.index, VecDeque::new());
        if self.is_replay {
            return Ok(());
        }
        if checkpoint.has_image {
            crate::sometimes!("a replica imports the image of a store");
            let _room = self.live.reserve_for_import();
            // The caller looks for damage in the file.
            self.live.replace_by_image(input, checkpoint.head).inspect_err(|error| {
                if error.kind() != io::ErrorKind::InvalidData {
                    self.live.fail(error);
                }
            })?;
        }
        match self.live.head().last.index >= checkpoint.index {
            true => Ok(()),
            false => Err(io::Error::other("it is a checkpoint of another store")),
        }
    }

    fn copy(&self, _: u32) -> Box<dyn Any> {
        resume_unwind(Box::new(NO_PAST))
    }

    fn adopt(&mut self, _: u32, _: Box<dyn Any>) {
        resume_unwind(Box::new(NO_PAST))
    }

    fn working_copy(&self) -> Option<Box<dyn WorkingCopy>> {
        None
    }
}
