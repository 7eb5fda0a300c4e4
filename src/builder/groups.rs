//! The settings of a node's further groups.

use lovebird_core::collections::SmallMap;
use lovebird_core::error::StartError;
use lovebird_core::format::directory::GroupLimits;
use lovebird_core::node::groups::{Group, GroupDefinition};
use lovebird_core::service::encoding::Values;
use lovebird_core::service::{NoService, Service};

use super::NodeBuilder;
use crate::Data;
use crate::topics::{Retention, Topic};

#[derive(Clone, Default)]
pub(super) struct GroupSettings {
    definitions: Vec<GroupDefinition>,
    replicas: Option<u32>,
    limits: SmallMap<String, GroupLimits>,
    pub(super) retentions: SmallMap<String, Retention>,
}

impl GroupSettings {
    /// The definitions, with their numbers of replicas and their limits.
    pub(super) fn definitions(&self, rebalances: bool) -> Result<Vec<GroupDefinition>, StartError> {
        let is_defined = |name: &&String| self.definitions.iter().any(|definition| definition.name == **name);
        if let Some(name) = self.limits.keys().chain(self.retentions.keys()).find(|name| !is_defined(name)) {
            return Err(StartError::Config(format!(
                "there are limits for {name}, but no groups: correct the name"
            )));
        }
        if self.definitions.is_empty() && (self.replicas.is_some() || rebalances) {
            return Err(StartError::Config(
                "the node has settings for groups, but no groups: call `NodeBuilder::groups`".to_owned(),
            ));
        }
        let mut definitions = self.definitions.clone();
        for definition in &mut definitions {
            definition.replicas = self.replicas;
            definition.retention = self.retentions.get(&definition.name).copied().or(definition.retention);
            definition.limits = self.limits.get(&definition.name).copied().unwrap_or_default();
        }
        Ok(definitions)
    }
}

impl NodeBuilder<NoService> {
    /// Creates a builder for a node whose services are all in [groups](NodeBuilder::groups).
    pub fn only_groups() -> Self {
        NodeBuilder::new(NoService::default)
    }
}

impl<S: Service> NodeBuilder<S> {
    /// Adds a service that is split into `count` groups, beside the node's first state machine. Each group has its own log and its own
    /// leader. `make` creates the initial state of one group. [The guide](crate::guide::groups) has an example.
    ///
    /// Call this once for each name; their state machines may have different types. The cluster creates the groups when all of its nodes
    /// run a program with this name. So a rolling restart can add a name. [`Node::groups`](crate::Node::groups) and
    /// [`connect_groups`](crate::shards::connect_groups) return clients.
    ///
    /// **Only a [reshape](crate::guide::growing) changes the number of groups**, to a multiple, and the cluster takes no commands
    /// meanwhile. A cluster has at most 4,096 groups. With a `count` of 0, the cluster creates no groups, but an operator can create
    /// names that use this state machine.
    #[doc(alias("shards", "partitions", "multi_raft"))]
    pub fn groups<G: Service>(
        mut self,
        name: impl Into<String>,
        count: u32,
        make: impl Fn(&Group) -> G + Send + Sync + 'static,
    ) -> Self {
        let name = name.into();
        self.settings.program.layouts.extend(Values::<G>::layouts(Some(&name)));
        self.settings.unfit = self.settings.unfit.or_else(|| Values::<G>::check_types().err());
        self.settings.groups.definitions.push(GroupDefinition::new(name, count, make));
        self
    }

    /// Adds a [topic](crate::guide::topics): `count` [groups](Self::groups) that hold a log of `T`, and no state.
    pub fn topic<T: Data>(self, name: impl Into<String>, count: u32, retention: Retention) -> Self {
        let name = name.into();
        self.groups(&name, count, |_| Topic::<T>::default()).retention(name, retention)
    }

