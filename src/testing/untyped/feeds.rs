//! Waits for the feeds.

use futures_util::future::BoxFuture;
use lovebird_core::client::operator::Operator;
use lovebird_core::ports::runtime;
use lovebird_feeds::{FeedOperator, FeedStatus, Mode};

use super::{POLL_INTERVAL, UntypedCluster};
use crate::testing::{CLIENT, TIMEOUT};

impl UntypedCluster {
    pub(crate) fn operator(&self) -> Operator {
        Operator::over(&self.network.transport(CLIENT), self.nodes.keys().map(|id| self.address(*id)))
            .with_timeout(TIMEOUT)
    }

    pub(crate) fn feeds_delivered(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let (operator, mut feeds) = (self.operator(), Vec::new());
            // The next read may have begun before this call, so only the one after it counts.
            let idle_reads: Vec<u64> = self.sources.iter().map(|source| source.idle_reads() + 2).collect();
            let has_read_all = |feed: &FeedStatus| {
                let mut sources = self.sources.iter().zip(&idle_reads);
                sources.all(|(source, needed)| source.name() != feed.name || source.idle_reads() >= *needed)
            };
            let is_done = |feed: &FeedStatus| {
                !feed.groups.is_empty()
                    && has_read_all(feed)
                    && feed.groups.iter().all(|group| group.lag_records == Some(0))
            };
            let waiting = async {
                let mut earlier = None;
                loop {
                    feeds = FeedOperator::new(&operator)
                        .status()
                        .await
                        .unwrap_or_else(|error| panic!("no node shows the feeds: {error}"));
                    // The lag of a paused feed keeps growing.
                    feeds.retain(|feed| feed.mode == Mode::Running);
                    // The asked node may be behind, or may have read the end of a log before a link had written to it.
                    let done = feeds.iter().all(is_done).then(|| feeds.clone());
                    if done.is_some() && std::mem::replace(&mut earlier, done.clone()) == done {
                        return;
                    }
                    runtime::sleep(POLL_INTERVAL.max(3 * self.config.heartbeat)).await;
                }
            };
            if runtime::timeout(TIMEOUT, waiting).await.is_err() {
                self.time_out(&format!("the feeds have delivered everything: {feeds:#?}"));
            }
        })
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
