//! Opens a node, lets it join its cluster, and stops it. [`Node`](super::Node) documents these steps.
//!
//! Rust compiles an `async fn` in the crate that polls it. The methods here return boxed futures instead, so that users do not compile
//! the node and openraft again after each change to their service.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::sync::oneshot;

use super::clients::{OwnClients, local_client};
use super::handler::Handler;
use super::history::watch_subscribers;
use super::monitor::Monitor;
use super::router::Router;
use super::{Options, Parts};
use crate::audit::Auditor;
use crate::client::{ClientOptions, NameClients};
use crate::error::{GroupsError, StartError, Stopped};
use crate::format::identity::{Identity, NodeId};
use crate::groups::{self, Groups, Hosting, OpenStores, SharedParts};
use crate::history::bookmarks::Bookmarks;
use crate::history::{NodeHistory, ReplayPool};
use crate::instance::lifecycle::{close, new_replica, stop_on_drop, watch};
use crate::instance::shutdown::{Shutdown, Tasks};
use crate::instance::wiring::{Foundation, GroupKind};
use crate::instance::{Instance, Servers};
use crate::members::replace_lost_disk::replace_lost_disk;
use crate::monitoring::NodeState;
use crate::peers::Peers;
use crate::peers::cluster::Cluster;
use crate::peers::metadata::NodeMetadata;
use crate::planted::{self, Bug};
use crate::ports::log_store::LogStore;
use crate::ports::runtime::{self, Signal};
use crate::ports::snapshot_store::SnapshotStore;
use crate::ports::transport::{Endpoint, HandOverReply, HandOverRequest, Role};
use crate::replica::Surroundings;
use crate::replica::stop::Stop;
use crate::service::{Erased, Model};

/// During its shutdown, a node waits at most this long for the results of its clients' last requests.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);

/// Interval for checking whether the results of the last requests have arrived.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The part of a node that does not depend on the service's types.
pub(super) struct UntypedNode {
    pub(super) first: Arc<Instance>,
    /// Answers the callers within this process, for the first group.
    pub(super) handler: Handler,
    pub(super) clients: Arc<OwnClients>,
    /// `None` if the node has only its first group.
    pub(super) groups: Option<Arc<Groups>>,
    pub(super) tasks: Arc<Tasks>,
    /// Raised when the node is shut down.
    closed: Signal,
    shutdown: Shutdown,
    /// Dropping this sender stops consensus.
    _alive: oneshot::Sender<()>,
}

impl UntypedNode {
    pub(super) fn open(
        service: Erased,
        parts: Parts,
        options: Options,
        hosting: Option<Hosting>,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(open(service, parts, options, hosting))
    }

    /// The endpoint of all groups. `first` answers for the first group.
    pub(super) fn endpoint(&self, first: Handler) -> Arc<dyn Endpoint> {
        match &self.groups {
            Some(groups) => Arc::new(Router { first, groups: groups.clone() }),
            None => Arc::new(first),
        }
    }

