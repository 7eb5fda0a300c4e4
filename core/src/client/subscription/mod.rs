//! Subscriptions to the log. A subscriber gets each committed record once and in order, starting at any log index.
//!
//! A [`Subscription`] reads from one replica at a time, at its own pace. If that replica fails, the subscription continues with another
//! replica, at the next record. A subscription from [`crate::node::Node::client`] knows only that node. When the node stops, the
//! subscription ends ([`SubscribeError::Ended`]).
//!
//! Writers do not wait for subscribers. A subscriber should store the log index of the last record that it has handled. After a crash, it
//! can then continue with the next record. Each node purges the records that its snapshots cover, even if a subscriber has not read them
//! yet. If no reachable node holds the next record, the subscriber gets [`SubscribeError::Purged`]. With [`Subscription::or_state`], the
//! subscriber gets a state instead of this error. The next events are the records after that state.
//!
//! The code that runs on the node is in `read/subscription_server`.

mod outputs;
mod registration;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::{Bytes, BytesMut};
use futures_util::StreamExt;

use crate::client::{Denials, Nodes};
use crate::error::{Cause, SubscribeError};
use crate::format::codec::{Bincode, Codec};
use crate::format::entry::{Entry, EntryKind};
use crate::format::identity::ClusterId;
use crate::format::record::{Record, records};
use crate::planted::{self, Bug};
use crate::ports::runtime::{self, Instant};
use crate::ports::transport::{
    ClusterInfo, Endpoint, IfPurged, Replies, SubscribeReply, SubscribeRequest, TransportError,
    TransportResult,
};
use crate::service::machine::read_state;
use crate::service::{Model, Service};
use outputs::Failures;
pub use outputs::{Output, Outputs};
use registration::Registration;

/// Pause between two attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Maximum time without a message from the node. After this time, the subscription switches to another node. A node sends at least one
/// message in this time, even if it has no new records.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// Longest timeout for one message on a slow link.
const MESSAGE_TIMEOUT_MAX: Duration = Duration::from_secs(640);

/// A record as a subscriber sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Logged<C> {
    /// Log index of the record.
    pub index: u64,
    /// The term of the leader that proposed the record.
    pub term: u64,
    /// Log time of the record.
    pub time: SystemTime,
    /// The model in which the service ran when the record was written.
    pub model: Model,
    /// The command.
    pub command: C,
}

/// The next item of a subscription.
pub enum Event<S: Service> {
    /// The next record, which is a command.
    Record(Logged<S::Command>),
    /// The next record, which is a wake. Only services with timers have such records. See
    /// [`StateMachine::wake`](crate::service::state_machine::StateMachine::wake).
    Wake {
        /// Log index of the record.
        index: u64,
        /// The term of the leader that proposed the record.
        term: u64,
        /// Log time of the record.
        time: SystemTime,
    },
    /// The state at a log index. It replaces all records up to that index. The next event is the record after that index.
    State {
        /// The log index.
        index: u64,
        /// The version of the service that was in force at this log index.
        version: u32,
        /// The state.
        snapshot: S::Snapshot,
    },
}

impl<S: Service> std::fmt::Debug for Event<S> {
    /// The output never contains commands or states.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Event::Record(record) => {
                f.debug_struct("Record").field("index", &record.index).finish_non_exhaustive()
            }
            Event::Wake { index, .. } => f.debug_struct("Wake").field("index", index).finish_non_exhaustive(),
            Event::State { index, .. } => {
                f.debug_struct("State").field("index", index).finish_non_exhaustive()
            }
        }
    }
}

