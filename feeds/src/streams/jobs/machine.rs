//! The state machine of a job's group. It has the user's state in memory. This file also has the messages of all jobs.
//!
//! **These types are a data format.**

use std::convert::Infallible;
use std::io::{self, Read, Write};
use std::marker::PhantomData;

use bytes::Bytes;
use lovebird_core::format::codec::{self, CodecError, Data, Encoding};
use lovebird_core::service::context::Context;
use lovebird_core::service::encoding::Values;
use lovebird_core::service::state_machine::{Snapshot, StateMachine};
use lovebird_core::service::{Erased, Model, Service};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};

use super::calls::{self, UserCode};
use super::late::LateCounter;
use super::nanos_of;
use super::progress::{LaneId, Order, Positions, Progress, Receipt, Span};

/// The service in the groups of a job whose state machine is `S`. A [`JobVersion`](super::JobVersion) creates them.
///
/// `S` is an ordinary [`StateMachine`], with these differences:
///
/// - Its commands come from its inputs, and nobody gets its replies. Its events are its output.
/// - **[`Context::time`] is the watermark**, so its timers run in event time. In `apply`, it is the watermark of the record's source group,
///   or the job's if that is higher. So it can go back between the records of two source groups.
/// - [`Context::index`] counts the calls of `apply` and `wake`.
/// - Its encoding is always [`Encoding::SelfDescribing`].
#[derive(Debug)]
pub struct Job<S> {
    pub(super) machine: S,
    pub(super) progress: Progress,
    late: LateCounter,
}

/// The service of one group of a job, in memory or on disk.
#[derive(Debug)]
pub struct ErasedJob<S>(pub(super) Erased, pub(super) PhantomData<fn() -> S>);

impl<S: StateMachine> Service for ErasedJob<S> {
    type Proposal = JobCommand<S::Command>;
    type Command = JobCommand<S::Command>;
    type Reply = JobAnswer<()>;
    type Query = JobQuery<S::Query>;
    type Answer = JobAnswer<S::Answer>;
    type Snapshot = JobSnapshot<S::Snapshot>;

    const MODEL: Model = Model::StateMachine;
    const DESCRIBED_SINCE: Option<u32> = Some(1);

    fn erase(self) -> Erased {
        self.0
    }
}

/// A record in the log of a job.
#[derive(Debug, Serialize, Deserialize)]
#[serde(bound = "C: Data")]
pub struct JobCommand<C>(pub(super) Command<Packed<C>>);

/// A query to one group of a job.
#[derive(Debug, Serialize, Deserialize)]
pub struct JobQuery<Q>(pub(super) Query<Q>);

/// An answer or a reply of one group of a job.
#[derive(Debug, Serialize, Deserialize)]
pub struct JobAnswer<A>(pub(super) Answer<A>);

/// The captured state of one group of a job.
#[derive(Debug)]
pub struct JobSnapshot<T>(Progress, T);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Command<I> {
    /// `version` is the highest that the inputs need.
    Deliver {
        span: Span,
        version: u32,
        inputs: Vec<Stamped<I>>,
    },
    Order(Order),
}

/// An input with the log index of its record, and with its lane's watermark there.
pub(super) type Stamped<I> = (u64, u64, I);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Query<Q> {
    IfLive(Q),
    Always(Q),
    Progress,
    Receipt(LaneId, Positions),
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Answer<A> {
    Value(A),
    NotLive,
    Progress(Progress),
    /// `None` if the group has no such lane.
    Receipt(Option<Receipt>),
}

/// An input that travels as a byte string. So a pump encodes it once, and needs no types to send it.
#[derive(Debug)]
pub(super) struct Packed<C>(pub(super) C);

/// Has the same messages as any [`Job`], for clients that do not know its types. It never runs.
pub(super) enum AnyJob {}

pub(super) fn pack(value: &impl Serialize) -> Result<Bytes, CodecError> {
    Values::<AnyJob>::encode(Encoding::SelfDescribing, value).map(Bytes::from)
}

pub(super) fn unpack<T: Data>(bytes: &[u8]) -> Result<T, CodecError> {
    Values::<AnyJob>::decode(bytes)
}

impl<C: Data> Serialize for Packed<C> {
    fn serialize<W: Serializer>(&self, out: W) -> Result<W::Ok, W::Error> {
        pack(&self.0).map_err(ser::Error::custom)?.serialize(out)
    }
}

impl<'de, C: Data> Deserialize<'de> for Packed<C> {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        unpack(&Bytes::deserialize(input)?).map(Packed).map_err(de::Error::custom)
    }
}

