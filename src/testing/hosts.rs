//! Starts and kills the nodes, and keeps their disks.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use futures_util::future::BoxFuture;
use lovebird_core::error::StartError;
use lovebird_core::format::entry::{Entry, EntryId};
use lovebird_core::format::identity::{ClusterId, GroupId, NodeId, RaftId};
use lovebird_core::format::record::{Record, records};
use lovebird_core::node::access::Extras;
use lovebird_core::node::formation::IfEmpty;
use lovebird_core::node::groups::Hosting;
use lovebird_core::node::{Node, Options};
use lovebird_core::ports::group_stores::GroupStores;
use lovebird_core::ports::log_store::LogStore;
use lovebird_core::ports::metadata_store::MetadataStore;
use lovebird_core::ports::runtime;
use lovebird_core::repair::Repairs;
use lovebird_core::service::Service;
use lovebird_storage::log::{IfMissing, Prepare};
use lovebird_storage::{GroupFiles, LogOptions, MemoryDisk, MetadataFile};

use super::Cluster;
use super::node_parts::parts_with_groups;
use crate::NodeBuilder;

/// Size of a log segment on a node with groups. The groups share the segments, and small ones make short tests purge and reuse them.
const GROUPS_SEGMENT_BYTES: u64 = 128 << 10;

/// The parts of a node that remain after its process has ended.
pub(super) struct Host {
    pub(super) address: String,
    disk: MemoryDisk,
    incarnation: u64,
    /// True if the disk holds a log.
    has_log: bool,
    /// The storage of the last process. Only the node keeps it open.
    stores: Option<(Weak<dyn LogStore>, Weak<GroupFiles>)>,
}

impl Host {
    pub(super) fn new(address: String, incarnation: u64) -> Host {
        Host { address, disk: MemoryDisk::new(), incarnation, has_log: false, stores: None }
    }

    /// The hosts of a new cluster. Collecting a map takes much code, so this stays out of the generic [`Cluster::new`].
    pub(super) fn initial(size: u64) -> BTreeMap<NodeId, Host> {
        (1..=size).map(|id| (id, Host::new(format!("node-{id}"), id))).collect()
    }

    fn log(&self) -> Arc<dyn LogStore> {
        self.stores.as_ref().and_then(|(log, _)| log.upgrade()).expect("the node runs in memory")
    }
}

/// Real sockets and real data directories for the nodes.
pub(super) struct Machine<S> {
    folder: Box<dyn AsRef<Path> + Send + Sync>,
    free_address: fn() -> String,
    start: Box<dyn Fn(NodeId, NodeBuilder<S>) -> Start<S> + Send + Sync>,
}

type Start<S> = BoxFuture<'static, Result<Node<S>, StartError>>;

impl<S: Service> Cluster<S> {
    /// Simulates a power failure of a node. The node's disk keeps only the data that was synced.
    pub async fn kill(&mut self, id: NodeId) {
        self.network.unregister(&self.address(id));
        // A node without power sends nothing. Links that the test has cut itself stay cut.
        let mut reachable = self.ids();
        reachable.retain(|other| !self.network.is_cut(&self.address(id), &self.address(*other)));
        reachable.iter().for_each(|other| self.cut(id, *other));
        self.nodes.remove(&id).unwrap_or_else(|| panic!("node {id} does not run")).abort().await;
        self.hosts[&id].disk.crash();
        reachable.iter().for_each(|other| self.heal(id, *other));
    }

    /// Ends all running nodes.
    pub async fn kill_all(&mut self) {
        for id in self.nodes.keys().copied().collect::<Vec<_>>() {
            self.kill(id).await;
        }
    }

    /// Stops a node in good order, with [`Node::shutdown`]. A leader first hands over.
    pub async fn shut_down(&mut self, id: NodeId) {
        self.nodes.remove(&id).unwrap_or_else(|| panic!("node {id} does not run")).shutdown().await;
        self.network.unregister(&self.address(id));
    }

    /// Starts a killed node again.
    pub async fn restart(&mut self, id: NodeId) {
        if let Err(error) = self.start_again(id, IfEmpty::Form).await {
            panic!("node {id} cannot start: {error}");
        }
    }

    /// Starts a new node, which waits until [`Operator::change`](crate::Operator::change) adds it.
    #[doc(hidden)]
    pub async fn join(&mut self, id: NodeId) {
        let address = self.machine.as_ref().map_or(format!("node-{id}"), |machine| (machine.free_address)());
        self.hosts.insert(id, Host::new(address, 100 + id));
        if let Err(error) = self.start_again(id, IfEmpty::Wait).await {
            panic!("node {id} cannot start: {error}");
        }
    }

