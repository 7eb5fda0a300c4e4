//! Checks that the cluster serves after all faults are healed, and that its replicas reach the same state.

use std::sync::Arc;
use std::time::Duration;

use lovebird_core::client::Client;
use lovebird_core::client::operator::Operator;
use lovebird_core::format::identity::GroupId;
use lovebird_core::ports::runtime::{self, Instant};
use lovebird_core::service::NoService;

use super::POLL_INTERVAL;
use super::subject::{AnySubject, ProbeCommand, StateDigest};
use crate::check::{Checker, Invariant, Session, logs};
use crate::cluster::{Cluster, Replica, address};
use crate::plan::{Plan, Rng};
use crate::service::{self, ProposalId};

/// Time limit for each node to serve a command after all faults are healed.
const SERVE_TIMEOUT: Duration = Duration::from_secs(10);

/// Time limit for all replicas to reach the same log index. This time begins after each node has served a command.
const CONVERGE_TIMEOUT: Duration = Duration::from_secs(20);

/// Time limit for all members to run and follow the leader. This limit is used only if the members change. A node with a new disk needs
/// this time to become a member again. It may first check for 25 s whether the cluster can spare its former disk. The other time limits
/// begin after this step.
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(45);

/// The probe waits for the service's next timer only if it is due within this time.
const TIMER_HORIZON: Duration = Duration::from_secs(10);

/// Time limit for a wake, from the moment when its timer is due. It leaves room for an election.
const WAKE_TIMEOUT: Duration = Duration::from_secs(3);

/// Timeout for one attempt of the probe.
const TIMEOUT: Duration = Duration::from_secs(2);

/// The probe's address on the network.
pub(super) const ADDRESS: u64 = 100;

/// Probes the group of its checker.
pub(super) struct Probe {
    subject: &'static dyn AnySubject,
    cluster: Arc<Cluster>,
    checker: Checker,
    rng: Rng,
    next: u64,
    /// Subscribers that know only one node. Each entry has the subscriber's address and the id of this node.
    pinned_subscribers: Vec<(u64, u64)>,
    /// `changes`: whether the members change in this run. `required`: the nodes that must serve.
    changes: bool,
    pub(super) required: Vec<u64>,
    /// Whether the plan damages a majority of the disks. Then the cluster need not serve.
    beyond: bool,
}

impl Probe {
    pub(super) fn new(
        plan: &Plan,
        subject: &'static dyn AnySubject,
        cluster: Arc<Cluster>,
        checker: Checker,
    ) -> Self {
        let pinned_subscribers = plan
            .subscribers
            .iter()
            .filter(|subscriber| subscriber.group == checker.group())
            .filter_map(|subscriber| Some((subscriber.address, subscriber.only_node?)));
        Probe {
            subject,
            cluster,
            rng: Rng::new(plan.seed, 5),
            // The probes of all groups have the same address, but their commands need different ids.
            next: u64::from(checker.group()) << 32,
            pinned_subscribers: pinned_subscribers.collect(),
            changes: plan.has_changes() || checker.group() != 0,
            checker,
            required: Vec::new(),
            beyond: plan.beyond,
        }
    }

    pub(super) fn group(&self) -> GroupId {
        self.checker.group()
    }

    /// Checks that each node with undamaged data serves a command within the time limit.
    pub(super) async fn check_serving(&mut self, since: &str) {
        if self.beyond {
            // The cluster need not serve. But the working replicas need some time to reach the end of the log.
            return runtime::sleep(SERVE_TIMEOUT / 2).await;
        }
        if self.wait_for_members(since).await {
            self.check_each_node(since).await;
        }
    }

