//! One replica of a service without Raft, tasks or a log, for `lovebird::check`.
//!
//! It calls the service through the same adapters as a node. Panics of the user's code may pass through its methods,
//! or come back as errors. After either, do not use the replica again.

use std::any::Any;
use std::cell::Cell;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};

use super::Erased;
use super::context::Context;
use super::events::Events;
use super::machine::{Capture, Machine, WorkingCopy, nanos_of};
use super::on_disk::detached::{DetachedStore, StoreFailure};
use super::outline::{Outline, recording_events, recording_parts};
use super::reshaping::{CannotSplit, MemorySnapshot, OwnedKeys};
use super::text::state_text;
use super::wakes::Wake;
use crate::format::identity::ClusterId;
use crate::format::reply::{Reply, replies};
use crate::format::versions::Versions;
use crate::ports::store_folders::Scratch;

thread_local! {
    static REPLICAS: Cell<usize> = const { Cell::new(0) };
}

/// Whether the services on this thread run in a check or in the simulator.
pub fn is_under_test() -> bool {
    cfg!(madsim) || REPLICAS.get() > 0
}

/// Creates a temporary folder for a store.
pub type MakeScratch = fn() -> io::Result<Scratch>;

/// All that a record's context is made of.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Place {
    /// The seed of the group's random numbers.
    pub origin: ClusterId,
    /// The log index.
    pub index: u64,
    /// The leader's term.
    pub term: u64,
    /// The log time, in nanoseconds since the Unix epoch.
    pub time_ns: u64,
    /// The versions in force.
    pub versions: Versions,
    /// Whether a link has brought the record.
    pub is_from_link: bool,
    /// What a wake asks of the service. A wake without this is the first of its entry.
    pub wake: Option<Wake>,
}

impl Place {
    /// The place of a record that a node applies.
    pub fn of(context: &Context) -> Place {
        Place {
            origin: context.origin(),
            index: context.index(),
            term: context.term(),
            time_ns: nanos_of(context.time()),
            versions: Versions { library: context.library_version(), service: context.version() },
            is_from_link: context.is_from_link(),
            wake: context.wake(),
        }
    }

    /// The context that the service gets here.
    pub fn context(self) -> Context {
        Context::new(self.origin, self.index, self.term, Duration::from_nanos(self.time_ns))
            .with_version(self.versions.service)
            .with_library_version(self.versions.library)
            .with_link(self.is_from_link)
    }
}

/// What a record asks of the service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Content {
    /// An encoded command.
    Command(Bytes),
    /// Due timers.
    Wake,
    /// Nothing. The record only takes its log index.
    Skipped,
}

/// What a record has caused.
#[derive(Clone, Debug, Default)]
pub struct Outputs {
    /// A [batch](crate::format::reply) with the reply to a command.
    pub reply: Bytes,
    /// A batch with the events.
    pub events: Bytes,
    /// The outlines of those events that could be encoded.
    pub outlines: Vec<Outline>,
}

/// A state in a form that can be compared.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StateOutline {
    /// The serde parts of a snapshot. Most snapshots are one such part.
    pub parts: Vec<Outline>,
    /// What a snapshot writes beside these parts, or the text of a store.
    pub rest: Vec<u8>,
}

/// A snapshot that is not written yet.
pub struct Captured(Capture);

impl Captured {
    /// Writes the snapshot as an outline.
    pub fn outline(self) -> Result<StateOutline, String> {
        let mut rest = Vec::new();
        let (written, parts) = recording_parts(|| (self.0)(&mut rest));
        written.map_err(as_text)?;
        Ok(StateOutline { parts, rest })
    }
}

/// A written snapshot, or the image of a store.
pub struct Saved {
    place: Place,
    bytes: Vec<u8>,
    fingerprint: u64,
    is_image: bool,
}

/// See the module.
pub struct Detached {
    machine: Box<dyn Machine>,
    store: Option<DetachedStore>,
    /// A primary's working copy, and the log index that it has reached.
    copy: Option<(Box<dyn WorkingCopy>, u64)>,
    place: Place,
    events: Arc<Events>,
}

pub(crate) fn as_text(error: impl ToString) -> String {
    error.to_string()
}