/// Follows the log. Created by [`Client::subscribe`](crate::client::Client::subscribe).
///
/// ```no_run
/// # use lovebird_core::{client::{Client, subscription::Event}, error::SubscribeError, service::Service};
/// # async fn example<S: Service<Command = u64>>(client: Client<S>, last_handled: u64) -> Result<(), SubscribeError> {
/// let mut subscription = client.subscribe(last_handled + 1).or_state();
/// loop {
///     match subscription.next().await? {
///         Event::Record(record) => println!("{}: {}", record.index, record.command),
///         Event::Wake { index, .. } => println!("{index}: a timer was due"),
///         // The records up to `index` are gone. Their effect is in the state.
///         Event::State { index, .. } => println!("begin again with the state at {index}"),
///     }
/// }
/// # }
/// ```
///
/// Store the log index of the last record that you have handled. After a crash, subscribe again from the next log index.
pub struct Subscription<S: Service> {
    nodes: Arc<Nodes>,
    denials: Denials,
    next: u64,
    if_purged: IfPurged,
    with_outputs: bool,
    registration: Option<Registration>,
    /// `None` unless a node has failed to compute the next output.
    failures: Option<Failures>,
    stream: Option<Replies<SubscribeReply>>,
    /// The node that has opened the last stream.
    node: Option<Arc<dyn Endpoint>>,
    /// The value of `turn` that [`Nodes::preferred`] returned together with the current node.
    turn: usize,
    /// Time of the node's last message. If the node has sent nothing yet, this is the time of the first attempt.
    last_reply: Instant,
    /// The current timeout for the next message. It doubles after each timeout, because the link may be too slow for a large message.
    message_timeout: Duration,
    /// Id and key of the followed cluster. `None` until a node has sent them.
    cluster: Option<(ClusterId, u64)>,
    /// Records that have arrived from the node, but were not returned to the subscriber yet.
    arrived: VecDeque<ReceivedRecord>,
    /// The part of an encoded state that has arrived so far.
    state: BytesMut,
    /// The version in force when the stream was opened. An older node sends a state without its version, so this one is used instead.
    node_version: u32,
    types: std::marker::PhantomData<fn() -> S>,
}

struct ReceivedRecord {
    index: u64,
    term: u64,
    time: SystemTime,
    kind: EntryKind,
    payload: Bytes,
    /// Both are empty unless the subscriber follows the outputs.
    reply: Bytes,
    events: Bytes,
}

/// The next item of a subscription, before its command is decoded.
enum Item<S: Service> {
    Record(ReceivedRecord),
    State(Event<S>),
}

impl<S: Service> std::fmt::Debug for Subscription<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Subscription").field("next", &self.next).finish_non_exhaustive()
    }
}

impl<S: Service> Subscription<S> {
    pub(crate) fn new(nodes: Arc<Nodes>, from: u64) -> Self {
        Subscription {
            nodes,
            denials: Denials::default(),
            next: from,
            if_purged: IfPurged::Tell,
            with_outputs: false,
            registration: None,
            failures: None,
            stream: None,
            node: None,
            turn: 0,
            last_reply: Instant::now(),
            message_timeout: SILENCE_MAX,
            cluster: None,
            arrived: VecDeque::new(),
            state: BytesMut::new(),
            node_version: 1,
            types: std::marker::PhantomData,
        }
    }

    /// Makes the subscription return the state if no node holds the next record any more. Without this setting, the subscription returns
    /// [`SubscribeError::Purged`]. The subscriber needs memory for the whole encoded state.
    pub fn or_state(self) -> Self {
        Subscription { if_purged: IfPurged::SendState, ..self }
    }

    /// The log index of the next record. To continue later or with another client, pass this index to
    /// [`Client::subscribe`](crate::client::Client::subscribe).
    pub fn next_index(&self) -> u64 {
        self.next
    }

    /// Waits for the next record, without a timeout. If a node fails, the subscription continues with another node.
    ///
    /// You can drop the future and call this again without losing a record.
    ///
    /// # Errors
    /// - [`SubscribeError::Purged`]: no reachable node holds the next record any more. Subscribe again, and call [`Subscription::or_state`]
    ///   to begin with the state.
    /// - [`SubscribeError::Codec`]: this build cannot decode the record. The next call continues with the following record.
    ///   If this build cannot read the state, the next call fetches the state again.
    /// - [`SubscribeError::Ended`]: the node of this client has stopped, or the async runtime of this client has ended. Subscribe through
    ///   another client. The subscription also ends if most nodes deny this client access.
    /// - [`SubscribeError::OtherCluster`]: the nodes now belong to a new cluster, in which each log index refers to another record.
    ///   Subscribe again, and call [`Subscription::or_state`] to begin with the state.
    pub async fn next(&mut self) -> Result<Event<S>, SubscribeError> {
        match self.next_item().await? {
            Item::Record(record) => record.into_event(),
            Item::State(state) => Ok(state),
        }
    }

