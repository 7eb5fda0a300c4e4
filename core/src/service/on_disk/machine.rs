//! Applies records to a store. For a record that the store has seen, repeats the stored reply and events.

use std::any::Any;
use std::collections::VecDeque;
use std::io::{self, Read};
use std::panic::resume_unwind;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::{Bytes, BytesMut};

use super::live::{LiveStore, without_panic};
use super::notes::{Head, Stamp, damaged, outputs_from};
use super::pending::Pending;
use super::untyped::{AnyTransaction, Call, Failure};
use super::{CallEnd, NO_PAST};
use crate::format::codec::CodecError;
use crate::format::fence::Token;
use crate::format::identity::ClusterId;
use crate::format::output::{RawOutput, take_output};
use crate::format::skip::FailureKind;
use crate::format::versions::Versions;
use crate::ports::room::Purpose;
use crate::service::allowance::Allowance;
use crate::service::context::Context;
use crate::service::machine::{Capture, Describer, Machine, StateCheck, Validator, WorkingCopy};
use crate::service::panics::contain;
use crate::service::wakes::report_failed;
use crate::service::{Erased, Model};

/// Stored outputs are read about this many bytes at a time.
const READ_BYTES: usize = 64 << 10;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Live,
    /// Only repeats stored outputs.
    Replay,
    /// Applies further records and migrations in one transaction, which is never committed.
    DryRun,
}

pub(super) struct DiskMachine {
    live: Arc<LiveStore>,
    /// The newest version that this build supports.
    version: u32,
    /// The version of the library's rules for the next migration.
    library: u32,
    /// Set while the replica applies the entries of an earlier cluster.
    token: Token,
    mode: Mode,
    /// The log index of the last record that was applied or repeated.
    index: u64,
    pending: Option<Pending>,
    /// The next stored outputs.
    stored: VecDeque<RawOutput<Bytes>>,
    /// Whether the replica survives a failure of the current call.
    is_guarded: bool,
    last_failure: Option<FailureKind>,
}

impl LiveStore {
    /// Creates a state machine from which a replay gets the outputs of old records.
    pub(crate) fn replay(self: &Arc<Self>, version: u32) -> Erased {
        Erased(Box::new(DiskMachine { mode: Mode::Replay, ..DiskMachine::new(self.clone(), version) }))
    }

    /// Creates a state machine that continues this store, but leaves no trace in it. A store has only one transaction, so the replica
    /// must apply nothing until the result is dropped.
    pub(crate) fn dry_run(self: &Arc<Self>, version: u32) -> Erased {
        Erased(Box::new(DiskMachine { mode: Mode::DryRun, ..DiskMachine::new(self.clone(), version) }))
    }
}

impl DiskMachine {
    pub(super) fn new(live: Arc<LiveStore>, version: u32) -> Self {
        DiskMachine {
            live,
            version,
            library: 0,
            token: Token::default(),
            mode: Mode::Live,
            index: 0,
            pending: None,
            stored: VecDeque::new(),
            is_guarded: false,
            last_failure: None,
        }
    }

    fn seed(&self) -> ClusterId {
        self.token.seed(self.live.setting().origin, self.library)
    }

