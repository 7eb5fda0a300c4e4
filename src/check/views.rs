//! What invariants see.

use std::any::{TypeId, type_name};
use std::fmt;
use std::marker::PhantomData;
use std::ops::Deref;
use std::time::SystemTime;

use lovebird_core::format::reply::replies;
use lovebird_core::service::detached::Content;
use lovebird_core::service::encoding::Values;
use lovebird_core::service::reshaping::OwnedKeys;
use lovebird_feeds::offline::decode_value;

use super::HasState;
use super::engine::{Logged, Look, time_of};
use super::values::{decode_answer, decode_event, downcast, encode_query};
use crate::Data;
use crate::shards::Group;

/// One record of a group's log, with what it has caused.
pub struct Record<'a, S> {
    logged: &'a Logged,
    is_job: bool,
    service: PhantomData<fn() -> S>,
}

/// A [`Record`], and the state after it. See [`Workload::invariant`](super::Workload::invariant).
pub struct Step<'a, S> {
    record: Record<'a, S>,
    view: GroupView<'a, S>,
}

/// The state and the log of one group.
pub struct GroupView<'a, S> {
    look: Look<'a>,
    service: PhantomData<fn() -> S>,
}

/// All groups at a moment when nothing is on its way between them. See [`Workload::when_idle`](super::Workload::when_idle).
pub struct Groups<'a, S> {
    name: &'a str,
    looks: &'a [Look<'a>],
    service: PhantomData<fn() -> S>,
}

/// Fails an invariant at the line that has asked for the value.
#[track_caller]
fn expect<T>(value: Result<T, impl fmt::Display>) -> T {
    match value {
        Ok(value) => value,
        Err(error) => panic!("cannot get the `{}`: {error}", type_name::<T>()),
    }
}

impl<S: HasState> Record<'_, S> {
    /// The log index.
    pub fn index(&self) -> u64 {
        self.logged.place.index
    }

    /// The log time.
    pub fn time(&self) -> SystemTime {
        time_of(self.logged.place.time_ns)
    }

    /// The version of the service that was in force. Some runs begin before the newest one.
    pub fn version(&self) -> u32 {
        self.logged.place.versions.service
    }

    /// Whether the record is a wake.
    pub fn is_wake(&self) -> bool {
        self.logged.content == Content::Wake
    }

    /// The command, from a client or from a link. `None` for a wake, and in a job, which has [inputs](Record::inputs).
    #[track_caller]
    pub fn command(&self) -> Option<S::Command> {
        match &self.logged.content {
            Content::Command(command) if !self.is_job => Some(expect(Values::<S>::decode(command))),
            _ => None,
        }
    }

    /// The reply to the command.
    #[track_caller]
    pub fn reply(&self) -> Option<S::Reply> {
        let reply = replies(self.logged.outputs.reply.clone()).next().filter(|_| !self.is_job)?;
        Some(expect(Values::<S>::decode_reply(reply)))
    }

    /// The commands that a job has applied in this record. A record that only moves the watermark has none.
    #[track_caller]
    pub fn inputs(&self) -> Vec<S::Command> {
        expect(self.logged.inputs.iter().map(|input| decode_value(input)).collect())
    }

    /// The events, in order.
    ///
    /// # Panics
    /// Panics if an event does not have the type `E`.
    #[track_caller]
    pub fn events<E: Data>(&self) -> Vec<E> {
        let events = replies(self.logged.outputs.events.clone());
        expect(events.map(|event| decode_event::<S, E>(event, self.is_job)).collect())
    }
}

impl<'a, S: HasState> Step<'a, S> {
    pub(super) fn new(look: Look<'a>) -> Self {
        let view = GroupView { look, service: PhantomData };
        Step { record: view.records().next_back().expect("a step follows a record"), view }
    }

    /// The group. The first service has an empty name.
    pub fn group(&self) -> &'a Group {
        self.view.group()
    }

    /// The keys of this group, if the simulator has split it from another one. Otherwise `None`.
    ///
    /// The invariant has seen all records of that parent. So one with a model of its own must drop the other keys from it.
    pub fn owned_keys(&self) -> Option<OwnedKeys> {
        self.view.look.keys
    }

    /// See [`GroupView::state`].
    #[track_caller]
    pub fn state(&self) -> &'a S::State {
        self.view.state()
    }

    /// See [`GroupView::query`].
    #[track_caller]
    pub fn query(&self, query: S::Query) -> S::Answer {
        self.view.query(query)
    }
}

