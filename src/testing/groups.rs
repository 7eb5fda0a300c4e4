//! Services that are split into groups.

use lovebird_core::format::identity::NodeId;
use lovebird_core::node::groups::GroupDefinition;
use lovebird_core::service::Service;
use lovebird_core::service::encoding::Values;

use super::Cluster;
use super::nodes::NodesChange;
use super::untyped::StateReader;
use crate::shards::Group;
use crate::topics::{Retention, Topic};
use crate::{Data, GroupClient};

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
        assert!(
            self.nodes.is_empty(),
            "the nodes run already: call `with_groups` before `started`, or use `add_groups`"
        );
        self.define_groups(name.into(), count, make);
        self
    }

    /// Like [`Cluster::with_groups`], for a cluster that runs. Restarts the nodes one after the other with the new program, and waits
    /// until they have created the groups. All nodes must be running.
    pub async fn add_groups<G: Service>(
        &mut self,
        name: impl Into<String>,
        count: u32,
        make: impl Fn(&Group) -> G + Send + Sync + 'static,
    ) {
        self.define_groups(name.into(), count, make);
        NodesChange(self).untyped().deploy().await;
    }

    fn define_groups<G: Service>(
        &mut self,
        name: String,
        count: u32,
        make: impl Fn(&Group) -> G + Send + Sync + 'static,
    ) {
        Values::<G>::check_types().unwrap_or_else(|reason| crate::builder::report_unfit(&reason));
        self.untyped.define_groups(GroupDefinition::new(name, count, make), StateReader::of::<G>());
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
        self.untyped.set_retention(name.into(), retention);
        self
    }

    /// Puts each group on this many nodes. By default, each node holds every group.
    #[must_use]
    pub fn with_replicas(mut self, count: u32) -> Self {
        assert!(self.nodes.is_empty(), "the nodes run already: call `with_replicas` before `started`");
        self.replicas = Some(count);
        self
    }

    /// Gives each node that starts from now on a [zone](crate::NodeBuilder::zone).
    #[must_use]
    pub fn with_zones(mut self, zone_of: impl Fn(NodeId) -> String + Send + Sync + 'static) -> Self {
        self.zone_of = Some(Box::new(zone_of));
        self
    }

    /// Lets each node that starts from now on [prefer this zone](crate::NodeBuilder::leader_zone) for the leaders. The nodes also
    /// need [zones of their own](Self::with_zones).
    #[must_use]
    pub fn with_leader_zone(mut self, zone: impl Into<String>) -> Self {
        self.config.leader_zone = Some(zone.into());
        self
    }

    /// Creates a client for the groups of `name`, whose service is `G`. The client's timeout is one minute.
    pub async fn groups<G: Service>(&self, name: &str) -> GroupClient<G> {
        self.untyped.groups(name).await.retyped()
    }

    /// Waits until all running replicas of the group `number` of `name` follow the same leader. Returns its id.
    pub async fn group_leader(&self, name: &str, number: u32) -> NodeId {
        self.untyped.group_leader(name, number).await
    }
}