    /// Checks that each required node serves a command within the time limit.
    pub(super) async fn check_each_node(&mut self, since: &str) {
        let deadline = Instant::now() + SERVE_TIMEOUT;
        for id in self.required.clone() {
            let client = self.cluster.client(ADDRESS, self.group(), [id]).with_timeout(TIMEOUT);
            let session = self.checker.new_session(false);
            while !self.is_served(&client, session).await {
                self.forget_removed();
                if !self.required.contains(&id) {
                    lovebird_core::sometimes!("a node is removed after the faults have healed");
                    break;
                }
                if Instant::now() >= deadline {
                    let message =
                        format!("{SERVE_TIMEOUT:?} after {since}, node {id} has not served a command");
                    return self.violation(Invariant::Liveness, &message);
                }
            }
        }
    }

    /// Waits until all members run and follow the leader. If this takes too long, reports a violation and returns `false`.
    async fn wait_for_members(&mut self, since: &str) -> bool {
        if !self.changes {
            self.required = self.cluster.undamaged();
            return true;
        }
        let deadline = Instant::now() + MEMBERS_TIMEOUT;
        loop {
            match self.cluster.stable_members() {
                Ok(members) => {
                    // Some subscribers know only one node. A node that waits to become a member would block these subscribers. So all nodes
                    // that are not members are stopped.
                    self.cluster.end_others(&members);
                    self.required = members;
                    return true;
                }
                Err(missing) if Instant::now() >= deadline => {
                    self.violation(
                        Invariant::Members,
                        &format!("{MEMBERS_TIMEOUT:?} after {since}, {missing}"),
                    );
                    return false;
                }
                Err(_) => {
                    self.cluster.start_missing_members();
                    runtime::sleep(POLL_INTERVAL).await;
                }
            }
        }
    }

    /// A leader may finish a removal even after the operator has stopped waiting for it. A removed node need not serve, so this function
    /// removes former members from `required`.
    fn forget_removed(&mut self) {
        if let Some(status) = self.cluster.leader_of(self.group()).filter(|_| self.changes) {
            self.required.retain(|id| status.members.iter().any(|member| member.id == *id));
        }
    }

    async fn is_served(&mut self, client: &Client<NoService>, session: Session) -> bool {
        let name = ProposalId { client: ADDRESS, number: self.next };
        self.next += 1;
        let command = ProbeCommand { name, session, timeout: TIMEOUT, rng: &mut self.rng };
        self.subject.propose(client, &self.checker, command).await
    }

    /// Checks that the next timer gets its wake although no client sends commands. Then ends all timers, so that the log stops growing.
    pub(super) async fn check_timers(&mut self) {
        if self.beyond {
            return;
        }
        self.wait_for_wake().await;
        service::faults::end_timers(self.group(), self.checker.last_timer().0 + 1);
        // One more record takes the log to the end of the timers.
        self.check_each_node("the timers were ended").await;
    }

    async fn wait_for_wake(&self) {
        let (index, Some(timer)) = self.checker.last_timer() else { return };
        // If a member has lost its data before the first version entry, the cluster never allows wakes.
        let leader = self.cluster.leader_of(self.group()).filter(|status| status.versions.allow_wakes());
        let Some(leader) = leader else { return };
        let Some(now) = self.log_time_of(leader.id).await else { return };
        let left = Duration::from_nanos(timer.saturating_sub(now));
        if left > TIMER_HORIZON {
            return;
        }
        let deadline = Instant::now() + left + WAKE_TIMEOUT;
        while self.checker.last_timer().0 == index {
            if Instant::now() >= deadline {
                let message = format!(
                    "the timer at log index {index} has been due for {WAKE_TIMEOUT:?} without a wake"
                );
                return self.violation(Invariant::Timers, &message);
            }
            runtime::sleep(POLL_INTERVAL).await;
        }
        lovebird_core::sometimes!("an idle service is woken");
    }

    /// Asks a node for its log time. A direct call would read this task's monotonic clock, which differs from the node's after a drift.
    async fn log_time_of(&self, node: u64) -> Option<u64> {
        let operator = Operator::over(&self.cluster.network().transport(&address(ADDRESS)), [address(node)]);
        let (_, status) = operator.for_group(self.group()).statuses().await.pop()?;
        status.ok()?.clock?.log_time_ns
    }