impl<'a, S> Deref for Step<'a, S> {
    type Target = Record<'a, S>;

    fn deref(&self) -> &Record<'a, S> {
        &self.record
    }
}

impl<'a, S: HasState> GroupView<'a, S> {
    /// The group. The first service has an empty name.
    pub fn group(&self) -> &'a Group {
        self.look.group
    }

    /// The version of the service that is in force. Some runs begin before the newest one.
    pub fn version(&self) -> u32 {
        self.look.replica.place().versions.service
    }

    /// The state machine itself, or for a state on disk, the view that its queries get.
    #[track_caller]
    pub fn state(&self) -> &'a S::State {
        expect(self.look.replica.state().map(|state| downcast((self.look.family.types.state)(state))))
    }

    /// Asks the service.
    ///
    /// # Panics
    /// Panics if the query fails.
    #[track_caller]
    pub fn query(&self, query: S::Query) -> S::Answer {
        let is_job = self.look.family.is_job();
        let query = encode_query::<S>(&query, self.version(), is_job).map_err(|error| error.0);
        let answer = query.and_then(|query| self.look.query(&query));
        expect(answer.and_then(|answer| decode_answer::<S>(answer, is_job).map_err(|error| error.0)))
    }

    /// All records of this run, from the first. A restore takes its lost records out. After a split, the child that
    /// [keeps the rest](OwnedKeys::keeps_the_rest) has the parent's records, and the other one begins without any.
    pub fn records(&self) -> impl DoubleEndedIterator<Item = Record<'a, S>> + use<'a, S> {
        let is_job = self.look.family.is_job();
        let applied = self.look.log.iter().filter(|logged| logged.content != Content::Skipped);
        applied.map(move |logged| Record { logged, is_job, service: PhantomData })
    }
}

impl<'a, S: HasState> Groups<'a, S> {
    pub(super) fn new(name: &'a str, looks: &'a [Look<'a>]) -> Self {
        Groups { name, looks, service: PhantomData }
    }

    /// The groups of the service, in the order of their numbers.
    pub fn iter(&self) -> impl Iterator<Item = GroupView<'a, S>> + use<'a, S> {
        let name = self.name;
        let own = self.looks.iter().filter(move |look| look.group.name == name);
        own.map(|look| GroupView { look: *look, service: PhantomData })
    }

    /// The records of these groups, one group after the other.
    pub fn records(&self) -> impl Iterator<Item = Record<'a, S>> + use<'a, S> {
        self.iter().flat_map(|group| group.records())
    }

    /// The groups of another name. Those of a job have a name like `counts.v1`, and `T` is its own state machine.
    ///
    /// # Panics
    /// Panics if the workload has no such groups, or if their service is not `T`.
    #[track_caller]
    pub fn of<T: HasState>(&self, name: &str) -> Groups<'a, T> {
        let Some(look) = self.looks.iter().find(|look| look.group.name == name) else {
            let mut names: Vec<&str> = self.looks.iter().map(|look| &*look.group.name).collect();
            names.dedup();
            panic!("the workload has no groups {name:?}, only {names:?}");
        };
        let types = &look.family.types;
        assert!(
            types.id == TypeId::of::<T>(),
            "the groups {name:?} run `{}`, not `{}`",
            types.name,
            type_name::<T>()
        );
        Groups::new(&look.group.name, self.looks)
    }
}

impl<S> fmt::Debug for Record<'_, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Record").field("index", &self.logged.place.index).finish_non_exhaustive()
    }
}

impl<S> fmt::Debug for Step<'_, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Step").field("record", &self.record).field("group", self.view.look.group).finish()
    }
}

impl<S> fmt::Debug for GroupView<'_, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GroupView").field("group", self.look.group).finish_non_exhaustive()
    }
}

impl<S> fmt::Debug for Groups<'_, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Groups").field("name", &self.name).finish_non_exhaustive()
    }
}
