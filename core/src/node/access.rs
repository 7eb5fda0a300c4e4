//! The node as `lovebird-feeds` and `lovebird-kafka` see it.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};

use super::clients::OwnClients;
pub use super::extras::Extras;
use super::handler::Handler;
use super::lifecycle::UntypedNode;
use super::router::Router;
use crate::client::subscription::reader::Reader;
use crate::client::{Client, ClientOptions, GroupClient, Nodes};
use crate::format::directory::Directory;
use crate::format::identity::{GroupId, NodeId};
use crate::groups::Groups;
use crate::instance::Instance;
use crate::monitoring::metrics;
use crate::ports::extension::Backlog;
use crate::ports::runtime::Task;
use crate::ports::transport::{Endpoint, Health, calls};
use crate::service::Service;

/// A feed's trouble shows in the node's reports for this time after it was last published.
const ALARM_TIME: Duration = Duration::from_secs(3);

/// A running replica on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LocalReplica {
    /// It changes if the group moves away and comes back.
    pub incarnation: u64,
    /// Whether it leads its group.
    pub leads: bool,
}

/// The figures of one feed, over the groups for which this node answers.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct FeedFigures {
    /// Records that are not delivered yet.
    pub lag_records: u64,
    /// The age of the oldest one.
    pub lag: Duration,
    /// Their size in the log.
    pub held_bytes: u64,
    /// Number of groups in which the feed is failing or lost.
    pub stopped: u64,
    /// Describes one of them.
    pub trouble: Option<String>,
}

/// A handle that does not keep its node running.
#[derive(Clone)]
pub struct NodeAccess {
    handler: Handler,
    clients: Arc<OwnClients>,
    groups: Option<Weak<Groups>>,
    node: Weak<UntypedNode>,
}

impl std::fmt::Debug for NodeAccess {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NodeAccess").field("id", &self.id()).finish_non_exhaustive()
    }
}

impl NodeAccess {
    pub(super) fn of(node: &Arc<UntypedNode>) -> Self {
        let (handler, clients, groups) =
            (node.handler.clone(), node.clients.clone(), node.groups.as_ref().map(Arc::downgrade));
        NodeAccess { handler, clients, groups, node: Arc::downgrade(node) }
    }

    /// See [`Node::attach`](super::Node::attach).
    pub fn attach(&self, task: Task) {
        match self.node.upgrade() {
            Some(node) => node.life.tasks.add(task),
            None => task.abort(),
        }
    }

    /// Says that an operator has asked for a repair. Call this before [`Node::join`](super::Node::join).
    pub fn note_repair_request(&self) {
        self.handler.instance.formation.is_repair_requested.store(true, Ordering::Relaxed);
    }

    /// The node's id.
    pub fn id(&self) -> NodeId {
        self.handler.instance.identity.id.node
    }

    /// Waits until the node has stopped.
    pub async fn stopped(&self) {
        self.handler.instance.stop.wait().await;
    }

    /// The term in which this node leads the first group, while a majority answers it.
    pub fn leading_term(&self) -> Option<u64> {
        let (first, leadership) = (&self.handler.instance, self.handler.instance.consensus.leadership());
        let leads = leadership.leader == Some(first.identity.id) && first.leads();
        (leads && matches!(self.handler.health(), Health::Ready | Health::CatchingUp))
            .then_some(leadership.term)
    }

    /// The first group's log time now, in nanoseconds since the Unix epoch. Unlike the wall clock, one machine cannot make it wrong.
    pub fn log_time_ns(&self) -> Option<u64> {
        self.handler.instance.consensus.clock().reading().log_time_ns
    }

    /// Whether this node's files show that the name exists, or has existed.
    pub fn has_had(&self, name: &str) -> bool {
        self.further().is_some_and(|groups| groups.has_had(name))
    }

    /// This node's state of the directory. It may be outdated, or still be that of the cluster before a restore.
    pub fn directory(&self) -> Option<Arc<Directory>> {
        Some(self.further()?.local_directory())
    }

    /// This node's replica of a group, if it runs.
    pub fn replica(&self, group: GroupId) -> Option<LocalReplica> {
        let instance = self.instance(group)?;
        Some(LocalReplica { incarnation: instance.identity.id.incarnation, leads: instance.leads() })
    }

