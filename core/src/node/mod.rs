//! A node: one replica of one group, with everything that it needs to run.
//!
//! [`Node::open`] builds the parts of the node: consensus (with its log, snapshots and network), the replica, the proposer, the reads and
//! the snapshot manager. [`Node::join`] then finds the cluster or forms it. (`lovebird::NodeBuilder` calls both functions. It uses gRPC,
//! and a log on the local disk.) If any part breaks, the whole node stops, and [`Node::stopped`] returns the reason. The process continues.

mod wiring;
mod handler;
pub mod formation;
mod supervisor;
mod shutdown;

use std::any::Any;
use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use crate::client::{Client, ClientOptions, Core};
use crate::error::{StartError, Stopped};
use crate::format::identity::{GroupId, Identity, NodeId};
use crate::members::replace_lost_disk::replace_lost_disk;
use crate::node::formation::{Formation, IfEmpty};
use crate::node::handler::Handler;
use crate::node::shutdown::{OpenStorage, Shutdown, Tasks};
use crate::peers::Peers;
use crate::peers::cluster::Cluster;
use crate::peers::metadata::NodeMetadata;
use crate::ports::limits::Limits;
use crate::ports::log_store::LogStore;
use crate::ports::metadata_store::MetadataStore;
use crate::ports::runtime::{self, Task};
use crate::ports::snapshot_store::SnapshotStore;
use crate::ports::transport::{Endpoint, HandOverReply, HandOverRequest, Role, Status, Transport};
use crate::raft::{Consensus, ConsensusConfig};
use crate::replica::stop::Stop;
use crate::replica::{Replica, SnapshotPolicy};
use crate::service::{Model, Service};
use wiring::Wiring;

/// During its shutdown, a node waits at most this long for the results of its clients' last requests.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);

/// Interval for checking whether the results of the last requests have arrived.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The parts from which [`Node::open`] builds a node. Programs use `lovebird::NodeBuilder` instead. Tests and simulators create these parts
/// themselves.
pub struct Parts {
    /// The node's identity.
    pub identity: Identity,
    /// The node's group.
    pub group: GroupId,
    /// The members and their addresses, as the operator gave them. Must contain at least this node.
    pub members: BTreeMap<NodeId, String>,
    /// Addresses of some nodes of the cluster, for a node that does not know the members yet.
    pub contacts: Vec<String>,
    /// Whether a node with an empty log forms the cluster, waits to be added, or replaces a lost disk.
    pub if_empty: IfEmpty,
    /// The node's log.
    pub log: Arc<dyn LogStore>,
    /// The node's snapshots.
    pub snapshots: Arc<dyn SnapshotStore>,
    /// Stores the node's metadata: facts that are not in its log.
    pub metadata: Arc<dyn MetadataStore>,
    /// Connects to the other nodes.
    pub transport: Arc<dyn Transport>,
    /// A value that must live as long as the node, such as the lock on its directory. The node drops this value last. Log and snapshots are
    /// closed by then, so the node cannot write any more.
    pub guard: Box<dyn Any + Send + Sync>,
}

/// The settings of a node. They may differ between nodes and between starts, except for [`Options::election`].
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The node takes a snapshot after this many records.
    pub snapshot_records: u64,
    /// The node also takes a snapshot after this many bytes of entries.
    pub snapshot_bytes: u64,
    /// Number of records that the log keeps although a snapshot covers them. So a follower that was away briefly needs no snapshot.
    pub keep_records: u64,
    /// Maximum size in bytes of the records that the log keeps although a snapshot covers them. [`Options::keep_records`] also limits these
    /// records. While a follower still catches up after it has received a snapshot, the log keeps up to 4 GiB of entries.
    pub keep_bytes: u64,
    /// Interval of the leader's heartbeats. Must be longer than two round trips between any two nodes. Otherwise an answer may arrive after
    /// the next heartbeat, and the leader ignores such an answer.
    pub heartbeat: Duration,
    /// Election timeout. If a follower hears nothing from the leader, it stands for election. It first waits for a random time between one
    /// and a half and two election timeouts. Should be several heartbeat intervals.
    ///
    /// A leader's lease lasts one election timeout. A node may have granted such a lease before it was restarted. So a restarted node
    /// neither votes nor stands for election until that lease has ended. If the whole cluster restarts, its former leader can be elected at
    /// once. Without the former leader, the cluster takes up to one election timeout longer to start.
    ///
    /// All nodes of a cluster need the same value. While the nodes have different values, for example during a rolling restart,
    /// [`crate::ports::transport::Read::Lease`] may return old answers.
    pub election: Duration,
    /// The node's wall clock. Returns nanoseconds since the Unix epoch. The default is the system's clock. Some tests use a clock that
    /// shows a wrong time.
    pub wall_clock: fn() -> u64,
    /// Settings of the clients that [`Node::client`] returns.
    pub client: ClientOptions,
    /// Limits on the connections and the memory of callers on other machines.
    pub limits: Limits,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            snapshot_records: 100_000,
            snapshot_bytes: 64 << 20,
            keep_records: 10_000,
            keep_bytes: 256 << 20,
            heartbeat: Duration::from_millis(100),
            election: Duration::from_millis(500),
            wall_clock: runtime::unix_time,
            client: ClientOptions::default(),
            limits: Limits::default(),
        }
    }
}

