//! Checks that the cluster serves after all faults are healed, and that its replicas reach the same state.

use std::sync::Arc;
use std::time::Duration;

use lovebird_core::client::Client;
use lovebird_core::client::subscription::Event;
use lovebird_core::ports::runtime::{self, Instant};
use lovebird_core::ports::transport::Read;

use super::GLANCE;
use crate::check::{Checker, Invariant, Line, Way, logs, replay};
use crate::clients::propose;
use crate::cluster::{Cluster, Replica};
use crate::plan::{Chance, Plan};
use crate::service::{Answer, Mark, Name, Question, Subject, Tagged};
use crate::workload::Workload;

/// Time limit for each node to serve a command after all faults are healed.
const SERVE: Duration = Duration::from_secs(10);

/// Time limit for all replicas to reach the same log index. This time begins after each node has served a command.
const SETTLE: Duration = Duration::from_secs(20);

/// Time limit for all members to run and follow the leader. This limit is used only if the members change. A node with a new disk needs
/// this time to become a member again. The other time limits begin after this step.
const GATHER: Duration = Duration::from_secs(20);

/// Timeout for one attempt of the probe.
const PATIENCE: Duration = Duration::from_secs(2);

/// The probe's address on the network.
const ADDRESS: u64 = 100;

pub(super) struct Probe<S: Subject> {
    cluster: Arc<Cluster<S>>,
    checker: Checker,
    chance: Chance,
    next: u64,
    /// Subscribers that know only one node. Each entry has the subscriber's address and the id of this node.
    bound: Vec<(u64, u64)>,
    /// `changes`: whether the members change in this run. `whole`: the nodes that must serve.
    changes: bool,
    whole: Vec<u64>,
    /// Whether the plan damages a majority of the disks. Then the cluster need not serve.
    beyond: bool,
}

impl<S: Subject> Probe<S> {
    pub(super) fn new(plan: &Plan, cluster: Arc<Cluster<S>>, checker: Checker) -> Self {
        let bound =
            plan.subscribers.iter().filter_map(|subscriber| Some((subscriber.address, subscriber.bound?)));
        Probe {
            cluster,
            checker,
            chance: Chance::new(plan.seed, 5),
            next: 0,
            bound: bound.collect(),
            changes: plan.has_changes(),
            whole: Vec::new(),
            beyond: plan.beyond,
        }
    }

    /// Checks that each node with undamaged data serves a command within the time limit.
    pub(super) async fn serves(&mut self, since: &str) {
        if self.beyond {
            // The cluster need not serve. But the working replicas need some time to reach the end of the log.
            return runtime::sleep(SERVE / 2).await;
        }
        if self.gather(since).await {
            self.all_serve(since).await;
        }
    }

    async fn all_serve(&mut self, since: &str) {
        let deadline = Instant::now() + SERVE;
        for id in self.whole.clone() {
            let client = self.cluster.client(ADDRESS, [id]).with_timeout(PATIENCE);
            let line = self.checker.line(false);
            while !self.is_served(&client, line).await {
                self.forget_removed();
                if !self.whole.contains(&id) {
                    lovebird_core::sometimes!("a node is removed after the faults have healed");
                    break;
                }
                if Instant::now() >= deadline {
                    let sentence = format!("{SERVE:?} after {since}, node {id} has not served a command");
                    return self.violation(Invariant::Liveness, &sentence);
                }
            }
        }
    }

    /// Waits until all members run and follow the leader. If this takes too long, reports a violation and returns `false`.
    async fn gather(&mut self, since: &str) -> bool {
        if !self.changes {
            self.whole = self.cluster.whole();
            return true;
        }
        let deadline = Instant::now() + GATHER;
        loop {
            match self.cluster.members_at_rest() {
                Ok(members) => {
                    // Some subscribers know only one node. A node that waits to become a member would block these subscribers. So all nodes
                    // that are not members are stopped.
                    self.cluster.end_others(&members);
                    self.whole = members;
                    return true;
                }
                Err(missing) if Instant::now() >= deadline => {
                    self.violation(Invariant::Members, &format!("{GATHER:?} after {since}, {missing}"));
                    return false;
                }
                Err(_) => {
                    self.cluster.start_refused_members();
                    runtime::sleep(GLANCE).await;
                }
            }
        }
    }

