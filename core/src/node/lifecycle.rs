//! Opens a node, lets it join its cluster, and ends its parts. [`life`](super::life) says when they end. Each group goes through its own
//! [`Lifecycle`]. The node adds what exists only once: the metadata, the monitor, the audit, its own clients, and the lock on the directory.
//!
//! After the shutdown, the node cannot write any more, even if the program still holds a handle to it. Another node may then use the
//! directory.
//!
//! Rust compiles an `async fn` in the crate that polls it. The methods here return boxed futures instead, so that users do not compile
//! the node and openraft again after each change to their service.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::{BoxFuture, OptionFuture};

use super::clients::{OwnClients, local_client};
use super::clock_jumps;
use super::handler::Handler;
use super::history::watch_subscribers;
use super::life::Life;
use super::mender::Mender;
use super::monitor::Monitor;
use super::pacer::Pacer;
use super::router::Router;
use super::scrub::Scrub;
use super::{Config, Parts, leader_zone, read_only, receipts};
use crate::audit::Auditor;
use crate::client::{ClientOptions, NameClients};
use crate::error::{GroupsError, StartError, Stopped};
use crate::format::identity::{Identity, NodeId};
use crate::groups::{self, Groups, OpenStores, SharedParts};
use crate::history::bookmarks::Bookmarks;
use crate::history::{NodeHistory, ReplayPool};
use crate::instance::{Foundation, GroupKind, Instance, Lifecycle, Servers};
use crate::members::replace_lost_disk::replace_lost_disk;
use crate::monitoring::{NodeState, metrics};
use crate::peers::metadata::NodeMetadata;
use crate::peers::preference::Preference;
use crate::peers::trial::Trial;
use crate::peers::zones::Zones;
use crate::planted::{self, Bug};
use crate::ports::log_store::LogStore;
use crate::ports::medium::Medium;
use crate::ports::runtime;
use crate::ports::snapshot_store::SnapshotStore;
use crate::ports::transport::{Endpoint, HandOverReply, HandOverRequest};
use crate::repair::{Mend, Upkeep};
use crate::replica::migration::Migrations;
use crate::service::{Erased, Model};

/// The part of a node that does not depend on the service's types.
pub(super) struct UntypedNode {
    pub(super) first: Arc<Instance>,
    /// Answers the callers within this process, for the first group.
    pub(super) handler: Handler,
    pub(super) clients: Arc<OwnClients>,
    /// `None` if the node has only its first group.
    pub(super) groups: Option<Arc<Groups>>,
    /// The first group. Its tasks include those of the whole node, and its end closes all files.
    pub(super) life: Lifecycle,
    pub(super) phases: Life,
    pub(super) election: Duration,
    has_joined: AtomicBool,
}

impl UntypedNode {
    /// The instances of all groups that have started on this node.
    pub(super) fn instances(&self) -> Vec<Arc<Instance>> {
        let further = self.groups.iter().flat_map(|groups| groups.replicas.servers());
        [self.first.clone()].into_iter().chain(further.map(|servers| servers.instance.clone())).collect()
    }

    pub(super) fn open(
        service: Erased,
        parts: Parts,
        config: Arc<Config>,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(open(service, parts, config))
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
            if !self.has_joined.load(Ordering::SeqCst) {
                self.life.take_part().await?;
            }
            if self.has_joined.swap(true, Ordering::SeqCst) {
                return Ok(());
            }
            // Only the first group forms the cluster, and replaces a lost disk. The directory does that for the further groups.
            self.life.tasks.add(runtime::spawn(formation.clone().run(
                consensus.clone(),
                peers.clone(),
                stop.clone(),
            )));
            if formation.replaces() {
                let group = self.first.group;
                self.life.tasks.add(runtime::spawn(replace_lost_disk(
                    consensus.clone(),
                    peers.clone(),
                    group,
                )));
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

    /// Refuses all calls, ends the tasks, and closes the files.
    pub(super) fn end(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let mender = self.mender().filter(|_| self.first.stop.get().is_none());
            self.close();
            if let Some(mender) = mender {
                receipts::save_last(&mender).await;
            }
            if let Some(groups) = &self.groups {
                groups.replicas.end().await;
            }
            // The first group ends last, because it closes the files of all groups.
            self.life.end().await;
        })
    }

    /// Waits until the node has stopped. A node that has diverged counts only after its shutdown.
    pub(super) async fn stopped(&self) -> Stopped {
        let reason = self.first.stop.wait().await;
        self.first.stop.divergence().filter(|_| reason == Stopped::Shutdown).unwrap_or(reason)
    }

    fn mender(&self) -> Option<Mender> {
        Mender::of(self.handler.servers.clone(), self.groups.as_ref().map(Arc::downgrade).unwrap_or_default())
    }

