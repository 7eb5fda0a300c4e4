//! A test cluster's feeds.

use std::sync::Arc;

use lovebird_core::client::operator::Operator;
use lovebird_core::format::identity::NodeId;
use lovebird_core::ports::runtime;
use lovebird_core::service::Service;
use lovebird_feeds::runner::Plan;
use lovebird_feeds::{Feed, FeedOperator, FeedStatus, Mode};

use super::{CLIENT, Cluster, POLL_INTERVAL, TIMEOUT};

/// Adds something to the feeds of a node that starts.
pub(super) type Declare = Arc<dyn Fn(NodeId, &mut Plan) + Send + Sync>;

impl<S: Service> Cluster<S> {
    /// Like [`NodeBuilder::feed`](crate::NodeBuilder::feed). Each node calls `make` at each of its starts. A call on a running cluster
    /// affects the nodes that start later.
    #[must_use]
    pub fn with_feed(self, make: impl Fn(NodeId) -> Feed + Send + Sync + 'static) -> Self {
        self.with_plan(move |id, plan| plan.add(make(id)))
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

    #[doc(hidden)]
    #[must_use]
    pub fn with_plan(mut self, declare: impl Fn(NodeId, &mut Plan) + Send + Sync + 'static) -> Self {
        self.feeds.push(Arc::new(declare));
        self
    }

    /// Returns an operator for the nodes that run now, for example for a [`FeedOperator`].
    pub fn operator(&self) -> Operator {
        Operator::over(&self.network.transport(CLIENT), self.nodes.keys().map(|id| self.address(*id)))
            .with_timeout(TIMEOUT)
    }

    /// Waits until all running feeds have delivered everything, also through chains of links. Call it when no commands are in progress.
    /// For a view, use [`View::wait`](crate::feeds::View::wait).
    ///
    /// # Panics
    /// After a minute. The text has the status of the feeds.
    pub async fn feeds_delivered(&self) {
        let (operator, mut feeds) = (self.operator(), Vec::new());
        let is_done = |feed: &FeedStatus| {
            feed.mode != Mode::Running
                || (!feed.groups.is_empty() && feed.groups.iter().all(|group| group.lag_records == Some(0)))
        };
        let waiting = async {
            let mut earlier = None;
            loop {
                feeds = FeedOperator::new(&operator)
                    .status()
                    .await
                    .unwrap_or_else(|error| panic!("no node shows the feeds: {error}"));
                // The asked node may be behind, or may have read the end of a log before a link had written to it.
                let done = feeds.iter().all(is_done).then(|| feeds.clone());
                if done.is_some() && std::mem::replace(&mut earlier, done.clone()) == done {
                    return;
                }
                runtime::sleep(POLL_INTERVAL.max(3 * self.options.heartbeat)).await;
            }
        };
        if runtime::timeout(TIMEOUT, waiting).await.is_err() {
            self.time_out(&format!("the feeds have delivered everything: {feeds:#?}"));
        }
    }

    pub(super) fn plan(&self, id: NodeId) -> Plan {
        let mut plan = Plan::default();
        self.feeds.iter().for_each(|declare| declare(id, &mut plan));
        plan
    }

    /// Waits until each feed has begun in all its groups. So a feed that starts *now* gets all commands of the test.
    pub(super) async fn wait_for_feeds(&self) {
        if self.feeds.is_empty() {
            return;
        }
        let has_begun = |feed: &FeedStatus| {
            !feed.groups.is_empty() && feed.groups.iter().all(|group| group.node.is_some())
        };
        let operator = self.operator();
        let waiting = async {
            while !FeedOperator::new(&operator).status().await.is_ok_and(|feeds| feeds.iter().all(has_begun))
            {
                runtime::sleep(10 * POLL_INTERVAL).await;
            }
        };
        runtime::timeout(TIMEOUT, waiting).await.unwrap_or_else(|_| self.time_out("the feeds have begun"));
    }
}
