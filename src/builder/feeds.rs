//! The builder's settings for feeds.

use lovebird_core::node::Leader;
use lovebird_core::service::Service;
use lovebird_feeds::{Feed, LiveFeeds};

use super::NodeBuilder;
use crate::StateMachine;
use crate::jobs::JobVersion;
use crate::sources::SourceFeed;

impl<S: Service> NodeBuilder<S> {
    /// Adds a [feed](crate::guide::feeds). Give all nodes the same feeds: each source group's leader runs them.
    ///
    /// Any feed but a view adds the group `lovebird.feeds` to the cluster, as soon as the programs of all nodes have one. From then on,
    /// the cluster is one with [many groups](crate::guide::groups).
    pub fn feed(mut self, feed: Feed) -> Self {
        self.settings.program.feeds.add(feed);
        self
    }

    /// Adds a [source](crate::guide::sources). Give all nodes the same sources: the leader of the first group runs them.
    /// The first source has the consequences of a feed, and also adds the group `lovebird.sources` to the cluster.
    pub fn source(mut self, source: SourceFeed) -> Self {
        self.settings.program.feeds.add_source(source);
        self
    }

    /// Runs the feeds and sources that you add to `live`, also after the node has started. They may use names that an operator
    /// creates. Call this on all nodes. It has the consequences of a source, even while `live` is empty. So it also prepares a cluster
    /// whose only feeds run in other processes, with [`feeds::run`](crate::feeds::run).
    pub fn live_feeds(mut self, live: LiveFeeds) -> Self {
        self.settings.program.feeds.add_live(live);
        self
    }

    /// Adds one version of a [job](crate::guide::jobs), with its groups and its feeds. Give all nodes the same versions, and keep each in
    /// the program until an operator has deleted it. The first job adds the group `lovebird.jobs` to the cluster.
    pub fn job<J: StateMachine>(mut self, version: JobVersion<J>) -> Self {
        self.settings.program.feeds.add_job(&version);
        let (name, count, make) = version.groups();
        self.settings.jobs.insert(name.clone(), version.job_name().to_owned());
        self.groups(name, count, make)
    }

    /// Runs the future that `work` returns on one node of the cluster, and drops it when that node's turn ends. Then another node calls
    /// `work`. A future that has ended runs again only in the next turn; after a panic, it runs again a second later.
    ///
    /// `work` gets a *fencing token*, which is larger for each turn. A node that is paused or cut off notices the end of its turn late.
    /// So **two futures can overlap**: pass the token along, and let the other system refuse a smaller token than it has seen.
    /// The restore of an unsharded cluster can lower the token, so that system must then forget the tokens that it has seen.
    ///
    /// A task that proposes commands should use [`NodeBuilder::on_leader`].
    #[doc(alias("singleton", "leader_election"))]
    pub fn on_one_node<F: Future<Output = ()> + Send + 'static>(
        mut self,
        work: impl Fn(u64) -> F + Send + Sync + 'static,
    ) -> Self {
        self.settings.program.feeds.add_work(work);
        self
    }

    /// Runs the future that `work` returns while this node leads. Drops it when the node learns that its term has ended, or that no
    /// majority answers it. The [`Leader`] lets it read the state, and propose commands that cannot take effect in a later term.
    ///
    /// The task begins once this node has applied all records of earlier terms. If the majority returns within the term, or a second
    /// after a panic, the task begins again once its commands are decided. A future that has ended runs again only in the next term,
    /// or after such an outage.
    ///
    /// A leader that is paused, or that was cut off a moment ago, may still run its task while the next one does. Only its commands
    /// are fenced, so give [`Leader::term`] to any other system that it calls.
    pub fn on_leader<F: Future<Output = ()> + Send + 'static>(
        self,
        work: impl Fn(Leader<S>) -> F + Send + Sync + 'static,
    ) -> Self {
        self.on_shard_leader(lovebird_feeds::FIRST, work)
    }

    /// Like [`NodeBuilder::on_leader`], with one task for each shard of `name` that this node leads. `G` is the type of their service.
    pub fn on_shard_leader<G: Service, F: Future<Output = ()> + Send + 'static>(
        mut self,
        name: impl Into<String>,
        work: impl Fn(Leader<G>) -> F + Send + Sync + 'static,
    ) -> Self {
        self.settings.program.feeds.add_leader_task(name.into(), move |turn| work(turn.leader()));
        self
    }
}
