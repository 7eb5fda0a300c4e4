//! The settings of a node that mean the same on every platform.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use lovebird_core::error::StartError;
use lovebird_core::format::directory::check_name;
use lovebird_core::format::identity::NodeId;
use lovebird_core::history::Scaling;
use lovebird_core::node::formation::IfEmpty;
use lovebird_core::node::{FailedRecords, Options};
use lovebird_core::ports::tenants::Tenants;
use lovebird_storage::SnapshotOptions;

use super::AutoJoin;

/// What the operator sets. The methods of `NodeBuilder` describe each setting in full.
#[derive(Clone, Default)]
pub struct Config {
    /// The cluster's name.
    pub cluster: String,
    /// Whether a type whose parts have changed places prevents the start.
    pub refuses_changed_types: bool,
    /// The node's id.
    pub id: NodeId,
    /// The address on which the node listens.
    pub listen: String,
    /// The initial members with their addresses. A node that joins names at most itself.
    pub members: BTreeMap<NodeId, String>,
    /// Addresses in the running cluster that this node joins. An initial member has none.
    pub join: Vec<String>,
    /// Whether an empty data directory takes the place of a lost one.
    pub replaces: bool,
    /// Whether it does so only if no group needs the lost one.
    pub checks_replacement: bool,
    /// With this, the node finds its cluster by itself, and `replaces` has no effect.
    pub auto_join: Option<AutoJoin>,
    /// The data directory, on the platform's disk.
    pub data_dir: PathBuf,
    /// How snapshots are written.
    pub snapshot_options: SnapshotOptions,
    /// The options of the engine.
    pub options: Options,
    /// Whether the node repairs itself without an operator's request.
    pub repairs: bool,
    /// Without this, a record that fails stops its replica.
    pub failed_records: Option<FailedRecords>,
    /// Whether the cluster moves groups to a new node without an operator's request.
    pub rebalances: bool,
    /// Log time follows a jump of the wall clocks up to this length.
    pub clock_jump_max: Duration,
    /// The budget for the logs of all named groups. `None` takes the default.
    pub log_bytes: Option<u64>,
    /// Whether all groups prepare for idempotency keys as soon as all members run.
    pub expects_keys: bool,
    /// Whether a node's certificate is enough to add that node to the members.
    pub admits_nodes: bool,
    /// The name of the nodes that may fail together with this one.
    pub zone: Option<String>,
    /// The zone in which the leaders should be.
    pub leader_zone: Option<String>,
    /// Whether leases are short, so that a dead leader is replaced sooner.
    pub has_fast_failover: bool,
    /// The limits of the log that grow with a large state.
    pub scaling: Scaling,
    /// Without this, a caller has the same rights in all services.
    pub tenants: Option<Tenants>,
}

impl Config {
    pub(super) fn check(&self) -> Result<(), StartError> {
        let id = self.id;
        if !self.joins() && !self.members.contains_key(&id) {
            return Err(StartError::Config(format!(
                "node {id} is missing from its list of initial members: add it with its address. If the cluster runs \
                 already, name only this node, and give the others with --join (`NodeBuilder::join`)"
            )));
        }
        if let Some(zone) = &self.zone {
            check_name(zone, 1, None)
                .map_err(|error| StartError::Config(format!("the zone has an {error}")))?;
        }
        if let Some(preferred) = &self.leader_zone {
            check_name(preferred, 1, None)
                .map_err(|error| StartError::Config(format!("the leaders' zone has an {error}")))?;
            if self.zone.is_none() {
                return Err(StartError::Config(format!(
                    "node {id} prefers zone {preferred} for the leaders, but has no zone itself: give each node its zone \
                     with --zone (`NodeBuilder::zone`)"
                )));
            }
        }
        if self.joins() && self.members.keys().any(|member| *member != id) {
            return Err(StartError::Config(
                "a node that joins a cluster learns the members from it: beside the nodes to join, name no member but this node"
                    .to_owned(),
            ));
        }
        Ok(())
    }

    pub(super) fn joins(&self) -> bool {
        !self.join.is_empty()
    }

    /// What the operator wants the node to do if its log is empty.
    pub(super) fn if_empty(&self) -> IfEmpty {
        if self.replaces {
            IfEmpty::Replace
        } else if self.joins() {
            IfEmpty::Wait
        } else {
            IfEmpty::Form
        }
    }

    /// The members that the operator has named. This node is always among them.
    pub(super) fn known_members(&self) -> BTreeMap<NodeId, String> {
        let mut members = self.members.clone();
        members.entry(self.id).or_insert_with(|| self.listen.clone());
        members
    }

    /// The addresses of the other nodes that the operator has named.
    pub(super) fn contacts(&self) -> Vec<String> {
        let others = self.members.iter().filter(|(member, _)| **member != self.id);
        self.join.iter().chain(others.map(|(_, address)| address)).cloned().collect()
    }
}