/// A running node. Clones refer to the same node.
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
    inner: Arc<Inner>,
    types: PhantomData<fn() -> S>,
}

/// Refuses new requests. Ends the waiting requests with an error. Returns the reason for the stop, or the first reason if there are
/// several.
fn close(handler: &Handler, client: &Core, reason: Stopped) -> Stopped {
    handler.stop.set(reason.clone());
    let reason = handler.stop.get().unwrap_or(reason);
    handler.queue.close(reason.summary());
    client.close(reason.summary());
    reason
}

impl<S> Clone for Node<S> {
    fn clone(&self) -> Self {
        Node { inner: self.inner.clone(), types: PhantomData }
    }
}

impl<S> std::fmt::Debug for Node<S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node").field("id", &self.inner.handler.identity.id).finish_non_exhaustive()
    }
}

struct Inner {
    handler: Arc<Handler>,
    client: Core,
    tasks: Arc<Tasks>,
    shutdown: Shutdown,
}

impl Inner {
    fn close(&self) {
        close(&self.handler, &self.client, Stopped::Shutdown);
    }
}

/// Runs when the last handle is dropped. After that, nobody can shut the node down any more. Dropping the fields closes the node's files.
impl Drop for Inner {
    fn drop(&mut self) {
        self.close();
        drop(self.tasks.abort());
    }
}

impl<S: Service> Node<S> {
    /// Builds a node and starts it. The node does not take part in a cluster before you call [`Node::join`]. This function returns when the
    /// node has restored its newest snapshot and applied all later records that it knows to be committed. With a large state, this takes
    /// long.
    ///
    /// Call this inside the runtime. In the simulator, call it in a task of the simulated node, because new tasks belong to the same node
    /// as the calling task. If you drop the future, the node closes its log, its snapshots and its metadata. After that, nothing writes to
    /// them any more.
    ///
    /// # Errors
    /// - [`StartError::Config`]: identity, service, members and options do not fit together.
    /// - [`StartError::Storage`]: log or snapshots cannot be read, or they contradict each other.
    /// - [`StartError::Stopped`]: the state machine panicked on a record of the log or on the snapshot, or this build is too old.
    /// - [`StartError::OldCopy`]: an earlier start found that the directory is an older copy.
    pub async fn open(service: S, parts: Parts, options: Options) -> Result<Self, StartError> {
        let Parts {
            identity,
            group,
            members,
            contacts,
            if_empty,
            log,
            snapshots,
            metadata,
            transport,
            guard,
        } = parts;
        let metadata = Arc::new(NodeMetadata::new(metadata));
        let storage =
            OpenStorage { log: log.clone(), snapshots: snapshots.clone(), metadata: metadata.clone(), guard };
        check(&identity, S::MODEL, &members)?;
        begin_run(&metadata, &identity).await?;
        let stop = Arc::new(Stop::default());
        let policy = snapshot_policy(&options);
        let replica = Arc::new(Replica::new(&identity, group, service.erase().0, policy, stop.clone()));
        let cluster = Cluster::new(identity.cluster, replica.clone(), metadata.clone());
        let peers =
            Peers::new(transport, group, &identity, cluster.clone(), metadata.clone(), members, contacts);
        let peers = Arc::new(peers);
        let Options { heartbeat, election, wall_clock, .. } = options;
        let config = ConsensusConfig { heartbeat, election, wall_clock };
        let consensus = Consensus::start(
            identity.cluster_name.clone(),
            group,
            config,
            peers.clone(),
            log.clone(),
            snapshots.clone(),
            replica.clone(),
        )
        .await
        .map_err(|error| stop.get().map_or(error, StartError::Stopped))?;
        let formation = Arc::new(Formation::new(
            identity.clone(),
            cluster,
            log.clone(),
            metadata.clone(),
            if_empty,
            replica.supported(),
            election,
        ));
        let tasks = Arc::new(Tasks::default());
        let wiring =
            Wiring { identity, group, options, log, snapshots, peers, consensus, formation, replica, stop };
        let handler = wiring.start(S::MODEL, &tasks);
        let endpoint: Arc<dyn Endpoint> = handler.clone();
        let client = Core::new(vec![endpoint], ClientOptions { group, ..options.client });
        tasks.add(runtime::spawn(watch(handler.clone(), client.clone())));
        let shutdown =
            Shutdown::new(handler.consensus.clone(), tasks.clone(), handler.replica.clone(), storage);
        let inner = Inner { handler, client, tasks, shutdown };
        Ok(Node { inner: Arc::new(inner), types: PhantomData })
    }

