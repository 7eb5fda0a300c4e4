//! Subscriptions to the log. A subscriber gets each committed record once and in order, starting at any log index.
//!
//! A [`Subscription`] reads from one replica at a time, at its own pace. If that replica fails, the subscription continues with another
//! replica, at the next record. A subscription from [`crate::node::Node::client`] knows only that node. When the node stops, the
//! subscription ends ([`SubscribeError::Ended`]).
//!
//! Writers do not wait for subscribers. A subscriber should store its [position](Subscription::position) together with its effects. After a crash, it
//! can then continue with the next record. Each node purges the records that its snapshots cover, even if a subscriber has not read them
//! yet. If no reachable node holds the next record, the subscriber gets [`SubscribeError::Purged`]. With [`Subscription::or_state`], the
//! subscriber gets a state instead of this error. The next events are the records after that state.
//!
//! The code that runs on the node is in `read/subscription_server`.

#[doc(hidden)]
pub mod reader;
mod events;
mod outputs;
mod quorum;
mod registration;

use std::marker::PhantomData;
use std::time::{Duration, SystemTime};

use crate::client::operator::OperatorError;
use crate::error::SubscribeError;
use crate::format::entry::EntryKind;
use crate::format::position::Position;
use crate::ports::transport::IfPurged;
use crate::service::encoding::Values;
use crate::service::{Model, Service};
pub use events::{Emitted, EventReader};
pub use outputs::{Output, Outputs};
use quorum::QuorumWatch;
use reader::{Item, RawRecord, Reader};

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
/// To continue after a crash, store [`Subscription::position`], and pass it to [`Client::subscribe_after`](crate::client::Client::subscribe_after).
pub struct Subscription<S: Service> {
    reader: Reader,
    quorum: Option<QuorumWatch>,
    types: PhantomData<fn() -> S>,
}

impl<S: Service> std::fmt::Debug for Subscription<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Subscription").field("next", &self.reader.next).finish_non_exhaustive()
    }
}

impl<S: Service> Subscription<S> {
    pub(crate) fn new(reader: Reader) -> Self {
        Subscription { reader, quorum: None, types: PhantomData }
    }

    /// Makes the subscription return the state if no node holds the next record any more. Without this setting, the subscription returns
    /// [`SubscribeError::Purged`]. The subscriber needs memory for the whole encoded state.
    pub fn or_state(mut self) -> Self {
        self.reader.if_purged = IfPurged::SendState;
        self
    }

    /// Makes [`Subscription::next`] fail if none of the client's nodes has had a quorum for the time `limit`. Without this setting, an
    /// outage looks like a time in which nobody writes. The subscription first returns the records that its node already has.
    ///
    /// The error is [`SubscribeError::Ended`] with [`Cause::Temporary`](crate::error::Cause::Temporary). It comes within about twice the
    /// limit, and a second or two later if nodes do not answer. You can then call `next` again to go on waiting. The client of
    /// [`Node::client`](crate::node::Node::client) knows only its own node, so it also fails while that node is cut off.
    ///
    /// Choose a limit that is longer than an election, such as five seconds.
    pub fn fail_without_quorum(mut self, limit: Duration) -> Self {
        self.quorum = Some(QuorumWatch::new(limit));
        self
    }

    /// The log index of the next record. To continue later or with another client, pass this index to
    /// [`Client::subscribe`](crate::client::Client::subscribe).
    pub fn next_index(&self) -> u64 {
        self.reader.next
    }

    /// The place after the last record or state that [`Subscription::next`] has returned. Unlike a log index, it knows its log. So after a
    /// restore from a backup, [`Client::subscribe_after`](crate::client::Client::subscribe_after) continues without a gap, or fails.
    ///
    /// `None` until a node has answered. After the first record or state, it is never `None`.
    pub fn position(&self) -> Option<Position> {
        self.reader.position()
    }

    /// Waits for the next record, without a timeout. If a node fails, the subscription continues with another node.
    ///
    /// You can drop the future and call this again without losing a record.
    ///
    /// A node disconnects a subscriber that reads nothing for 30 seconds. The subscription then reconnects, and continues where it
    /// stopped.
    ///
    /// # Errors
    /// - [`SubscribeError::Purged`]: a majority of the nodes has purged the next record, and so has each other node that answers within ten
    ///   seconds. Subscribe again, and call [`Subscription::or_state`] to begin with the state.
    /// - [`SubscribeError::Codec`]: this build cannot decode the record. The next call continues with the following record.
    ///   If this build cannot read the state, the next call fetches the state again.
    /// - [`SubscribeError::Ended`]: the node of this client has stopped, or the async runtime of this client has ended. Subscribe through
    ///   another client. The subscription also ends if most nodes deny this client access, and
    ///   [if you ask for it](Subscription::fail_without_quorum), when they have no quorum.
    /// - [`SubscribeError::OtherCluster`]: the nodes now belong to a new cluster, in which each log index refers to another record.
    ///   Subscribe again, and call [`Subscription::or_state`] to begin with the state.
    pub async fn next(&mut self) -> Result<Event<S>, SubscribeError> {
        match self.reader.next_watched(&mut self.quorum).await? {
            Item::Record(record) => decode(record),
            Item::State { index, version, bytes } => {
                let unreadable = |error| SubscribeError::Codec {
                    index,
                    reason: format!("the state up to this record is unreadable: {error}"),
                };
                // After an error or a panic, the next call asks for the state again. The later records are useless without it.
                let snapshot = Values::<S>::read_state(version, &mut &bytes[..]).map_err(unreadable)?;
                self.reader.accept_state(index);
                Ok(Event::State { index, version, snapshot })
            }
        }
    }

    /// Registers this subscriber under a name. From now on, each node warns before it deletes a record that this subscriber still needs.
    /// The node deletes the record all the same.
    ///
    /// The warning comes when three quarters of a limit of `NodeBuilder::keep` are used. Without `keep`, the next snapshot may delete the
    /// record at any time, so the warning may come only afterwards.
    ///
    /// A call of `next` says that you have handled all earlier records. The subscription reports its place every five seconds. The
    /// registration outlasts the subscription and restarts of the nodes, until [`Client::unregister`](crate::client::Client::unregister).
    /// A member that is down, or that joins later, learns of it with the next report.
    ///
    /// # Errors
    /// - [`OperatorError::Refused`]: the name does not consist of 1 to 64 letters, digits, `.`, `_` and `-`, or too many are registered.
    /// - [`OperatorError::Unavailable`]: no node has answered within five seconds.
    pub async fn register(&mut self, name: &str) -> Result<(), OperatorError> {
        self.reader.register(name).await
    }
}

fn decode<S: Service>(record: RawRecord) -> Result<Event<S>, SubscribeError> {
    let RawRecord { index, term, time_ns, kind, payload, .. } = record;
    let time = SystemTime::UNIX_EPOCH + Duration::from_nanos(time_ns);
    let model = match kind {
        EntryKind::Wake => return Ok(Event::Wake { index, term, time }),
        EntryKind::Outcomes => Model::PrimaryBackup,
        _ => Model::StateMachine,
    };
    match Values::<S>::decode(&payload) {
        Ok(command) => Ok(Event::Record(Logged { index, term, time, model, command })),
        Err(error) => Err(SubscribeError::Codec { index, reason: error.to_string() }),
    }
}
