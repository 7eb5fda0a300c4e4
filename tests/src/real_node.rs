//! One node in the test's process, with a real socket and a real data directory. For fixtures, backups and restores.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use lovebird::operations::Export;
use lovebird::services::Model;
use lovebird::settings::Config;
use lovebird::{Node, NodeBuilder, Operator, Service, operate};
use lovebird_core::format::identity::ClusterId;
use lovebird_core::ports::runtime::random_u64;
use lovebird_storage::rescue::{Import, import_groups};
use lovebird_storage::{ReadOnlyDisk, RealDisk};
use tempfile::TempDir;

use crate::harness::ports::free_address;
use crate::in_memory::{Cluster, LONG};

/// Adds groups, feeds and settings to a node that starts.
type Program<S> = Box<dyn Fn(NodeBuilder<S>) -> NodeBuilder<S> + Send>;

/// A [`Cluster`] with one initial member and the default options. Its address and its data outlast a stop.
pub struct RealNode<S> {
    cluster: Cluster<S>,
    name: &'static str,
    id: u64,
    program: Arc<Mutex<Program<S>>>,
    folder: TempDir,
}

impl<S: Service> RealNode<S> {
    /// Prepares node 1 of the cluster `name`. It does not run yet, so the test can give it data.
    pub fn new(name: &'static str, make: impl Fn() -> S + Send + Sync + 'static) -> Self {
        RealNode::with_id(1, name, make)
    }

    /// Like [`RealNode::new`], for a node with another id.
    pub fn with_id(id: u64, name: &'static str, make: impl Fn() -> S + Send + Sync + 'static) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let program: Arc<Mutex<Program<S>>> = Arc::new(Mutex::new(Box::new(|builder| builder)));
        let present = program.clone();
        let adjust = move |_, builder: NodeBuilder<S>| present.lock().unwrap()(builder.cluster(name));
        // No former cluster knows the new address, so the founder need not listen for one.
        let options = Config { listens_before_founding: false, ..Config::default() };
        let mut cluster = Cluster::new(id, move |_| make()).with_config(options);
        cluster.initial_members = [id].into();
        let cluster = cluster.on_machine(folder.path().to_owned(), free_address, adjust);
        RealNode { cluster, name, id, program, folder }
    }

    /// Gives the node groups, feeds and settings from its next start on. They replace the earlier ones.
    pub fn set_program(&mut self, program: impl Fn(NodeBuilder<S>) -> NodeBuilder<S> + Send + 'static) {
        *self.program.lock().unwrap() = Box::new(program);
    }

    /// Gives the node another first service from its next start on.
    pub fn set_service(&mut self, make: impl Fn() -> S + Send + Sync + 'static) {
        self.cluster.set_service(move |_| make());
    }

    /// Gives the node another wall clock from its next start on.
    pub fn set_wall_clock(&mut self, wall_clock: fn() -> u64) {
        self.cluster.config.wall_clock = wall_clock;
    }

    pub async fn start(&mut self) -> Node<S> {
        self.cluster.restart(self.id).await;
        self.node().clone()
    }

    /// Stops the node in good order.
    pub async fn stop(&mut self) {
        self.cluster.shut_down(self.id).await;
    }

    /// The running node.
    pub fn node(&self) -> &Node<S> {
        self.cluster.node(self.id)
    }

    pub fn address(&self) -> String {
        self.cluster.address(self.id)
    }

    /// An operator without TLS.
    pub fn operator(&self) -> Operator {
        operate([self.address()]).with_timeout(LONG)
    }

    pub fn data(&self) -> PathBuf {
        self.cluster.data_dir(self.id)
    }

    /// A path beside the data directory, for the test's own files.
    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Whether the node has ever moved a replica or a store aside, to replace it.
    pub fn has_replaced_data(&self) -> bool {
        self.data().join("aside").exists()
    }

    /// Deletes the data directory of the stopped node, if there is one.
    pub fn lose_data(&self) {
        if self.data().exists() {
            fs::remove_dir_all(self.data()).unwrap();
        }
    }

    /// Replaces the data of the stopped node with a new cluster that has these snapshots, one for each group.
    pub fn import(&self, snapshots: &[PathBuf]) {
        self.import_with_id(snapshots, ClusterId::draw(random_u64(), false));
    }

    /// Like [`RealNode::import`]. The new cluster is a trial.
    pub fn import_as_trial(&self, snapshots: &[PathBuf]) {
        self.import_with_id(snapshots, ClusterId::draw(random_u64(), true));
    }

    fn import_with_id(&self, snapshots: &[PathBuf], cluster: ClusterId) {
        self.lose_data();
        let new = Import { cluster, ..new_cluster(self.name, self.id, self.address(), S::MODEL) };
        import_groups(&ReadOnlyDisk, snapshots, Arc::new(RealDisk), &self.data(), &new).unwrap();
    }
}

/// The identity of a restored node. It differs from that of each earlier cluster.
pub fn new_cluster(name: &str, node: u64, address: String, model: Model) -> Import {
    let cluster = ClusterId(random_u64());
    Import { cluster, cluster_name: name.to_owned(), node, incarnation: random_u64(), address, model }
}

/// Writes an exported snapshot to `file`. Returns its log index.
pub async fn save(mut export: Export, file: &Path) -> u64 {
    let first = export.next().await.unwrap().unwrap();
    let mut bytes = first.bytes.to_vec();
    while let Some(piece) = export.next().await {
        bytes.extend_from_slice(&piece.unwrap().bytes);
    }
    fs::write(file, bytes).unwrap();
    first.index
}
