//! The operator of a run's feeds. During the faults, it pauses and resumes them, and must never see a lost one. At the end, it waits until
//! they have delivered everything.

use std::sync::Arc;
use std::time::Duration;

use lovebird_core::client::ClientOptions;
use lovebird_core::client::operator::Operator;
use lovebird_core::ports::runtime::{self, Instant};
use lovebird_feeds::{FeedOperator, FeedStatus, GroupProgress, Kind, Mode};
use lovebird_transport::{MemoryNetwork, MemoryTransport};
use madsim::runtime::{Handle, NodeHandle};

use super::liveness_probe::ADDRESS;
use crate::check::{Checker, Invariant};
use crate::cluster::{Cluster, OPERATOR, address};
use crate::feeds::standard::FOREIGN;
use crate::feeds::{Declared, Setup};
use crate::plan::{Plan, Rng};

/// Time limit for the feeds to reach the end of the logs. A pump may first pause for 10 s.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(40);

const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// In this time, a commit reaches all replicas of a healthy cluster.
const LOOK_INTERVAL: Duration = Duration::from_millis(300);

pub(super) struct FeedProbe {
    cluster: Arc<Cluster>,
    feeds: Declared,
    watch: Watch,
    /// The machine of the tasks that end when the faults are healed.
    host: NodeHandle,
}

/// The part that the operator's task shares.
#[derive(Clone)]
struct Watch {
    network: MemoryNetwork,
    checker: Checker,
    setup: Setup,
    /// The feed that must be lost.
    doomed: Option<&'static str>,
}

impl FeedProbe {
    pub(super) fn start(plan: &Plan, cluster: Arc<Cluster>, checker: Checker, feeds: Declared) -> Self {
        let doomed = feeds.standard.as_ref().map(|_| FOREIGN);
        let watch = Watch { network: cluster.network(), checker, setup: feeds.setup.clone(), doomed };
        let (host, mut rng) =
            (Handle::current().create_node().name("feeds").build(), Rng::new(plan.seed, 17));
        // In some runs, a process that is no node runs the same feeds. So each of them has two pumps all the time.
        if let Some(standard) = feeds.standard.as_ref().filter(|_| rng.once_in(4)) {
            let (transport, addresses) = (Arc::new(watch.transport()), addresses(&cluster.ids()));
            host.spawn(standard.portable.clone().run_outside(transport, addresses, ClientOptions::default()));
        }
        host.spawn(watch.clone().operate(cluster.ids(), rng));
        FeedProbe { cluster, feeds, watch, host }
    }

    pub(super) fn heal(&self) {
        Handle::current().kill(self.host.id());
        self.feeds.setup.outside.heal();
    }

    /// Waits until all feeds, and the views of `members`, have reached the ends of their logs. Returns `false` after a violation.
    pub(super) async fn wait_for_delivery(&self, members: &[u64]) -> bool {
        if self.cluster.statuses_of(0).iter().any(|status| status.hold.is_some()) {
            // A hold may keep back the version of the library that links need.
            self.cluster.release_hold().await;
        }
        self.cluster.release_inherited_holds().await;
        self.watch.wait_for_delivery(members).await
    }

    /// Compares the destinations with the final states of the sources.
    pub(super) async fn check_destinations(&self, members: &[u64]) {
        if !self.wait_for_delivery(members).await || !self.watch.fetch_targets(members).await {
            return;
        }
        self.feeds.standard.iter().for_each(|standard| standard.check_complete(members));
        for message in (self.feeds.check)() {
            self.watch.checker.violation(
                Invariant::Workload,
                format!("after the feeds have delivered everything: {message}"),
            );
        }
    }
}

impl Watch {
    /// The transport of a client. An operator's certificate does not allow it to read a log.
    fn transport(&self) -> MemoryTransport {
        self.network.transport(&address(ADDRESS))
    }

