//! Defines the further groups, and waits for conditions in them.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use lovebird_core::format::identity::NodeId;
use lovebird_core::node::groups::GroupDefinition;
use lovebird_core::ports::runtime;

use super::{POLL_INTERVAL, StateReader, UntypedCluster};
use crate::GroupClient;
use crate::clients::ClientOptions;
use crate::services::NoService;
use crate::status::{ReplicaStatus, Role};
use crate::testing::{CLIENT, TIMEOUT};
use crate::topics::Retention;

impl UntypedCluster {
    pub(crate) fn define_groups(&mut self, added: GroupDefinition, reader: StateReader) {
        self.names.push((added.name.clone(), reader));
        let earlier = std::mem::replace(&mut self.define, Box::new(|_| Vec::new()));
        self.define = Box::new(move |id| [earlier(id), vec![added.clone()]].concat());
    }

    pub(super) fn undefine_groups(&mut self, name: String) {
        self.names.retain(|(defined, _)| *defined != name);
        let earlier = std::mem::replace(&mut self.define, Box::new(|_| Vec::new()));
        self.define = Box::new(move |id| {
            earlier(id).into_iter().filter(|definition| definition.name != name).collect()
        });
    }

    pub(crate) fn set_retention(&mut self, name: String, retention: Retention) {
        let earlier = std::mem::replace(&mut self.define, Box::new(|_| Vec::new()));
        self.define = Box::new(move |id| {
            let mut definitions = earlier(id);
            let named = definitions.iter_mut().find(|definition| definition.name == name);
            named
                .unwrap_or_else(|| panic!("{name} has no groups: add them before `with_retention`"))
                .retention = Some(retention);
            definitions
        });
    }

    pub(crate) fn groups<'a>(&'a self, name: &'a str) -> BoxFuture<'a, GroupClient<NoService>> {
        Box::pin(async move {
            // One address is enough, because the client learns the others from the directory.
            let known = self.nodes.keys().next().map(|id| self.address(*id));
            let options = ClientOptions::default().with_timeout(TIMEOUT);
            let client =
                GroupClient::connect(Arc::new(self.network.transport(CLIENT)), known, name, options).await;
            client.unwrap_or_else(|error| panic!("there is no client for {name}: {error}"))
        })
    }

    pub(crate) fn group_leader<'a>(&'a self, name: &'a str, number: u32) -> BoxFuture<'a, NodeId> {
        Box::pin(async move {
            assert!(!self.is_deleted(name), "{name} was deleted, so it has no leader");
            self.until("all replicas of the group follow one leader", || {
                let replicas = self.replicas_of(name, number)?;
                let (leader, _) = replicas.iter().find(|(_, replica)| replica.role == Role::Leader)?;
                replicas.iter().all(|(_, replica)| replica.leader == Some(*leader)).then_some(*leader)
            })
            .await
        })
    }

    /// Waits until each group exists, and has enabled timers. Both need an answer from each node, so a test must not cut one off before.
    pub(super) async fn wait_for_groups(&self) {
        for (name, _) in self.names.iter().filter(|(name, _)| !self.is_deleted(name)) {
            let count =
                || Some(self.nodes.values().next()?.groups_report().directory?.names.get(name)?.count);
            for number in 0..self.until("the nodes have created the groups", count).await {
                for (id, replica) in
                    self.until("the groups have started", || self.replicas_of(name, number)).await
                {
                    let node = self.node(id).endpoint();
                    let enabled = async {
                        while !node
                            .status(replica.group)
                            .await
                            .is_ok_and(|status| status.versions.allow_wakes())
                        {
                            runtime::sleep(POLL_INTERVAL).await;
                        }
                    };
                    let enabled = runtime::timeout(TIMEOUT, enabled).await;
                    enabled.unwrap_or_else(|_| self.time_out("the groups have agreed on their versions"));
                }
            }
        }
    }

    pub(super) fn is_deleted(&self, name: &str) -> bool {
        self.nodes.values().filter_map(|node| node.groups_report().directory).any(|one| one.is_deleted(name))
    }

    /// Waits until all running replicas of a group have applied their whole log, and the logs are equally long.
    pub(super) async fn equally_far(&self, name: &str, number: u32) -> Vec<(NodeId, ReplicaStatus)> {
        loop {
            let replicas = self.replicas_of(name, number).unwrap_or_default();
            let mut indexes = BTreeSet::new();
            for (id, replica) in &replicas {
                let status = self.node(*id).endpoint().status(replica.group).await;
                indexes.extend(status.map_or([0, 1], |status| [status.applied, status.last]));
            }
            if indexes.len() == 1 {
                return replicas;
            }
            runtime::sleep(POLL_INTERVAL).await;
        }
    }

    /// The replicas of a group on the running nodes. `None` until each running node has started the replica that the directory gives it.
    fn replicas_of(&self, name: &str, number: u32) -> Option<Vec<(NodeId, ReplicaStatus)>> {
        let mut replicas = Vec::new();
        for (id, node) in &self.nodes {
            let report = node.groups_report();
            let directory = report.directory?;
            let group = directory.names.get(name)?.groups().nth(number as usize);
            let group = group.unwrap_or_else(|| panic!("{name} has no group {number}"));
            if directory.placements.get(&group)?.replicas().any(|replica| replica.node == *id) {
                replicas.push((*id, report.replicas.into_iter().find(|replica| replica.group == group)?));
            }
        }
        Some(replicas)
    }
}
