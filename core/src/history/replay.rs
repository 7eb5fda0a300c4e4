//! Applies committed records to a state machine of its own, one at a time, as the [interpreter](crate::replica::interpreter) says.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use thiserror::Error;

use super::MakeService;
use super::stamps::{Stamp, Stamps};
use crate::error::Stopped;
use crate::format::entry::Entry;
use crate::format::fence::FenceState;
use crate::format::identity::ClusterId;
use crate::format::output::RawOutput;
use crate::format::skip::RecordId;
use crate::planted::{self, Bug};
use crate::ports::past::{Base, Past};
use crate::ports::transport::TransportError;
use crate::ports::transport::refusal::{Code, Refusal};
use crate::replica::interpreter::{Effect, Fault, Interpreter, check_versions};
use crate::service::context::Context;
use crate::service::events::Events;
use crate::service::machine::Machine;
use crate::service::on_disk::NO_PAST;
use crate::service::panics::{UserValue, contain};

/// A replay reads this many bytes of entries at a time.
const READ_BYTES: usize = 256 << 10;

/// Everything that a replay of one group needs.
pub(super) struct Source {
    pub(super) past: Arc<dyn Past>,
    /// `None` for an archive.
    pub(super) stamps: Option<Arc<Stamps>>,
    /// The seed of the service's random numbers.
    pub(super) origin: ClusterId,
    pub(super) make: UserValue<MakeService>,
}

/// The reason why a replay cannot reach a log index.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub(crate) enum ReplayError {
    /// The history begins later.
    #[error("the history begins later")]
    NotKept,
    /// The node has deleted a snapshot or an entry during the replay, or has ended. A retry may help.
    #[error("the history has changed during the replay")]
    Interrupted,
    /// Other jobs occupy the replays. Another node may be free.
    #[error("no replay is free")]
    Busy,
    /// A retry would fail again. The cause may name files or contain user data, so callers on other machines see only the summary.
    #[error("{summary}{}", cause.as_ref().map(|cause| format!(": {cause}")).unwrap_or_default())]
    Failed { summary: String, cause: Option<String> },
}

impl ReplayError {
    /// The refusal of a call whose replay may succeed later, or on another node.
    pub(crate) fn refusal(&self) -> TransportError {
        let code = if *self == ReplayError::Busy { Code::NoReplayFree } else { Code::Other };
        TransportError::Refused(Refusal::temporary(self.to_string()).with_code(code))
    }

    pub(crate) fn failed(summary: impl Into<String>) -> Self {
        ReplayError::Failed { summary: summary.into(), cause: None }
    }

    pub(super) fn check_size(state_bytes: u64, bytes_max: u64) -> Result<(), Self> {
        if state_bytes <= bytes_max {
            return Ok(());
        }
        Err(ReplayError::failed(format!(
            "the state has about {state_bytes} bytes, but a replay may take only {bytes_max}: raise the limit with `NodeBuilder::replays`"
        )))
    }

    pub(crate) fn caused(summary: impl Into<String>, cause: impl ToString) -> Self {
        ReplayError::Failed { summary: summary.into(), cause: Some(cause.to_string()) }
    }
}

impl From<Fault> for ReplayError {
    fn from(fault: Fault) -> Self {
        match fault {
            Fault::Inconsistent(text) => ReplayError::failed(text),
            Fault::Outdated { summary, cause } => ReplayError::Failed { summary, cause },
            Fault::Misfit(Stopped::Undecodable { index, cause }) => {
                ReplayError::caused(format!("this build cannot decode record {index}"), cause)
            }
            Fault::Misfit(reason) => ReplayError::failed(reason.to_string()),
            Fault::Panic { index, panic } => {
                ReplayError::caused(format!("the service panicked on record {index}"), panic)
            }
        }
    }
}

/// A state machine, and its place in the log. After an error, do not use it again.
pub(super) struct Replay {
    pub(super) machine: Box<dyn Machine>,
    pub(super) events: Arc<Events>,
    place: Place,
    reply: BytesMut,
}

