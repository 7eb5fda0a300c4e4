//! Turns the reports of the nodes into one view of the cluster.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use lovebird::feeds::FeedOperator;
use lovebird::status::{Health, Report, Role, Timings};
use lovebird::{NodeId, Operator};
use lovebird_core::format::drain::Stage;
use lovebird_core::ports::runtime::{self, Instant};
use serde::Serialize;

use super::grid::Grid;
use super::poller::{PolledNode, Poller};
use super::progress::GroupProgress;
use crate::failure::Failure;
use crate::online::groups::GroupMap;
use crate::online::{Cluster, feeds};
use crate::render;

/// Pause between two polls of the nodes.
const INTERVAL: Duration = Duration::from_millis(500);

/// Time between two maps of the groups; and the same while the cluster has only one group.
const GROUPS_INTERVAL: Duration = Duration::from_secs(1);
const NO_GROUPS_INTERVAL: Duration = Duration::from_secs(30);

/// A node waits up to a second for the figures of groups that it does not hold.
const FEEDS_TIMEOUT: Duration = Duration::from_millis(1500);

/// Timeout for the question whether a reshape has stopped the cluster.
const STAGE_TIMEOUT: Duration = Duration::from_millis(1500);

/// Number of points in a curve: five minutes.
const POINTS_MAX: usize = 600;

const EVENTS_MAX: usize = 200;

/// If several nodes report the same event within this time, it appears once.
const SAME_EVENT_MS: u64 = 5000;

pub(super) const TASK: &str = "look at the cluster";

/// Everything that the page and the terminal show. Times are milliseconds since the Unix epoch, by this machine's clock.
#[derive(Default, Serialize)]
pub(super) struct View {
    pub(super) cluster: String,
    pub(super) time_ms: u64,
    /// `healthy`, `degraded` or `unavailable`.
    pub(super) state: &'static str,
    pub(super) summary: String,
    pub(super) nodes: Vec<Lane>,
    /// `None` if the cluster has only one group, or if no node shows the groups.
    pub(super) groups: Option<Grid>,
    /// Those that have stopped come first.
    feeds: Vec<feeds::Row>,
    /// Oldest first.
    pub(super) history: VecDeque<Point>,
    /// Newest first.
    pub(super) events: Vec<Event>,
}

#[derive(Serialize)]
pub(super) struct Lane {
    pub(super) node: Option<NodeId>,
    pub(super) address: String,
    votes: bool,
    /// The role of a ready node. For other nodes, their health, `retired` or `down`.
    pub(super) state: String,
    pub(super) troubles: Vec<String>,
    /// `None` if the node is down.
    pub(super) figures: Option<Figures>,
}

#[derive(Serialize)]
pub(super) struct Figures {
    pub(super) term: u64,
    pub(super) applied: u64,
    /// Committed records that the node has not applied, in all its groups.
    pub(super) lag: u64,
    pub(super) sync_us: Option<u64>,
    pub(super) log_bytes: u64,
    pub(super) free_disk_bytes: Option<u64>,
    pub(super) queued: u64,
    pub(super) in_flight: u64,
}

#[derive(Serialize)]
pub(super) struct Point {
    time_ms: u64,
    pub(super) commands_per_second: Option<u64>,
    pub(super) mean_reply_us: Option<u64>,
    pub(super) longest_reply_us: Option<u64>,
    /// [`Lane::state`] of each node.
    states: BTreeMap<NodeId, String>,
}

#[derive(Serialize)]
pub(super) struct Event {
    pub(super) time_ms: u64,
    /// The nodes that have reported the event. Empty if this tool has noticed it.
    pub(super) nodes: BTreeSet<NodeId>,
    is_warning: bool,
    pub(super) text: String,
}

/// Keeps a [`View`] up to date.
pub(super) struct Observer<'a> {
    poller: Poller<'a>,
    pub(super) view: View,
    /// The ids of the events in each node's last report.
    seen: BTreeMap<NodeId, BTreeSet<u64>>,
    /// The time of the last round, and the commit index of the ready nodes then.
    committed: Option<(Instant, u64)>,
    /// The time for the next map of the groups.
    next_map: Instant,
    progress: GroupProgress,
}

impl<'a> Observer<'a> {
    pub(super) async fn start(cluster: &'a Cluster) -> Result<Self, Failure> {
        let (poller, view) = (Poller::new(cluster), View::default());
        let mut observer = Observer {
            poller,
            view,
            seen: BTreeMap::new(),
            committed: None,
            next_map: Instant::now(),
            progress: GroupProgress::default(),
        };
        observer.update().await;
        observer.check_access()?;
        Ok(observer)
    }

