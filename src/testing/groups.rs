//! Services that are split into groups.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use lovebird_core::format::identity::NodeId;
use lovebird_core::node::groups::GroupDefinition;
use lovebird_core::ports::runtime;
use lovebird_core::service::Service;
use lovebird_core::service::encoding::Values;

use super::{CLIENT, Cluster, POLL_INTERVAL, TIMEOUT, common_state};
use crate::topics::{Retention, Topic};
use crate::{ClientOptions, Data, Group, GroupClient, ReplicaStatus, Role};

/// Compares the replicas of each group of a name.
pub(super) type Compare<S> = for<'a> fn(&'a Cluster<S>, &'a str) -> BoxFuture<'a, ()>;

impl<S: Service> Cluster<S> {
    /// Adds a service that is split into `count` groups, as [`NodeBuilder::groups`](crate::NodeBuilder::groups) does. Call this once for
    /// each name, before [`Cluster::started`]. For the primary-backup model, let `make` return a [`Primary`](crate::Primary).
    ///
    /// ```
    /// # use lovebird::{Context, StateMachine};
    /// # #[derive(Default)]
    /// # struct Counter(u64);
    /// # impl StateMachine for Counter {
    /// #     type Command = u64;
    /// #     type Reply = u64;
    /// #     type Query = ();
    /// #     type Answer = u64;
    /// #     type Snapshot = u64;
    /// #     fn apply(&mut self, _: &Context, add: u64) -> u64 { self.0 += add; self.0 }
    /// #     fn query(&self, _: &Context, _: ()) -> u64 { self.0 }
    /// #     fn snapshot(&self, _version: u32) -> u64 { self.0 }
    /// #     fn restore(&mut self, _version: u32, snapshot: u64) { self.0 = snapshot; }
    /// # }
    /// use lovebird::testing::Cluster;
    ///
    /// #[tokio::main]
    /// async fn main() {
    ///     let cluster = Cluster::new(4, |_| Counter::default());
    ///     let mut cluster = cluster.with_groups("visits", 2, |_| Counter::default()).with_replicas(3).started().await;
    ///     let visits = cluster.groups::<Counter>("visits").await;
    ///     assert_eq!(visits.group(1).propose(5).await.unwrap().reply, 5);
    ///
    ///     let leader = cluster.group_leader("visits", 1).await;
    ///     cluster.kill(leader).await;
    ///     assert_eq!(visits.group(1).propose(1).await.unwrap().reply, 6);
    ///
    ///     cluster.restart(leader).await;
    ///     cluster.assert_equal_states().await;
    /// }
    /// ```
    #[must_use]
    pub fn with_groups<G: Service>(
        mut self,
        name: impl Into<String>,
        count: u32,
        make: impl Fn(&Group) -> G + Send + Sync + 'static,
    ) -> Self {
        assert!(self.nodes.is_empty(), "the nodes run already: call `with_groups` before `started`");
        Values::<G>::check_types().unwrap_or_else(|reason| crate::builder::report_unfit(&reason));
        let name = name.into();
        self.names.push((name.clone(), |cluster, name| Box::pin(cluster.compare_groups::<G>(name))));
        let added = GroupDefinition::new(name, count, make);
        let earlier = std::mem::replace(&mut self.define, Box::new(|_| Vec::new()));
        self.define = Box::new(move |id| [earlier(id), vec![added.clone()]].concat());
        self
    }

    /// Adds a topic, as [`NodeBuilder::topic`](crate::NodeBuilder::topic) does.
    #[must_use]
    pub fn with_topic<T: Data>(self, name: impl Into<String>, count: u32, retention: Retention) -> Self {
        let name = name.into();
        self.with_groups(&name, count, |_| Topic::<T>::default()).with_retention(name, retention)
    }

    /// Gives a name that was added before a retention, as [`NodeBuilder::retention`](crate::NodeBuilder::retention) does. Nodes that run
    /// already get it at their next start.
    #[must_use]
    pub fn with_retention(mut self, name: impl Into<String>, retention: Retention) -> Self {
        let (name, earlier) = (name.into(), std::mem::replace(&mut self.define, Box::new(|_| Vec::new())));
        self.define = Box::new(move |id| {
            let mut definitions = earlier(id);
            let named = definitions.iter_mut().find(|definition| definition.name == name);
            named
                .unwrap_or_else(|| panic!("{name} has no groups: add them before `with_retention`"))
                .retention = Some(retention);
            definitions
        });
        self
    }

    /// Puts each group on this many nodes. By default, each node holds every group.
    #[must_use]
    pub fn with_replicas(mut self, count: u32) -> Self {
        assert!(self.nodes.is_empty(), "the nodes run already: call `with_replicas` before `started`");
        self.replicas = Some(count);
        self
    }

    /// Creates a client for the groups of `name`, whose service is `G`. The client's timeout is one minute.
    pub async fn groups<G: Service>(&self, name: &str) -> GroupClient<G> {
        // One address is enough, because the client learns the others from the directory.
        let known = self.nodes.keys().next().map(|id| self.address(*id));
        let options = ClientOptions { timeout: TIMEOUT, ..ClientOptions::default() };
        let client =
            GroupClient::connect(Arc::new(self.network.transport(CLIENT)), known, name, options).await;
        client.unwrap_or_else(|error| panic!("there is no client for {name}: {error}"))
    }

    /// Waits until all running replicas of the group `number` of `name` follow the same leader. Returns its id.
    pub async fn group_leader(&self, name: &str, number: u32) -> NodeId {
        assert!(!self.is_deleted(name), "{name} was deleted, so it has no leader");
        self.until("all replicas of the group follow one leader", || {
            let replicas = self.replicas_of(name, number)?;
            let (leader, _) = replicas.iter().find(|(_, replica)| replica.role == Role::Leader)?;
            replicas.iter().all(|(_, replica)| replica.leader == Some(*leader)).then_some(*leader)
        })
        .await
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

    fn is_deleted(&self, name: &str) -> bool {
        self.nodes.values().filter_map(|node| node.groups_report().directory).any(|one| one.is_deleted(name))
    }

    /// For each group of `name`, waits until all running replicas have applied the same commands, and compares their states.
    async fn compare_groups<G: Service>(&self, name: &str) {
        if self.is_deleted(name) {
            return;
        }
        let client = self.groups::<G>(name).await;
        for number in 0..client.count() {
            let holders = runtime::timeout(TIMEOUT, self.equally_far(name, number)).await;
            let holders = holders.unwrap_or_else(|_| {
                self.time_out(&format!("the replicas of {name}/{number} have applied their whole log"))
            });
            if G::IS_ON_DISK {
                let replicas = holders.iter().map(|(id, replica)| (*id, replica.group)).collect();
                self.compare_stores(&format!("{name}/{number}: "), replicas).await;
                continue;
            }
            let mut clients = Vec::new();
            for (id, _) in holders {
                let own = self.node(id).groups::<G>(name).await;
                clients.push((id, own.unwrap_or_else(|error| panic!("node {id}: {error}")).group(number)));
            }
            common_state(self, &format!("{name}/{number}: "), clients).await;
        }
    }

    /// Waits until all running replicas of a group have applied their whole log, and the logs are equally long.
    async fn equally_far(&self, name: &str, number: u32) -> Vec<(NodeId, ReplicaStatus)> {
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
