//! The process of a node. Opens, repairs and starts the node in the same steps as `lovebird::NodeBuilder`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use lovebird_core::error::StartError;
use lovebird_core::node::access::Extras;
use lovebird_core::node::formation::IfEmpty;
use lovebird_core::node::groups::{Group, GroupDefinition, Hosting};
use lovebird_core::node::{Node, Options, Parts};
use lovebird_core::ports::metadata_store::{Metadata, MetadataStore};
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::{ClusterInfo, Transport};
use lovebird_core::repair::{RefusedNode, Repairs};
use lovebird_core::service::Model;
use lovebird_feeds::runner::Plan;
use lovebird_storage::repair::{self, OpenFiles, RefusedFiles};
use lovebird_storage::{
    DataDirectory, Disk, ExpectedIdentity, GroupFiles, Log, LogOptions, Origin, SnapshotDirectory,
    SnapshotOptions,
};
use madsim::runtime::NodeHandle;
use tokio::sync::Notify;

use super::Kind;
use super::any_service::AnyService;
use super::list::List;
use super::machine::{Arguments, Machine, State};
use super::stores::Setup;
use super::world::{CLUSTER, NODES, World};
use crate::cluster::address;
use crate::cluster::groups::NAME;
use crate::cluster::sync_latency::drive_writer;
use crate::lock;

const CONTACT_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Process {
    world: Arc<World>,
    machine: Arc<Machine>,
    host: NodeHandle,
    /// Stops working when the process is killed, or the power fails.
    disk: Arc<dyn Disk>,
    arguments: Arguments,
    contacts: BTreeSet<String>,
}

/// Small limits, so that a few dozen commands cause snapshots and purges.
fn options(world: &World) -> Options {
    let options = Options { snapshot_records: 12, keep_records: 4, ..Options::default() };
    let options = world.stores.as_ref().map_or(options, |setup| setup.options(options));
    let options = world.jobs.as_ref().map_or(options, |setup| setup.options(options));
    match world.kind {
        Kind::Disasters | Kind::Stores | Kind::Jobs => {
            Options { heartbeat: Duration::from_millis(150), election: Duration::from_millis(600), ..options }
        }
        Kind::Slow => options,
    }
}

fn service(world: &World) -> AnyService {
    world.stores.as_ref().map_or_else(|| AnyService::of(List::default()), Setup::service)
}

/// The named groups and the feeds.
fn program(world: &World) -> (Vec<GroupDefinition>, Option<Plan>) {
    if let Some((definitions, plan)) = world.jobs.as_ref().map(|setup| setup.program()) {
        return (definitions, Some(plan));
    }
    let of_lists = || GroupDefinition::new(NAME, world.named_groups, |_: &Group| List::default());
    let named =
        (world.named_groups > 0).then(|| world.stores.as_ref().map_or_else(of_lists, Setup::definition));
    (named.into_iter().collect(), world.stores.as_ref().and_then(Setup::feeds))
}

impl Process {
    pub(super) fn new(world: Arc<World>, machine: Arc<Machine>, host: NodeHandle) -> Process {
        let arguments = lock(&machine.arguments).clone();
        let contacts = match &arguments {
            Arguments::Peers(peers) => {
                peers.iter().copied().filter(|id| *id != machine.id).map(address).collect()
            }
            Arguments::Join(contact) => [address(*contact)].into(),
            Arguments::Replace => NODES.into_iter().filter(|id| *id != machine.id).map(address).collect(),
        };
        Process { disk: Arc::new(machine.disk.mount()), world, machine, host, arguments, contacts }
    }

    pub(super) async fn run(mut self) {
        let id = self.machine.id;
        let (kind, message) = match self.start_or_repair().await {
            Ok(node) => {
                self.machine.set(State::Running(node.clone()));
                ("stops", node.stopped().await.to_string())
            }
            Err(error) => ("refused starts", error.to_string()),
        };
        // A machine without power prints nothing.
        if self.disk.exists(&self.machine.path).is_ok() {
            self.world.network.unregister(&address(id));
            self.world.journal.record(kind, format!("node {id}: {message}"));
            self.machine.set(State::Ended(message));
        }
    }

