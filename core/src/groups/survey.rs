//! Looks at all replicas of a node regularly: for the duties of their leaders, the limits, the node's health, and the metrics.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Groups;
use super::hosted::Hosted;
use super::leading::keep_state_limit;
use super::readiness::Readiness;
use crate::collections::{CollectMap, SmallMap};
use crate::error::Stopped;
use crate::format::directory::{Directory, Name, tombstone};
use crate::format::identity::GroupId;
use crate::instance::Instance;
use crate::monitoring::keys::KeyGauges;
use crate::monitoring::metrics;
use crate::ports::runtime::{self, Instant, lock};
use crate::ports::transport::{GroupsReport, GroupsRequest, ReplicaActivity, ReplicaStatus, Role};
use crate::service::panics::contain;

/// Shortest time between two surveys.
const PAUSE: Duration = Duration::from_millis(20);

/// Time between two updates of the metrics.
const METRICS_INTERVAL: Duration = Duration::from_secs(1);

/// Only this many groups have metrics of their own. All groups count in the metrics of their name.
const GROUPS_WITH_METRICS: usize = 128;

impl Groups {
    /// Runs until the node stops.
    pub(super) async fn survey(self: Arc<Self>) {
        let (mut readiness, mut next_metrics) = (Readiness::default(), Instant::now());
        // The names that have gauges. Those of a deleted name must fall to 0.
        let mut measured = SmallMap::new();
        loop {
            let (changes, leaderships) = (self.local.changes.count(), self.parts.leaderships.count());
            let replicas = self.replicas.all();
            let queued = replicas.iter().map(|hosted| hosted.instance.queued_commands()).sum();
            self.first().replica.telemetry().load.further_queued_commands.store(queued, Ordering::Relaxed);
            let declining = replicas.iter().filter(|hosted| {
                hosted.instance.replica.is_suspended() || hosted.instance.changer.hand_over.declines()
            });
            *lock(&self.declined) = declining.map(|hosted| hosted.instance.group).collect();
            if let Some(directory) = self.directory() {
                replicas
                    .iter()
                    .filter(|hosted| hosted.instance.leads())
                    .for_each(|hosted| self.tend(hosted, &directory));
                self.keep_limits(&replicas, &directory);
                self.update_readiness(&mut readiness, &replicas, &directory);
                if next_metrics <= Instant::now() {
                    next_metrics = Instant::now() + METRICS_INTERVAL;
                    if let Err(panic) = contain(|| self.set_gauges(&directory, &mut measured)) {
                        crate::throttled!(error, %panic, "cannot update the metrics of the groups");
                    }
                }
            }
            let fits = self.check_program();
            // In a rolling restart that adds the first groups, no directory can exist before the last node has the new program.
            self.are_ready
                .store(fits && (readiness.is_ready || self.knows_of_no_directory()), Ordering::Relaxed);
            tokio::select! {
                biased;
                () = self.local.changes.after(changes) => {}
                () = self.parts.leaderships.after(leaderships) => {}
                () = runtime::sleep(self.parts.config.election / if readiness.is_ready { 1 } else { 5 }) => {}
            }
            runtime::sleep(PAUSE).await;
        }
    }

    /// Whether the program fits the directory. Raises an alarm if not. The start has checked only the names that the node knew then.
    /// The node keeps running, because other groups may need its vote, and a later entry may delete the name.
    fn check_program(&self) -> bool {
        let Some(contradiction) = self.directory().and_then(|directory| self.contradiction(&directory))
        else {
            return true;
        };
        let text = format!("this node is not ready, because {contradiction}");
        let lasts = self.parts.config.election * 4;
        // The program's subscriber may panic. The monitor reports that.
        let _ = contain(|| self.first().replica.telemetry().raise_alarm("program", text, lasts));
        false
    }

    /// Gives each name its share of its rates, and closes the doors of groups that are too large.
    fn keep_limits(&self, replicas: &[Arc<Hosted>], directory: &Directory) {
        for (text, name) in directory.live_names() {
            let from = replicas.partition_point(|hosted| hosted.instance.group < name.first);
            let of_name =
                replicas[from..].iter().take_while(|hosted| name.groups().contains(&hosted.instance.group));
            let led = of_name
                .inspect(|hosted| keep_state_limit(hosted, name))
                .filter(|hosted| hosted.instance.leads())
                .count();
            if let Some(quota) = self.replicas.quota(text) {
                quota.set(name.limits, led.max(1) as f64 / f64::from(name.count));
            }
        }
    }

    /// This node's view of the groups.
    pub(crate) fn report(&self, request: GroupsRequest) -> GroupsReport {
        let directory = self.directory().filter(|directory| directory.index > request.newer_than);
        GroupsReport {
            node: self.disk().node,
            machines: self.machines(),
            directory: directory.map(Arc::unwrap_or_clone),
            replicas: if request.with_replicas {
                self.statuses().into_values().collect()
            } else {
                Vec::new()
            },
        }
    }

