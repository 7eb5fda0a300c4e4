//! Looks at all replicas of a node regularly: for the duties of their leaders, the limits, the node's health, and the metrics.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Groups;
use super::hosted::Hosted;
use super::leading::keep_state_limit;
use super::replicas::STARTING;
use crate::format::directory::{DIRECTORY_GROUP, Directory, is_on_disk};
use crate::format::identity::{GroupId, RaftId};
use crate::monitoring::metrics;
use crate::node::handler::Handler;
use crate::ports::runtime::{self, Instant, lock};
use crate::ports::transport::{GroupsReport, GroupsRequest, ReplicaActivity, ReplicaStatus, Role};
use crate::raft::OnDemand;
use crate::service::panics::contain;

/// Shortest time between two surveys.
const PAUSE: Duration = Duration::from_millis(20);

/// Time between two updates of the metrics.
const METRICS_INTERVAL: Duration = Duration::from_secs(1);

/// Only this many groups have metrics of their own. All groups count in the metrics of their name.
const GROUPS_WITH_METRICS: GroupId = 128;

/// A replica has caught up if it lacks at most this many entries. Under load, some are always in flight.
const LAG_MAX: u64 = 16;

impl Groups {
    /// Runs until the node stops.
    pub(super) async fn survey(self: Arc<Self>) {
        let (mut is_ready_for_good, mut next_metrics) = (false, Instant::now());
        loop {
            let (changes, leaderships) = (self.local.changes.count(), self.parts.leaderships.count());
            let replicas = self.all();
            let declining = replicas
                .iter()
                .filter(|hosted| hosted.handler.consensus.on_demand().is_some_and(OnDemand::declines));
            *lock(&self.declined) = declining.map(|hosted| hosted.handler.group).collect();
            if let Some(directory) = self.directory() {
                replicas
                    .iter()
                    .filter(|hosted| hosted.leads())
                    .for_each(|hosted| self.tend(hosted, &directory));
                self.keep_limits(&replicas, &directory);
                is_ready_for_good = is_ready_for_good || self.has_caught_up(&replicas, &directory);
                if next_metrics <= Instant::now() {
                    next_metrics = Instant::now() + METRICS_INTERVAL;
                    if let Err(panic) = contain(|| self.set_gauges(&directory)) {
                        crate::throttled!(error, %panic, "cannot update the metrics of the groups");
                    }
                }
            }
            // In a rolling restart that adds the first groups, no directory can exist before the last node has the new program.
            self.first()
                .groups_are_ready
                .store(is_ready_for_good || self.knows_of_no_directory(), Ordering::Relaxed);
            tokio::select! {
                biased;
                () = self.local.changes.after(changes) => {}
                () = self.parts.leaderships.after(leaderships) => {}
                () = runtime::sleep(self.parts.options.election / if is_ready_for_good { 1 } else { 5 }) => {}
            }
            runtime::sleep(PAUSE).await;
        }
    }

    /// Whether this node or any other running node has a replica of the directory with an entry. A node that is down does not count. It
    /// may have founded the directory and lost its disk at once. The cluster must then be able to remove it without a directory.
    pub(super) fn has_directory_anywhere(&self) -> bool {
        let has_one = |disk: &_| self.parts.liveness.is_node_up(*disk) && self.had_directory(*disk);
        self.directory_replica.handler.formation.is_formed()
            || self.first().consensus.membership().members.keys().any(has_one)
    }

    /// Whether the last pulse of a node showed a directory.
    fn had_directory(&self, disk: RaftId) -> bool {
        self.parts.liveness.with_pulse(disk, |pulse| pulse.has_directory) == Some(true)
    }

