//! A node: one replica of its first group, with everything that it needs to run. [`groups`] adds further groups.
//!
//! [`Node::open`] builds the parts of the node: consensus (with its log, snapshots and network), the replica, the proposer, the reads and
//! the snapshot manager. [`Node::join`] then finds the cluster or forms it. (`lovebird::NodeBuilder` calls both functions. It uses gRPC,
//! and a log on the local disk.) If any part breaks, the whole node stops, and [`Node::stopped`] returns the reason. The process continues.

mod lifecycle;
mod life;
mod clients;
mod monitor;
mod pacer;
mod clock_jumps;
mod mender;
mod scrub;
mod read_only;
mod skips;
mod cut;
mod stores;
mod receipts;
mod room;
mod key_memory;
mod endpoint;
mod router;
mod parts;
mod gateway;
mod handler;
mod calls;
mod appends;
mod history;
mod permissions;
mod local_state;
mod leader;
mod leader_zone;
mod maintenance;
mod trial;
#[doc(hidden)]
pub mod access;

use std::marker::PhantomData;
use std::sync::Arc;

pub use crate::audit::Audit;
use crate::client::operator::Operator;
use crate::client::{Client, GroupClient, LazyGroups};
use crate::error::{GroupsError, StartError, Stopped};
use crate::format::identity::{GroupId, NodeId};
use crate::history::{NoRetention, Retention};
use crate::instance::Servers;
pub use crate::instance::{AutoJoin, Config};
use crate::monitoring::NodeWatch;
use crate::ports::access::Authorizer;
use crate::ports::runtime::{Task, lock};
use crate::ports::transport::{Divergence, Endpoint, GroupsReport, GroupsRequest, Health, Status, Transport};
pub use crate::replica::guard::FailedRecords;
use crate::service::{Erased, Service};
pub use crate::{formation, groups};
use access::NodeAccess;
pub use leader::Leader;
#[doc(hidden)]
pub use leader::Turn;
use life::Phase;
use lifecycle::UntypedNode;
pub use local_state::LocalState;
pub use parts::Parts;

/// A running node. Clones refer to the same node. Many tasks and threads may use the node at the same time.
///
/// The node's tasks run in the runtime that started it, and the node ends with that runtime. The service runs on
/// [its own threads](crate::service::state_machine#threads). Callers need no runtime of their own: any executor can await a call.
///
/// ```no_run
/// # use lovebird_core::{node::Node, service::Service};
/// # async fn example<S: Service>(node: Node<S>) {
/// # let ctrl_c = async {};
/// tokio::select! {
///     // The node has stopped by itself, for example because its disk is broken.
///     reason = node.stopped() => eprintln!("{reason}"),
///     () = ctrl_c => {}
/// }
/// node.shutdown().await;
/// # }
/// ```
///
/// Call [`Node::shutdown`] for every node, even if the node has stopped by itself. If you drop all handles of a node from [`Node::open`],
/// the node stops as in a crash. But a node from `lovebird::NodeBuilder` continues, because its listener holds a handle, too.
pub struct Node<S> {
    inner: Arc<UntypedNode>,
    types: PhantomData<fn() -> S>,
}

impl<S> Clone for Node<S> {
    fn clone(&self) -> Self {
        Node { inner: self.inner.clone(), types: PhantomData }
    }
}

impl<S> std::fmt::Debug for Node<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node").field("id", &self.inner.first.identity.id).finish_non_exhaustive()
    }
}

impl<S: Service> Node<S> {
    /// Builds a node and starts it. The node does not take part in a cluster before you call [`Node::join`]. This function returns when the
    /// node has restored its newest snapshot and applied all later records that it knows to be committed. With a large state, this takes
    /// long.
    ///
    /// `lovebird::NodeBuilder` calls this for you. Otherwise, call it inside the runtime. In the simulator, call it in a task of the
    /// simulated node, because new tasks belong to the same node as the calling task. If you drop the future, the node closes its log, its
    /// snapshots and its metadata. After that, nothing writes to them any more.
    ///
    /// # Errors
    /// - [`StartError::Config`]: the parts do not fit each other, or contradict the groups on the node's disk.
    /// - [`StartError::Storage`]: log or snapshots cannot be read, or they contradict each other.
    /// - [`StartError::Stopped`]: the state machine panicked on a record of the log or on the snapshot, or this build is too old.
    /// - [`StartError::OldCopy`]: an earlier start found that the directory is an older copy.
    #[doc(hidden)]
    pub async fn open(service: S, parts: Parts, config: Config) -> Result<Self, StartError> {
        Node::open_erased(service.erase(), parts, config).await
    }