    async fn next_item(&mut self) -> Result<Item<S>, SubscribeError> {
        loop {
            if let Some(registration) = &mut self.registration {
                registration.report(&self.nodes, self.next);
            }
            if let Some(arrived) = self.arrived.pop_front() {
                (self.next, self.failures) = (arrived.index + 1, None);
                return Ok(Item::Record(arrived));
            }
            let Some(stream) = &mut self.stream else {
                if let Some(reason) = self.nodes.ended() {
                    return Err(SubscribeError::Ended { reason: reason.to_owned(), cause: Cause::Closed });
                }
                self.open().await?;
                continue;
            };
            let reply = receive(stream, &mut self.last_reply, &mut self.message_timeout).await;
            match reply {
                Ok(Some(Ok(records @ (SubscribeReply::Entries(_) | SubscribeReply::Outputs(_))))) => {
                    if !self.take_all(records) {
                        crate::throttled!(
                            warn,
                            next = self.next,
                            "a node sent records with a gap, or is too old to send outputs; the subscription tries another node"
                        );
                        self.try_next_node().await;
                    }
                }
                Ok(Some(Ok(SubscribeReply::State { index, version, bytes, last }))) => {
                    self.state.extend_from_slice(&bytes);
                    if last {
                        return self
                            .restored(index, if version == 0 { self.node_version } else { version })
                            .map(Item::State);
                    }
                }
                Ok(Some(Ok(SubscribeReply::Purged { first }))) => {
                    self.stream = None;
                    return Err(SubscribeError::Purged { next: self.next, first });
                }
                Ok(Some(Ok(SubscribeReply::Failed(reason)))) => self.count_failure(reason).await?,
                Ok(Some(Ok(SubscribeReply::Idle))) => {}
                Ok(Some(Err(error))) => {
                    crate::sometimes!("a subscription breaks, and goes on at another node");
                    tracing::debug!(%error, "a subscription goes on at another node");
                    if let (Some(failures), Some(node)) = (&mut self.failures, &self.node) {
                        failures.note_refusal(node, &error);
                    }
                    self.try_next_node().await;
                }
                Ok(None) | Err(_) => {
                    crate::sometimes!(reply.is_err(), "a subscription times out and switches nodes");
                    self.try_next_node().await;
                }
            }
        }
    }

    async fn open(&mut self) -> Result<(), SubscribeError> {
        let request = SubscribeRequest {
            cluster: self.nodes.cluster,
            group: self.nodes.group,
            from: self.next,
            if_purged: self.if_purged,
            with_outputs: self.with_outputs,
            incarnation: 0,
        };
        self.state.clear();
        let (turn, endpoint) = self.nodes.preferred();
        if turn != self.turn {
            (self.turn, self.last_reply) = (turn, Instant::now());
        }
        let left = Instant::now().until(self.last_reply + SILENCE_MAX);
        // `subscribe` and `status` reach the same node, unless the connection breaks between the two calls.
        let opening = async {
            Ok::<_, TransportError>((
                endpoint.subscribe(request).await?,
                endpoint.status(self.nodes.group).await?,
            ))
        };
        match runtime::timeout(left, opening).await {
            Ok(Ok((stream, status))) => {
                self.denials.clear();
                if !self.knows_cluster(&status.cluster)? {
                    self.try_next_node().await;
                    return Ok(());
                }
                self.node_version = status.versions.service;
                (self.stream, self.node, self.last_reply) = (Some(stream), Some(endpoint), Instant::now());
            }
            Ok(Err(error)) => {
                tracing::debug!(%error, "a subscription goes on at another node");
                if self.denials.are_final(&self.nodes, &endpoint, &error) {
                    self.leave_node();
                    return Err(SubscribeError::Ended { reason: error.to_string(), cause: Cause::Denied });
                }
                self.try_next_node().await;
            }
            Err(_) => self.try_next_node().await,
        }
        Ok(())
    }

    /// Checks that the node belongs to the followed cluster. An operator can create a cluster again, for example from a backup or from the
    /// disk of one node. In the new cluster, the log indexes refer to other records. Returns `false` if the node does not know its cluster
    /// yet.
    fn knows_cluster(&mut self, met: &ClusterInfo) -> Result<bool, SubscribeError> {
        if let Some((id, key)) = self.cluster
            && (id != met.id || (key != 0 && met.key != 0 && key != met.key))
        {
            return Err(SubscribeError::OtherCluster { next: self.next });
        }
        if met.key == 0 && self.cluster.is_some_and(|(_, key)| key != 0) {
            return Ok(false);
        }
        self.cluster = Some((met.id, met.key));
        Ok(true)
    }