    /// Describes this node's log of a group.
    pub fn backlog(&self, group: GroupId, after: u64) -> Option<Backlog> {
        Some(self.instance(group)?.backlog(after))
    }

    /// Creates a reader of this node's replica, which never wakes the group.
    pub fn reader(&self, group: GroupId, incarnation: u64) -> Reader {
        let options = ClientOptions { group, ..ClientOptions::default() };
        Reader::pinned(Arc::new(Nodes::new(vec![(String::new(), self.endpoint())], &options)), incarnation)
    }

    /// See [`Node::client`](super::Node::client).
    pub fn client<S: Service>(&self) -> Client<S> {
        Client::of(self.clients.first.clone())
    }

    /// See [`Node::groups`](super::Node::groups). The error is a sentence.
    pub fn groups<'a, S: Service>(&'a self, name: &'a str) -> BoxFuture<'a, Result<GroupClient<S>, String>> {
        Box::pin(async move {
            let clients = self.clients.of_name(name, &self.handler.instance, self.endpoint()).await;
            clients.map(GroupClient::of).map_err(|error| error.to_string())
        })
    }

    /// Shows the figures of a feed in the metrics, and its trouble in the reports.
    pub fn publish(&self, feed: &str, figures: FeedFigures) {
        let telemetry = self.handler.instance.replica.telemetry();
        let labels = telemetry.labels.and("feed", feed);
        labels.gauge(metrics::FEED_LAG_RECORDS).set(figures.lag_records as f64);
        labels.gauge(metrics::FEED_LAG_SECONDS).set(figures.lag);
        labels.gauge(metrics::FEED_HELD_BYTES).set(figures.held_bytes as f64);
        labels.gauge(metrics::FEED_STOPPED).set(figures.stopped as f64);
        let subject = format!("feed {feed}");
        match figures.trouble {
            Some(text) => telemetry.raise_alarm(&subject, text, ALARM_TIME),
            None => telemetry.end_alarm(&subject),
        }
    }

    /// See [`Node::health`](super::Node::health).
    pub fn health(&self) -> Health {
        self.handler.health()
    }

    /// The address at which the other nodes reach this one.
    pub fn address(&self) -> String {
        self.handler.instance.peers.own_address()
    }

    /// The leader of the first group, as far as this node knows.
    pub fn leader(&self) -> Option<NodeId> {
        Some(self.handler.instance.consensus.leadership().leader?.node)
    }

    /// Sets this node's answer to [`calls::kafka_port`]. Only the first call counts.
    pub fn announce_kafka_port(&self, host: String, port: u16) {
        self.handler.kafka_address.get_or_init(|| (host, port));
    }

    /// Makes the call [`calls::kafka_port`] to all other members. One that fails to answer has `None`, too.
    pub async fn kafka_ports(&self, timeout: Duration) -> Vec<(NodeId, Option<(String, u16, bool)>)> {
        let (peers, membership) =
            (&self.handler.instance.peers, &self.handler.instance.consensus.membership());
        let others = membership.members.keys().filter(|id| id.node != self.id());
        join_all(others.map(|&id| async move {
            let node = peers.endpoint_of(id, membership);
            let answer = peers.in_time(id, timeout, calls::kafka_port(&*node, peers.route(id))).await;
            (id.node, answer.ok().and_then(Result::ok).flatten())
        }))
        .await
    }

    fn further(&self) -> Option<Arc<Groups>> {
        self.groups.as_ref()?.upgrade()
    }

    fn instance(&self, group: GroupId) -> Option<Arc<Instance>> {
        let instance = match group {
            0 => self.handler.instance.clone(),
            _ => self.further()?.replicas.servers_of(group).ok()?.instance.clone(),
        };
        instance.stop.refusal().is_none().then_some(instance)
    }

    fn endpoint(&self) -> Arc<dyn Endpoint> {
        match self.further() {
            Some(groups) => Arc::new(Router { first: self.handler.clone(), groups }),
            None => Arc::new(self.handler.clone()),
        }
    }
}
