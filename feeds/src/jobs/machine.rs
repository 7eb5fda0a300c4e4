//! The state machine of a job's group. It passes the inputs to the user's state machine, and runs its timers in event time.
//!
//! **These types are a data format.**

use std::io::{self, Read, Write};
use std::time::Duration;

use bytes::Bytes;
use lovebird_core::format::codec::{self, CodecError, Data, Encoding};
use lovebird_core::service::context::Context;
use lovebird_core::service::detached::is_under_test;
use lovebird_core::service::encoding::Values;
use lovebird_core::service::state_machine::{Snapshot, StateMachine};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};

use super::nanos_of;
use super::progress::{LaneId, Order, Positions, Progress, Receipt, Span};

/// Maximum number of wakes after one record. Only a `wake` that never removes its timer should reach it.
const WAKES_MAX: usize = 1 << 20;

/// In a test, a timer that is still set after this many wakes counts as a mistake.
const FUTILE_WAKES_MAX: usize = 10_000;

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
}

/// A record in the log of a job.
#[derive(Debug, Serialize, Deserialize)]
#[serde(bound = "C: Data")]
pub struct JobCommand<C>(Command<Packed<C>>);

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
struct Packed<C>(C);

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
    fn version(&self) -> u32 {
        if let Command::Deliver { version, .. } = self { *version } else { 1 }
    }
}

impl<S: StateMachine> Job<S> {
    pub(super) fn new(machine: S) -> Self {
        Job { machine, progress: Progress::default() }
    }

    fn next_timer(&self, context: &Context) -> Option<u64> {
        (context.version() >= S::TIMERS_SINCE).then(|| self.machine.next_wake().map(nanos_of))?
    }

    /// The context for the user's code. Only the live version emits.
    fn gated(&self, context: &Context) -> Context {
        if self.progress.is_live { context.clone() } else { context.clone().without_events() }
    }

    fn begin_call(&mut self, context: &mut Context, watermark: u64) {
        self.progress.calls += 1;
        context.move_to(self.progress.calls, Duration::from_nanos(watermark.max(self.progress.watermark)));
    }

    fn take(&mut self, context: &Context, span: &Span, inputs: Vec<Stamped<Packed<S::Command>>>) {
        let Some(new) = self.progress.admit(span) else { return };
        let mut context = self.gated(context);
        for (_, watermark, Packed(input)) in inputs.into_iter().filter(|(index, ..)| new.contains(index)) {
            self.begin_call(&mut context, watermark);
            self.machine.apply(&context, input);
        }
    }

    fn run_timers(&mut self, context: &Context) {
        self.progress.advance_watermark();
        let mut context = self.gated(context);
        let mut last_due = None;
        let mut futile_wakes = 0;
        for _ in 0..WAKES_MAX {
            let due = if self.progress.turn == 0 { None } else { self.next_timer(&context) };
            if due.is_none_or(|due| due > self.progress.watermark) {
                break;
            }
            futile_wakes = if due == last_due { futile_wakes + 1 } else { 0 };
            last_due = due;
            assert!(
                futile_wakes < FUTILE_WAKES_MAX || !is_under_test(),
                "a timer of the job spins: `wake` must remove or move each timer that is due at `Context::time`"
            );
            self.begin_call(&mut context, 0);
            self.machine.wake(&context);
        }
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
        JobAnswer(match command {
            Command::Deliver { span, inputs, .. } => {
                self.take(context, &span, inputs);
                self.run_timers(context);
                Answer::Receipt(self.progress.receipt(&span.lane, &span.needs, self.next_timer(context)))
            }
            Command::Order(order) => {
                self.progress.obey(order);
                self.run_timers(context);
                Answer::Progress(self.progress.clone())
            }
        })
    }

    fn query(&self, context: &Context, JobQuery(query): Self::Query) -> Self::Answer {
        JobAnswer(match query {
            Query::IfLive(_) if !self.progress.is_live => Answer::NotLive,
            Query::IfLive(query) | Query::Always(query) => {
                let mut context = context.clone();
                context.move_to(self.progress.calls, Duration::from_nanos(self.progress.watermark));
                Answer::Value(self.machine.query(&context, query))
            }
            Query::Progress => Answer::Progress(self.progress.clone()),
            Query::Receipt(lane, needs) => {
                Answer::Receipt(self.progress.receipt(&lane, &needs, self.next_timer(context)))
            }
        })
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