    /// Whether the next record is in the store already.
    fn repeats(&self) -> bool {
        self.pending.is_none() && (self.mode == Mode::Replay || self.index < self.live.head().last.index)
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
            // The replica pauses before this record, and the next store has all earlier ones.
            Failure::Store(error) if self.mode == Mode::Live && self.live.leaves_to_healer(&error) => {
                self.pending = None;
                error.to_string()
            }
            Failure::Store(error) if self.is_guarded && is_lack_of_space(&error) => {
                self.last_failure = Some(FailureKind::Space);
                error.to_string()
            }
            Failure::Service(text) if self.is_guarded => {
                self.last_failure = Some(FailureKind::Panic);
                text
            }
            Failure::Store(error) => {
                if self.mode == Mode::Replay {
                    self.live.fail_if_damaged(&error)
                } else {
                    self.pending = None;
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
        self.or_stop(|this| match this.repeats() {
            true => this.repeat(context, replies).map_err(Failure::Store),
            false => {
                this.pending.get_or_insert_with(|| Pending::new(&this.live)).apply(context, call, replies)
            }
        })?;
        self.index = context.index();
        if self.mode == Mode::Live {
            let mut bytes = replies.len() - start;
            context.with_events(|events| bytes += events.len());
            self.live.output_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Does work that no record is to blame for, such as a commit. A store that awaits its healer gets none.
    fn between_records(&mut self, work: impl FnOnce(&mut Self) -> Result<(), Failure>) {
        self.is_guarded = false;
        let done = self.or_stop(|this| {
            if !this.live.awaits_healer() {
                match work(this) {
                    Err(Failure::Store(error)) if this.live.leaves_to_healer(&error) => {}
                    result => return result,
                }
            }
            this.pending = None;
            Ok(())
        });
        done.expect("each pending command has been decoded before");
    }

    /// All that the service sees of a commit. The transaction stays open.
    fn pretend_to_commit(&mut self, seed: ClusterId, versions: Versions) -> Result<(), Failure> {
        if self.pending.is_none() && self.live.head().version >= versions.service {
            return Ok(());
        }
        let pending = self.pending.get_or_insert_with(|| Pending::new(&self.live));
        pending.migrate(seed, versions)?;
        pending.update_next_wake(seed)
    }

    fn repeat(&mut self, context: &Context, replies: &mut BytesMut) -> io::Result<()> {
        let wanted = Stamp::of(context);
        // A replay may have passed some records.
        self.stored.drain(..self.stored.partition_point(|output| output.index < wanted.index));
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
        // A commit moves outputs from here into the store, so the store comes second.
        if first > self.live.head().last.index {
            self.queue_outputs(self.live.postponed.outputs(), first);
            if self.stored.front().is_some_and(|output| output.index == first) {
                crate::sometimes!("a replay reads outputs that its store has not committed");
                return Ok(());
            }
            self.stored.clear();
        }
        let (view, mut next, mut bytes) = (self.live.view()?, first, 0);
        if !(view.head.outputs_after + 1..=view.head.last.index).contains(&first) {
            return Err(io::Error::other(format!("it does not keep the reply to record {first}")));
        }
        while bytes < READ_BYTES
            && let Some((last, note)) = outputs_from(&*view.inner, next)?
        {
            (next, bytes) = (last + 1, bytes + note.len());
            self.queue_outputs(note, first);
        }
        Ok(())
    }

    fn queue_outputs(&mut self, mut outputs: Bytes, first: u64) {
        self.stored
            .extend(std::iter::from_fn(|| take_output(&mut outputs)).filter(|output| output.index >= first));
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

    fn repeats_outputs(&self) -> bool {
        self.mode == Mode::Replay
    }

    fn store(&self) -> Option<&Arc<LiveStore>> {
        (self.mode == Mode::Live).then_some(&self.live)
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

    /// The timers of an earlier state are unknown. But the store has followed each of their wakes. A broken store may
    /// have lost applied records, so it cannot object to a wake either.
    fn next_wake(&self, _: u32) -> Option<u64> {
        let head = self.pending.as_ref().map_or_else(|| self.live.head(), |pending| pending.head);
        report_failed(head.failed_timers);
        let is_unknown = self.pending.is_none() && (self.repeats() || self.live.awaits_healer());
        if is_unknown { Some(0) } else { head.next_wake }
    }

    fn skip(&mut self, context: &Context, replies: &mut BytesMut) {
        self.record(context, Call::Skip, replies).expect("a skip decodes no command");
    }

    fn last_failure(&self) -> Option<FailureKind> {
        self.last_failure
    }

    fn roll_back(&mut self, last: u64) {
        self.pending = self.pending.take().and_then(|pending| pending.up_to(last));
        self.index = self.index.min(last);
        self.stored.clear();
    }

    fn wants_commit(&self) -> bool {
        self.pending.as_ref().is_some_and(Pending::is_rolled_back)
    }

    fn follow_library(&mut self, library: u32) {
        self.library = library;
    }

    fn follow_token(&mut self, token: Token) {
        self.token = token;
    }

    fn postpone_commit(&mut self, version: u32) -> bool {
        // A postponed commit shows its outputs to other threads.
        if self.mode == Mode::DryRun {
            return false;
        }
        let (seed, mut is_postponed) = (self.seed(), false);
        if !self.live.postponed.take_query() && self.live.head().version >= version {
            self.between_records(|this| {
                is_postponed = this.pending.as_mut().map_or(Ok(false), |pending| pending.postpone(seed))?;
                Ok(())
            });
        }
        is_postponed
    }

    fn commit(&mut self, version: u32) {
        let (seed, versions) = (self.seed(), Versions { library: self.library, service: version });
        self.between_records(|this| {
            if this.mode == Mode::DryRun {
                return this.pretend_to_commit(seed, versions);
            }
            this.pending.take().map_or(Ok(()), |pending| pending.commit(seed))?;
            if this.live.head().version < version {
                let mut migration = Pending::new(&this.live);
                migration.migrate(seed, versions)?;
                migration.commit(seed)?;
            }
            Ok(())
        });
    }

    fn remove_purged_outputs(&mut self, _: u32) {
        // A commit that fails stops the replica. So this one waits for as much room as a checkpoint needs.
        let has_room = || self.live.setting().room.reserve_for(Purpose::Checkpoint, 0).is_ok();
        if self.pending.is_none() && self.live.damage().is_none() && has_room() {
            crate::sometimes!("a store commits, only to remove purged outputs");
            self.between_records(|this| Pending::remove_purged_outputs(&this.live));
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
        if self.mode != Mode::Live {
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
            self.live.discard_older(&checkpoint);
        } else {
            self.live.adopt_incoming(&checkpoint).inspect_err(|error| self.live.fail(error))?;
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