impl Detached {
    /// Continue with [`Detached::begin`] or [`Detached::restore`].
    pub fn new(Erased(machine): Erased, scratch: MakeScratch) -> Detached {
        REPLICAS.set(REPLICAS.get() + 1);
        let store =
            machine.store().map(|live| DetachedStore::new(live.clone(), scratch, StoreFailure::default()));
        Detached { machine, store, copy: None, place: Place::default(), events: Arc::default() }
    }

    /// Begins a new log, at version 1.
    pub fn begin(&mut self, origin: ClusterId) -> Result<(), String> {
        self.place.origin = origin;
        let Some(store) = &mut self.store else { return Ok(()) };
        store.open(None)?;
        store.migrate(self.place, 0)
    }

    /// The last record, and the versions that are in force now.
    pub fn place(&self) -> Place {
        self.place
    }

    /// The newest version that the build supports.
    pub fn newest_version(&self) -> u32 {
        self.machine.version()
    }

    /// Checks a proposal as a leader does. Returns the version that it needs.
    pub fn validate(&self, proposal: &[u8]) -> Result<u32, String> {
        self.machine.validator()(proposal).map_err(as_text)
    }

    /// Puts other versions into force.
    pub fn switch(&mut self, versions: Versions) -> Result<(), String> {
        let before = std::mem::replace(&mut self.place.versions, versions);
        self.store.as_mut().map_or(Ok(()), |store| store.migrate(self.place, before.service))
    }

    /// Executes a request as a primary does. Returns the command, which must be the next record.
    pub fn execute(&mut self, place: Place, request: &[u8]) -> Result<Vec<u8>, String> {
        let current = self.copy.take().filter(|(_, index)| *index == self.place.index).map(|(copy, _)| copy);
        let mut copy = current.or_else(|| self.machine.working_copy()).ok_or("the service is no primary")?;
        let command = copy.execute(&place.context(), place.versions.library, request).map_err(as_text)?;
        self.copy = Some((copy, place.index));
        Ok(command)
    }

    /// Makes the next request clone the state, as after a change of the leader.
    pub fn drop_working_copy(&mut self) {
        self.copy = None;
    }

    /// Applies the next record.
    pub fn apply(&mut self, place: Place, content: &Content) -> Result<Outputs, String> {
        self.place = Place { is_from_link: false, wake: None, ..place };
        let mut context = place.context().emitting_to(&self.events);
        context.set_wake((*content == Content::Wake).then(|| place.wake.unwrap_or(Wake::First)));
        let mut reply = BytesMut::new();
        let (applied, emitted) = recording_events(|| self.call(&context, content, &mut reply));
        applied?;

        let events = self.events.take().unwrap_or_default();
        let mut emitted = emitted.into_iter();
        let outlines = replies(events.clone()).filter_map(|event| match event {
            Reply::Reply(kept) => emitted.find(|(bytes, _)| *bytes == kept).map(|(_, outline)| outline),
            Reply::Undecodable(_) => None,
        });
        Ok(Outputs { reply: reply.freeze(), outlines: outlines.collect(), events })
    }

    fn call(&mut self, context: &Context, content: &Content, reply: &mut BytesMut) -> Result<(), String> {
        match (&mut self.store, content) {
            (_, Content::Skipped) => {}
            (Some(store), Content::Command(command)) => store.apply(context, Some(command), reply)?,
            (Some(store), Content::Wake) => store.apply(context, None, reply)?,
            (None, Content::Command(command)) => {
                self.machine.apply(context, context.library_version(), command, reply).map_err(as_text)?;
            }
            (None, Content::Wake) => self.machine.wake(context),
        }
        Ok(())
    }

    /// The log time of the next wake, in nanoseconds since the Unix epoch.
    pub fn next_wake(&mut self) -> Result<Option<u64>, String> {
        match &mut self.store {
            Some(store) => store.next_wake(&self.place.context()),
            None => Ok(self.machine.next_wake(self.place.versions.service)),
        }
    }