    fn leave_node(&mut self) {
        self.stream = None;
        self.nodes.try_next(self.turn);
        self.last_reply = Instant::now();
    }

    async fn try_next_node(&mut self) {
        self.leave_node();
        runtime::sleep(RETRY_INTERVAL).await;
    }

    /// Stores the new records of a message. Returns `false` if the subscription cannot use the message.
    fn take_all(&mut self, records: SubscribeReply) -> bool {
        match records {
            SubscribeReply::Entries(entries) if !self.with_outputs => {
                entries.into_iter().all(|entry| self.take(entry))
            }
            SubscribeReply::Outputs(batch) if self.with_outputs => self.take_outputs(batch),
            _ => false,
        }
    }

    /// Stores a record if it is the next one. Returns `false` if records before it are missing.
    fn take_record(&mut self, record: ReceivedRecord) -> bool {
        let (index, next) = (record.index, self.arrived.back().map_or(self.next, |last| last.index + 1));
        if index == next {
            self.arrived.push_back(record);
        }
        index <= next
    }

    /// Stores the new records of an entry in `arrived`. Returns `false` if the subscription cannot use the entry, for example because
    /// earlier records are missing.
    fn take(&mut self, entry: Entry) -> bool {
        let kind = entry.header.kind;
        if !kind.holds_records() {
            return false;
        }
        let time = SystemTime::UNIX_EPOCH + Duration::from_nanos(entry.header.time);
        let term = entry.header.term;
        (entry.header.first_index..).zip(records(entry.body)).all(|(index, record)| {
            let (reply, events) = (Bytes::new(), Bytes::new());
            record.is_ok_and(|Record { payload, .. }| {
                self.take_record(ReceivedRecord { index, term, time, kind, payload, reply, events })
            })
        })
    }

    fn restored(&mut self, index: u64, version: u32) -> Result<Event<S>, SubscribeError> {
        let bytes = std::mem::take(&mut self.state);
        // After an error or a panic, the next call must ask for the state again. The later records are useless without it.
        let stream = self.stream.take();
        let unreadable = |error| SubscribeError::Codec {
            index,
            reason: format!("the state up to this record is unreadable: {error}"),
        };
        let snapshot = read_state(version, &mut &bytes[..]).map_err(unreadable)?;
        self.stream = stream;
        self.next = index + 1 + u64::from(planted::is(Bug::SkipBehindState));
        Ok(Event::State { index, version, snapshot })
    }
}

impl ReceivedRecord {
    fn into_event<S: Service>(self) -> Result<Event<S>, SubscribeError> {
        let ReceivedRecord { index, term, time, kind, payload, .. } = self;
        let model = match kind {
            EntryKind::Wake => return Ok(Event::Wake { index, term, time }),
            EntryKind::Outcomes => Model::PrimaryBackup,
            _ => Model::StateMachine,
        };
        match Bincode::decode(&payload) {
            Ok(command) => Ok(Event::Record(Logged { index, term, time, model, command })),
            Err(error) => Err(SubscribeError::Codec { index, reason: error.to_string() }),
        }
    }
}

/// Waits for the node's next message, and adapts the timeout.
async fn receive(
    stream: &mut Replies<SubscribeReply>,
    last_reply: &mut Instant,
    timeout: &mut Duration,
) -> Result<Option<TransportResult<SubscribeReply>>, runtime::Elapsed> {
    // The timeout starts at the node's last message, not at this call. So the timeout does not start again if a caller drops the future
    // and calls again.
    let reply = runtime::timeout(Instant::now().until(*last_reply + *timeout), stream.next()).await;
    let is_progress = matches!(
        reply,
        Ok(Some(Ok(SubscribeReply::Entries(_)
            | SubscribeReply::Outputs(_)
            | SubscribeReply::State { last: true, .. })))
    );
    if reply.is_err() {
        *timeout = (*timeout * 2).min(MESSAGE_TIMEOUT_MAX);
    } else if is_progress && last_reply.until(Instant::now()) < SILENCE_MAX / 2 {
        *timeout = SILENCE_MAX;
    }
    *last_reply = Instant::now();
    reply
}