    /// Fails if the last round has brought a denial, and no report.
    pub(super) fn check_access(&self) -> Result<(), Failure> {
        self.poller.check_access(TASK)
    }

    /// Waits for the next round, and updates the view.
    pub(super) async fn next(&mut self) {
        runtime::sleep(INTERVAL).await;
        let is_down = |lane: &Lane| lane.figures.is_none();
        // The reason may be a rotation of the certificates.
        let reloaded = self.view.nodes.iter().any(is_down).then(|| self.poller.cluster.reload_certificate());
        self.update().await;
        if let Some(Err(failure)) = reloaded {
            self.view.summary += &format!(" ({failure})");
        }
    }

    async fn update_groups(&mut self) {
        if Instant::now() < self.next_map {
            return;
        }
        let addresses: Vec<String> = self.poller.reports().map(|(address, _)| address.clone()).collect();
        let map = GroupMap::of(self.poller.cluster, &addresses).await;
        self.next_map =
            Instant::now() + if matches!(map, Ok(None)) { NO_GROUPS_INTERVAL } else { GROUPS_INTERVAL };
        // The lanes show why the nodes have no answer.
        let map = map.ok().flatten();
        self.view.groups = map.as_ref().map(Grid::of);
        self.progress = map.map(|map| self.progress.after(&map, Instant::now())).unwrap_or_default();
        let Some(address) = addresses.into_iter().next() else { return self.view.feeds.clear() };
        let node = Operator::over(&self.poller.cluster.transport, [address]).with_timeout(Duration::ZERO);
        let feeds = runtime::timeout(FEEDS_TIMEOUT, FeedOperator::new(&node).glance()).await;
        self.view.feeds = feeds::rows(&feeds.ok().and_then(Result::ok).unwrap_or_default());
        self.view.feeds.sort_by_key(|row| !row.is_stopped());
    }

    /// The health of a node does not show a reshape. A trouble does, so a cluster without any needs no question.
    async fn reshape_stage(&self) -> Option<Stage> {
        let mut ready = self.poller.reports().filter(|(_, report)| report.health == Health::Ready);
        let (address, report) = ready.find(|(_, report)| !report.troubles.is_empty())?;
        let node =
            Operator::over(&self.poller.cluster.transport, [address.clone()]).with_timeout(Duration::ZERO);
        let (drain, _) = runtime::timeout(STAGE_TIMEOUT, node.drain_status()).await.ok()?.ok()?;
        Some(drain.stage_in(report.status.cluster.id))
    }

    async fn update(&mut self) {
        let (now, time_ms) = (Instant::now(), runtime::unix_time() / 1_000_000);
        self.poller.poll().await;
        self.update_groups().await;
        let stage = self.reshape_stage().await.unwrap_or(Stage::Open);
        let (view, nodes) = (&mut self.view, self.poller.nodes());
        let reports: Vec<&Report> = nodes.iter().filter_map(|node| node.report.clone().ok()).collect();
        let committed = reports.iter().map(|report| report.status.committed).max().unwrap_or(0);
        let newest = self.poller.newest.as_ref();
        let voters = newest.map(|status| status.voters()).unwrap_or_default();
        (view.time_ms, view.cluster) =
            (time_ms, newest.map(|status| status.cluster.name.clone()).unwrap_or_default());
        view.set_lanes(nodes.iter().map(|node| lane(node, &voters, committed, &self.progress)).collect());
        view.summarize(&reports, &voters);
        view.show_reshape(stage);
        for report in &reports {
            let ids = report.events.iter().map(|event| event.id).collect();
            let seen = self.seen.insert(report.status.id, ids).unwrap_or_default();
            for event in report.events.iter().filter(|event| !seen.contains(&event.id)) {
                let (time_ms, nodes) = (time_ms.saturating_sub(event.age_ms), [report.status.id].into());
                view.add(Event { time_ms, nodes, is_warning: event.is_warning, text: event.text.clone() });
            }
        }
        // A node that replays its log must not look like a burst of commands.
        let is_serving = reports.iter().any(|report| report.health == Health::Ready);
        let before = std::mem::replace(&mut self.committed, is_serving.then_some((now, committed)));
        let rate = |(at, before): (Instant, u64)| {
            (committed.saturating_sub(before) as f64 / at.until(now).as_secs_f64()).round() as u64
        };
        let reply =
            reports.iter().fold(Timings::default(), |all, report| all.merge(report.measurements.reply));
        if view.history.len() == POINTS_MAX {
            view.history.pop_front();
        }
        view.history.push_back(Point {
            time_ms,
            commands_per_second: before.map(|before| rate(before) + self.progress.rate),
            mean_reply_us: reply.mean_us(),
            longest_reply_us: (reply.count > 0).then_some(reply.longest_us),
            states: view.nodes.iter().filter_map(|lane| Some((lane.node?, lane.state.clone()))).collect(),
        });
    }
}