    async fn start_or_repair(&mut self) -> Result<Node<AnyService>, StartError> {
        let is_requested = repair::is_requested(&*self.disk, &self.machine.path);
        let repairs = self.world.is_automatic || is_requested;
        let node = match self.start(repairs, None).await {
            Err(
                error @ (StartError::Storage(_) | StartError::Foreign { .. } | StartError::OldCopy { .. }),
            ) if repairs => {
                let mended = self.mend(error).await?;
                self.start(repairs, Some(mended)).await?
            }
            started => started?,
        };
        if is_requested {
            repair::end_request(&*self.disk, &self.machine.path).map_err(StartError::Storage)?;
        }
        Ok(node)
    }

    async fn mend(&mut self, error: StartError) -> Result<Vec<String>, StartError> {
        let (id, expected) = (self.machine.id, self.expected(Origin::FromDirectory));
        self.world.journal.note(format!("node {id} tries a repair: {error}"));
        let directory =
            Arc::new(RefusedFiles::lock(self.disk.clone(), &self.machine.path, &expected).ok_or(error)?);
        self.recall_contacts();
        let (transport, contacts) = (Arc::new(self.world.transport(id)), self.contacts.clone());
        RefusedNode { directory, transport, contacts, cluster: CLUSTER.to_owned(), id }
            .mend()
            .await
            .map_err(StartError::Storage)
    }

    fn recall_contacts(&mut self) {
        self.contacts.extend(repair::known_addresses(&*self.disk, &self.machine.path, self.machine.id));
    }

    fn expected(&self, origin: Origin) -> ExpectedIdentity {
        ExpectedIdentity {
            cluster_name: CLUSTER.to_owned(),
            node: self.machine.id,
            origin,
            model: Model::StateMachine,
        }
    }

    async fn start(
        &mut self,
        is_automatic: bool,
        mended: Option<Vec<String>>,
    ) -> Result<Node<AnyService>, StartError> {
        let (parts, log) = self.open().await?;
        let (path, own) = (&self.machine.path, address(self.machine.id));
        let medium =
            Arc::new(OpenFiles::new(self.disk.clone(), path, Some(parts.identity.clone()), log.clone()));
        let clock_jump_max =
            Duration::from_hours(if matches!(self.world.kind, Kind::Slow | Kind::Jobs) { 24 } else { 0 });
        let stores = Arc::new(GroupFiles::new(
            log,
            self.disk.clone(),
            &path.join("snapshots"),
            SnapshotOptions::default(),
        ));
        *lock(&self.machine.group_files) = Arc::downgrade(&stores);
        let (definitions, feeds) = program(&self.world);
        let hosting = Hosting { definitions, stores, rebalances: false };
        let (runner, hosting) = match feeds {
            Some(feeds) => {
                let (runner, hosting) = feeds.prepare(&parts, hosting);
                (Some(runner), hosting)
            }
            None => (None, (self.world.named_groups > 0).then_some(hosting)),
        };
        let extras = Extras {
            repairs: Some(Repairs { medium, is_automatic, mended }),
            clock_jump_max,
            log_bytes: (self.world.kind == Kind::Slow && self.world.seed.is_multiple_of(3))
                .then_some(8 << 10),
            ..runner.as_ref().map(|runner| runner.extras()).unwrap_or_default()
        };
        let world = self.world.clone();
        let node = Node::open_with_extras(service(&world), parts, options(&world), hosting, extras).await?;
        node.replay_with(move || service(&world));
        runner.into_iter().for_each(|runner| runner.start(&node.access()));
        let host = self.host.clone();
        self.world.network.register_on(&own, node.endpoint(), Arc::new(move |task| drop(host.spawn(task))));
        if let Err(error) = node.join().await {
            node.shutdown().await;
            self.world.network.unregister(&own);
            return Err(error);
        }
        Ok(node)
    }