    /// Like [`Node::open`], for a service whose types are erased.
    #[doc(hidden)]
    pub async fn open_erased(service: Erased, parts: Parts, config: Config) -> Result<Self, StartError> {
        let inner = Arc::new(UntypedNode::open(service, parts, Arc::new(config)).await?);
        inner.end_with_runtime();
        Ok(Node { inner, types: PhantomData })
    }

    /// The same node, with clients for the service `T`.
    #[doc(hidden)]
    pub fn retyped<T>(self) -> Node<T> {
        Node { inner: self.inner, types: PhantomData }
    }

    /// The node as its extensions see it.
    #[doc(hidden)]
    pub fn access(&self) -> NodeAccess {
        NodeAccess::of(&self.inner)
    }

    /// Lets the node compute past states. `make` creates the service in its initial state, once for each replay. Without this call, the
    /// node refuses [`Read::AsOf`](crate::ports::transport::Read::AsOf). `lovebird::NodeBuilder` calls it for you.
    pub fn replay_with(&self, make: impl Fn() -> S + Send + Sync + 'static) {
        self.replay_erased(Arc::new(move || make().erase()));
    }

    /// Like [`Node::replay_with`], for a service whose types are erased.
    #[doc(hidden)]
    pub fn replay_erased(&self, make: Arc<dyn Fn() -> Erased + Send + Sync>) {
        self.inner.first.history.replay_with(make);
    }

    /// The differences between replicas that this node's audit has found, for all its groups. Works on a stopped node, too.
    pub fn divergences(&self) -> Vec<(GroupId, Divergence)> {
        let of = |servers: Arc<Servers>| {
            servers.audit.divergences().into_iter().map(move |found| (servers.audit.group, found))
        };
        self.inner.servers()().into_iter().flat_map(of).collect()
    }

    /// Introduces the node to the others. If the node's log is empty, `IfEmpty` decides what the node does next. Returns when every
    /// member has answered, or after a few seconds at most. Everything else continues in the background. Until this function returns, the
    /// node neither votes nor stands for election, and follows no leader.
    ///
    /// `lovebird::NodeBuilder` calls this for you. Otherwise, call it once, after [`Node::open`]. If it returns an error, or if you drop
    /// the future, shut the node down.
    ///
    /// # Errors
    /// Returns an error if this node must not take part in the cluster: [`StartError::DiskLost`], [`StartError::OldCopy`],
    /// [`StartError::Removed`], [`StartError::Namesake`] or [`StartError::ForeignPeer`]. The node may learn only later that it must not
    /// take part. It then stops with [`Stopped::Refused`].
    pub async fn join(&self) -> Result<(), StartError> {
        self.inner.join().await
    }

    /// Returns the endpoint of this node. A transport passes incoming calls to it. After the node has stopped, all calls except `status`
    /// fail.
    pub fn endpoint(&self) -> Arc<dyn Endpoint> {
        self.inner.endpoint(self.inner.handler.clone())
    }

    /// Like [`Node::endpoint`], but `rules` decide what callers may do. `lovebird::NodeBuilder::authorize` describes such rules.
    pub fn endpoint_with(&self, rules: Authorizer) -> Arc<dyn Endpoint> {
        let mut handler = self.inner.handler.clone();
        handler.permissions.rules = rules;
        self.inner.endpoint(handler)
    }

    /// Returns a client that uses this node, without the network. It works on every node: a follower forwards commands to the
    /// leader.
    ///
    /// All clients of a node share one session. When the node stops, their commands and queries fail at once. To continue with other nodes,
    /// create a client from the addresses of those nodes ([`Client::over`]).
    pub fn client(&self) -> Client<S> {
        Client::of(self.inner.clients.first.clone())
    }

    /// Returns an operator that works through this node, without the network and without an operator's certificate. The node
    /// passes changes on to the leader. No rules for callers apply, so check your own callers before you act for them.
    ///
    /// This node is the operator's only one. So [`Operator::statuses`] and the like have one answer, and
    /// [`Operator::for_group`] works for the groups that this node holds.
    pub fn operator(&self) -> Operator {
        let address = self.inner.first.peers.own_address();
        Operator::over(&*self.inner.clients.transport(address.clone(), self.endpoint()), [address])
    }