impl View {
    /// Replaces the lanes. Adds an event for each node that has gone down or come back.
    fn set_lanes(&mut self, lanes: Vec<Lane>) {
        for lane in &lanes {
            let is_down = lane.figures.is_none();
            let was_down =
                self.nodes.iter().any(|before| before.node == lane.node && before.figures.is_none());
            if let Some(node) = lane.node
                && is_down != was_down
            {
                let text =
                    format!("node {node} {}", if is_down { "does not answer" } else { "answers again" });
                self.add(Event { time_ms: self.time_ms, nodes: BTreeSet::new(), is_warning: is_down, text });
            }
        }
        self.nodes = lanes;
    }

    fn summarize(&mut self, reports: &[&Report], voters: &BTreeSet<NodeId>) {
        let has_leader = |report: &&&Report| matches!(report.health, Health::Ready | Health::CatchingUp);
        let latest = reports
            .iter()
            .filter(has_leader)
            .map(|report| &report.status)
            .max_by_key(|status| (status.term, status.role == Role::Leader));
        let is_ready =
            |report: &&&Report| report.health == Health::Ready && voters.contains(&report.status.id);
        let ready = reports.iter().filter(is_ready).count();
        let count = format!("Ready: {ready} of {}.", render::count(voters.len() as u64, "voter"));
        (self.state, self.summary) = match latest.and_then(|status| Some((status.leader?, status.term))) {
            None if reports.is_empty() => ("unavailable", "No node answers.".to_owned()),
            None => ("unavailable", "The cluster has no leader.".to_owned()),
            Some((leader, term)) => {
                let is_healthy = ready == voters.len()
                    && self.nodes.iter().all(|lane| lane.troubles.is_empty())
                    && self.groups.as_ref().is_none_or(|grid| grid.overview.troubled.is_empty());
                (
                    if is_healthy { "healthy" } else { "degraded" },
                    format!("Node {leader} leads in term {term}. {count}"),
                )
            }
        };
    }

    fn show_reshape(&mut self, stage: Stage) {
        let summary = match stage {
            Stage::Open => return,
            Stage::Draining | Stage::Frozen => "A reshape has stopped it, so it takes no commands.",
            Stage::Retired => {
                for lane in self.nodes.iter_mut().filter(|lane| lane.figures.is_some()) {
                    lane.state = "retired".to_owned();
                }
                "A reshape has replaced it."
            }
        };
        self.state = "unavailable";
        self.summary = summary.to_owned();
    }

    fn add(&mut self, event: Event) {
        let is_same = |other: &&mut Event| {
            other.text == event.text
                && other.time_ms.abs_diff(event.time_ms) < SAME_EVENT_MS
                && !event.nodes.is_subset(&other.nodes)
        };
        match self.events.iter_mut().find(is_same) {
            Some(same) => same.nodes.extend(event.nodes),
            None => {
                let position = self.events.partition_point(|other| other.time_ms > event.time_ms);
                self.events.insert(position, event);
                self.events.truncate(EVENTS_MAX);
            }
        }
    }
}

fn lane(node: &PolledNode<'_>, voters: &BTreeSet<NodeId>, committed: u64, groups: &GroupProgress) -> Lane {
    let (state, troubles) = match &node.report {
        Ok(Report { health: Health::Ready, status, troubles, .. }) => {
            (status.role.to_string(), troubles.clone())
        }
        Ok(Report { health, troubles, .. }) => (health.to_string(), troubles.clone()),
        Err(reason) => ("down".to_owned(), vec![reason.clone()]),
    };
    let figures = node.report.as_ref().ok().map(|Report { status, measurements, .. }| Figures {
        term: status.term,
        applied: status.applied,
        lag: committed.saturating_sub(status.applied) + groups.lags.get(&status.id).unwrap_or(&0),
        // If the disk hangs, no sync has ended.
        sync_us: measurements.sync.mean_us().or(Some(measurements.sync.longest_us).filter(|us| *us > 0)),
        log_bytes: measurements.log_bytes,
        free_disk_bytes: measurements.free_disk_bytes,
        queued: measurements.queued_commands,
        in_flight: measurements.in_flight_commands,
    });
    let votes = node.id.is_some_and(|id| voters.contains(&id));
    Lane { node: node.id, address: node.address.to_owned(), votes, state, troubles, figures }
}
