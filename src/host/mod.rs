//! The host opens, repairs and starts a node. `NodeBuilder`, `testing::Cluster` and the simulator all use it,
//! so tests and simulated runs exercise the start of production. This module is not part of the public API.
//!
//! A host has three inputs, and none of them has a type parameter, so this code is compiled only once:
//!
//! | input | content |
//! |---|---|
//! | [`Config`] | what the operator sets: the node's id, its peers, its data directory and its limits |
//! | [`Program`] | what the user has written: the services without their types, the feeds and the jobs |
//! | [`Platform`] | the disk and the network, which are real, in memory or simulated |
//!
//! `start` makes one attempt to start the node. If the node's files are the reason why it fails, `repair`
//! prepares a second attempt.

mod program;
mod platform;
mod start;
mod contacts;
mod auto_join;
mod storage;
mod library_groups;
mod log_limit;
mod repair;
mod retirement;
mod types;

use std::path::Path;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use lovebird_core::error::StartError;
use lovebird_core::format::identity::GroupId;
use lovebird_core::node::Node;
use lovebird_core::ports::runtime;
use lovebird_core::service::NoService;
use lovebird_storage::Disk;

pub use lovebird_core::node::{AutoJoin, Config};
pub use platform::{Listener, Platform, open_log_in_task};
pub use program::{MakeService, OptionalGroup, Program};
use repair::RepairState;
pub use storage::Storage;

/// A node whose service's type is erased. [`Node::retyped`] restores the type.
pub type AnyNode = Node<NoService>;

/// The id of the group that every node has.
const FIRST_GROUP: GroupId = 0;

/// Everything that is needed to start one node.
#[derive(Clone)]
pub struct Host {
    /// The operator's settings.
    pub config: Config,
    /// The user's code.
    pub program: Program,
    /// The disk and the network.
    pub platform: Arc<dyn Platform>,
}

// Rust compiles an `async fn` in each crate that polls it. These methods box their futures to prevent that.
impl Host {
    /// Starts the node and introduces it to its cluster. Repairs its files first, if that is needed and allowed.
    ///
    /// # Errors
    /// After an error, the node does not run, and its data directory is unlocked.
    pub fn start(self) -> BoxFuture<'static, Result<AnyNode, StartError>> {
        Box::pin(async move { self.start_or_repair().await })
    }

    /// Makes only the first half of a start, for tests that act before they call [`Node::join`].
    ///
    /// # Errors
    /// Fails like [`Host::start`], but attempts no repair.
    pub fn open(self) -> BoxFuture<'static, Result<AnyNode, StartError>> {
        Box::pin(async move { self.open_node(&RepairState::default()).await })
    }

    /// Calls `job` with the disk and the data directory, on a thread that may block.
    fn on_disk<T: Send + 'static>(
        &self,
        job: impl FnOnce(Arc<dyn Disk>, &Path) -> T + Send + 'static,
    ) -> impl Future<Output = T> {
        let disk = self.platform.disk();
        let path = self.config.data_dir.clone();
        runtime::blocking(move || job(disk, &path))
    }
}