    /// Returns this node's own clients for the groups of a name.
    pub(super) fn clients_of<'a>(
        &'a self,
        name: &'a str,
    ) -> BoxFuture<'a, Result<Arc<NameClients>, GroupsError>> {
        Box::pin(async move {
            if self.groups.is_none() {
                return Err(GroupsError::UnknownName { name: name.to_owned(), known: Vec::new() });
            }
            self.clients.of_name(name, &self.first, self.endpoint(self.handler.clone())).await
        })
    }

    pub(super) fn join(&self) -> BoxFuture<'_, Result<(), StartError>> {
        Box::pin(async move {
            let Instance { formation, peers, consensus, stop, .. } = &*self.first;
            // The node may stop meanwhile, for example because it learns of its removal. That reason says more than "raft stopped".
            formation.take_part(consensus, peers).await.map_err(|error| match (error, stop.get()) {
                (StartError::Internal(_), Some(reason)) => StartError::Stopped(reason),
                (error, _) => error,
            })?;
            self.tasks.add(runtime::spawn(formation.clone().run(
                consensus.clone(),
                peers.clone(),
                stop.clone(),
            )));
            if formation.replaces() {
                let group = self.first.group;
                self.tasks.add(runtime::spawn(replace_lost_disk(consensus.clone(), peers.clone(), group)));
            }
            if let Some(groups) = &self.groups {
                groups.start();
            }
            Ok(())
        })
    }

    pub(super) fn hand_over(&self, to: Option<NodeId>) -> BoxFuture<'_, Result<NodeId, String>> {
        Box::pin(async move {
            let group = self.first.group;
            let request = HandOverRequest { group, to, forwarded: true, incarnation: 0 };
            match self.first.changer.hand_over.serve(request).await {
                HandOverReply::Done { leader } => Ok(leader),
                HandOverReply::Refused { reason, .. } => Err(reason),
            }
        })
    }

    pub(super) fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if self.first.stop.get().is_none() {
                if let Some(groups) = &self.groups {
                    groups.hand_over_all().await;
                }
                if self.first.status_now().role == Role::Leader {
                    match self.first.changer.hand_over.run_briefly().await {
                        Ok(successor) => tracing::info!(leader = successor.node, "handed leadership over"),
                        Err(refusal) => {
                            tracing::info!(reason = refusal.reason, "could not hand leadership over")
                        }
                    }
                }
                let answered = async {
                    while self.clients.is_awaited() {
                        runtime::sleep(POLL_INTERVAL).await;
                    }
                };
                // After the timeout `DRAIN_TIMEOUT`, requests without an answer end with an error.
                let _ = runtime::timeout(DRAIN_TIMEOUT, answered).await;
            }
            self.abort().await;
        })
    }

    pub(super) fn abort(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.close();
            if let Some(groups) = &self.groups {
                groups.end().await;
            }
            self.shutdown.wait().await;
        })
    }

    /// Waits until the node has stopped. A node that has diverged counts only after its shutdown.
    pub(super) async fn stopped(&self) -> Stopped {
        let reason = self.first.stop.wait().await;
        if matches!(reason, Stopped::Diverged { .. }) {
            self.closed.after(0).await;
        }
        reason
    }

    /// Returns a function that lists the servers of all instances, those of the first group first.
    pub(super) fn servers(&self) -> impl Fn() -> Vec<Arc<Servers>> + Send + Sync + use<> {
        let (first, groups) = (self.handler.servers.clone(), self.groups.as_ref().map(Arc::downgrade));
        move || {
            let further = groups.as_ref().and_then(Weak::upgrade).map(|groups| groups.servers());
            [first.clone()].into_iter().chain(further.into_iter().flatten()).collect()
        }
    }

    /// Starts the tasks that look at the history of all groups.
    fn watch_history(&self, metadata: Arc<NodeMetadata>, options: &Options) {
        let (first, all) = (self.handler.servers.audit.clone(), self.servers());
        let replicas = Arc::new(move || Vec::from_iter(all().iter().map(|servers| servers.audit.clone())));
        let peers = self.first.peers.clone();
        let auditor = Auditor::new(first, peers, replicas, metadata, options.audit, options.election);
        self.tasks.add(runtime::spawn(auditor.run()));
        self.tasks.add(runtime::spawn(watch_subscribers(self.first.clone(), self.servers())));
        self.tasks.add(runtime::spawn(self.first.history.node.replays.clone().tidy()));
    }

    fn close(&self) {
        let reason = close(&self.first, Stopped::Shutdown);
        self.clients.close(&reason);
        self.first.history.close();
        self.closed.raise();
        if let Some(groups) = &self.groups {
            groups.close();
        }
    }
}

/// Runs when the last handle is dropped. After that, nobody can shut the node down any more. Dropping the fields closes the node's files.
impl Drop for UntypedNode {
    fn drop(&mut self) {
        self.close();
        drop(self.tasks.abort());
        if let Some(groups) = &self.groups {
            groups.forget_replicas();
        }
    }
}

