//! What all connections of a port share: the node, its topics, and the ports of the other nodes.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, StreamExt};
use lovebird_core::client::Client;
use lovebird_core::client::subscription::reader::Reader;
use lovebird_core::format::identity::GroupId;
use lovebird_core::node::access::NodeAccess;
use lovebird_core::ports::access::{Action, Caller, Rejection};
use lovebird_core::ports::extension::Backlog;
use lovebird_core::ports::tenants::Target;
use lovebird_core::ports::transport::{Endpoint, Health, Status};
use lovebird_core::service::NoService;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout, timeout_at};

use crate::Port;
use crate::drain::{self, Drain};
use crate::epochs::{self, KnownEpochs};
use crate::groups::election::Election;
use crate::groups::fence;
use crate::outages::Outages;
use crate::peers::{Awaited, KnownPeers, Peers};
use crate::topic::Topic;
use crate::wire::{Code, Each, Epoch, PartitionId};

/// Time for the look-ups of one request. It is below the timeouts of Kafka's clients, which then try again.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// A shard counts as down only after its calls have failed for this time. A client may not know its replicas yet, or they may move.
const RETRY_TIME: Duration = Duration::from_secs(1);

/// Time in which a replica of a shard that is down must answer from its own state.
const SURVIVOR_TIMEOUT: Duration = Duration::from_millis(100);

/// The partitions of one request that are looked up at the same time.
const LOOK_UPS_AT_ONCE: usize = 256;

/// Room for six requests of the largest size.
const RESERVE_BYTES: usize = 32 << 20;

pub(crate) const GROUP_ID_BYTES_MAX: usize = 1024;

pub(crate) struct Broker {
    pub(crate) settings: Port,
    pub(crate) node: NodeAccess,
    pub(crate) endpoint: Arc<dyn Endpoint>,
    pub(crate) host: String,
    pub(crate) port: u16,
    /// One permit for each connection.
    pub(crate) places: Semaphore,
    /// One permit for each byte. Requests that exceed their caller's share of the memory queue here.
    pub(crate) reserve: Semaphore,
    /// One response at a time may exceed its caller's share of the memory. Otherwise a large message could never be read.
    pub(crate) overdraft: Semaphore,
    pub(crate) epochs: KnownEpochs,
    pub(crate) election: Election,
    pub(crate) outages: Outages,
    pub(crate) drain: Drain,
    peers: KnownPeers,
}

impl Broker {
    pub(crate) fn new(
        settings: Port,
        node: NodeAccess,
        endpoint: Arc<dyn Endpoint>,
        host: String,
        port: u16,
    ) -> Arc<Self> {
        node.announce_gateway(host.clone(), port);
        let places = Semaphore::new(settings.connections.min(lovebird_transport::files_max() / 8));
        let overdraft = Semaphore::new(1);
        let peers = KnownPeers::new(node.clone());
        let epochs = KnownEpochs::default();
        let outages = Outages::new(node.clone());
        let broker = Arc::new(Broker {
            settings,
            node,
            endpoint,
            host,
            port,
            places,
            reserve: Semaphore::new(RESERVE_BYTES),
            overdraft,
            epochs,
            election: Election::default(),
            outages,
            drain: Drain::default(),
            peers,
        });
        broker.node.drain_gateway_with(Box::pin(drain::run(Arc::downgrade(&broker))));
        broker
    }

    pub(crate) fn reject(&self, reason: Rejection, text: &str) {
        self.endpoint.count_rejection(reason, &format!("on the Kafka port, {text}"));
    }

    pub(crate) fn has_leader(&self) -> bool {
        matches!(self.node.health(), Health::Ready | Health::CatchingUp)
    }

    /// Includes this node.
    pub(crate) async fn peers(&self, awaited: Awaited) -> Peers {
        let mut peers = self.peers.others(awaited).await;
        let address = (self.host.clone(), self.port);
        peers.add_own(self.node.id(), address, !self.drain.has_begun(), self.has_leader());
        peers
    }