    /// A leader may finish a removal even after the operator has stopped waiting for it. A removed node need not serve, so this function
    /// removes former members from `whole`.
    fn forget_removed(&mut self) {
        if let Some(status) = self.cluster.leader_status().filter(|_| self.changes) {
            self.whole.retain(|id| status.members.iter().any(|member| member.id == *id));
        }
    }

    async fn is_served(&mut self, client: &Client<S::Service>, line: Line) -> bool {
        let name = Name { client: ADDRESS, number: self.next };
        self.next += 1;
        let content = S::Load::next(ADDRESS, &mut self.chance);
        let proposal = Tagged { mark: Mark::Plain, name, content, met: None };
        propose::<S>(client, &self.checker, proposal, Way::Session(line), PATIENCE).await.is_some()
    }

    /// Reports a violation. The first line says what is wrong. Each other line has the status of a running node.
    fn violation(&self, invariant: Invariant, sentence: &str) {
        let replicas = self.cluster.replicas();
        let statuses = replicas.iter().map(|(_, replica)| format!("\n{:?}", replica.node.status()));
        self.checker.violation(invariant, statuses.fold(sentence.to_owned(), |all, status| all + &status));
    }

    /// The replicas that must reach the end of the log.
    fn whole(&self) -> Vec<(u64, Replica<S>)> {
        let whole = &self.whole;
        self.cluster.replicas().into_iter().filter(|(id, _)| whole.contains(id)).collect()
    }

    /// Waits until all replicas and subscribers have reached the same log index. Then compares states and logs.
    pub(super) async fn settle(&mut self) {
        if self.beyond {
            return self.compare(&self.whole()).await;
        }
        let deadline = Instant::now() + SETTLE;
        let (replicas, excused) = loop {
            self.forget_removed();
            let excused = self.bound.iter().filter(|(_, node)| !self.whole.contains(node));
            let excused: Vec<u64> = excused.map(|(subscriber, _)| *subscriber).collect();
            let replicas = self.whole();
            let (level, late) = (level(&replicas), Instant::now() >= deadline);
            let together = level.filter(|_| replicas.len() == self.whole.len());
            if together.is_some_and(|index| late || self.checker.all_follow(index, &excused)) {
                break (replicas, excused);
            }
            if late {
                let sentence = format!(
                    "{SETTLE:?} after the last command, the replicas have not reached the same log index"
                );
                return self.violation(Invariant::Liveness, &sentence);
            }
            runtime::sleep(GLANCE).await;
        };
        self.follow_from_the_first(&replicas).await;
        // Perhaps some subscribers have not reached the end of the log. But the comparison below is still useful.
        self.checker.followed_to(level(&replicas).unwrap_or(0), &excused);
        self.compare(&replicas).await;
    }

    /// Finds the oldest record that any log still has. Checks that a subscriber can get this record from every node.
    async fn follow_from_the_first(&self, replicas: &[(u64, Replica<S>)]) {
        let first = || replicas.iter().map(|(_, replica)| replica.node.status().first).min();
        for (id, _) in replicas {
            let client = self.cluster.client(ADDRESS, [*id]);
            loop {
                let Some(held) = first().filter(|held| *held > 0) else { return };
                let given = runtime::timeout(PATIENCE, client.subscribe(held).next()).await;
                if matches!(&given, Ok(Ok(Event::Record(record))) if record.index == held) {
                    break;
                }
                // In the meantime, the record may have been purged from all logs. Then another answer is also correct.
                if first() == Some(held) {
                    let given = match given {
                        Ok(Err(error)) => error.to_string(),
                        Ok(Ok(_)) => "another record or a state".to_owned(),
                        Err(_) => format!("nothing within {PATIENCE:?}"),
                    };
                    let sentence =
                        format!("a log holds record {held}, but a subscriber through node {id} got: {given}");
                    return self.checker.violation(Invariant::Subscription, sentence);
                }
            }
        }
    }

