//! Opens a node, lets it join its cluster, and stops it. [`Node`](super::Node) documents these steps.
//!
//! Rust compiles an `async fn` in the crate that polls it. The methods here return boxed futures instead, so that users do not compile
//! the node and openraft again after each change to their service.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::sync::oneshot;

use super::audit::{Audit, Auditor, Replicas};
use super::groups::{self, Groups, Hosting, OpenStores};
use super::history::watch_subscribers;
use super::wiring::{Foundation, GroupKind};
use super::{Options, Parts};
use crate::client::{ClientOptions, Core};
use crate::error::{StartError, Stopped};
use crate::format::identity::{GroupId, Identity, NodeId};
use crate::history::bookmarks::Bookmarks;
use crate::history::{NodeHistory, ReplayPool};
use crate::members::replace_lost_disk::replace_lost_disk;
use crate::node::handler::Handler;
use crate::node::shutdown::{OpenStorage, Shutdown, Tasks};
use crate::peers::Peers;
use crate::peers::cluster::Cluster;
use crate::peers::metadata::NodeMetadata;
use crate::ports::runtime::{self, Signal};
use crate::ports::transport::{Endpoint, HandOverReply, HandOverRequest, Role};
use crate::raft::Consensus;
use crate::replica::digests::Digests;
use crate::replica::stop::Stop;
use crate::replica::{Replica, SnapshotPolicy, Surroundings};
use crate::service::machine::Machine;
use crate::service::{Erased, Model};

/// During its shutdown, a node waits at most this long for the results of its clients' last requests.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(500);

/// Interval for checking whether the results of the last requests have arrived.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The part of a node that does not depend on the service's types.
pub(super) struct UntypedNode {
    pub(super) handler: Arc<Handler>,
    pub(super) client: Core,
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
            Some(groups) => groups.endpoint(first),
            None => Arc::new(first),
        }
    }

    pub(super) fn join(&self) -> BoxFuture<'_, Result<(), StartError>> {
        Box::pin(async move {
            let Handler { formation, peers, consensus, stop, .. } = &*self.handler;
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
                let group = self.handler.group;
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
            let group = self.handler.group;
            let request = HandOverRequest { group, to, forwarded: true, incarnation: 0 };
            match self.handler.changer.hand_over.serve(request).await {
                HandOverReply::Done { leader } => Ok(leader),
                HandOverReply::Refused { reason, .. } => Err(reason),
            }
        })
    }

    pub(super) fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if self.handler.stop.get().is_none() {
                if let Some(groups) = &self.groups {
                    groups.hand_over_all().await;
                }
                if self.handler.status_now().role == Role::Leader {
                    match self.handler.changer.hand_over.run_briefly().await {
                        Ok(successor) => tracing::info!(leader = successor.node, "handed leadership over"),
                        Err(refusal) => {
                            tracing::info!(reason = refusal.reason, "could not hand leadership over")
                        }
                    }
                }
                let answered = async {
                    while self.client.is_awaited()
                        || self.groups.as_ref().is_some_and(|groups| groups.is_awaited())
                    {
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
        let reason = self.handler.stop.wait().await;
        if matches!(reason, Stopped::Diverged { .. }) {
            self.closed.after(0).await;
        }
        reason
    }

    /// Returns a function that lists all replicas of this node.
    pub(super) fn replicas(&self) -> Replicas {
        let (first, groups) = (self.handler.clone(), self.groups.as_ref().map(Arc::downgrade));
        Arc::new(move || {
            let further = groups.as_ref().and_then(Weak::upgrade).map(|groups| groups.handlers());
            [first.clone()].into_iter().chain(further.into_iter().flatten()).collect()
        })
    }

    /// Starts the tasks that look at the history of all groups.
    fn watch_history(&self, metadata: Arc<NodeMetadata>, options: &Options) {
        let first = &self.handler;
        let auditor = Auditor::new(first.clone(), self.replicas(), metadata, options);
        self.tasks.add(runtime::spawn(auditor.run()));
        self.tasks.add(runtime::spawn(watch_subscribers(first.clone(), self.replicas())));
        self.tasks.add(runtime::spawn(first.history.node.replays.clone().tidy()));
    }

    fn close(&self) {
        let reason = close(&self.handler, Some(&self.client), Stopped::Shutdown);
        self.handler.history.close();
        self.closed.raise();
        if let Some(groups) = &self.groups {
            groups.close(&reason);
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
    let handler = foundation.start(&tasks).await?;
    let client = local_client(&handler, &options);
    tasks.add(runtime::spawn(watch(handler.clone(), Some(client.clone())).map(drop)));
    let shutdown = Shutdown::new(handler.consensus.clone(), tasks.clone(), handler.replica.clone(), storage);
    let _alive = stop_on_drop(handler.consensus.clone());
    let mut node =
        UntypedNode { handler, client, groups: None, tasks, closed: Signal::default(), shutdown, _alive };
    if let Some((hosting, stores)) = hosting.zip(stores) {
        match Groups::open(node.handler.clone(), hosting, stores, metadata.clone(), transport, options).await
        {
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

pub(super) fn new_replica(
    identity: &Identity,
    group: GroupId,
    machine: Box<dyn Machine>,
    options: &Options,
    stop: Arc<Stop>,
    surroundings: Surroundings,
) -> Arc<Replica> {
    let digests = (options.audit != Audit::Off).then(|| Digests::new(options.audit_states_every));
    let replica =
        Replica::new(identity, group, machine, snapshot_policy(options), digests, stop, surroundings);
    if options.applies_in_place {
        replica.allow_in_place();
    }
    Arc::new(replica)
}

/// Creates a client that uses this handler without the network.
pub(super) fn local_client(handler: &Arc<Handler>, options: &Options) -> Core {
    let endpoint: Arc<dyn Endpoint> = handler.clone();
    Core::new(vec![(String::new(), endpoint)], ClientOptions { group: handler.group, ..options.client })
}

/// Stops consensus when the result is dropped. Otherwise a dropped leader would send heartbeats for as long as one of its clients exists.
pub(super) fn stop_on_drop(consensus: Consensus) -> oneshot::Sender<()> {
    let (alive, dropped) = oneshot::channel();
    runtime::spawn(async move {
        // Nothing is ever sent, so the result is always an error.
        let _ = dropped.await;
        consensus.shutdown().await;
    });
    alive
}

/// Refuses new requests. Ends the waiting requests with an error. Returns the reason for the stop, or the first reason if there are
/// several.
pub(super) fn close(handler: &Handler, client: Option<&Core>, reason: Stopped) -> Stopped {
    handler.stop.set(reason.clone());
    let reason = handler.stop.get().unwrap_or(reason);
    handler.queue.close(&handler.stop.summary(&reason));
    if let Some(client) = client {
        client.close(reason.summary());
    }
    reason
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
        catch_up_bytes: options.catch_up_bytes,
    }
}

/// Waits until consensus or another part has failed, and records the reason. If another part failed, this also stops consensus. Otherwise
/// the broken node could remain leader without answering clients, and the other nodes would not elect a working leader.
pub(super) async fn watch(handler: Arc<Handler>, client: Option<Core>) -> Stopped {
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
    let reason = close(&handler, client.as_ref(), reason);
    if reason != Stopped::Shutdown {
        consensus.shutdown().await;
    }
    reason
}