    /// Reports a violation. The first line says what is wrong. Each other line has the status of a running node.
    fn violation(&self, invariant: Invariant, message: &str) {
        let statuses =
            self.cluster.statuses_of(self.group()).into_iter().map(|status| format!("\n{status:?}"));
        self.checker.violation(invariant, statuses.fold(message.to_owned(), |all, status| all + &status));
    }

    /// The replicas that must reach the end of the log.
    fn required_replicas(&self) -> Vec<(u64, Replica)> {
        let required = &self.required;
        self.cluster.replicas_of(self.group()).into_iter().filter(|(id, _)| required.contains(id)).collect()
    }

    /// Waits until all replicas and subscribers have reached the same log index. Then compares states and logs.
    pub(super) async fn check_convergence(&mut self) {
        if self.beyond {
            return self.compare(&self.required_replicas()).await;
        }
        let deadline = Instant::now() + CONVERGE_TIMEOUT;
        let (replicas, exempt) = loop {
            self.forget_removed();
            let exempt = self.pinned_subscribers.iter().filter(|(_, node)| !self.required.contains(node));
            let exempt: Vec<u64> = exempt.map(|(subscriber, _)| *subscriber).collect();
            let replicas = self.required_replicas();
            let (common_index, late) = (common_index(&replicas), Instant::now() >= deadline);
            let together = common_index.filter(|_| replicas.len() == self.required.len());
            if together.is_some_and(|index| late || self.checker.subscribers_have(index, &exempt)) {
                break (replicas, exempt);
            }
            if late {
                let message = format!(
                    "{CONVERGE_TIMEOUT:?} after the last command, the replicas have not reached the same log index"
                );
                return self.violation(Invariant::Liveness, &message);
            }
            runtime::sleep(POLL_INTERVAL).await;
        };
        self.check_oldest_record(&replicas).await;
        // Perhaps some subscribers have not reached the end of the log. But the comparison below is still useful.
        self.checker.check_subscribers(common_index(&replicas).unwrap_or(0), &exempt);
        self.compare(&replicas).await;
    }

    /// Finds the oldest record that any log still has. Checks that a subscriber can get this record from every node.
    async fn check_oldest_record(&self, replicas: &[(u64, Replica)]) {
        let first = || {
            let statuses = replicas.iter().filter_map(|(_, replica)| replica.status());
            // A log without records begins at the index that its next record will get.
            statuses.filter(|status| status.first <= status.applied).map(|status| status.first).min()
        };
        for (id, _) in replicas {
            let client = self.cluster.client(ADDRESS, self.group(), [*id]);
            loop {
                let Some(oldest) = first().filter(|oldest| *oldest > 0) else { return };
                let received = runtime::timeout(TIMEOUT, self.subject.first_record(&client, oldest)).await;
                if matches!(received, Ok(Ok(Some(index))) if index == oldest) {
                    break;
                }
                // In the meantime, the record may have been purged from all logs. Then another answer is also correct.
                if first() == Some(oldest) {
                    let received = match received {
                        Ok(Err(error)) => error.to_string(),
                        Ok(Ok(_)) => "another record or a state".to_owned(),
                        Err(_) => format!("nothing within {TIMEOUT:?}"),
                    };
                    let message = format!(
                        "a log holds record {oldest}, but a subscriber through node {id} got: {received}"
                    );
                    return self.checker.violation(Invariant::Subscription, message);
                }
            }
        }
    }

    /// Compares the replicas with each other, and with the results that clients got.
    async fn compare(&self, replicas: &[(u64, Replica)]) {
        for (id, replica) in replicas {
            self.check_replica(*id, replica).await;
        }
        self.checker.check_final_log();
        if let Some(status) = self.cluster.leader_of(self.group()).filter(|_| self.changes) {
            self.checker.check_final_members(&status);
        }
        self.subject.replay(&self.checker);
        if self.beyond {
            // If the cluster has no leader, logs may end with entries that were never committed. Such logs may differ.
            return;
        }
        let replicas: Vec<_> = replicas.iter().map(|(id, replica)| (*id, replica.log.clone())).collect();
        logs::compare(&self.checker, &replicas);
    }