    /// Compares the replicas with each other, and with the results that clients got.
    async fn compare(&self, replicas: &[(u64, Replica<S>)]) {
        for (id, replica) in replicas {
            self.look_at(*id, replica).await;
        }
        self.checker.rests();
        if let Some(status) = self.cluster.leader_status().filter(|_| self.changes) {
            self.checker.members_at_rest(&status);
        }
        replay::<S::Load>(&self.checker);
        if self.beyond {
            // If the cluster has no leader, logs may end with entries that were never committed. Such logs may differ.
            return;
        }
        let replicas: Vec<_> = replicas.iter().map(|(id, replica)| (*id, replica.log.clone())).collect();
        logs::compare(&self.checker, &replicas);
    }

    async fn look_at(&self, id: u64, replica: &Replica<S>) {
        match replica.node.client().query(Question::Digest, Read::Stale).await.map(|answered| answered.answer)
        {
            Ok(Answer::Digest(index, digest)) => self.checker.settled(id, index, digest),
            Ok(Answer::Users(_) | Answer::Much(_)) => {
                let sentence = format!("node {id} gave the answer to another query");
                self.checker.violation(Invariant::EqualStates, sentence);
            }
            Err(error) => {
                let sentence = format!("node {id} did not report its state: {error}");
                self.checker.violation(Invariant::Liveness, sentence);
            }
        }
    }
}

/// Returns the last log index in the logs of these replicas. Returns `None` if some replica has not applied this log index yet.
fn level<S: Subject>(replicas: &[(u64, Replica<S>)]) -> Option<u64> {
    let highest = replicas.iter().map(|(_, replica)| replica.log.state().last_index).max()?;
    replicas.iter().all(|(_, replica)| replica.node.status().applied == highest).then_some(highest)
}

#[cfg(test)]
mod tests {
    use lovebird_core::ports::runtime::Simulation;

    use super::*;
    use crate::check::Keep;
    use crate::plan::{Fault, Request, Step, Who};
    use crate::service::{Replicated, Shown};
    use crate::workload::Register;

    type Registers = Replicated<Register>;

    /// Runs a test with a cluster of four nodes. Node 4 may be removed. The test must cause no violation.
    fn probed(test: impl AsyncFnOnce(Arc<Cluster<Registers>>, Probe<Registers>)) {
        let born = Register::digest(&Register::machine());
        let checker = Checker::new(Shown::of::<Register>(), born, Keep::Tally);
        let request = Request::Remove { who: Who::Node(4) };
        let steps = vec![Step { at_ms: 0, fault: Fault::Ask { request, patience_ms: 5000 } }];
        let plan = Plan { nodes: 4, steps, ..Plan::of(1, "register") };
        Simulation::new(1).block_on(async {
            checker.start();
            let cluster = Cluster::start(&plan, checker.clone());
            let mut probe = Probe::new(&plan, cluster.clone(), checker.clone());
            probe.serves("the start").await;
            assert_eq!(probe.whole, [1, 2, 3, 4]);
            test(cluster.clone(), probe).await;
            cluster.end();
        });
        let violations = checker.tally().violations;
        assert!(violations.is_empty(), "{violations:?}");
    }

    /// A leader may finish a removal after the faults were healed.
    #[test]
    fn node_that_is_removed_while_it_is_waited_for_need_not_serve() {
        probed(async |cluster, mut probe| {
            let request = Request::Remove { who: Who::Node(4) };
            cluster.inflict(&Fault::Ask { request, patience_ms: 5000 });
            while cluster.leader_status().is_none_or(|status| status.members.len() > 3) {
                runtime::sleep(GLANCE).await;
            }
            cluster.inflict(&Fault::Kill { who: Who::Node(4) });
            probe.all_serve("the removal").await;
            assert_eq!(probe.whole, [1, 2, 3]);
        });
    }

    /// Node 4 was removed and then added again. Another node with old data may still tell node 4 about the old removal.
    #[test]
    fn member_that_has_taken_itself_for_removed_is_started_again() {
        probed(async |cluster, mut probe| {
            cluster.take_for_removed(4);
            probe.serves("node 4 had refused to start").await;
            assert_eq!(probe.whole, [1, 2, 3, 4]);
        });
    }
}
