//! Subscriptions to the replies and events of the records.

use std::marker::PhantomData;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;

#[allow(unused_imports, reason = "for the documentation")]
use super::Subscription;
use super::quorum::QuorumWatch;
use super::reader::{Item, RawRecord, Reader};
use crate::client::operator::OperatorError;
use crate::error::{Cause, SubscribeError};
use crate::format::codec::{CodecError, Data};
use crate::format::entry::EntryKind;
use crate::format::output::{RawOutput, take_output};
use crate::format::position::Position;
use crate::format::reply::replies;
use crate::ports::runtime::Instant;
use crate::ports::transport::refusal::Code;
use crate::ports::transport::{Endpoint, TransportError};
use crate::service::Service;
use crate::service::encoding::Values;

/// If some nodes cannot compute an output and the others cannot be reached, the subscription tries for this long.
const FAILING_MAX: Duration = Duration::from_secs(10);

/// A record with its reply and its events.
#[non_exhaustive]
pub struct Output<S: Service, E> {
    /// Log index of the record.
    pub index: u64,
    /// The term of the leader that proposed the record.
    pub term: u64,
    /// Log time of the record.
    pub time: SystemTime,
    /// The command. `None` if the record is a wake.
    pub command: Option<S::Command>,
    /// The reply. `None` if the record is a wake.
    pub reply: Option<S::Reply>,
    /// The events that the service has emitted, in their order.
    pub events: Vec<E>,
}

impl<S: Service, E> std::fmt::Debug for Output<S, E> {
    /// The output never contains commands, replies or events.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Output").field("index", &self.index).finish_non_exhaustive()
    }
}

/// Follows the records with their replies and events, each once and in order. Created by
/// [`Client::outputs`](crate::client::Client::outputs). If a node fails, it continues with another one, like a [`Subscription`].
///
/// ```no_run
/// # use lovebird_core::{client::Client, error::SubscribeError, service::Service};
/// # async fn example<S: Service>(client: Client<S>, last_handled: u64) -> Result<(), SubscribeError> {
/// let mut outputs = client.outputs::<String>(last_handled + 1);
/// loop {
///     let output = outputs.next().await?;
///     for event in output.events {
///         println!("{}: {event}", output.index);
///     }
/// }
/// # }
/// ```
pub struct Outputs<S: Service, E> {
    reader: Reader,
    quorum: Option<QuorumWatch>,
    types: PhantomData<fn() -> (S, E)>,
}

impl<S: Service, E> std::fmt::Debug for Outputs<S, E> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Outputs").field("next", &self.reader.next).finish_non_exhaustive()
    }
}

impl<S: Service, E: Data> Outputs<S, E> {
    pub(in crate::client) fn new(reader: Reader) -> Self {
        Outputs { reader: reader.with_outputs(), quorum: None, types: PhantomData }
    }

    /// See [`Subscription::fail_without_quorum`].
    pub fn fail_without_quorum(mut self, limit: Duration) -> Self {
        self.quorum = Some(QuorumWatch::new(limit));
        self
    }

    /// Waits for the next record, without a timeout. You can drop the future and call this again without losing a record.
    ///
    /// # Errors
    /// The errors of [`Subscription::next`]. After [`SubscribeError::Purged`], no reachable node can compute the next output any more.
    /// [`SubscribeError::Ended`] with [`Cause::Refused`] says that the replay fails on all reachable nodes. The state may be too large.
    /// If a node is unreachable, the subscription first retries for at least ten seconds. After this error, the next call tries all nodes.
    /// After [`SubscribeError::Codec`], the next call continues with the following record.
    pub async fn next(&mut self) -> Result<Output<S, E>, SubscribeError> {
        let Item::Record(RawRecord { index, term, time_ns, payload, reply, events, .. }) =
            self.reader.next_watched(&mut self.quorum).await?
        else {
            let reason = "the node has sent a state instead".to_owned();
            return Err(SubscribeError::Codec { index: self.reader.next, reason });
        };
        let failed = |CodecError(reason, ..)| SubscribeError::Codec { index, reason };
        let reply = replies(reply).next().map(Values::<S>::decode_reply).transpose().map_err(failed)?;
        let command = reply.as_ref().map(|_| Values::<S>::decode(&payload)).transpose().map_err(failed)?;
        let time = SystemTime::UNIX_EPOCH + Duration::from_nanos(time_ns);
        let events: Result<_, _> = replies(events).map(Values::<S>::decode_reply).collect();
        Ok(Output { index, term, time, command, reply, events: events.map_err(failed)? })
    }