async fn open(
    Erased(machine): Erased,
    parts: Parts,
    options: Options,
    hosting: Option<Hosting>,
) -> Result<UntypedNode, StartError> {
    let model = machine.model();
    let Parts { identity, group, members, contacts, if_empty, log, snapshots, metadata, transport, guard } =
        parts;
    let metadata = Arc::new(NodeMetadata::new(metadata));
    let stores = hosting.as_ref().map(|hosting| Arc::new(OpenStores::new(hosting.stores.clone())));
    let (first_log, first_snapshots) = (log.clone(), snapshots.clone());
    let storage = OpenStorage {
        log: first_log,
        snapshots: first_snapshots,
        metadata: metadata.clone(),
        groups: stores.clone(),
        guard,
    };
    check(&identity, model, &members)?;
    begin_run(&metadata, &identity).await?;
    groups::check(hosting.as_ref(), group, &metadata)?;
    let stop = Arc::new(Stop::default());
    let surroundings = Surroundings::of_first_group(&identity);
    let replica = new_replica(&identity, group, machine, &options, stop.clone(), surroundings);
    let cluster = Cluster::new(identity.cluster, replica.clone(), metadata.clone());
    let peers = Peers::new(transport.clone(), group, &identity, cluster, metadata.clone(), members, contacts);
    let peers = Arc::new(peers);
    let (replays, bookmarks) =
        (Arc::new(ReplayPool::new(options.replays)), Bookmarks::load(metadata.clone()).await);
    let (kind, tasks) = (GroupKind::First(if_empty), Arc::new(Tasks::default()));
    let foundation = Foundation {
        identity,
        group,
        kind,
        options,
        log,
        snapshots,
        metadata: metadata.clone(),
        shared_history: Arc::new(NodeHistory { replays, bookmarks, taps: Arc::default() }),
        peers,
        replica,
        stop,
    };
    let servers = foundation.start(&tasks).await?;
    let (publisher, states) = tokio::sync::watch::channel(NodeState::at_start());
    let (first, handler) = (servers.instance.clone(), Handler::new(servers, options.limits, states.clone()));
    let budgets = [handler.budget.clone(), handler.operator_budget.clone()];
    let are_ready = Arc::new(AtomicBool::new(hosting.is_none()));
    let monitor = Monitor::new(first.clone(), budgets, are_ready.clone(), publisher, options.election);
    tasks.add(runtime::spawn(monitor.run()));
    let clients = Arc::new(OwnClients::new(handler.clone(), transport.clone(), options.client));
    let closing = clients.clone();
    tasks.add(runtime::spawn(watch(first.clone(), move |reason| closing.close(reason)).map(drop)));
    let shutdown = Shutdown::new(first.consensus.clone(), tasks.clone(), first.replica.clone(), storage);
    let _alive = stop_on_drop(first.consensus.clone());
    let mut node = UntypedNode {
        first,
        handler,
        clients,
        groups: None,
        tasks,
        closed: Signal::default(),
        shutdown,
        _alive,
    };
    if let Some((hosting, stores)) = hosting.zip(stores) {
        let parts = SharedParts::new(node.first.clone(), options, stores, metadata.clone());
        let connect =
            |servers| local_client(Handler::new(servers, options.limits, states), ClientOptions::default());
        match Groups::open(parts, hosting, transport, are_ready, connect).await {
            Ok(groups) => node.groups = Some(groups),
            Err(error) => {
                node.abort().await;
                return Err(error);
            }
        }
    }
    node.watch_history(metadata, &options);
    Ok(node)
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

/// A node's open files. Dropping this value closes the files for good, even if nobody shuts the node down. Closing may wait for the disk.
struct OpenStorage {
    log: Arc<dyn LogStore>,
    snapshots: Arc<dyn SnapshotStore>,
    metadata: Arc<NodeMetadata>,
    /// The files of the further groups.
    groups: Option<Arc<OpenStores>>,
    /// The lock on the directory. The lock is released after the files are closed.
    #[expect(dead_code, reason = "held for what dropping it does")]
    guard: Box<dyn Any + Send + Sync>,
}

impl Drop for OpenStorage {
    fn drop(&mut self) {
        if planted::is(Bug::WriteAfterEnd) {
            return;
        }
        if let Some(groups) = &self.groups {
            groups.close_all();
        }
        self.log.close();
        self.snapshots.close();
        self.metadata.close();
    }
}