    /// Answers an encoded query.
    pub fn query(&self, query: &[u8]) -> Result<Reply, String> {
        let context = self.place.context();
        let mut answers = BytesMut::new();
        match &self.store {
            Some(store) => store.query(&context, query, &mut answers)?,
            None => self.machine.query(&context, query, &mut answers)?,
        }
        Ok(replies(answers.freeze()).next().expect("each query has an answer"))
    }

    /// The service's [`State`](super::HasState::State).
    pub fn state(&self) -> Result<&dyn Any, String> {
        match &self.store {
            Some(store) => store.state(&self.place.context()),
            None => Ok(self.machine.state().ok_or("the service hides its state")?),
        }
    }

    /// Calls the service's `snapshot`, or opens a view of its store.
    pub fn capture(&self) -> Result<Captured, String> {
        match &self.store {
            Some(store) => store.capture_text().map(Captured),
            None => self.machine.capture(self.place.versions.service).map(Captured),
        }
    }

    /// The state as `Snapshot::describe` or `Store::describe` shows it.
    pub fn describe(&self) -> Result<String, String> {
        let described = match &self.store {
            Some(store) => store.capture_text()?,
            None => self.machine.capture_text(self.place.versions.service)?,
        };
        state_text(described).map(|(text, _)| text).map_err(as_text)
    }

    /// Writes the state for [`Detached::restore`].
    pub fn save(&self) -> Result<Saved, String> {
        let mut bytes = Vec::new();
        let fingerprint = match &self.store {
            Some(store) => store.export(&mut bytes).map(|()| 0)?,
            None => (self.capture()?.0)(&mut bytes).map_err(as_text)?,
        };
        Ok(Saved { place: self.place, bytes, fingerprint, is_image: self.store.is_some() })
    }

    /// Reads a snapshot of this replica again, as a node does with each one that it has written.
    pub fn verify(&self, saved: &Saved) -> Result<(), String> {
        let read = self.machine.state_check()(saved.place.versions.service, &mut &saved.bytes[..]);
        if read.map_err(as_text)? != saved.fingerprint {
            return Err("it is read back with other variants of its enums than were written".to_owned());
        }
        Ok(())
    }

    /// Replaces the state with that of any replica or release of the service.
    pub fn restore(&mut self, saved: &Saved) -> Result<(), String> {
        self.place = saved.place;
        self.copy = None;
        let bytes = &mut &saved.bytes[..];
        match &mut self.store {
            Some(store) => store.open(Some(bytes)),
            None => self.machine.restore(saved.place.versions.service, bytes).map_err(as_text),
        }
    }

    /// Begins with the state of an old group, as a new group of a reshape does.
    pub fn inherit(&mut self, saved: &Saved, keys: Option<&OwnedKeys>) -> Result<(), String> {
        let version = saved.place.versions.service;
        let newest = Versions { service: self.newest_version(), ..saved.place.versions };
        if version > newest.service {
            return Err(format!("the old service has version {version}: set `VERSION` to at least that"));
        }
        let is_imported = self.store.is_some() && !saved.is_image;
        if is_imported {
            self.begin(saved.place.origin)?;
            self.place = Place { versions: self.place.versions, ..saved.place };
        } else if self.store.is_none() && saved.is_image {
            return Err("a state cannot move from a store into memory".to_owned());
        } else {
            self.restore(saved)?;
        }
        self.switch(newest)?;
        let snapshot = MemorySnapshot { version, input: &mut &saved.bytes[..] };
        match (&mut self.store, keys) {
            (Some(store), _) => store.reshape(&self.place.context(), is_imported.then_some(snapshot), keys),
            (None, Some(keys)) => {
                self.machine.retain_keys(keys).map_err(|error| format!("`retain_keys` has failed: {error}"))
            }
            (None, None) => Ok(()),
        }
    }

    /// Whether the service has no `retain_keys` of its own. If it has one, this calls it, so use the replica for nothing else.
    pub fn lacks_retain_keys(&mut self, keys: &OwnedKeys) -> bool {
        match &mut self.store {
            Some(store) => store.lacks_retain_keys(&self.place.context(), keys),
            None => CannotSplit::caused(&self.machine.retain_keys(keys)),
        }
    }
}

impl Drop for Detached {
    fn drop(&mut self) {
        REPLICAS.set(REPLICAS.get().saturating_sub(1));
    }
}