    async fn check_replica(&self, id: u64, replica: &Replica) {
        let client = match self.group() {
            0 => replica.node.client(),
            group => self.cluster.client(ADDRESS, group, [id]),
        };
        match self.subject.state(&client).await {
            Ok(Some(StateDigest { index, digest })) => self.checker.check_final_state(id, index, digest),
            Ok(None) => {
                let message = format!("node {id} gave the answer to another query");
                self.checker.violation(Invariant::EqualStates, message);
            }
            Err(error) => {
                let message = format!("node {id} did not report its state: {error}");
                self.checker.violation(Invariant::Liveness, message);
            }
        }
    }
}

/// Returns the last log index in the logs of these replicas. Returns `None` if some replica has not applied this log index yet.
fn common_index(replicas: &[(u64, Replica)]) -> Option<u64> {
    let highest = replicas.iter().map(|(_, replica)| replica.log.state().last_index).max()?;
    replicas
        .iter()
        .all(|(_, replica)| replica.status().is_some_and(|status| status.applied == highest))
        .then_some(highest)
}

#[cfg(test)]
mod tests {
    use lovebird_core::ports::runtime::Simulation;

    use super::*;
    use crate::check::Retention;
    use crate::plan::{Fault, Request, Step, Target};
    use crate::service::StateMachineSubject;
    use crate::workload::Register;

    type Registers = StateMachineSubject<Register>;

    /// Runs a test with a cluster of four nodes. Node 4 may be removed. The test must cause no violation.
    fn with_probe(test: impl AsyncFnOnce(Arc<Cluster>, Probe)) {
        let subject = crate::run::subject::erase::<Registers>();
        let checker = subject.new_checker(Retention::Stats);
        let request = Request::Remove { target: Target::Node(4) };
        let steps = vec![Step { at_ms: 0, fault: Fault::OperatorRequest { request, timeout_ms: 5000 } }];
        let plan = Plan { nodes: 4, steps, ..Plan::of(1, "register") };
        Simulation::new(1).block_on(async {
            checker.start();
            let cluster = Cluster::start(&plan, subject.builds(), checker.clone(), None);
            let mut probe = Probe::new(&plan, subject, cluster.clone(), checker.clone());
            probe.check_serving("the start").await;
            assert_eq!(probe.required, [1, 2, 3, 4]);
            test(cluster.clone(), probe).await;
            cluster.end();
        });
        let violations = checker.stats().violations;
        assert!(violations.is_empty(), "{violations:?}");
    }

    /// A leader may finish a removal after the faults were healed.
    #[test]
    fn node_removed_during_the_probe_need_not_serve() {
        with_probe(async |cluster, mut probe| {
            let request = Request::Remove { target: Target::Node(4) };
            cluster.inject(&Fault::OperatorRequest { request, timeout_ms: 5000 });
            while cluster.leader_status().is_none_or(|status| status.members.len() > 3) {
                runtime::sleep(POLL_INTERVAL).await;
            }
            cluster.inject(&Fault::Kill { target: Target::Node(4) });
            probe.check_each_node("the removal").await;
            assert_eq!(probe.required, [1, 2, 3]);
        });
    }

    /// A leader may finish adding a node after the probe has stopped all nodes that were not members.
    #[test]
    fn node_that_becomes_a_member_late_is_restarted() {
        with_probe(async |cluster, mut probe| {
            cluster.end_others(&[1, 2, 3]);
            probe.check_serving("node 4 was stopped").await;
            assert_eq!(probe.required, [1, 2, 3, 4]);
        });
    }

    /// Node 4 was removed and then added again. Another node with old data may still tell node 4 about the old removal.
    #[test]
    fn member_that_stopped_on_an_outdated_removal_is_restarted() {
        with_probe(async |cluster, mut probe| {
            cluster.mark_removed(4);
            probe.check_serving("node 4 had refused to start").await;
            assert_eq!(probe.required, [1, 2, 3, 4]);
        });
    }
}