    /// The program's state machines. Leaves out deleted names, because an older client would wait for their creation. If none remains, lists
    /// the tombstones: an empty list stands for a node without a directory.
    fn machines(&self) -> Vec<String> {
        let directory = self.local.get();
        let is_in_use = |machine: &&String| {
            !directory.is_deleted(machine)
                || directory.live_names().any(|(_, name)| name.machine == **machine)
        };
        let mut machines: Vec<String> = self.definitions.keys().filter(is_in_use).cloned().collect();
        if machines.is_empty() {
            machines.extend(directory.deleted_names().map(|(name, _)| tombstone(name)));
        }
        machines
    }

    fn statuses(&self) -> BTreeMap<GroupId, ReplicaStatus> {
        let unopened = self.replicas.unopened().into_iter().map(|(group, failure)| {
            let activity = failure.map_or(ReplicaActivity::Starting, ReplicaActivity::Stopped);
            ReplicaStatus { group, role: Role::Follower, term: 0, leader: None, applied: 0, activity }
        });
        let statuses = self.replicas.all().into_iter().map(|hosted| status(&hosted.instance)).chain(unopened);
        statuses.map(|status| (status.group, status)).collect_map()
    }

    fn set_gauges(&self, directory: &Directory, measured: &mut SmallMap<String, Name>) {
        let mut statuses = self.statuses();
        statuses.retain(|group, _| directory.placements.contains_key(group));
        let leaderless = statuses.values().filter(|status| state(status) == "no_leader");
        *lock(&self.first().replica.telemetry().leaderless_groups) =
            leaderless.map(|status| directory.label(status.group)).collect();
        let live = directory.live_names().map(|(text, name)| (text.clone(), name.clone())).collect();
        let before = std::mem::replace(measured, live);
        let hosted =
            self.replicas.all().into_iter().map(|hosted| (hosted.instance.group, hosted)).collect_map();
        // Deleted groups leave their metrics to later ones.
        let last_with_metrics = directory.placements.keys().nth(GROUPS_WITH_METRICS - 1).copied();
        let deleted = before.iter().filter(|(text, _)| directory.is_deleted(text));
        for (text, name) in directory.live_names().chain(deleted) {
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
            let defined = if directory.is_deleted(text) { 0 } else { name.count };
            labels.gauge(metrics::GROUPS_DEFINED).set(defined);
            labels.counter(metrics::LIMITED_COMMANDS).increment(0);
            let moving =
                directory.placements.range(name.groups()).filter(|(_, placement)| !placement.is_settled);
            labels.gauge(metrics::GROUPS_MOVING).set(moving.count() as f64);
            let mut keys = KeyGauges::default();
            hosted
                .range(name.groups())
                .for_each(|(_, hosted)| hosted.instance.replica.sample_keys(&mut keys));
            keys.publish(&labels);
            let has_metrics = |group: &GroupId| last_with_metrics.is_none_or(|last| *group <= last);
            for group in name.groups().take(GROUPS_WITH_METRICS).take_while(has_metrics) {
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

fn status(instance: &Instance) -> ReplicaStatus {
    let leadership = instance.consensus.leadership();
    // A replica remembers its leader after that leader's node has failed. And a leader keeps its role after it has lost its majority.
    let leader = leadership.leader.filter(|_| instance.seems_available());
    let leader = leader.filter(|leader| *leader != instance.identity.id || leadership.role == Role::Leader);
    let (group, applied) = (instance.group, instance.replica.applied_index());
    let running = ReplicaStatus {
        group,
        role: leadership.role,
        term: leadership.term,
        leader: leader.map(|id| id.node),
        applied,
        activity: ReplicaActivity::Awake,
    };
    match instance.stop.refusal() {
        Some(Stopped::Unconfirmed) => ReplicaStatus { activity: ReplicaActivity::Starting, ..running },
        Some(reason) => {
            let activity = ReplicaActivity::Stopped(instance.stop.summary(&reason));
            ReplicaStatus { role: Role::Follower, leader: None, activity, ..running }
        }
        None if instance.consensus.is_asleep() => {
            ReplicaStatus { activity: ReplicaActivity::Asleep, ..running }
        }
        None => running,
    }
}

/// The value of the label `state`.
fn state(status: &ReplicaStatus) -> &'static str {
    match status {
        ReplicaStatus { activity: ReplicaActivity::Starting | ReplicaActivity::Stopped(_), .. } => "stopped",
        ReplicaStatus { leader: None, .. } => "no_leader",
        ReplicaStatus { role: Role::Leader, .. } => "leader",
        ReplicaStatus { .. } => "follower",
    }
}