    /// Returns the node's connections, for [`Operator::leader`], [`Operator::repair`] and [`Operator::resume`]. With TLS, they show
    /// the node's certificate, with which a node can repair and resume only its own replicas.
    pub fn transport(&self) -> Arc<dyn Transport> {
        self.inner.clients.transport(self.inner.first.peers.own_address(), self.endpoint())
    }

    /// Returns a client for the groups of `name`. `G` is the type of their state machine. The client uses this node's own replicas, and
    /// other nodes for the groups that this node does not hold. All clients of one name share their sessions, and end with the node.
    ///
    /// A new cluster needs a moment to create its groups. This function waits for that, up to 30 s.
    ///
    /// # Errors
    /// [`GroupsError`] says whether the name is unknown or has not been created yet.
    pub async fn groups<G: Service>(&self, name: &str) -> Result<GroupClient<G>, GroupsError> {
        self.inner.clients_of(name).await.map(GroupClient::of)
    }

    /// Like [`Node::groups`], but returns at once, even if the other nodes start much later.
    pub fn lazy_groups<G: Service>(&self, name: &str) -> LazyGroups<G> {
        let node = self.clone();
        let groups = LazyGroups::new(name, move |name| {
            let node = node.clone();
            Box::pin(async move { node.groups(&name).await })
        });
        groups.with_timeout(self.inner.clients.options.timeout)
    }

    /// Returns this node's view of the directory and of its own replicas. This method asks no other node.
    pub fn groups_report(&self) -> GroupsReport {
        let alone = || GroupsReport { node: self.inner.first.identity.id.node, ..GroupsReport::default() };
        let request = GroupsRequest { with_replicas: true, ..GroupsRequest::default() };
        self.inner.groups.as_ref().map_or_else(alone, |groups| groups.report(request))
    }

    /// Changes how long this node keeps the records of a name, until the next call or the next start. The name need not exist yet.
    /// The node applies a new value at once. A longer retention brings no record back.
    ///
    /// Make the same call on all nodes, for example by storing the value in a state machine that each node follows. A node starts
    /// with the retention of the name's definition, so define the longest one that you will ever set.
    ///
    /// # Errors
    /// If the name is empty. Also if this node has a replica of the name, and its state machine is no topic and was defined without a
    /// retention.
    pub fn set_retention(&self, name: &str, retention: Retention) -> Result<(), NoRetention> {
        self.access().set_retention(name, retention)
    }

    /// Aborts `task` when the node shuts down. If the node has already shut down, aborts the task at once. [`Node::shutdown`] waits until
    /// the task has ended. Use this for tasks that serve the node, such as its listener.
    pub fn attach(&self, task: Task) {
        self.inner.life.tasks.add(task);
    }

    /// Stops the node because something that it needs has broken, for example its listening socket. Returns at once. After that,
    /// [`Node::stopped`] returns `reason`, which should be a sentence. Has no effect on a node that has stopped already.
    pub fn fail(&self, reason: impl Into<String>) {
        self.inner.first.stop.set(Stopped::Internal(reason.into()));
    }

    /// Moves the log time of all groups on this node forward to `time_ns`. Only for tests of services that depend on time.
    #[doc(hidden)]
    pub fn advance_log_time(&self, time_ns: u64) {
        for instance in self.inner.instances() {
            instance.consensus.clock().skip_to(time_ns);
            instance.replica.check_next_wake();
        }
    }

    /// For each group on this node: its last applied log index, and the log time of its service's next wake. Only for tests.
    #[doc(hidden)]
    pub fn next_wakes_ns(&self) -> Vec<(GroupId, u64, Option<u64>)> {
        let instances = self.inner.instances().into_iter();
        instances.map(|of| (of.group, of.replica.applied_index(), of.replica.next_wake())).collect()
    }

    /// Says why a state of this node does not fit its encoding, if its last snapshot has shown that. For tests.
    #[doc(hidden)]
    pub fn unfit_state(&self) -> Option<String> {
        self.inner.instances().into_iter().find_map(|of| {
            let telemetry = of.replica.telemetry();
            let fails = telemetry.snapshot_fails.load(std::sync::atomic::Ordering::Relaxed);
            lock(&telemetry.unfit_state).clone().filter(|_| fails)
        })
    }