    /// Starts the tasks that look after the node's files. `mended` describes the repairs before this start.
    fn watch_files(&self, mended: &[String]) {
        let Some(mender) = self.mender() else { return };
        // An alert works only if its metric was exported as 0 before.
        for metric in [metrics::REPAIRS, metrics::SCRUBBED_BYTES] {
            mender.telemetry().labels.counter(metric).increment(0);
        }
        mended.iter().for_each(|text| mender.telemetry().repaired(text));
        if mender.upkeep.is_automatic {
            self.life.tasks.add(runtime::spawn(Scrub::run(mender.clone())));
            self.life.tasks.add(runtime::spawn(mender.clone().reopen_damaged_groups()));
            self.life.tasks.add(runtime::spawn(mender.clone().rebuild_damaged_states()));
        }
        // The simulator's disks fail only in a write or a sync.
        if cfg!(not(madsim)) {
            self.life.tasks.add(runtime::spawn(read_only::keep_watching(mender.clone())));
        }
        self.life.tasks.add(runtime::spawn(receipts::keep_saving(mender)));
    }

    /// Returns a function that lists the servers of all instances, those of the first group first.
    pub(super) fn servers(&self) -> impl Fn() -> Vec<Arc<Servers>> + Send + Sync + use<> {
        let (first, groups) = (self.handler.servers.clone(), self.groups.as_ref().map(Arc::downgrade));
        move || {
            let further = groups.as_ref().and_then(Weak::upgrade).map(|groups| groups.replicas.servers());
            [first.clone()].into_iter().chain(further.into_iter().flatten()).collect()
        }
    }

    /// Starts the tasks that look at the history of all groups.
    fn watch_history(&self, metadata: Arc<NodeMetadata>, config: &Config) {
        let (first, all) = (self.handler.servers.audit.clone(), self.servers());
        let replicas = Arc::new(move || Vec::from_iter(all().iter().map(|servers| servers.audit.clone())));
        let peers = self.first.peers.clone();
        let auditor = Auditor::new(first, peers, replicas, metadata, config.audit, config.election);
        self.life.tasks.add(runtime::spawn(auditor.run()));
        self.life.tasks.add(runtime::spawn(watch_subscribers(self.first.clone(), self.servers())));
        self.life.tasks.add(runtime::spawn(self.first.history.node.replays.clone().tidy()));
    }

    fn close(&self) {
        let reason = self.life.close();
        self.clients.close(&reason);
        self.first.history.close();
        if let Some(groups) = &self.groups {
            groups.close();
        }
    }

    /// Stops the node as in a crash, and waits for nothing.
    pub(super) fn forget(&self) {
        self.close();
        if let Some(groups) = &self.groups {
            groups.replicas.forget();
        }
    }
}

/// Runs when the last handle is dropped. After that, nobody can shut the node down any more. Dropping the fields closes the node's files.
impl Drop for UntypedNode {
    fn drop(&mut self) {
        self.forget();
    }
}