    /// Whether the cluster has no directory yet. A node with a new disk must not conclude that from silence: it would report ready without
    /// its groups, and an operator would replace the next disk. So it needs an attempt with each member, and answers from a majority.
    fn knows_of_no_directory(&self) -> bool {
        let (own, membership) = (self.disk(), self.first().consensus.membership());
        let has_answered = |disk: RaftId| match disk.node == own.node {
            true => Some(disk == own),
            false => self
                .parts
                .liveness
                .with_pulse(disk, |_| true)
                .or_else(|| lock(&self.silent).get(&disk).copied()),
        };
        membership.members.contains_key(&own)
            && membership.members.keys().all(|disk| has_answered(*disk).is_some())
            && membership.is_majority(|disk| has_answered(disk) == Some(true))
            && !self.directory_replica.handler.formation.is_formed()
            && !membership.members.keys().any(|disk| self.had_directory(*disk))
    }

    /// Gives each name its share of its rates, and closes the doors of groups that are too large.
    fn keep_limits(&self, replicas: &[Arc<Hosted>], directory: &Directory) {
        for (text, name) in &directory.names {
            let from = replicas.partition_point(|hosted| hosted.handler.group < name.first);
            let of_name =
                replicas[from..].iter().take_while(|hosted| name.groups().contains(&hosted.handler.group));
            let led = of_name
                .inspect(|hosted| keep_state_limit(hosted, name))
                .filter(|hosted| hosted.leads())
                .count();
            if let Some(quota) = self.replicas.quota(text) {
                quota.set(name.limits, led.max(1) as f64 / f64::from(name.count));
            }
        }
    }

    /// Whether all groups of this node have started and have caught up. After a lost disk, they must also have their new replicas. Until
    /// then, a rolling restart must not stop the next node.
    fn has_caught_up(&self, replicas: &[Arc<Hosted>], directory: &Directory) -> bool {
        let disk = self.disk();
        let is_on_lost_disk = |id: RaftId| id.node == disk.node && !is_on_disk(id, disk);
        let unopened = self.replicas.unopened();
        directory.nodes.get(&disk.node).is_some_and(|node| node.disk == disk)
            && directory.index >= self.parts.metadata.get().directory_index
            && !directory.placements.values().any(|placement| placement.replicas().any(is_on_lost_disk))
            && unopened.iter().all(|(_, failure)| failure.is_some())
            && self
                .parts
                .not_running
                .list()
                .into_iter()
                .all(|group| self.has_stopped_elsewhere(directory, group))
            && replicas.len() + unopened.len() > self.parts.metadata.get().replicas.len()
            && replicas.iter().all(|hosted| is_up_to_date(&hosted.handler))
    }

    /// Whether a group has stopped on so many other voters that it has no majority. Otherwise this node's build or disk is the likely
    /// cause, and a rolling restart must not go on.
    fn has_stopped_elsewhere(&self, directory: &Directory, group: GroupId) -> bool {
        let voters = directory.placements.get(&group).into_iter().flat_map(|placement| &placement.voters);
        let others: Vec<&RaftId> = voters.filter(|voter| voter.node != self.disk().node).collect();
        let running = others.iter().filter(|voter| self.parts.liveness.is_up(***voter, group)).count();
        running < others.len() && 2 * running <= others.len() + 1
    }

    /// This node's view of the groups.
    pub(in crate::node) fn report(&self, request: GroupsRequest) -> GroupsReport {
        let directory = self.directory().filter(|directory| directory.index > request.newer_than);
        GroupsReport {
            node: self.disk().node,
            machines: self.definitions.keys().cloned().collect(),
            directory: directory.map(Arc::unwrap_or_clone),
            replicas: if request.with_replicas {
                self.statuses().into_values().collect()
            } else {
                Vec::new()
            },
        }
    }

    fn statuses(&self) -> BTreeMap<GroupId, ReplicaStatus> {
        let unopened = self.replicas.unopened().into_iter().map(|(group, failure)| {
            let activity = ReplicaActivity::Stopped(failure.unwrap_or_else(|| STARTING.to_owned()));
            ReplicaStatus { group, role: Role::Follower, term: 0, leader: None, applied: 0, activity }
        });
        let statuses = self.all().into_iter().map(|hosted| status(&hosted.handler)).chain(unopened);
        statuses.map(|status| (status.group, status)).collect()
    }

