//! A test cluster's feeds.

use std::sync::Arc;

use lovebird_core::client::operator::Operator;
use lovebird_core::format::identity::NodeId;
use lovebird_core::node::Leader;
use lovebird_core::service::Service;
use lovebird_feeds::runner::Plan;
use lovebird_feeds::sources::SourceFeed;
use lovebird_feeds::{Feed, LiveFeeds};

use super::Cluster;

impl<S: Service> Cluster<S> {
    /// Like [`NodeBuilder::feed`](crate::NodeBuilder::feed). Each node calls `make` at each of its starts. A call on a running cluster
    /// affects the nodes that start later.
    #[must_use]
    pub fn with_feed(self, make: impl Fn(NodeId) -> Feed + Send + Sync + 'static) -> Self {
        self.with_plan(move |id, plan| plan.add(make(id)))
    }

    /// Like [`NodeBuilder::source`](crate::NodeBuilder::source). [`Cluster::feeds_delivered`] waits until its connector
    /// has nothing more to read.
    #[must_use]
    pub fn with_source(mut self, source: SourceFeed) -> Self {
        self.untyped.sources.push(source.clone());
        self.with_plan(move |_, plan| plan.add_source(source.clone()))
    }

    /// Like [`NodeBuilder::live_feeds`](crate::NodeBuilder::live_feeds). All nodes share `live`, also across their restarts.
    #[must_use]
    pub fn with_live_feeds(self, live: LiveFeeds) -> Self {
        self.with_plan(move |_, plan| plan.add_live(live.clone()))
    }

    /// Like [`NodeBuilder::on_one_node`](crate::NodeBuilder::on_one_node). `work` gets the node's id and the fencing token.
    #[must_use]
    pub fn with_work_on_one_node<F: Future<Output = ()> + Send + 'static>(
        self,
        work: impl Fn(NodeId, u64) -> F + Send + Sync + 'static,
    ) -> Self {
        let work = Arc::new(work);
        self.with_plan(move |id, plan| {
            let work = work.clone();
            plan.add_work(move |token| work(id, token));
        })
    }

    /// Like [`NodeBuilder::on_leader`](crate::NodeBuilder::on_leader). `work` also gets the node's id.
    #[must_use]
    pub fn with_leader_task<F: Future<Output = ()> + Send + 'static>(
        self,
        work: impl Fn(NodeId, Leader<S>) -> F + Send + Sync + 'static,
    ) -> Self {
        self.with_shard_leader_task(lovebird_feeds::FIRST, work)
    }

    /// Like [`NodeBuilder::on_shard_leader`](crate::NodeBuilder::on_shard_leader). `work` also gets the node's id.
    #[must_use]
    pub fn with_shard_leader_task<G: Service, F: Future<Output = ()> + Send + 'static>(
        self,
        name: impl Into<String>,
        work: impl Fn(NodeId, Leader<G>) -> F + Send + Sync + 'static,
    ) -> Self {
        let name = name.into();
        let work = Arc::new(work);
        self.with_plan(move |id, plan| {
            let work = work.clone();
            plan.add_leader_task(name.clone(), move |turn| work(id, turn.leader()));
        })
    }

    #[doc(hidden)]
    #[must_use]
    pub fn with_plan(mut self, declare: impl Fn(NodeId, &mut Plan) + Send + Sync + 'static) -> Self {
        self.feeds.push(Arc::new(declare));
        self
    }

    /// Returns an operator for the nodes that run now, for example for a [`FeedOperator`](crate::feeds::FeedOperator).
    pub fn operator(&self) -> Operator {
        self.untyped.operator()
    }

    /// Waits until all running feeds have delivered everything, also through chains of links. Call it when no commands are in progress.
    /// For a view, use [`View::wait`](crate::feeds::View::wait).
    ///
    /// # Panics
    /// After a minute. The text has the status of the feeds.
    pub async fn feeds_delivered(&self) {
        self.untyped.feeds_delivered().await;
    }
}