    #[doc(hidden)]
    pub async fn start_again(&mut self, id: NodeId, if_empty: IfEmpty) -> Result<(), StartError> {
        assert!(!self.nodes.contains_key(&id), "node {id} still runs: kill it first");
        if let Some(machine) = &self.machine {
            assert!(!runtime::is_virtual(), "virtual time does not wait for real sockets and disks");
            let node = (machine.start)(id, self.builder(id)).await?;
            self.nodes.insert(id, node);
            return Ok(());
        }
        let node = self.open(id, if_empty).await?;
        if let Err(error) = node.join().await {
            self.nodes.remove(&id);
            self.network.unregister(&self.address(id));
            node.abort().await;
            return Err(error);
        }
        self.host_mut(id).has_log = true;
        Ok(())
    }

    /// The first half of a start in memory. The second half is [`Node::join`].
    #[doc(hidden)]
    pub async fn open(&mut self, id: NodeId, if_empty: IfEmpty) -> Result<Node<S>, StartError> {
        self.check_clock();
        (self.starts, self.is_virtual) = (self.starts + 1, runtime::is_virtual());
        let (host, mut definitions) = (&self.hosts[&id], (self.define)(id));
        definitions.iter_mut().for_each(|name| name.replicas = self.replicas.or(name.replicas));
        let plan = self.plan(id);
        plan.check_on_node(&definitions)?;
        let missing = if host.has_log { IfMissing::Refuse } else { IfMissing::Create };
        let mut log_options = LogOptions { missing, prepare: Prepare::Reserve, ..LogOptions::default() };
        if !definitions.is_empty() || plan.has_registry() {
            log_options.segment_bytes = GROUPS_SEGMENT_BYTES;
        }
        let (members, contacts) = self.members_and_contacts(id);
        let (disk, id_in_raft) = (Arc::new(host.disk.mount()), RaftId::new(id, host.incarnation));
        let (mut parts, stores, medium) =
            parts_with_groups(&self.network, disk, id_in_raft, members, &log_options);
        parts.identity.initial_members = self.initial_members.clone();
        parts.identity.cluster = ClusterId::of("in memory", &self.initial_members);
        parts.identity.model = S::MODEL;
        parts.identity.starts = self.starts;
        parts.contacts = contacts;
        parts.if_empty = if_empty;
        let (stores, rebalances) = (Arc::new(stores), self.rebalances);
        self.host_mut(id).stores = Some((Arc::downgrade(&parts.log), Arc::downgrade(&stores)));
        let (feeds, hosting) = plan.prepare(&parts, Hosting { definitions, stores, rebalances });
        let wall_clock = self.clocks.get(&id).copied().unwrap_or(self.options.wall_clock);
        let options = Options { wall_clock, ..self.options };
        let make = self.make.clone();
        let repairs = Some(Repairs { medium: Arc::new(medium), is_automatic: self.repairs, mended: None });
        let node =
            Node::open_with_extras(make(id), parts, options, hosting, Extras { repairs, ..feeds.extras() })
                .await?;
        node.replay_with(move || make(id));
        feeds.start(&node.access());
        if let time @ 1.. = self.advanced_time_ns.load(Ordering::Relaxed) {
            node.advance_log_time(time);
        }
        self.network.register(&self.address(id), node.endpoint());
        self.nodes.insert(id, node.clone());
        Ok(node)
    }

    /// An initial member knows the initial members. Any other node knows itself, and has all others as its contacts.
    fn members_and_contacts(&self, id: NodeId) -> (BTreeMap<NodeId, String>, Vec<String>) {
        let with_address = |id: &NodeId| (*id, self.address(*id));
        match self.initial_members.contains(&id) {
            true => {
                // Through a vector, all services share the code that builds the map.
                let members: Vec<_> = self.initial_members.iter().map(with_address).collect();
                (BTreeMap::from_iter(members), Vec::new())
            }
            false => {
                ([with_address(&id)].into(), self.others(id).iter().map(|id| self.address(*id)).collect())
            }
        }
    }

    /// Gives the nodes real sockets, and data directories in `folder`. The cluster's name is `test`. Of the options, only the timeouts and
    /// the numbers of records apply; `adjust` sets everything else, including groups. Links cannot be cut, and only the nodes have clients.
    #[doc(hidden)]
    pub fn on_machine(
        mut self,
        folder: impl AsRef<Path> + Send + Sync + 'static,
        free_address: fn() -> String,
        adjust: impl Fn(NodeId, NodeBuilder<S>) -> NodeBuilder<S> + Send + Sync + 'static,
    ) -> Self {
        self.hosts.values_mut().for_each(|host| host.address = free_address());
        let start = Box::new(move |id, builder| -> Start<S> { Box::pin(adjust(id, builder).start()) });
        self.machine = Some(Machine { folder: Box::new(folder), free_address, start });
        self
    }