    /// Returns the node's view of itself and its cluster. This method asks no other node, so its result may be out of date. For example, a
    /// leader may have lost its connection to the other nodes, and notices that only after a while. Works on a stopped node, too.
    pub fn status(&self) -> Status {
        self.inner.first.status_now()
    }

    /// Says whether the node can serve its clients. The node updates its health four times a second.
    ///
    /// A node of a cluster that a reshape has replaced is healthy, but refuses all requests. So for a readiness probe, prefer the routes of
    /// `lovebird::embed::Probes` or gRPC's health check, which also cover that case.
    pub fn health(&self) -> Health {
        self.inner.handler.health()
    }

    /// Returns a watch that reports each change of the node's role, leader, members and health.
    pub fn watch(&self) -> NodeWatch {
        NodeWatch::new(self.inner.handler.states.clone())
    }

    /// Tells the node how much space its disk has left, for its metrics and warnings. `lovebird::NodeBuilder` calls this regularly.
    pub fn set_free_disk_bytes(&self, bytes: Option<u64>) {
        *lock(&self.inner.first.replica.telemetry().free_disk_bytes) = bytes;
    }

    /// Waits until the node has stopped, by itself or by [`Node::shutdown`], and returns the reason. Several tasks may wait. You can
    /// drop the future at any time.
    ///
    /// A node that has stopped by itself still locks its directory. Shut the node down before you start another one on the same directory.
    ///
    /// If the replica has diverged, as with [`Stopped::Diverged`], this returns only when you shut the node down. A repair can undo such a
    /// stop, and the node keeps the evidence. [`Node::health`] shows such a stop at once.
    pub async fn stopped(&self) -> Stopped {
        self.inner.stopped().await
    }

    /// Hands leadership over to the node `to`, or to the most suitable node if `to` is `None`. Returns the new leader. Clients notice only
    /// a short delay. If you drop the future, the handover may still happen. The new leader stays even if the cluster prefers another zone.
    ///
    /// # Errors
    /// Returns an error if this node does not lead, or if no other node could take over. The error is a sentence with the reason.
    /// [`Operator::hand_over`](crate::client::operator::Operator::hand_over) works through any node.
    pub async fn hand_over(&self, to: Option<NodeId>) -> Result<NodeId, String> {
        self.inner.hand_over(to).await
    }

    /// Stops the node in good order, and waits until it has stopped. That takes at most 20 s.
    ///
    /// 1. If another voter is available, the node hands over each leadership. A Kafka port with connections gets a few seconds to send
    ///    its clients to other nodes.
    /// 2. The node turns new commands away. Remote clients pass them on to another node. The node's own clients ([`Node::client`]) get
    ///    "not committed". For a command with a key they get "outcome unknown", because an earlier attempt may have taken effect.
    /// 3. Each command that the node has accepted gets its outcome. The node waits for that as long as it has a leader, but for at
    ///    most 8 s. Queries get half a second.
    ///
    /// After this function has returned, the node cannot write any more. You may start another node on the same directory, even in the same
    /// process. All remaining handles return errors. Normally this function also drops the state machine. But if the state machine is busy
    /// with a command or a query, this function waits for at most three seconds, and as long again for further groups. The state machine
    /// is then dropped later, when it has finished.
    ///
    /// Several tasks may call this. All of them wait for the same shutdown. Once the future has been polled, the shutdown goes on even
    /// if you drop it. So a task that ends with the node, such as a leader's task, can call this, too. The call does not return there.
    pub async fn shutdown(&self) {
        self.inner.stop_from(Phase::Leaving).await;
    }

    /// Hands over the leadership of all groups, and waits until their new leaders replicate to this node. So the node still
    /// serves when its port takes no new calls.
    #[doc(hidden)]
    pub async fn become_follower(&self) {
        self.inner.become_follower().await;
    }

    /// Stops the node without handing over leadership and without waiting for answers. The other nodes notice this in the same way as a
    /// crash. As with [`Node::shutdown`], the node cannot write any more after this function has returned.
    pub async fn abort(&self) {
        self.inner.stop_from(Phase::Ending).await;
    }
}
