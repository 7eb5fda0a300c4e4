//! Checks the further groups after all faults are healed. Most of these checks send no request, because a request would wake the group.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use lovebird_core::format::directory::{DIRECTORY_GROUP, Directory};
use lovebird_core::format::identity::GroupId;
use lovebird_core::ports::runtime::{self, Instant};

use super::POLL_INTERVAL;
use super::liveness_probe::Probe;
use super::subject::AnySubject;
use crate::check::{Checker, Invariant};
use crate::cluster::Cluster;
use crate::plan::{Direction, Fault, Plan, Rng, Target, UnsyncedData};

/// Time limit for all groups to reach their placements. They may take longer to return to their intended leaders: the pause between
/// two attempts doubles, so it can be as long as all earlier pauses together.
const REST_TIMEOUT: Duration = Duration::from_secs(20);

/// Time limit for groups without work to fall asleep.
const SLEEP_TIMEOUT: Duration = Duration::from_secs(5);

/// Time limit for sleeping groups to elect new leaders after a node has failed.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(5);

/// A group, and what it lacks.
type Missing = (GroupId, String);

/// Does nothing if the plan has no further groups.
pub(super) struct GroupProbe {
    cluster: Arc<Cluster>,
    checker: Checker,
    /// One probe for each further group of the service.
    probes: Vec<Probe>,
    /// Turns false, and `probes` empty, after a wait has failed, because all later checks would fail for the same reason.
    is_on: bool,
    survive_a_loss: bool,
    /// The nodes of each zone.
    zones: Vec<Vec<u64>>,
    /// The duration of the faults.
    faults: Duration,
    rng: Rng,
}

impl GroupProbe {
    pub(super) fn new(
        plan: &Plan,
        subject: &'static dyn AnySubject,
        cluster: Arc<Cluster>,
        checker: Checker,
    ) -> Self {
        let groups = plan.groups.iter().flat_map(|groups| groups.ids());
        let probes =
            groups.map(|group| Probe::new(plan, subject, cluster.clone(), checker.of_group(group))).collect();
        GroupProbe {
            cluster,
            checker,
            probes,
            is_on: plan.groups.is_some(),
            survive_a_loss: plan.groups.is_some_and(|groups| groups.survive_a_loss()),
            zones: plan.zones.clone(),
            faults: Duration::from_millis(plan.length_ms),
            rng: Rng::new(plan.seed, 12),
        }
    }

    /// Checks that each group comes to rest without any request, and that each of its replicas then serves a command.
    pub(super) async fn check_serving(&mut self, since: &str) {
        let is_held = |group| self.cluster.statuses_of(group).iter().any(|status| status.hold.is_some());
        if self.is_on && is_held(0) && self.cluster.leader_of(DIRECTORY_GROUP).is_none() {
            // A cluster founds no directory during a hold.
            self.cluster.release_hold().await;
        }
        self.wait_for_rest(since).await;
        join_all(self.probes.iter_mut().map(|probe| probe.check_each_node(since))).await;
    }

    /// Checks the timers of each group, and ends them.
    pub(super) async fn check_timers(&mut self) {
        join_all(self.probes.iter_mut().map(Probe::check_timers)).await;
    }

    /// Compares the states and logs of each group.
    pub(super) async fn check_convergence(&mut self) {
        join_all(self.probes.iter_mut().map(Probe::check_convergence)).await;
    }

    /// Kills a node while all groups sleep. Each group must then get a leader without any request.
    pub(super) async fn check_failover(&mut self) {
        let Some((_, node)) = self.sleeping_leader().await else { return };
        self.cluster.inject(&Fault::Kill { target: Target::Node(node) });
        let groups: Vec<GroupId> = self.probes.iter().map(Probe::group).chain([DIRECTORY_GROUP]).collect();
        let all_have_leaders =
            |cluster: &Cluster| match groups.iter().find(|it| cluster.leader_of(**it).is_none()) {
                Some(group) => Err((*group, "no node leads".to_owned())),
                None => Ok(()),
            };
        self.wait(FAILOVER_TIMEOUT, &format!("node {node} was killed"), all_have_leaders).await;
        self.cluster.inject(&Fault::Restart { node });
        self.wait_for_rest(&format!("node {node} was restarted")).await;
    }

