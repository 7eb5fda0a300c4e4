//! Waits for conditions in the first group, and explains a timeout.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use lovebird_core::collections::SmallMap;
use lovebird_core::format::identity::NodeId;
use lovebird_core::node::Node;
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::Role;

use super::{POLL_INTERVAL, UntypedCluster};
use crate::testing::TIMEOUT;

/// A start waits at most this long until its cluster is formed.
const FORMING_TIME_MAX: Duration = Duration::from_secs(10);

/// `advance_time` stops at this many deadlines, and then at most that many times.
const EXACT_STEPS: u64 = 100;
const COARSE_STEPS: u64 = 100;

impl UntypedCluster {
    /// Waits until the new cluster is formed, has its groups, and runs its feeds.
    pub(crate) fn wait_until_ready(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.wait_until_formed().await;
            self.wait_for_groups().await;
            self.wait_for_feeds().await;
        })
    }

    /// Forming a cluster and enabling its timers need every node. After that, a majority is enough.
    async fn wait_until_formed(&self) {
        let statuses = || self.nodes.values().map(Node::status);
        let formed = self.until("the nodes have formed the cluster", || {
            let is_committed = statuses().any(|status| status.versions.allow_wakes());
            statuses().all(|status| is_committed && status.version.is_some()).then_some(())
        });
        // A test may prevent this on purpose, with a cut link or a blocked service.
        let _ = runtime::timeout(FORMING_TIME_MAX, formed).await;
    }

    pub(crate) fn leader(&self) -> BoxFuture<'_, NodeId> {
        Box::pin(async move {
            self.check_clock();
            self.until("all nodes follow one leader", || {
                // A heartbeat can overtake the first membership. Nodes without a membership cannot elect a successor.
                let mut leaders =
                    self.nodes.values().map(Node::status).map(|status| status.version.and(status.leader));
                let first = leaders.next()??;
                (self.nodes.contains_key(&first) && leaders.all(|leader| leader == Some(first)))
                    .then_some(first)
            })
            .await
        })
    }

    /// Waits until one of these nodes leads.
    pub fn leader_among<'a>(&'a self, ids: &'a [NodeId]) -> BoxFuture<'a, NodeId> {
        Box::pin(async move {
            self.until("a node leads", || {
                ids.iter().copied().find(|id| self.node(*id).status().role == Role::Leader)
            })
            .await
        })
    }

    pub(crate) fn make_leader(&self, id: NodeId) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            // On a busy machine, the hand-over may need several attempts.
            let handed_over = async {
                loop {
                    let leader = self.leader().await;
                    // With a preferred zone, even a node that leads already must learn that it is the chosen one.
                    if leader == id
                        && (self.config.leader_zone.is_none()
                            || self.node(id).hand_over(Some(id)).await.is_ok())
                    {
                        return;
                    }
                    if self.node(leader).hand_over(Some(id)).await.is_err() {
                        runtime::sleep(POLL_INTERVAL).await;
                    }
                }
            };
            let done = runtime::timeout(TIMEOUT, handed_over).await;
            done.unwrap_or_else(|_| panic!("node {id} does not become the leader"));
        })
    }

    pub(crate) fn advance_time(&self, by: Duration) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let nodes = || self.nodes.values();
            let latest = || nodes().filter_map(|node| node.status().clock?.log_time_ns).max();
            let before = self.until("a node knows log time", latest).await;
            let end = before.saturating_add(u64::try_from(by.as_nanos()).unwrap_or(u64::MAX));
            let next_wake = || {
                // For each group, the replica that has applied the most comes last, and so stays in the map.
                let mut wakes: Vec<_> = nodes().flat_map(Node::next_wakes_ns).collect();
                wakes.sort_unstable();
                let newest: SmallMap<_, _> =
                    wakes.into_iter().map(|(group, _, wake)| (group, wake)).collect();
                newest.values().flatten().copied().min()
            };
            // Time stops at each deadline, because a late wake looks like an outage. The last steps share the rest equally.
            let mut now = before;
            for steps_left in (1..=EXACT_STEPS + COARSE_STEPS).rev() {
                let least = if steps_left <= COARSE_STEPS { now + (end - now) / steps_left } else { now };
                now = next_wake().map_or(end, |wake| wake.clamp(least, end));
                self.advanced_time_ns.store(now, Ordering::Relaxed);
                nodes().for_each(|node| node.advance_log_time(now));
                let is_handled = || next_wake().is_none_or(|wake| wake > now).then_some(());
                self.until("the timers that are due have been handled", is_handled).await;
                if now == end {
                    break;
                }
            }
        })
    }

    /// Waits until `index` is the last applied log index on all running nodes.
    pub fn applied(&self, index: u64) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.until("all nodes have applied the same", || {
                self.nodes.values().all(|node| node.status().applied == index).then_some(())
            })
            .await;
        })
    }

    /// Waits until `condition` returns `Some`, and returns the value.
    pub(super) async fn until<T>(&self, what: &str, mut condition: impl FnMut() -> Option<T>) -> T {
        let waiting = async {
            loop {
                if let Some(found) = condition() {
                    return found;
                }
                runtime::sleep(POLL_INTERVAL).await;
            }
        };
        runtime::timeout(TIMEOUT, waiting).await.unwrap_or_else(|_| self.time_out(what))
    }

    /// Panics after a timeout, and names its likely causes.
    pub(super) fn time_out(&self, what: &str) -> ! {
        let mut message = format!("timed out, waiting until {what}");
        if !self.has_started {
            message += "; no node was started: call `started`";
        }
        for (id, node) in &self.nodes {
            if let Some(reason) = node.stopped().now_or_never() {
                message += &format!("; node {id} has stopped: {reason}");
                continue;
            }
            for replica in node.groups_report().replicas {
                if let Some(reason) = replica.activity.why_not_running() {
                    message += &format!("; group {} has stopped on node {id}: {reason}", replica.group);
                }
            }
        }
        panic!("{message}")
    }
}