impl<I> Command<I> {
    pub(super) fn version(&self) -> u32 {
        if let Command::Deliver { version, .. } = self { *version } else { 1 }
    }
}

impl<S: StateMachine> Job<S> {
    pub(super) fn new(machine: S, late: LateCounter) -> Self {
        Job { machine, progress: Progress::default(), late }
    }
}

fn next_timer<S: StateMachine>(machine: &S, context: &Context) -> Option<u64> {
    (context.version() >= S::TIMERS_SINCE).then(|| machine.next_wake().map(nanos_of))?
}

struct InMemory<'a, S>(&'a mut S);

impl<S: StateMachine> UserCode for InMemory<'_, S> {
    type Input = S::Command;
    type Error = Infallible;

    fn apply(&mut self, context: &Context, input: S::Command) -> Result<(), Infallible> {
        self.0.apply(context, input);
        Ok(())
    }

    fn next_timer(&self, context: &Context) -> Result<Option<u64>, Infallible> {
        Ok(next_timer(self.0, context))
    }

    fn wake(&mut self, context: &Context) -> Result<(), Infallible> {
        self.0.wake(context);
        Ok(())
    }
}

impl<S: StateMachine> StateMachine for Job<S> {
    type Command = JobCommand<S::Command>;
    type Reply = JobAnswer<()>;
    type Query = JobQuery<S::Query>;
    type Answer = JobAnswer<S::Answer>;
    type Snapshot = JobSnapshot<S::Snapshot>;

    const ENCODING: Encoding = Encoding::SelfDescribing;
    const VERSION: u32 = S::VERSION;

    fn version_needed(JobCommand(command): &Self::Command) -> u32 {
        command.version()
    }

    fn apply(&mut self, context: &Context, JobCommand(command): Self::Command) -> Self::Reply {
        let mut code = InMemory(&mut self.machine);
        let Ok(reply) =
            self.late.during(context, || calls::apply(&mut self.progress, &mut code, context, command));
        JobAnswer(reply)
    }

    fn query(&self, context: &Context, JobQuery(query): Self::Query) -> Self::Answer {
        let ask = |context: &Context, query| Ok::<_, Infallible>(self.machine.query(context, query));
        let Ok(answer) =
            calls::answer(&self.progress, context, query, || next_timer(&self.machine, context), ask);
        JobAnswer(answer)
    }

    fn snapshot(&self, version: u32) -> Self::Snapshot {
        JobSnapshot(self.progress.clone(), self.machine.snapshot(version))
    }

    fn restore(&mut self, version: u32, JobSnapshot(progress, state): Self::Snapshot) {
        self.progress = progress;
        self.machine.restore(version, state);
    }
}

impl<T: Snapshot> Snapshot for JobSnapshot<T> {
    fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        codec::write_to(&pack(&self.0).map_err(io::Error::other)?, out)?;
        self.1.write_described(out)
    }

    fn read(version: u32, input: &mut dyn Read) -> io::Result<Self> {
        let progress = unpack(&codec::read_from::<Bytes>(input)?).map_err(io::Error::other)?;
        Ok(JobSnapshot(progress, T::read_described(version, input)?))
    }

    fn describe(&self, out: &mut dyn Write) -> io::Result<()> {
        self.0.describe(out)?;
        writeln!(out)?;
        self.1.describe(out)
    }
}

impl StateMachine for AnyJob {
    type Command = Command<Bytes>;
    type Reply = Answer<()>;
    type Query = Query<()>;
    type Answer = Answer<()>;
    type Snapshot = ();

    const ENCODING: Encoding = Encoding::SelfDescribing;

    fn version_needed(command: &Self::Command) -> u32 {
        command.version()
    }

    fn apply(&mut self, _: &Context, _: Self::Command) -> Self::Reply {
        match *self {}
    }

    fn query(&self, _: &Context, _: Self::Query) -> Self::Answer {
        match *self {}
    }

    fn snapshot(&self, _: u32) {}

    fn restore(&mut self, _: u32, (): ()) {}
}