    /// Lets each zone lose its power in turn. All groups must serve without it.
    pub(super) async fn check_zone_losses(&mut self) {
        for zone in self.zones.clone() {
            self.wait(REST_TIMEOUT, "the last fault", |cluster| survives_without(cluster, &zone)).await;
            self.wait_for_rest("the groups were spread").await;
            let since = format!("the zone of the nodes {zone:?} lost its power");
            self.cluster.inject(&Fault::PowerLoss { nodes: zone.clone(), unsynced: UnsyncedData::Nothing });
            self.probes.iter_mut().for_each(|probe| probe.required.retain(|id| !zone.contains(id)));
            join_all(self.probes.iter_mut().map(|probe| probe.check_each_node(&since))).await;
            self.cluster.inject(&Fault::RestartAll);
            self.wait_for_rest("a zone has returned").await;
        }
    }

    /// Waits until the leaders are in the preferred zone, if the plan has one.
    pub(super) async fn check_leader_zone(&mut self, since: &str) {
        self.wait(REST_TIMEOUT + self.faults, since, Cluster::leaders_in_zone).await;
    }

    /// Lets a sleeping leader receive nothing, while its node still sends pulses. Only a request can make its group replace it.
    pub(super) async fn check_deaf_leader(&mut self) {
        let Some((position, node)) = self.sleeping_leader().await else { return };
        self.cluster.inject(&Fault::Isolate { target: Target::Node(node), direction: Direction::Inwards });
        let probe = &mut self.probes[position];
        probe.required.retain(|id| *id != node);
        probe.check_each_node(&format!("node {node} became deaf")).await;
        self.cluster.inject(&Fault::HealPartitions);
        self.wait_for_rest(&format!("node {node} could hear again")).await;
    }

    /// Waits until all groups sleep. Returns the position of some group's probe, and the leader of this group. Returns `None` if
    /// the groups cannot do without their leaders.
    async fn sleeping_leader(&mut self) -> Option<(usize, u64)> {
        self.wait(SLEEP_TIMEOUT, "the last command", Cluster::all_asleep).await?;
        if !self.survive_a_loss || self.probes.is_empty() {
            return None;
        }
        let position = self.rng.below(self.probes.len() as u64) as usize;
        Some((position, self.cluster.leader_of(self.probes[position].group())?.id))
    }

    /// Waits until no group moves, each has its intended leader, and all former replicas are erased.
    async fn wait_for_rest(&mut self, since: &str) {
        self.wait(REST_TIMEOUT, since, Cluster::settled_directory).await;
        let Some(directory) = self.wait(REST_TIMEOUT + self.faults, since, directory_at_rest).await else {
            return;
        };
        for probe in &mut self.probes {
            probe.required =
                directory.placements[&probe.group()].replicas().map(|replica| replica.node).collect();
        }
    }

    /// Waits until `look` succeeds. Reports a violation if that takes too long.
    async fn wait<T>(
        &mut self,
        timeout: Duration,
        since: &str,
        look: impl Fn(&Cluster) -> Result<T, Missing>,
    ) -> Option<T> {
        if !self.is_on {
            return None;
        }
        let deadline = Instant::now() + timeout;
        loop {
            match look(&self.cluster) {
                Ok(found) => return Some(found),
                Err((group, missing)) if Instant::now() >= deadline => {
                    let statuses =
                        self.cluster.statuses_of(group).into_iter().map(|status| format!("\n{status:?}"));
                    let message =
                        format!("{timeout:?} after {since}, {missing}{}", statuses.collect::<String>());
                    self.checker.of_group(group).violation(Invariant::Liveness, message);
                    (self.is_on, self.probes) = (false, Vec::new());
                    return None;
                }
                Err(_) => {
                    self.cluster.start_missing_members();
                    runtime::sleep(POLL_INTERVAL).await;
                }
            }
        }
    }
}

/// Fails unless each group has a majority without the nodes of `zone`.
fn survives_without(cluster: &Cluster, zone: &[u64]) -> Result<(), Missing> {
    for (group, placement) in &cluster.settled_directory()?.placements {
        let voters = placement.voting_nodes();
        if 2 * voters.iter().filter(|node| zone.contains(node)).count() >= voters.len() {
            return Err((*group, format!("the voters {voters:?} need the zone of the nodes {zone:?}")));
        }
    }
    Ok(())
}

fn directory_at_rest(cluster: &Cluster) -> Result<Directory, Missing> {
    let directory = cluster.settled_directory()?;
    if directory.rebalance.is_some() {
        return Err((DIRECTORY_GROUP, "the rebalance has not ended".to_owned()));
    }
    for (group, placement) in &directory.placements {
        let may_lead = |node: u64| node == placement.leader || cluster.is_passed_over(placement.leader);
        if cluster.leader_of(*group).is_none_or(|leader| !may_lead(leader.id)) {
            return Err((*group, format!("the intended leader, node {}, does not lead", placement.leader)));
        }
    }
    cluster.has_no_leftovers(&directory)?;
    Ok(directory)
}