    fn operator(&self, node: u64) -> Operator {
        Operator::over(&self.network.transport(&address(OPERATOR)), [address(node)])
            .with_timeout(CALL_TIMEOUT)
    }

    async fn operate(self, nodes: Vec<u64>, mut rng: Rng) {
        loop {
            runtime::sleep(Duration::from_millis(rng.below(1000))).await;
            let node = *rng.one_of(&nodes);
            let operator = self.operator(node);
            let operator = FeedOperator::new(&operator);
            let feeds = operator.status().await.unwrap_or_default();
            // A view that is lost may begin again by itself.
            for feed in
                feeds.iter().filter(|feed| feed.kind != Kind::View && Some(&*feed.name) != self.doomed)
            {
                if let Some(lost) = feed.groups.iter().find(|group| group.is_lost) {
                    let message = format!("node {node} says that the feed {} is lost.\n{lost:?}", feed.name);
                    self.checker.violation(Invariant::Subscription, message);
                }
                // Orders may fail.
                match feed.mode {
                    Mode::Paused if rng.once_in(3) => drop(operator.resume(&feed.name).await),
                    Mode::Running if rng.once_in(20) => {
                        self.checker.on_fault("pause a feed", Vec::new(), || feed.name.clone());
                        drop(operator.pause(&feed.name).await);
                    }
                    _ => {}
                }
            }
        }
    }

    async fn wait_for_delivery(&self, members: &[u64]) -> bool {
        let (deadline, mut earlier) = (Instant::now() + DELIVERY_TIMEOUT, None);
        // After a violation, the wait would often fail for the same reason.
        while self.checker.stats().violations.is_empty() {
            match self.look(members).await {
                // One look is not enough: a node may be behind, or a link may just have written to the source of another feed.
                Ok(feeds) if earlier.as_ref() == Some(&feeds) => return true,
                looked if Instant::now() >= deadline => {
                    let missing = looked.err().unwrap_or_else(|| "the feeds still move".to_owned());
                    self.checker.violation(
                        Invariant::Liveness,
                        format!("{DELIVERY_TIMEOUT:?} after the last command, {missing}"),
                    );
                }
                looked => earlier = looked.ok(),
            }
            runtime::sleep(LOOK_INTERVAL).await;
        }
        false
    }

    /// Returns what the members say, if no feed has anything left to do. Gives the orders that are needed for that.
    async fn look(&self, members: &[u64]) -> Result<Vec<FeedStatus>, String> {
        let is_done = |group: &GroupProgress| group.lag_records == Some(0) && !group.is_lost;
        let mut all = Vec::new();
        for node in members {
            let operator = self.operator(*node);
            let operator = FeedOperator::new(&operator);
            let feeds =
                operator.status().await.map_err(|error| format!("node {node} shows no feeds: {error}"))?;
            for feed in feeds.into_iter().filter(|feed| feed.mode != Mode::Removed) {
                // If an order fails, the next look gives it again.
                if feed.mode == Mode::Paused {
                    drop(operator.resume(&feed.name).await);
                } else if Some(&*feed.name) == self.doomed && feed.groups.iter().all(|group| group.is_lost) {
                    drop(operator.remove(&feed.name).await);
                } else if !feed.groups.is_empty() && feed.groups.iter().all(is_done) {
                    all.push(feed);
                    continue;
                }
                return Err(format!("node {node} shows a feed that is behind.\n{feed:?}"));
            }
        }
        Ok(all)
    }

    async fn fetch_targets(&self, members: &[u64]) -> bool {
        for (definition, fetch) in &self.setup.targets {
            let fetching = fetch(Arc::new(self.transport()), addresses(members));
            if runtime::timeout(CALL_TIMEOUT, fetching).await.ok().flatten().is_none() {
                self.checker.violation(
                    Invariant::Liveness,
                    format!("no node sends the states of {}", definition.name),
                );
                return false;
            }
        }
        true
    }
}

fn addresses(nodes: &[u64]) -> Vec<String> {
    nodes.iter().copied().map(address).collect()
}
