//! Applies committed records to a state machine of its own, one at a time.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use thiserror::Error;

use super::MakeService;
use crate::format::codec::{Bincode, Codec};
use crate::format::entry::{Entry, EntryKind};
use crate::format::fence::{FenceState, count};
use crate::format::identity::ClusterId;
use crate::format::output::RawOutput;
use crate::format::record::{RECORD_HEADER_BYTES, records_in};
use crate::format::versions::{VersionEntry, Versions, unsupported_reason};
use crate::planted::{self, Bug};
use crate::ports::past::{Base, Past};
use crate::ports::transport::refusal::{Code, NO_REPLAY_FREE};
use crate::replica::push_skipped;
use crate::service::context::Context;
use crate::service::events::Events;
use crate::service::machine::Machine;
use crate::service::panics::{UserValue, contain};

/// A replay reads this many bytes of entries at a time.
const READ_BYTES: usize = 256 << 10;

/// Everything that a replay of one group needs.
pub(super) struct Source {
    pub(super) past: Arc<dyn Past>,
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
    #[error("{}", Code::NoReplayFree.mark(NO_REPLAY_FREE))]
    Busy,
    /// A retry would fail again. The cause may name files or contain user data, so callers on other machines see only the summary.
    #[error("{summary}{}", cause.as_ref().map(|cause| format!(": {cause}")).unwrap_or_default())]
    Failed { summary: String, cause: Option<String> },
}

impl ReplayError {
    pub(super) fn failed(summary: impl Into<String>) -> Self {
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

/// A state machine, and its place in the log. After an error, do not use it again.
pub(super) struct Replay {
    pub(super) machine: Box<dyn Machine>,
    pub(super) events: Arc<Events>,
    place: Place,
    /// Entries that were read, but not begun.
    ahead: VecDeque<Entry>,
    reply: BytesMut,
}

#[derive(Clone, Default)]
struct Place {
    /// The log index of the last applied record.
    index: u64,
    /// The numbering after the last entry that was begun.
    numbering: FenceState,
    versions: Versions,
    /// The raft index of the next entry to begin.
    next_entry: u64,
    /// The records of the last entry that are not applied yet.
    rest: Bytes,
    is_wake: bool,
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
        replay.set_versions(meta.version_entry.versions)?;
        let mut input = file.open().map_err(unreadable)?;
        io::copy(&mut io::Read::take(&mut input, meta.sessions_bytes), &mut io::sink())
            .map_err(unreadable)?;
        let restored = contain(|| replay.machine.restore(meta.service_version(), &mut input));
        restored.unwrap_or_else(|panic| Err(io::Error::other(panic))).map_err(unreadable)?;
        (replay.place.index, replay.place.numbering) = (base.index, meta.numbering);
        replay.place.next_entry = base.next_entry();
        Ok(replay)
    }

    fn initial(source: &Source) -> Result<Replay, ReplayError> {
        let made = contain(|| (source.make)().0);
        let machine =
            made.map_err(|panic| ReplayError::caused("the service panicked while it was created", panic))?;
        Ok(Replay {
            machine,
            events: Arc::default(),
            place: Place::default(),
            ahead: VecDeque::new(),
            reply: BytesMut::new(),
        })
    }

    /// Returns a second replay at the same place. It costs one call of the service's `snapshot`, and one of `restore`.
    pub(super) fn fork(&self, source: &Source) -> Option<Replay> {
        let (mut fork, version) = (Replay::initial(source).ok()?, self.place.versions.service);
        contain(|| fork.machine.adopt(version, self.machine.copy(version))).ok()?;
        Some(Replay { place: self.place.clone(), ahead: self.ahead.clone(), ..fork })
    }

    pub(super) fn index(&self) -> u64 {
        self.place.index
    }

    /// The context of the last applied record. Queries get it, too.
    pub(super) fn context(&self, source: &Source) -> Context {
        let Place { index, numbering, versions, .. } = &self.place;
        Context::new(source.origin, *index, numbering.term, Duration::from_nanos(numbering.time))
            .with_version(versions.service)
    }

    /// Applies the next record, and passes its output to `look`.
    pub(super) fn step<T>(
        &mut self,
        source: &Source,
        look: impl FnOnce(RawOutput<&[u8]>) -> T,
    ) -> Result<T, ReplayError> {
        while self.place.rest.is_empty() {
            self.begin_entry(source)?;
        }
        self.place.index += 1;
        let context = self.context(source).emitting_to(&self.events);
        let Replay { machine, place, reply, events, .. } = self;
        let (index, library) = (place.index, place.versions.library);
        let damaged = |cause: &dyn ToString| {
            ReplayError::caused(format!("this build cannot decode record {index}"), cause.to_string())
        };
        let record =
            records_in(&place.rest).next().expect("bytes are left").map_err(|error| damaged(&error))?;
        reply.clear();
        let applied = contain(|| match place.is_wake {
            true => {
                machine.wake(&context);
                Ok(())
            }
            false => machine.apply(&context, library, record.payload, reply),
        });
        match applied
            .map_err(|panic| ReplayError::caused(format!("the service panicked on record {index}"), panic))?
        {
            Ok(()) => {}
            Err(error) if library == 0 => push_skipped(reply, &error),
            Err(error) => return Err(damaged(&error)),
        }
        let FenceState { term, time, .. } = place.numbering;
        let events = events.take().filter(|_| !planted::is(Bug::ReplayDropsEvents)).unwrap_or_default();
        let (command, bytes) = (record.payload, RECORD_HEADER_BYTES + record.payload.len());
        let result = look(RawOutput { index, term, time, command, reply, events: &events });
        place.rest.advance(bytes);
        Ok(result)
    }

    /// Moves to the next entry. Follows the same rules as the live replica.
    fn begin_entry(&mut self, source: &Source) -> Result<(), ReplayError> {
        if self.ahead.is_empty() {
            let read = source.past.entries(self.place.next_entry, READ_BYTES);
            self.ahead = read.map_err(|error| ReplayError::caused("the log cannot be read", error))?.into();
        }
        let next = self.ahead.pop_front().filter(|entry| entry.header.raft_index == self.place.next_entry);
        let Entry { header, body, .. } = next.ok_or(ReplayError::Interrupted)?;
        let (before, (after, first_index)) = (self.place.numbering, count(self.place.numbering, &header));
        if header.first_index != first_index.unwrap_or(0) {
            return Err(ReplayError::failed(format!(
                "the log does not continue the state at log index {}",
                self.place.index
            )));
        }
        (self.place.numbering, self.place.next_entry) = (after, header.raft_index + 1);
        if header.kind == EntryKind::Version && after.position > before.position {
            let decoded = VersionEntry::decode(&body);
            self.set_versions(
                decoded
                    .map_err(|error| ReplayError::caused("this build cannot decode a version entry", error))?
                    .versions,
            )?;
        }
        if let Some(index) = first_index {
            (self.place.rest, self.place.is_wake) = (body, header.kind == EntryKind::Wake);
            if !self.place.is_wake && header.codec != Bincode::ID {
                return Err(ReplayError::failed(format!(
                    "this build does not support the codec of record {index}"
                )));
            }
        }
        Ok(())
    }

    fn set_versions(&mut self, versions: Versions) -> Result<(), ReplayError> {
        self.place.versions = versions;
        unsupported_reason(Versions::supported(self.machine.version()), versions)
            .map_or(Ok(()), |reason| Err(ReplayError::failed(reason)))
    }
}