    /// Introduces the node to the others. If the node's log is empty, [`IfEmpty`] decides what the node does next. Returns when every
    /// member has answered, or after a few seconds at most. Everything else continues in the background. Until this function returns, the
    /// node neither votes nor stands for election, and follows no leader.
    ///
    /// Call this once. If it returns an error, or if you drop the future, shut the node down.
    ///
    /// # Errors
    /// Returns an error if this node must not take part in the cluster: [`StartError::DiskLost`], [`StartError::OldCopy`],
    /// [`StartError::Removed`], [`StartError::Namesake`] or [`StartError::ForeignPeer`]. The node may learn only later that it must not
    /// take part. It then stops with [`Stopped::Refused`].
    pub async fn join(&self) -> Result<(), StartError> {
        let Handler { formation, peers, consensus, stop, .. } = &*self.inner.handler;
        formation.take_part(consensus, peers).await?;
        self.attach(runtime::spawn(formation.clone().run(consensus.clone(), peers.clone(), stop.clone())));
        if formation.replaces() {
            let group = self.inner.handler.group;
            self.attach(runtime::spawn(replace_lost_disk(consensus.clone(), peers.clone(), group)));
        }
        Ok(())
    }

    /// Returns the endpoint of this node. A transport passes incoming calls to it. After the node has stopped, all calls except `status`
    /// fail.
    pub fn endpoint(&self) -> Arc<dyn Endpoint> {
        self.inner.handler.clone()
    }

    /// Returns a client that uses this node, without the network. It works on every node: a follower forwards commands to the
    /// leader.
    ///
    /// All clients of a node share one session. When the node stops, their commands and queries fail at once. To continue with other nodes,
    /// create a client from the addresses of those nodes ([`Client::over`]).
    pub fn client(&self) -> Client<S> {
        Client::of(self.inner.client.clone())
    }

    /// Aborts `task` when the node shuts down. If the node has already shut down, aborts the task at once. [`Node::shutdown`] waits until
    /// the task has ended. Use this for tasks that serve the node, such as its listener.
    pub fn attach(&self, task: Task) {
        self.inner.tasks.add(task);
    }

    /// Stops the node because something that it needs has broken, for example its listening socket. Returns at once. After that,
    /// [`Node::stopped`] returns `reason`, which should be a sentence. Has no effect on a node that has stopped already.
    pub fn fail(&self, reason: impl Into<String>) {
        self.inner.handler.stop.set(Stopped::Internal(reason.into()));
    }

    /// If this node leads, moves log time forward. Only for tests of services that depend on time.
    #[doc(hidden)]
    pub fn advance_log_time(&self, by: Duration) {
        self.inner.handler.consensus.clock().skip(by);
    }

    /// Returns the node's view of itself and its cluster. This method asks no other node, so its result may be out of date. For example, a
    /// leader may have lost its connection to the other nodes, and notices that only after a while. Works on a stopped node, too.
    pub fn status(&self) -> Status {
        self.inner.handler.status_now()
    }

    /// Waits until the node has stopped, by itself or by [`Node::shutdown`], and returns the reason. Several tasks may wait. You can
    /// drop the future at any time.
    ///
    /// A node that has stopped by itself still locks its directory. Shut the node down before you start another one on the same directory.
    pub async fn stopped(&self) -> Stopped {
        self.inner.handler.stop.wait().await
    }

    /// Hands leadership over to the node `to`, or to the most suitable node if `to` is `None`. Returns the new leader. Clients notice only
    /// a short delay. If you drop the future, the handover may still happen.
    ///
    /// # Errors
    /// Returns an error if this node does not lead, or if no other node could take over. The error is a sentence with the reason.
    /// [`Operator::hand_over`](crate::client::operator::Operator::hand_over) works through any node.
    pub async fn hand_over(&self, to: Option<NodeId>) -> Result<NodeId, String> {
        let group = self.inner.handler.group;
        let request = HandOverRequest { group, to, forwarded: true, incarnation: 0 };
        match self.inner.handler.changer.hand_over.serve(request).await {
            HandOverReply::Done { leader } => Ok(leader),
            HandOverReply::Refused { reason, .. } => Err(reason),
        }
    }