    pub(crate) async fn partition(&self, topic: &Arc<Topic>, number: i32) -> Result<Partition, Code> {
        let groups = self.groups(&topic.groups)?;
        let number = u32::try_from(number).ok().filter(|number| (*number as usize) < groups.len());
        let number = number.ok_or(Code::UnknownTopicOrPartition)?;
        let client = match &*topic.groups {
            "" => self.node.client(),
            name => self.node.groups(name).await.map_err(unavailable)?.group(number),
        };
        Ok(Partition {
            topic: topic.clone(),
            number,
            group: groups.start + number,
            client,
            outages: self.outages.clone(),
        })
    }

    /// The ids of a name's groups.
    pub(crate) fn groups(&self, name: &str) -> Result<Range<GroupId>, Code> {
        if name.is_empty() {
            return Ok(0..1);
        }
        let directory = self.node.directory().filter(|directory| !directory.is_deleted(name));
        let directory = directory.ok_or(Code::UnknownTopicOrPartition)?;
        // The cluster may be about to create the name.
        Ok(directory.names.get(name).ok_or(Code::LeaderNotAvailable)?.groups())
    }
}

/// Shorter than the 5 s for which kcat waits for metadata.
const CREATION_WAIT: Duration = Duration::from_secs(3);

/// The broker as one request may see it.
#[derive(Clone, Copy)]
pub(crate) struct View<'a> {
    pub(crate) broker: &'a Broker,
    pub(crate) may_read: bool,
    pub(crate) caller: &'a Caller,
}

impl<'a> View<'a> {
    pub(crate) fn topic(self, name: &str) -> Result<(Arc<Topic>, Range<GroupId>), Code> {
        self.may_read.then_some(()).ok_or(Code::TopicAuthorizationFailed)?;
        let topic = self.broker.settings.find(name)?;
        if let Some(tenants) = self.broker.node.tenants() {
            let verdict = tenants.check_groups(self.caller, Action::Subscribe, &topic.groups);
            verdict.map_err(|_| Code::TopicAuthorizationFailed)?;
        }
        let groups = self.broker.groups(&topic.groups)?;
        Ok((topic, groups))
    }

    /// Checks that the caller may use a `group.id`. The error has a sentence.
    pub(crate) fn check_group(self, id: &str) -> Result<(), (Code, String)> {
        if !self.may_read {
            return Err((
                Code::GroupAuthorizationFailed,
                format!("{} may not {}", self.caller, Action::Subscribe),
            ));
        }
        if id.len() > GROUP_ID_BYTES_MAX {
            return Err((Code::InvalidGroupId, format!("a group.id may have {GROUP_ID_BYTES_MAX} bytes")));
        }
        if fence::is_claim(id) {
            return Err((Code::InvalidGroupId, "this group.id is reserved: choose another one".to_owned()));
        }
        let Some(tenants) = self.broker.node.tenants() else { return Ok(()) };
        let verdict = tenants.check(self.caller, Action::Subscribe, Target::ConsumerGroup(id));
        verdict.map_err(|denied| (Code::GroupAuthorizationFailed, denied.to_string()))
    }

    /// Gives a new cluster a moment to create the groups of these topics. Some clients give up after a few quick retries.
    pub(crate) async fn wait_for_groups(self, topics: &[&str]) {
        let deadline = Instant::now() + CREATION_WAIT;
        let is_pending = || topics.iter().any(|name| Code::of(&self.topic(name)) == Code::LeaderNotAvailable);
        while is_pending() && Instant::now() < deadline {
            tokio::time::sleep(CREATION_WAIT / 100).await;
        }
    }

    async fn partition(self, (name, number): PartitionId<'_>) -> Result<Partition, Code> {
        self.wait_for_groups(&[name]).await;
        // Not all clients retry a fetch after `LeaderNotAvailable`.
        let retried = |code| if code == Code::LeaderNotAvailable { Code::NotLeaderOrFollower } else { code };
        let (topic, _) = self.topic(name).map_err(retried)?;
        self.broker.partition(&topic, number).await
    }