    fn set_gauges(&self, directory: &Directory) {
        let statuses = self.statuses();
        for (text, name) in &directory.names {
            let labels = self.first().replica.telemetry().labels.and("name", text);
            let count = |is: &dyn Fn(&ReplicaStatus) -> bool| {
                statuses.range(name.groups()).filter(|(_, status)| is(status)).count() as f64
            };
            for wanted in ["leader", "follower", "no_leader", "stopped"] {
                labels
                    .and("state", wanted)
                    .gauge(metrics::GROUPS)
                    .set(count(&|status| state(status) == wanted));
            }
            labels
                .gauge(metrics::GROUPS_AWAKE)
                .set(count(&|status| status.activity == ReplicaActivity::Awake));
            let moving =
                directory.placements.range(name.groups()).filter(|(_, placement)| !placement.is_settled);
            labels.gauge(metrics::GROUPS_MOVING).set(moving.count() as f64);
            for group in name.groups().take_while(|group| *group <= DIRECTORY_GROUP + GROUPS_WITH_METRICS) {
                let (labels, status) = (labels.and("group", group - name.first), statuses.get(&group));
                labels
                    .gauge(metrics::GROUP_APPLIED_INDEX)
                    .set(status.map_or(0, |status| status.applied) as f64);
                labels
                    .gauge(metrics::GROUP_LEADER)
                    .set(status.and_then(|status| status.leader).unwrap_or(0) as f64);
            }
        }
    }
}

/// Whether a replica holds nearly all of its leader's log. A replica cannot do better if it has stopped, if no leader has added it yet, or
/// if its group lacks a majority.
fn is_up_to_date(handler: &Handler) -> bool {
    let Handler { consensus, leader_contact, replica, peers, formation, group, .. } = handler;
    let leadership = consensus.leadership();
    let applied = replica.position().last.map_or(0, |last| last.raft_index);
    let target = leader_contact.target(leadership.term, Duration::MAX);
    match formation.is_formed() {
        _ if handler.stop.get().is_some() || leadership.role == Role::Leader => true,
        false => *group != DIRECTORY_GROUP,
        true => {
            target.is_some_and(|target| applied + LAG_MAX >= target.raft_index)
                || (consensus.is_asleep() && !consensus.membership().is_majority(|id| peers.seems_up(id)))
        }
    }
}

fn status(handler: &Handler) -> ReplicaStatus {
    let leadership = handler.consensus.leadership();
    // A replica remembers its leader after that leader's node has failed. And a leader keeps its role after it has lost its majority.
    let leader = leadership.leader.filter(|_| handler.seems_available());
    let leader = leader.filter(|leader| *leader != handler.identity.id || leadership.role == Role::Leader);
    let (group, applied) = (handler.group, handler.replica.applied_index());
    let running = ReplicaStatus {
        group,
        role: leadership.role,
        term: leadership.term,
        leader: leader.map(|id| id.node),
        applied,
        activity: ReplicaActivity::Awake,
    };
    match handler.stop.get() {
        Some(reason) => {
            let activity = ReplicaActivity::Stopped(handler.stop.summary(&reason));
            ReplicaStatus { role: Role::Follower, leader: None, activity, ..running }
        }
        None if handler.consensus.is_asleep() => {
            ReplicaStatus { activity: ReplicaActivity::Asleep, ..running }
        }
        None => running,
    }
}

/// The value of the label `state`.
fn state(status: &ReplicaStatus) -> &'static str {
    match status {
        ReplicaStatus { activity: ReplicaActivity::Stopped(_), .. } => "stopped",
        ReplicaStatus { leader: None, .. } => "no_leader",
        ReplicaStatus { role: Role::Leader, .. } => "leader",
        ReplicaStatus { .. } => "follower",
    }
}