#[derive(Clone, Default)]
struct Place {
    interpreter: Interpreter,
    /// The last entry that was begun.
    current: Option<Entry>,
    /// The raft index of the next entry to begin.
    next_entry: u64,
    /// Entries that were read, but not begun.
    ahead: VecDeque<Entry>,
}

impl Replay {
    /// Creates a replay with the state of `base`.
    pub(super) fn begin(source: &Source, base: Base) -> Result<Replay, ReplayError> {
        let mut replay = Replay::initial(source)?;
        let Some(last) = base.last else { return Ok(replay) };
        let unreadable = |error: io::Error| match error.kind() {
            io::ErrorKind::NotFound => ReplayError::Interrupted,
            _ => {
                ReplayError::caused(format!("the snapshot at log index {} cannot be read", base.index), error)
            }
        };
        let file = source.past.snapshot(last).map_err(unreadable)?;
        let meta = file.meta();
        check_versions(meta.version_entry.versions, &*replay.machine)?;
        let mut input = file.open().map_err(unreadable)?;
        io::copy(&mut io::Read::take(&mut input, meta.sessions_bytes), &mut io::sink())
            .map_err(unreadable)?;
        let restored = contain(|| replay.machine.restore(meta.service_version(), &mut input));
        restored.unwrap_or_else(|panic| Err(io::Error::other(panic))).map_err(unreadable)?;
        replay.place.interpreter = Interpreter::after(meta.numbering, meta.version_entry);
        replay.place.next_entry = base.next_entry();
        Ok(replay)
    }

    pub(super) fn initial(source: &Source) -> Result<Replay, ReplayError> {
        let made = contain(|| (source.make)().0);
        let machine =
            made.map_err(|panic| ReplayError::caused("the service panicked while it was created", panic))?;
        if machine.store().is_some() {
            return Err(ReplayError::failed(NO_PAST));
        }
        Ok(Replay { machine, events: Arc::default(), place: Place::default(), reply: BytesMut::new() })
    }

    /// Returns a second replay at the same place. It costs one call of the service's `snapshot`, and one of `restore`.
    pub(super) fn fork(&self, source: &Source) -> Option<Replay> {
        let (mut fork, version) = (Replay::initial(source).ok()?, self.context(source).version());
        contain(|| fork.machine.adopt(version, self.machine.copy(version))).ok()?;
        Some(Replay { place: self.place.clone(), ..fork })
    }

    pub(super) fn index(&self) -> u64 {
        self.place.interpreter.index
    }

    pub(super) fn interpreter(&self) -> &Interpreter {
        &self.place.interpreter
    }

    /// The last entry that was begun.
    pub(super) fn entry(&self) -> Option<&Entry> {
        self.place.current.as_ref()
    }

    /// The raft index of the next entry.
    pub(super) fn next_entry(&self) -> u64 {
        self.place.next_entry
    }

    /// The reply to the last record, as a batch.
    pub(super) fn reply(&self) -> &[u8] {
        &self.reply
    }

    pub(super) fn is_between_entries(&self) -> bool {
        !self.place.interpreter.has_records()
    }

    /// The context after the last entry that was begun, or after the snapshot.
    pub(super) fn context(&self, source: &Source) -> Context {
        self.place.interpreter.context(source.origin)
    }

    /// The context of the last applied record, for a query. A snapshot may end with entries that have no records but a later time. So a
    /// replay that has applied nothing yet looks the record up. `None` if its time is no longer known.
    pub(super) fn context_of_record(&self, source: &Source) -> Option<Context> {
        let context = self.context(source);
        let look_up = || {
            for raft_index in (0..self.place.next_entry).rev() {
                let header = source.past.entries(raft_index, 0).ok()?.first()?.header;
                if header.raft_index != raft_index {
                    return None;
                }
                if header.kind.holds_records() && header.first_index > 0 {
                    return Some(Stamp { term: header.term, time_ns: header.time });
                }
            }
            None
        };
        let stamp = match self.index() {
            0 => Stamp::default(),
            _ if self.place.current.is_some() => return Some(context),
            index => look_up().or_else(|| source.stamps.as_ref()?.of(index))?,
        };
        let stamped =
            Context::new(source.origin, self.index(), stamp.term, Duration::from_nanos(stamp.time_ns));
        Some(stamped.with_version(context.version()).with_library_version(context.library_version()))
    }