    async fn open(&mut self) -> Result<(Parts, Log), StartError> {
        let (id, path) = (self.machine.id, self.machine.path.clone());
        let was_emptied = repair::was_emptied(&*self.disk, &path)?;
        let mut directory = self.open_directory(was_emptied).await?;
        let options = LogOptions {
            segment_bytes: 16 << 10,
            cache_bytes: 1 << 10,
            missing: directory.missing_log(),
            ..LogOptions::default()
        };
        let work = Arc::new(Notify::new());
        let more = work.clone();
        let (log, writer) =
            Log::open_manual(self.disk.clone(), &path.join("log"), &options, move || more.notify_one())
                .map_err(StartError::Storage)?;
        runtime::spawn(drive_writer(writer, work, self.machine.syncs.clone()));
        let snapshots = SnapshotDirectory::open(
            self.disk.clone(),
            &path.join("snapshots"),
            0,
            SnapshotOptions::default(),
        )
        .map_err(StartError::Storage)?;
        directory.count_start()?;
        self.machine.incarnation.store(directory.identity().id.incarnation, Ordering::Relaxed);
        let (members, mut if_empty) = match &self.arguments {
            Arguments::Peers(peers) => (peers.clone(), IfEmpty::Form),
            Arguments::Join(_) => (vec![id], IfEmpty::Wait),
            Arguments::Replace => (NODES.into(), IfEmpty::Replace),
        };
        if was_emptied && log.group(0).state().last.is_none() {
            if_empty = IfEmpty::Replace;
            self.recall_contacts();
        }
        let parts = Parts {
            identity: directory.identity().clone(),
            group: 0,
            members: members.into_iter().map(|id| (id, address(id))).collect(),
            contacts: self.contacts.iter().cloned().collect(),
            if_empty,
            log: log.group(0),
            snapshots,
            metadata: Arc::new(directory.metadata()),
            transport: Arc::new(self.world.transport(id)),
            guard: Box::new(directory),
        };
        Ok((parts, log))
    }

    async fn open_directory(&mut self, was_emptied: bool) -> Result<DataDirectory, StartError> {
        let exists = DataDirectory::exists(&*self.disk, &self.machine.path)?;
        let (origin, cluster_key) = match &self.arguments {
            Arguments::Peers(peers) if exists || !was_emptied => {
                (Origin::Initial(peers.iter().copied().collect()), 0)
            }
            Arguments::Replace => (Origin::Initial(NODES.into()), 0),
            Arguments::Join(_) if exists => (Origin::FromDirectory, 0),
            _ => {
                self.recall_contacts();
                let info = self.ask_contacts().await?;
                (Origin::FromMember { cluster: info.id, initial_members: info.initial_members }, info.key)
            }
        };
        let directory = DataDirectory::open(
            self.disk.clone(),
            &self.machine.path,
            &self.expected(origin),
            runtime::random_u64(),
        )?;
        if cluster_key != 0 {
            let store = directory.metadata();
            store
                .load()
                .and_then(|known| store.save(&Metadata { cluster_key, ..known }))
                .map_err(StartError::Storage)?;
        }
        Ok(directory)
    }

    async fn ask_contacts(&self) -> Result<ClusterInfo, StartError> {
        let transport = self.world.transport(self.machine.id);
        let nodes: Vec<_> = self.contacts.iter().map(|contact| transport.endpoint(contact)).collect();
        let asked: Vec<_> =
            nodes.iter().map(|node| runtime::timeout(CONTACT_TIMEOUT, node.status(0))).collect();
        let answers = join_all(asked).await.into_iter().flatten().flatten();
        answers.map(|status| status.cluster).max_by_key(|info| info.key).ok_or_else(|| {
            StartError::NoContact {
                contacts: format!("{:?}", self.contacts),
                reason: "they are down or cut off".to_owned(),
            }
        })
    }
}