    /// See [`Subscription::next_index`].
    pub fn next_index(&self) -> u64 {
        self.reader.next
    }

    /// See [`Subscription::position`]. [`Client::outputs_after`](crate::client::Client::outputs_after) continues there.
    pub fn position(&self) -> Option<Position> {
        self.reader.position()
    }

    /// See [`Subscription::register`].
    ///
    /// # Errors
    /// As there.
    pub async fn register(&mut self, name: &str) -> Result<(), OperatorError> {
        self.reader.register(name).await
    }
}

/// The nodes that have failed to compute the next output.
pub(super) struct Failures {
    nodes: Vec<Arc<dyn Endpoint>>,
    /// The time of the first failure, or the last time that another node was busy.
    since: Instant,
}

impl Failures {
    fn includes(&self, node: &Arc<dyn Endpoint>) -> bool {
        self.nodes.iter().any(|failed| Arc::ptr_eq(failed, node))
    }

    /// Called when a node has ended its stream with an error. A node that is only busy does not count as unreachable.
    pub(super) fn note_refusal(&mut self, node: &Arc<dyn Endpoint>, error: &TransportError) {
        let is_busy = matches!(error, TransportError::Refused(refusal) if refusal.code == Code::NoReplayFree);
        if is_busy && !self.includes(node) {
            self.since = Instant::now();
        }
    }
}

impl Reader {
    /// Called when a node cannot compute the next output. Gives up when all nodes have failed.
    /// Also gives up when a node fails again, and no other node has been busy for [`FAILING_MAX`].
    pub(super) async fn count_failure(&mut self, reason: String) -> Result<(), SubscribeError> {
        let failures =
            self.failures.get_or_insert_with(|| Failures { nodes: Vec::new(), since: Instant::now() });
        let new = self.node.take().filter(|node| !failures.includes(node));
        let is_overdue = new.is_none() && failures.since.until(Instant::now()) >= FAILING_MAX;
        failures.nodes.extend(new);
        // The cause may be the disk of one node. So a node that is down for a moment must get its turn.
        let is_final = is_overdue || self.nodes.distinct().iter().all(|(_, node)| failures.includes(node));
        if !is_final {
            self.try_next_node().await;
            return Ok(());
        }
        // Do not pause here. If the caller dropped this future meanwhile, it would never get the error.
        self.leave_node();
        self.failures = None;
        Err(SubscribeError::Ended { reason, cause: Cause::Refused })
    }

    /// Stores the new outputs of a batch. Returns `false` if the batch is damaged, or if earlier records are missing.
    pub(super) fn take_outputs(&mut self, mut batch: Bytes) -> bool {
        while !batch.is_empty() {
            let Some(mut output) = take_output(&mut batch) else { return false };
            let is_piece = output.take_mark();
            let RawOutput { index, term, time: time_ns, command: payload, reply, mut events } = output;
            // Join the pieces of a record. Another record between them means that a piece is missing.
            let (begun, earlier) = &mut self.pieces;
            if !earlier.is_empty() && *begun != index {
                return false;
            }
            if is_piece || !earlier.is_empty() {
                *begun = index;
                earlier.extend_from_slice(&events);
                if is_piece {
                    continue;
                }
                events = std::mem::take(earlier).freeze();
            }
            if !self.take_record(RawRecord {
                is_from_link: false,
                index,
                term,
                time_ns,
                kind: EntryKind::Commands,
                payload,
                reply,
                events,
            }) {
                return false;
            }
        }
        true
    }
}