    /// Moves past the next record, whose output nobody wants.
    pub(super) fn pass(&mut self, source: &Source) -> Result<(), ReplayError> {
        if !self.machine.repeats_outputs() {
            return self.step(source, |_| ());
        }
        // A replay of a store has no state to change, and the store may lack this output.
        while !self.place.interpreter.has_records() {
            self.begin_entry(source)?;
        }
        let Place { interpreter, current, .. } = &mut self.place;
        interpreter.take_next(current.as_ref().expect("an entry was begun"))?;
        crate::sometimes!(
            interpreter.index <= source.past.outputs_after(),
            "a replay passes a record whose output its store lacks"
        );
        Ok(())
    }

    /// Applies the next record, and passes its output to `look`.
    pub(super) fn step<T>(
        &mut self,
        source: &Source,
        look: impl FnOnce(RawOutput<&[u8]>) -> T,
    ) -> Result<T, ReplayError> {
        while !self.place.interpreter.has_records() {
            self.begin_entry(source)?;
        }
        let mut context = self.context(source).emitting_to(&self.events);
        let Replay { machine, place: Place { interpreter, current, .. }, reply, events } = self;
        let entry = current.as_ref().expect("an entry was begun");
        reply.clear();
        let record = match source.past.has_skipped(RecordId::of(&entry.header, interpreter.index + 1)) {
            // A warm replay may have read the entry long ago.
            false if source.past.has_forgotten(interpreter.index + 1) => {
                return Err(ReplayError::Interrupted);
            }
            true => interpreter.skip_next(entry, machine.as_mut(), &mut context, reply),
            false => interpreter.apply_next(entry, machine.as_mut(), &mut context, reply, |_, _| ()),
        };
        // A store drops the outputs of purged records. If it fails, it heals or its node stops. The service is not to blame.
        let is_gone = || source.past.bases().first().is_none_or(|base| base.index >= interpreter.index);
        let record = record.map_err(|fault| match fault {
            Fault::Panic { .. } if machine.repeats_outputs() => {
                crate::sometimes!("a store fails to give a replay its outputs");
                ReplayError::Interrupted
            }
            _ if is_gone() => ReplayError::Interrupted,
            fault => fault.into(),
        })?;
        let FenceState { term, time, .. } = interpreter.numbering;
        let events = events.take().filter(|_| !planted::is(Bug::ReplayDropsEvents)).unwrap_or_default();
        Ok(look(RawOutput {
            index: interpreter.index,
            term,
            time,
            command: record.payload,
            reply,
            events: &events,
        }))
    }

    /// Reads the next entry, and begins it. A replay has no sessions, so it ignores the entry's effect on them.
    pub(super) fn begin_entry(&mut self, source: &Source) -> Result<Effect, ReplayError> {
        let Place { interpreter, current, next_entry, ahead } = &mut self.place;
        if ahead.is_empty() {
            let read = source.past.entries(*next_entry, READ_BYTES);
            *ahead = read.map_err(|error| ReplayError::caused("the log cannot be read", error))?.into();
        }
        let next = ahead.pop_front().filter(|entry| entry.header.raft_index == *next_entry);
        *next_entry += 1;
        Ok(interpreter.begin(current.insert(next.ok_or(ReplayError::Interrupted)?), &*self.machine)?)
    }

    /// Takes a store of the replay's own to the version in force.
    pub(super) fn commit(&mut self) -> Result<(), ReplayError> {
        Ok(self.place.interpreter.commit(self.machine.as_mut())?)
    }
}