    /// Stops the node and waits until it has stopped. If another voter is available, a leader first hands over leadership. When the node
    /// stops, its clients ([`Node::client`]) may still wait for answers. The node waits briefly until the new leader has sent these
    /// answers. Acknowledged commands are durable. Commands without an answer end with an error. The error says either "not committed" or
    /// "outcome unknown".
    ///
    /// After this function has returned, the node cannot write any more. You may start another node on the same directory, even in the same
    /// process. All remaining handles return errors. Normally this function also drops the state machine. But if the state machine is busy
    /// with a command or a query, this function waits for at most three seconds. The state machine is then dropped later, when it has
    /// finished.
    ///
    /// Several tasks may call this. All of them wait for the same shutdown. If you drop this future, call the function again, because the
    /// shutdown may be incomplete.
    pub async fn shutdown(&self) {
        if self.inner.handler.stop.get().is_none() {
            if self.status().role == Role::Leader {
                match self.inner.handler.changer.hand_over.run_briefly().await {
                    Ok(successor) => tracing::info!(leader = successor.node, "handed leadership over"),
                    Err(refusal) => tracing::info!(reason = refusal.reason, "could not hand leadership over"),
                }
            }
            let answered = async {
                while self.inner.client.is_awaited() {
                    runtime::sleep(POLL_INTERVAL).await;
                }
            };
            // After the timeout `DRAIN_TIMEOUT`, requests without an answer end with an error.
            let _ = runtime::timeout(DRAIN_TIMEOUT, answered).await;
        }
        self.abort().await;
    }

    /// Stops the node without handing over leadership and without waiting for answers. The other nodes notice this in the same way as a
    /// crash. As with [`Node::shutdown`], the node cannot write any more after this function has returned.
    pub async fn abort(&self) {
        self.inner.close();
        self.inner.shutdown.wait().await;
    }
}

fn check(identity: &Identity, model: Model, members: &BTreeMap<NodeId, String>) -> Result<(), StartError> {
    if identity.model != model {
        return Err(StartError::Config(format!(
            "the log was written in the {} model, but the service uses the {model} model: start it in the log's model",
            identity.model
        )));
    }
    if !members.contains_key(&identity.id.node) {
        return Err(StartError::Config(format!(
            "node {} is missing from the list of members: add it with its address",
            identity.id.node
        )));
    }
    if members.contains_key(&0) {
        return Err(StartError::Config("node id 0 is not allowed: use 1 or higher".to_owned()));
    }
    Ok(())
}

/// Loads the metadata, and adds the current run to the list of runs.
async fn begin_run(metadata: &Arc<NodeMetadata>, identity: &Identity) -> Result<(), StartError> {
    metadata.load().await.map_err(StartError::Storage)?;
    if metadata.get().is_old_copy {
        let reason = "an earlier start found this out".to_owned();
        return Err(StartError::OldCopy { node: identity.id.node, reason });
    }
    let token = runtime::random_u64();
    metadata.change(move |metadata| metadata.begin_run(token)).await.map_err(StartError::Storage)?;
    Ok(())
}

fn snapshot_policy(options: &Options) -> SnapshotPolicy {
    SnapshotPolicy {
        records: options.snapshot_records.max(1),
        bytes: options.snapshot_bytes.max(1),
        keep_bytes: options.keep_bytes,
    }
}

/// Waits until consensus or another part has failed, and records the reason. If another part failed, this also stops consensus. Otherwise
/// the broken node could remain leader without answering clients, and the other nodes would not elect a working leader.
async fn watch(handler: Arc<Handler>, client: Core) {
    let Handler { consensus, log, stop, .. } = &*handler;
    let reason = tokio::select! {
        biased;
        reason = stop.wait() => reason,
        fatal = consensus.stopped() => {
            // openraft reports only that something failed. If the log has failed, the log knows the reason. A panic of the state machine is
            // already recorded.
            match log.failure() {
                Some(failure) => {
                    crate::sometimes!("a log fails, and its node stops");
                    Stopped::Storage(failure)
                }
                None => Stopped::Internal(fatal),
            }
        }
    };
    let reason = close(&handler, &client, reason);
    if reason != Stopped::Shutdown {
        consensus.shutdown().await;
    }
}