    /// Makes the groups of any name keep their records, also through new disks and moves. For this name, it replaces [`keep`](Self::keep),
    /// [`keep_records`](Self::keep_records), [`keep_bytes`](Self::keep_bytes) and [`log_budget`](Self::log_budget). Names that an operator
    /// creates with this state machine get it, too.
    ///
    /// Give all nodes the same value. A restart can change it. Each group also keeps about 10 to 30 snapshots, which the limit does not
    /// count. A backup has the records only of topics.
    pub fn retention(mut self, name: impl Into<String>, retention: Retention) -> Self {
        self.settings.groups.retentions.insert(name.into(), retention);
        self
    }

    /// Puts each group on this many nodes. By default, each node holds every group. This applies to all names of
    /// [`NodeBuilder::groups`], at the moment when the cluster creates them. The first state machine is always on all nodes.
    #[doc(alias("replication_factor"))]
    pub fn replicas(mut self, count: u32) -> Self {
        self.settings.groups.replicas = Some(count);
        self
    }

    /// Names the zone of this node: the nodes that may fail together, such as an availability zone or a rack. A name has up
    /// to 64 ASCII letters, digits, `-`, `_` and `.`. Give each node its zone.
    ///
    /// The cluster then spreads the [replicas](Self::replicas) of each group over as many zones as it can, and moves those
    /// that are spread worse. `lovebird status` warns if the loss of one zone would stop a group.
    #[doc(alias("rack", "failure_domain"))]
    pub fn zone(mut self, zone: impl Into<String>) -> Self {
        self.settings.config.zone = Some(zone.into());
        self
    }

    /// Keeps the leaders in this [zone](Self::zone), which should be the one nearest to the callers. This applies to the first state
    /// machine, and to each group that has a replica there. Give all nodes the same value: it has no effect while they differ.
    ///
    /// If the zone fails, other nodes lead. A leadership returns to a node in the zone after that node has run for ten election
    /// timeouts without any trouble. An operator's transfer outranks the preference until the chosen node fails or restarts.
    ///
    /// A node with this setting refuses to start without a zone of its own. It warns if no voter is in the preferred zone.
    #[doc(alias("preferred_leader", "lease_preference", "affinity"))]
    pub fn leader_zone(mut self, zone: impl Into<String>) -> Self {
        self.settings.config.leader_zone = Some(zone.into());
        self
    }

    /// Sets the limits with which the cluster creates a name. Later, only an operator changes them, with `lovebird groups limit`.
    pub fn group_limits(mut self, name: impl Into<String>, limits: GroupLimits) -> Self {
        self.settings.groups.limits.insert(name.into(), limits);
        self
    }

    /// Limits the rate at which this node sends the snapshots of its named groups, all together. By default 64 MiB a second; at least 1 MiB.
    /// A store that is streamed into a new replica has no limit unless you set one.
    /// A first group with its state on disk gets the same rate again.
    ///
    /// A group sends a snapshot when it moves to another node, and when a replica has fallen far behind. A low rate leaves more of the
    /// network and the disks to the commands. But after a lost disk, the groups then lack a replica for longer.
    pub fn move_bytes_per_second(mut self, bytes: u64) -> Self {
        self.settings.config.move_bytes_per_second = bytes;
        self.settings.config.streams_freely = Some(false);
        self
    }

    /// Limits the logs of this node's named groups, all together. Beyond it, the groups with the longest logs take a snapshot early, and keep
    /// fewer records. The files take up to three times this. History that is kept, or held for feeds, does not count and stays.
    ///
    /// The default is 2 GiB. There is none if you raise [`snapshot_every`](Self::snapshot_every), [`keep_records`](Self::keep_records) or
    /// [`keep_bytes`](Self::keep_bytes). Allow at least the size of the states, or the node writes more snapshots than log.
    pub fn log_budget(mut self, bytes: u64) -> Self {
        self.settings.config.log_bytes = Some(bytes);
        self
    }

    /// Moves groups and leaders to a new node without waiting for `lovebird rebalance`. Give all nodes the same setting.
    pub fn rebalance_automatically(mut self) -> Self {
        self.settings.config.rebalances = true;
        self
    }
}