    fn builder(&self, id: NodeId) -> NodeBuilder<S> {
        let (make, options, (members, contacts)) =
            (self.make.clone(), self.options, self.members_and_contacts(id));
        let builder = NodeBuilder::new(move || make(id))
            .cluster("test")
            .id(id)
            .listen(self.address(id))
            .data_dir(self.data_dir(id))
            .heartbeat(options.heartbeat)
            .election_timeout(options.election)
            .snapshot_every(options.snapshot_records, options.snapshot_bytes)
            .keep_records(options.keep_records)
            .listen_before_founding(options.listens_before_founding)
            .with_feeds(self.plan(id));
        members.into_iter().fold(builder.join(contacts), |builder, (id, address)| builder.member(id, address))
    }

    #[doc(hidden)]
    pub fn data_dir(&self, id: NodeId) -> PathBuf {
        let machine = self.machine.as_ref().expect("the nodes have real disks");
        (*machine.folder).as_ref().join(format!("node-{id}"))
    }

    fn host_mut(&mut self, id: NodeId) -> &mut Host {
        self.hosts.get_mut(&id).unwrap_or_else(|| panic!("there is no node {id}"))
    }

    /// Lets the nodes in memory scrub their files, and repair themselves while they run.
    #[doc(hidden)]
    pub fn with_automatic_repairs(mut self) -> Self {
        self.repairs = true;
        self
    }

    /// Gives a stopped node a new, empty disk.
    #[doc(hidden)]
    pub fn lose_disk(&mut self, id: NodeId) {
        let host = self.host_mut(id);
        *host = Host::new(host.address.clone(), host.incarnation + 1000);
    }

    /// Gives a stopped node another disk. The node keeps its old identity.
    #[doc(hidden)]
    pub fn put_disk(&mut self, id: NodeId, disk: MemoryDisk) {
        self.host_mut(id).disk = disk;
    }

    #[doc(hidden)]
    pub fn disk(&self, id: NodeId) -> &MemoryDisk {
        &self.hosts[&id].disk
    }

    /// Gives a node another wall clock. The node uses the new clock after its next start.
    #[doc(hidden)]
    pub fn set_clock(&mut self, id: NodeId, clock: fn() -> u64) {
        self.clocks.insert(id, clock);
    }

    /// Changes the options of all nodes that start from now on.
    #[doc(hidden)]
    pub fn set_options(&mut self, options: Options) {
        self.options = options;
    }

    /// Gives a stopped node another address.
    #[doc(hidden)]
    pub fn move_to(&mut self, id: NodeId, address: &str) {
        self.host_mut(id).address = address.to_owned();
    }

    /// Returns `Some` if the metadata file of node `id` contains the node `peer`.
    #[doc(hidden)]
    pub fn remembers(&self, id: NodeId, peer: NodeId) -> Option<()> {
        let metadata = MetadataFile::new(Arc::new(self.disk(id).clone()), Path::new("metadata"));
        metadata.load().ok()?.peers.keys().any(|seen| seen.node == peer).then_some(())
    }

    /// The last entry in the log of a running node.
    #[doc(hidden)]
    pub fn last_entry(&self, id: NodeId) -> Option<EntryId> {
        self.hosts[&id].log().state().last
    }

    /// All records with a log index, from the log of a running node.
    #[doc(hidden)]
    pub fn records(&self, id: NodeId) -> Vec<Record> {
        let counts = |entry: &Entry| entry.header.kind.holds_records() && entry.header.first_index > 0;
        let entries = self.hosts[&id].log().read(0..u64::MAX, usize::MAX).expect("the log can be read");
        let records = entries.into_iter().filter(counts).flat_map(|entry| records(entry.body));
        records.map(|record| record.expect("the entry was checked when it was written")).collect()
    }

    /// The groups that have data on the disk of a running node with groups.
    #[doc(hidden)]
    pub fn stored_groups(&self, id: NodeId) -> Vec<GroupId> {
        let stores = self.hosts[&id].stores.as_ref().and_then(|(_, stores)| stores.upgrade());
        stores.expect("the node runs, and has groups").stored().expect("the disk can be read")
    }
}
