//! The builder's settings for a node that enters its cluster without an operator.

use std::path::Path;
use std::time::Duration;

use lovebird_core::error::StartError;
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::{Change, Standing};
use lovebird_storage::RealDisk;
use lovebird_storage::joining::request_init;

use super::{Dns, NodeBuilder};
use crate::Operator;
use crate::host::{AnyNode, AutoJoin, Config, Host};

const RETRY_PAUSE: Duration = Duration::from_secs(2);

#[derive(Clone, Default)]
pub(super) struct Joining {
    pub(super) is_automatic: bool,
    dns: Option<Dns>,
}

impl<S> NodeBuilder<S> {
    /// Lets the node find its cluster by itself, so that the same settings work after a lost disk, a restore or a rescue. Give it to
    /// all nodes, and name the others with [`NodeBuilder::member`], [`NodeBuilder::join`] or [`NodeBuilder::dns`].
    ///
    /// A node with an empty data directory joins the running cluster as a voter, in the place of its lost disk if it had one. So a
    /// node's certificate is then enough to become a member. **A new cluster forms only after [`init_cluster`].** Until an empty node
    /// has found a cluster, [`NodeBuilder::start`] waits, and logs the reason. With [`NodeBuilder::spawn`], your program runs
    /// meanwhile.
    pub fn auto_join(mut self) -> Self {
        self.settings.joining.is_automatic = true;
        self
    }

    /// Derives the node's id and its peers from host names, instead of [`NodeBuilder::id`] and [`NodeBuilder::member`].
    ///
    /// A node beyond the initial ones waits in its start until the cluster answers, and then adds itself as a voter. So a node's
    /// certificate is enough to become a member. With groups, also call [`NodeBuilder::rebalance_automatically`].
    pub fn dns(mut self, dns: Dns) -> Self {
        self.settings.joining.dns = Some(dns);
        self
    }
}

/// Lets a new cluster form, as `lovebird init` does. Only nodes that are all on loopback, without [`NodeBuilder::auto_join`], need no
/// such call. Pass the data directory of the initial member with the lowest id, before or during its start. The cluster forms when all
/// initial members run, unless a node has data.
///
/// **Call this only at an operator's request, never at each start.** Otherwise, nodes that have lost their disks would serve an empty
/// state instead of waiting for a restore.
///
/// # Errors
/// If the directory already belongs to a cluster, holds other files, or cannot be written.
pub fn init_cluster(data_dir: impl AsRef<Path>) -> Result<(), StartError> {
    request_init(&RealDisk, data_dir.as_ref())
}

impl Joining {
    pub(super) fn configure(&self, config: &mut Config) -> Result<(), StartError> {
        config.admits_nodes |= self.is_automatic || self.dns.is_some();
        if self.is_automatic {
            config.auto_join = Some(AutoJoin { candidates: Vec::new(), initial_nodes: config.members.len() });
        }
        self.dns.as_ref().map_or(Ok(()), |dns| dns.configure(config))
    }

    pub(super) async fn start(&self, host: Host) -> Result<AnyNode, StartError> {
        if self.dns.is_none() {
            return host.start().await;
        }
        // Numbered hosts start in any order, and their names may not resolve yet.
        let node = loop {
            match host.clone().start().await {
                Err(error @ StartError::NoContact { .. }) => {
                    tracing::warn!("this node waits for its cluster: {error}");
                    runtime::sleep(RETRY_PAUSE).await;
                    if !host.platform.is_start_wanted() {
                        return Err(error);
                    }
                }
                ended => break ended?,
            }
        };
        if !self.is_automatic && !host.config.join.is_empty() {
            node.attach(runtime::spawn(add_itself(node.clone(), host)));
        }
        Ok(node)
    }
}

/// Asks the cluster to add this node, until it is a voter. Unlike a node that joins automatically, it never replaces a disk.
async fn add_itself(node: AnyNode, host: Host) {
    let Config { id, members, join, .. } = host.config;
    let operator = Operator::over(&*host.platform.transport(), join);
    while !node.status().voters().contains(&id) {
        let change = Change::Add { node: id, address: members[&id].clone(), standing: Standing::Voter };
        let Err(error) = operator.change(change, None, drop).await else { return };
        tracing::warn!(
            "this node has not joined its cluster yet, and tries again. If it has lost its disk, add --replace \
             (`NodeBuilder::replace`). {error}"
        );
        runtime::sleep(RETRY_PAUSE).await;
    }
}
