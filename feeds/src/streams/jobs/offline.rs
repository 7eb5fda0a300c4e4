//! A job's part of [`crate::offline`]: the commands that its pumps would send, and the user's values inside its messages.

use std::sync::Arc;

use bytes::Bytes;
use lovebird_core::client::subscription::reader::RawRecord;
use lovebird_core::format::codec::{CodecError, Data, Encoding};
use lovebird_core::format::position::Position;
use lovebird_core::service::encoding::Values;

use super::VersionId;
use super::input::Routed;
use super::machine::{Answer, AnyJob, Command, Query, pack, unpack};
use super::on_disk::machine::Head;
use super::pipe::JobOutlet;
use super::progress::{self, Clock, Order, Positions, Progress, Span};
use super::{Job, ReadJobEntries, nanos};
use crate::delivery::outlets::{Failure, Input, Proposals};
use crate::{Feed, SourceId};

/// How far one input of a job has read one group.
#[derive(Clone)]
pub(crate) struct JobLane {
    outlet: Arc<JobOutlet>,
    /// The last record with items.
    end: Position,
    clock: Clock,
}

impl JobLane {
    /// `None` unless the feed is the input of a job.
    pub(crate) fn of(feed: &Feed) -> Option<JobLane> {
        Some(JobLane { outlet: JobOutlet::of(feed)?, end: Position::new(0, 0, 0), clock: Clock::default() })
    }

    pub(crate) fn version(&self) -> &VersionId {
        &self.outlet.settings.id
    }

    pub(crate) fn behind(&self) -> Option<u64> {
        self.clock.behind
    }

    pub(crate) fn route(
        &mut self,
        source: &SourceId,
        record: RawRecord,
        groups: u32,
    ) -> Result<Proposals, Failure> {
        self.end = Position::new(0, record.index, record.time_ns);
        let mut routed =
            Routed { inputs: vec![Vec::new(); groups as usize], version: 1, clocks: vec![(0, self.clock)] };
        let lateness = nanos(self.outlet.settings.lateness);
        (self.outlet.route)(source, Input::Records(vec![record]), lateness, &mut routed)?;
        self.clock = routed.clock_at(u64::MAX);

        let deliveries = (0..).zip(routed.inputs).filter(|(_, inputs)| !inputs.is_empty());
        let deliver =
            |inputs| encode(&Command::Deliver { span: self.span(source), version: routed.version, inputs });
        Ok(deliveries.map(|(number, inputs)| (number, deliver(inputs))).collect())
    }

    /// `behind` is the least of all the job's lanes.
    pub(crate) fn report(&self, source: &SourceId, now_ns: u64, behind: Option<u64>) -> Vec<u8> {
        let quiet_since = now_ns.saturating_sub(nanos(self.outlet.settings.idle_after));
        let is_idle = self.end.time_ns() <= quiet_since;
        let idle_until = behind.filter(|_| is_idle).map_or(0, |behind| quiet_since.saturating_sub(behind));
        encode(&Command::Deliver {
            span: Span { idle_until, ..self.span(source) },
            version: 1,
            inputs: Vec::new(),
        })
    }

    fn span(&self, source: &SourceId) -> Span {
        Span {
            lane: (self.outlet.source.clone(), source.group()),
            epoch: 0,
            after: 0,
            end: self.end,
            clock: self.clock,
            idle_until: 0,
            needs: Positions::new(),
        }
    }
}

/// `inputs` has each group that the job reads, and whether it belongs to a table.
pub(crate) fn first_order<'a>(
    inputs: impl Iterator<Item = ((&'a str, u32), bool)>,
    is_live: bool,
) -> Vec<u8> {
    let lanes = inputs.map(|((name, number), is_table)| {
        ((name.to_owned(), number), progress::Lane::new(is_table, Position::new(0, 0, 0)))
    });
    encode(&Command::Order(Order::Go { turn: 1, is_live, lanes: lanes.collect() }))
}

fn encode(command: &Command<Bytes>) -> Vec<u8> {
    let mut bytes = Vec::new();
    Values::<AnyJob>::write_proposal(Encoding::SelfDescribing, command, &mut bytes)
        .expect("the inputs are encoded already");
    bytes
}

/// The user's state machine in a job.
pub fn machine_of<S>(job: &Job<S>) -> &S {
    &job.machine
}

/// The encoded inputs that a group of a job will take from its next record. A repeated delivery has further ones.
pub fn new_inputs<S>(job: &Job<S>, command: &[u8]) -> Vec<Bytes> {
    admitted(job.progress.clone(), command)
}

/// Like [`new_inputs`], for the view of a job on disk.
pub fn new_inputs_on_disk(view: &impl ReadJobEntries, command: &[u8]) -> Vec<Bytes> {
    Head::read(view).map(|head| admitted(head.progress, command)).unwrap_or_default()
}

fn admitted(mut progress: Progress, command: &[u8]) -> Vec<Bytes> {
    let Ok(Command::<Bytes>::Deliver { span, inputs, .. }) = unpack(command) else { return Vec::new() };
    let Some(new) = progress.admit(&span) else { return Vec::new() };
    inputs.into_iter().filter(|(index, ..)| new.contains(index)).map(|(_, _, input)| input).collect()
}

/// All encoded inputs in a record of a job.
pub fn inputs_of(command: &[u8]) -> Result<Vec<Bytes>, CodecError> {
    Ok(match unpack::<Command<Bytes>>(command)? {
        Command::Deliver { inputs, .. } => inputs.into_iter().map(|(_, _, input)| input).collect(),
        Command::Order(_) => Vec::new(),
    })
}

/// Decodes an input or an event of a job.
pub fn decode_value<T: Data>(bytes: &[u8]) -> Result<T, CodecError> {
    unpack(bytes)
}

/// Encodes a query for the user's state machine in a job, live or not.
pub fn encode_query<Q: Data>(query: &Q) -> Result<Bytes, CodecError> {
    pack(&Query::Always(query))
}

/// Decodes the answer to such a query.
pub fn decode_answer<A: Data>(bytes: &[u8]) -> Result<A, CodecError> {
    match unpack(bytes)? {
        Answer::Value(answer) => Ok(answer),
        _ => Err(CodecError::new("the job has not passed the query on".to_owned())),
    }
}