    /// Runs `work` for each partition that exists, for some at once. Keeps their order, but no partition waits for an earlier one.
    pub(crate) async fn each<'r, T: Send, U: Send, F: Future<Output = Result<U, Code>> + Send>(
        self,
        asked: Each<'r, T>,
        work: impl Fn(Partition, T) -> F + Sync,
    ) -> Each<'r, Result<U, Code>> {
        let (deadline, work) = (Instant::now() + REQUEST_TIMEOUT, &work);
        let mut done: Each<'r, _> =
            asked.iter().map(|(id, _)| (*id, Err(Code::NotLeaderOrFollower))).collect();
        let mut asked = asked.into_iter().enumerate();
        let mut running = stream::FuturesUnordered::new();
        loop {
            for (place, (id, value)) in asked.by_ref().take(LOOK_UPS_AT_ONCE - running.len()) {
                running.push(async move {
                    let result =
                        timeout_at(deadline, async { work(self.partition(id).await?, value).await }).await;
                    (place, result.map_err(unavailable).flatten())
                });
            }
            let Some((place, result)) = running.next().await else { return done };
            done[place].1 = result;
        }
    }
}

/// One group of a topic. Its client prefers this node's replica, and otherwise asks other nodes.
#[derive(Clone)]
pub(crate) struct Partition {
    pub(crate) topic: Arc<Topic>,
    pub(crate) number: u32,
    pub(crate) group: GroupId,
    pub(crate) client: Client<NoService>,
    outages: Outages,
}

impl Partition {
    /// With `is_fresh`, the replica first catches up with its leader.
    pub(crate) async fn backlog(&self, after: u64, is_fresh: bool) -> Result<Backlog, Code> {
        if is_fresh && self.outages.is_down(self.group) {
            return Err(unavailable("the shard is down"));
        }
        self.ask(|| self.client.backlog(after, is_fresh)).await
    }

    /// The status of the nearest replica.
    pub(crate) async fn status(&self) -> Result<Status, Code> {
        self.ask(|| self.client.replica_status()).await
    }

    async fn ask<T, F: Future<Output = Result<T, String>>>(&self, call: impl Fn() -> F) -> Result<T, Code> {
        if self.outages.is_down(self.group) {
            return timeout(SURVIVOR_TIMEOUT, call()).await.map_err(unavailable)?.map_err(unavailable);
        }
        let begun = Instant::now();
        loop {
            let reason = match call().await {
                Ok(answer) => return Ok(answer),
                Err(reason) => reason,
            };
            if begun.elapsed() >= RETRY_TIME {
                self.outages.report(self.group, &self.client);
                return Err(unavailable(reason));
            }
            tokio::time::sleep(RETRY_TIME / 20).await;
        }
    }

    pub(crate) async fn epoch(&self) -> Result<Epoch, Code> {
        Ok(epochs::of_term(self.status().await?.term))
    }

    /// The first record that the nearest replica can send. Others may reach back further.
    pub(crate) async fn first_index(&self) -> Result<u64, Code> {
        Ok(self.first_index_in(&self.status().await?))
    }

    pub(crate) fn first_index_in(&self, status: &Status) -> u64 {
        let history = status.history.as_ref().filter(|_| self.topic.has_events);
        history.map_or(status.first, |history| history.first + 1).max(1)
    }

    /// A reader that needs no replay, even in a topic of events.
    pub(crate) fn command_reader(&self, index: u64) -> Reader {
        self.client.reader_from(index)
    }

    pub(crate) fn reader(&self, index: u64) -> Reader {
        let reader = self.command_reader(index);
        if self.topic.has_events { reader.with_outputs() } else { reader }
    }
}

pub(crate) fn unavailable(reason: impl std::fmt::Display) -> Code {
    tracing::debug!(%reason, "a client of the Kafka port must try again");
    Code::NotLeaderOrFollower
}