async fn open(service: Erased, parts: Parts, config: Arc<Config>) -> Result<UntypedNode, StartError> {
    let model = service.0.model();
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
        hosting,
        extension,
        repairs,
        make,
        fork,
    } = parts;
    let metadata = Arc::new(NodeMetadata::new(metadata));
    let stores = hosting.as_ref().map(|hosting| Arc::new(OpenStores::new(hosting.stores.clone())));
    let (first_log, first_snapshots) = (log.clone(), snapshots.clone());
    let storage = OpenStorage {
        log: first_log,
        snapshots: first_snapshots,
        metadata: metadata.clone(),
        groups: stores.clone(),
        medium: repairs.as_ref().map(|repairs| repairs.medium.clone()),
        guard,
    };
    // From here on, each error drops `storage`, and so closes the files.
    check(&identity, model, &members)?;
    begin_run(&metadata, &identity, config.failed_records.is_some()).await?;
    groups::check(hosting.as_ref(), group, &metadata)?;
    let mended = repairs.as_ref().and_then(|repairs| repairs.mended.clone());
    let mend = if mended.is_some() { Mend::Files } else { Mend::Nothing };
    let upkeep = OptionFuture::from(repairs.map(Upkeep::open)).await;
    // Open the first group.
    let (replays, bookmarks) =
        (Arc::new(ReplayPool::new(config.replays)), Bookmarks::load(metadata.clone()).await);
    let listing = metadata.clone();
    let held_groups = Box::new(move || Vec::from_iter(listing.get().replicas.keys().copied()));
    let preference = config.zone.clone().zip(config.leader_zone.clone());
    let preference =
        preference.map(|(own, preferred)| Arc::new(Preference::new(own, preferred, config.election)));
    let shared_history = Arc::new(NodeHistory {
        retentions: Default::default(),
        replays,
        bookmarks,
        readers: runtime::WorkerPool::new("lovebird-query"),
        taps: Arc::default(),
        backups: Arc::default(),
        is_log_crowded: false.into(),
        extension,
        migrations: Arc::new(Migrations::new(config.build, held_groups)),
        zones: Zones::new(config.zone.clone()),
        preference: preference.clone(),
        fork,
        trial: Trial::load(identity.cluster, metadata.clone()).await,
    });
    let kind = GroupKind::First { if_empty, transport: transport.clone(), members, contacts };
    let foundation = Foundation {
        identity,
        group,
        kind,
        config: config.clone(),
        log,
        snapshots,
        metadata: metadata.clone(),
        shared_history,
        upkeep,
        mend,
        make,
    };
    let life = Lifecycle::open(foundation, service, storage).await?;
    // Add the monitor and the node's own clients.
    let (publisher, states) = runtime::watch::channel(NodeState::at_start());
    let (first, mut handler) =
        (life.instance.clone(), Handler::new(life.servers.clone(), config.limits, states.clone()));
    handler.permissions.admits_nodes = config.admits_nodes;
    handler.permissions.tenants = config.tenants.clone().map(Arc::new);
    let budgets = [handler.budget.clone(), handler.operator_budget.clone()];
    let are_ready = Arc::new(AtomicBool::new(hosting.is_none()));
    let monitor = Monitor::new(first.clone(), budgets, are_ready.clone(), publisher, &config);
    life.tasks.add(runtime::spawn(monitor.run()));
    let open_groups = Arc::new(std::sync::OnceLock::new());
    life.tasks.add(runtime::spawn(Pacer::new(first.clone(), &config).run(open_groups.clone())));
    let clients =
        Arc::new(OwnClients::new(handler.clone(), transport.clone(), config.client, open_groups.clone()));
    let closing = clients.clone();
    life.watch(move |reason| closing.close(&reason));
    let mut node = UntypedNode {
        first,
        handler,
        clients,
        groups: None,
        life,
        phases: Life::default(),
        election: config.election,
        has_joined: AtomicBool::new(false),
    };
    // Open the directory. The other groups open after `join`, as the directory says.
    if let Some((hosting, stores)) = hosting.zip(stores) {
        let parts = SharedParts::new(node.first.clone(), config.clone(), stores, metadata.clone(), mend);
        let limits = config.limits;
        let connect = Box::new(move |servers, only_in_term| {
            let handler = Handler { only_in_term, ..Handler::new(servers, limits, states.clone()) };
            local_client(handler, ClientOptions::default())
        });
        match Groups::open(parts, hosting, transport, are_ready, connect).await {
            Ok(groups) => {
                node.groups = Some(groups);
                node.life.tasks.add(runtime::spawn(node.clients.clone().drop_deleted()));
            }
            Err(error) => {
                node.end().await;
                return Err(error);
            }
        }
    }
    let groups =
        open_groups.get_or_init(|| node.groups.as_ref().map(Arc::downgrade).unwrap_or_default()).clone();
    if !config.clock_jump_max.is_zero() {
        node.life.tasks.add(runtime::spawn(clock_jumps::follow(
            node.first.clone(),
            groups,
            config.clock_jump_max,
        )));
    }
    if let Some(preference) = preference {
        node.life.tasks.add(runtime::spawn(leader_zone::follow(
            node.first.clone(),
            preference,
            config.election,
        )));
    }
    if let Some(task) = super::trial::watch(node.first.clone()) {
        node.life.tasks.add(task);
    }
    node.watch_room();
    node.watch_key_memory(&config);
    node.watch_history(metadata, &config);
    node.watch_files(&mended.unwrap_or_default());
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
    Ok(())
}

/// Loads the metadata, and adds the current run to the list of runs.
async fn begin_run(
    metadata: &Arc<NodeMetadata>,
    identity: &Identity,
    keeps_marks: bool,
) -> Result<(), StartError> {
    metadata.load().await.map_err(StartError::Storage)?;
    if metadata.get().is_old_copy {
        let reason = "an earlier start found this out".to_owned();
        return Err(StartError::OldCopy { node: identity.id.node, reason });
    }
    let token = runtime::random_u64();
    if keeps_marks {
        let book = metadata.book.clone();
        let previous = metadata.get().runs.last().map(|run| run.token);
        runtime::blocking(move || book.open_marks(previous, token)).await.map_err(StartError::Storage)?;
    }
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
    medium: Option<Arc<dyn Medium>>,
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
        self.medium.iter().for_each(|medium| medium.close());
        self.log.close();
        self.snapshots.close();
        self.metadata.close();
    }
}
