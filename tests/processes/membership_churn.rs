//! Changes the members under load. Random events add, remove, replace, promote, stop or kill a node, or hand over leadership. Some events
//! kill the leader in the middle of a change. Afterwards all acknowledged commands must still be there. Every change must succeed or be
//! refused with a reason. Every linearizable read must see all commands that were acknowledged before it.
//!
//! `LOVEBIRD_CHURN_SECONDS` sets the duration (10 by default), and `LOVEBIRD_CHURN_SEED` sets the seed. The test prints both values. At the
//! end, it prints how often each kind of event happened, and the longest gap between two acknowledged writes.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use lovebird::Operator;
use lovebird::operations::{Change, OperatorError, Standing};
use lovebird::shards::Arrangement;
use lovebird::shards::directory::Placement;
use lovebird_tests::harness::soak::{Rng, setting};
use lovebird_tests::harness::{Cluster, Freshness, Http, Layout, Load, Status, until};

const CLIENTS: usize = 4;

/// Number of nodes, including nodes that are not members.
const NODES: u64 = 6;

/// Minimum number of voters. With fewer voters, the cluster would lose its quorum during the events.
const VOTERS_MIN: usize = 3;
const VOTERS_MAX: usize = 5;

/// An event that the test can cause.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    AddVoter,
    AddLearner,
    Promote,
    RemoveFollower,
    RemoveLeader,
    LoseDisk,
    ReplaceByAnother,
    HandOver,
    TerminateLeader,
    TerminateFollower,
    KillLeader,
    KillFollower,
    KillLeaderInAChange,
    Rebalance,
}

const EVENTS: [Event; 14] = [
    Event::AddVoter,
    Event::AddLearner,
    Event::Promote,
    Event::RemoveFollower,
    Event::RemoveLeader,
    Event::LoseDisk,
    Event::ReplaceByAnother,
    Event::HandOver,
    Event::TerminateLeader,
    Event::TerminateFollower,
    Event::KillLeader,
    Event::KillFollower,
    Event::KillLeaderInAChange,
    Event::Rebalance,
];

/// State of the test: the cluster, the random numbers, and the reasons why changes were refused.
struct Scenario {
    cluster: Cluster,
    rng: Rng,
    runtime: tokio::runtime::Runtime,
    refused: Vec<String>,
}

impl Scenario {
    fn operator(&self) -> Operator {
        let _within = self.runtime.enter();
        lovebird::operate(self.running())
    }

    /// Requests a change and waits for the result. Returns false if the change was refused, which is a valid result.
    fn change(&mut self, change: Change) -> bool {
        let result = self.runtime.block_on(self.operator().change(change.clone(), None, |_| {}));
        self.record(&change, result.map(drop))
    }

    /// Records the result of a change. Returns false if the change was refused.
    fn record(&mut self, change: &Change, result: Result<(), OperatorError>) -> bool {
        match result {
            Ok(()) => return true,
            Err(OperatorError::Refused(reason)) => self.refused.push(format!("{change}: {reason}")),
            Err(error) => panic!("{change} has no result: {error}"),
        }
        if let Change::Add { node, .. } | Change::Replace { node, .. } = change {
            // A node outside the cluster never follows the leader, so it may run only if it has become a learner.
            self.cluster.node(*node).kill();
            if !self.outsiders(&self.status()).contains(node) {
                self.cluster.node(*node).start();
            }
        }
        false
    }

    /// The addresses of all running nodes.
    fn running(&self) -> Vec<String> {
        self.cluster
            .nodes
            .iter()
            .filter(|node| node.process.is_some())
            .map(|node| node.raft.clone())
            .collect()
    }

    /// Waits until all running nodes follow the same leader, and returns the status of this leader.
    fn status(&self) -> Status {
        until("the leader answers with its status", || {
            let leader = self.cluster.leader();
            self.cluster.nodes[leader as usize - 1].status().filter(|status| status.leader == Some(leader))
        })
    }

    fn followers(&self, status: &Status) -> Vec<u64> {
        status.voters.iter().copied().filter(|id| Some(*id) != status.leader).collect()
    }

    fn outsiders(&self, status: &Status) -> Vec<u64> {
        let members: BTreeSet<u64> = status.members.iter().map(|(id, _)| *id).collect();
        self.cluster.ids().into_iter().filter(|id| !members.contains(id)).collect()
    }

    fn address(&self, id: u64) -> String {
        self.cluster.nodes[id as usize - 1].raft.clone()
    }

    /// Starts a node that is not a member, with an empty directory.
    fn start_new(&mut self, id: u64) {
        let node = self.cluster.node(id);
        if node.process.is_some() {
            // The node was removed, so it stops by itself.
            assert!(!node.wait().success());
        }
        if node.data.exists() {
            fs::remove_dir_all(&node.data).unwrap();
        }
        let others = self.running();
        let node = self.cluster.node(id);
        (node.peers, node.joins) = (Vec::new(), others);
        node.start();
        until("a newcomer listens", || self.cluster.nodes[id as usize - 1].status());
    }

    /// Waits until a removed node has stopped.
    fn await_end(&mut self, id: u64) {
        let status = self.cluster.node(id).wait();
        let output = self.cluster.node(id).output();
        assert!(
            !status.success() && output.contains("was removed from the cluster"),
            "node {id} said {output}"
        );
    }

    fn remove(&mut self, id: u64) {
        if self.change(Change::Remove { node: id }) {
            self.await_end(id);
        }
    }

    fn kill_and_start(&mut self, id: u64, load: &Load) {
        self.cluster.node(id).kill();
        load.run(30);
        self.cluster.node(id).start();
    }

    /// Causes one event. Returns false if the event is impossible at the moment.
    fn cause(&mut self, event: Event, load: &Load) -> bool {
        let status = self.status();
        let leader = status.leader.unwrap();
        let (followers, outsiders) = (self.followers(&status), self.outsiders(&status));
        let many = status.voters.len() > VOTERS_MIN;
        let follower = self.rng.choose(&followers);
        let outsider = self.rng.choose(&outsiders);
        match (event, follower, outsider) {
            (Event::AddVoter | Event::AddLearner, _, Some(new)) if status.voters.len() < VOTERS_MAX => {
                let standing = if event == Event::AddVoter { Standing::Voter } else { Standing::Learner };
                self.start_new(new);
                self.change(Change::Add { node: new, address: self.address(new), standing });
            }
            (Event::Promote, ..) if status.voters.len() < VOTERS_MAX => {
                let Some(node) = self.rng.choose(&status.learners) else { return false };
                self.change(Change::Promote { node });
            }
            (Event::RemoveFollower, Some(gone), _) if many => self.remove(gone),
            (Event::RemoveLeader, ..) if many => self.remove(leader),
            (Event::LoseDisk, Some(lost), _) => self.lose_disk(lost, &status),
            (Event::ReplaceByAnother, Some(old), Some(new)) => {
                self.start_new(new);
                if self.change(Change::Replace { old, node: new, address: self.address(new) }) {
                    self.await_end(old);
                }
            }
            (Event::HandOver, Some(successor), _) => {
                let operator = self.operator();
                // The leader refuses a successor that is still catching up after the previous event.
                let next = until("the leader hands over", || {
                    match self.runtime.block_on(operator.hand_over(Some(successor))) {
                        Err(OperatorError::Refused(_)) => None,
                        result => Some(result.unwrap()),
                    }
                });
                assert_eq!(next, successor);
            }
            (Event::TerminateLeader, ..) => {
                assert!(self.cluster.node(leader).terminate().success());
                self.cluster.node(leader).start();
            }
            (Event::TerminateFollower, Some(follower), _) => {
                assert!(self.cluster.node(follower).terminate().success());
                self.cluster.node(follower).start();
            }
            (Event::KillLeader, ..) => self.kill_and_start(leader, load),
            (Event::KillFollower, Some(follower), _) => self.kill_and_start(follower, load),
            (Event::KillLeaderInAChange, _, Some(new)) if status.voters.len() < VOTERS_MAX => {
                self.start_new(new);
                let operator = self.operator();
                let change = Change::Add { node: new, address: self.address(new), standing: Standing::Voter };
                let request = change.clone();
                let asked = self.runtime.spawn(async move { operator.change(request, None, |_| {}).await });
                thread::sleep(Duration::from_millis(self.rng.next_u64() % 100));
                self.kill_and_start(leader, load);
                // The operator's client retries until it finds the next leader.
                let result = self.runtime.block_on(asked).unwrap();
                self.record(&change, result.map(drop));
            }
            // The rebalance continues during the next events.
            (Event::Rebalance, ..) if self.cluster.layout != Layout::OneGroup => {
                self.runtime
                    .block_on(self.operator().arrange(Arrangement::Rebalance { at_once: 8 }))
                    .unwrap();
            }
            _ => return false,
        }
        true
    }

    fn lose_disk(&mut self, lost: u64, status: &Status) {
        self.cluster.node(lost).kill();
        let running = self.running();
        let node = self.cluster.node(lost);
        // The nodes in the old arguments may all have left the cluster.
        if !node.peers.iter().any(|(_, address)| running.contains(address)) {
            (node.peers, node.joins) = (Vec::new(), running);
        }
        fs::remove_dir_all(&node.data).unwrap();
        node.flags.push("--replace".to_owned());
        node.start();
        until("the new disk is a voter", || {
            let now = self.cluster.nodes[lost as usize - 1].status()?;
            (now.voters.contains(&lost) && !now.joint && now.learners == status.learners).then_some(())
        });
        self.cluster.node(lost).flags.retain(|flag| flag != "--replace");
        // Until the new disk votes in all its groups, the loss of another disk would be the second one for them.
        self.wait_for_members_of_groups();
    }

    /// Waits until the members of each group are those in the directory, and fit the members of the cluster. Asks the groups themselves.
    fn wait_for_members_of_groups(&self) {
        if self.cluster.layout == Layout::OneGroup {
            return;
        }
        let (operator, cluster) = (self.operator(), self.status());
        let voters: BTreeSet<u64> = cluster.voters.iter().copied().collect();
        let copies = if self.cluster.layout == Layout::ManyGroups { voters.len() } else { 3 };
        until("each group has its members", || {
            let directory = self.runtime.block_on(operator.directory()).unwrap()?;
            assert_eq!(directory.placements.len(), self.cluster.layout.groups());
            let has_members = |(group, placement): (&u32, &Placement)| {
                let statuses = self.runtime.block_on(operator.for_group(*group).statuses());
                let planned = placement.voting_nodes();
                let agrees = |status: &lovebird::status::Status| {
                    !status.is_joint() && BTreeSet::from_iter(status.voters()) == planned
                };
                let mut holders = statuses.iter().filter_map(|(_, status)| status.as_ref().ok());
                planned.len() == copies
                    && planned.is_subset(&voters)
                    && planned
                        .iter()
                        .all(|id| holders.clone().any(|at| at.id == *id && at.voters().contains(id)))
                    && holders.all(agrees)
            };
            (directory.unsettled().next().is_none() && directory.placements.iter().all(has_members))
                .then_some(())
        });
    }
}

/// Reads every variable from every node in turn. Each read must see all commands that were acknowledged before the read began.
fn read_until_stopped(nodes: Vec<Http>, load: &Load, stop: &AtomicBool) -> u64 {
    let mut reads = 0;
    let variables = load.variables.iter().enumerate().cycle();
    for ((at, variable), node) in
        variables.flat_map(|variable| nodes.iter().map(move |node| (variable, node)))
    {
        if stop.load(Ordering::SeqCst) {
            return reads;
        }
        let least = load.acknowledged_of(at);
        match node.read(variable, Freshness::Linearizable, Duration::from_secs(1)) {
            Ok(reply) if reply.status == 200 => {
                let (index, value) = reply.ok();
                assert!(
                    value as u64 >= least,
                    "stale read: {} answered {value} at log index {index}, after {least} commands were acknowledged",
                    node.address()
                );
                reads += 1;
            }
            // The read failed, because the node is down or knows no leader.
            Ok(_) | Err(_) => thread::sleep(Duration::from_millis(5)),
        }
    }
    reads
}

fn members_come_and_go_under_load(layout: Layout) {
    let seconds = layout.soak_seconds("LOVEBIRD_CHURN_SECONDS", 10);
    let clock = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_nanos() as u64;
    let seed = setting("LOVEBIRD_CHURN_SEED").unwrap_or(clock);
    println!(
        "LOVEBIRD_CHURN_SEED={seed} LOVEBIRD_CHURN_SECONDS={}",
        setting("LOVEBIRD_CHURN_SECONDS").unwrap_or(seconds)
    );
    let (snapshot, keep) = (layout.share_of(2000), layout.share_of(500));
    let flags = layout.flags(&[
        "--snapshot-records",
        &snapshot,
        "--keep-records",
        &keep,
        "--audit-states-every",
        &keep,
    ]);
    let mut cluster = Cluster::start(3, &flags);
    while cluster.nodes.len() < NODES as usize {
        cluster.newcomer(&flags);
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let mut scenario = Scenario { cluster, rng: Rng(seed), runtime, refused: Vec::new() };
    let load = Arc::new(Load::start(&scenario.cluster, CLIENTS));
    load.run(100);
    let stop = Arc::new(AtomicBool::new(false));
    let nodes: Vec<Http> =
        scenario.cluster.nodes.iter().map(|node| Http::keeping_alive(node.http.address())).collect();
    let (reading, stopped) = (load.clone(), stop.clone());
    let reader = thread::spawn(move || read_until_stopped(nodes, &reading, &stopped));

    let (started_at, mut gaps) = (Instant::now(), BTreeMap::<Event, (u64, Duration)>::new());
    load.worst_gap();
    while started_at.elapsed() < Duration::from_secs(seconds) {
        let event = scenario.rng.choose(&EVENTS).unwrap();
        let at = started_at.elapsed();
        if scenario.cause(event, &load) {
            scenario.status();
            // To measure the gap that the event causes, the test waits until more commands are acknowledged.
            load.run(20);
            let gap = load.worst_gap();
            println!("{:>7} ms  {event:?}: {} ms", at.as_millis(), gap.as_millis());
            let (count, worst) = gaps.entry(event).or_default();
            (*count, *worst) = (*count + 1, gap.max(*worst));
        }
    }
    stop.store(true, Ordering::SeqCst);
    let reads = reader.join().expect("a reader got a wrong answer");
    assert!(reads > 0);
    for (event, (count, worst)) in &gaps {
        println!("measured: {event:?}: {count} times, worst gap between writes {} ms", worst.as_millis());
    }
    println!(
        "measured: {reads} linearizable reads; {} changes were refused: {:#?}",
        scenario.refused.len(),
        scenario.refused
    );
    let load = Arc::into_inner(load).expect("the reader has ended");
    let histories = load.stop();
    scenario.wait_for_members_of_groups();
    histories.check(&scenario.cluster);
    check_no_false_alarm(&scenario.cluster);
}

fn check_no_false_alarm(cluster: &Cluster) {
    let audited =
        || cluster.nodes.iter().filter_map(|node| node.metric("audited_records_total", "")).sum::<f64>();
    let audited =
        until("the audit has compared records", || Some(audited()).filter(|records| *records > 0.0));
    println!("measured: the running nodes have audited {audited} records");
    assert!(
        cluster.nodes.iter().all(|node| !node.output().contains("lovebird audit")),
        "the audit has raised an alarm"
    );
}

#[test]
#[ignore = "slow"]
fn many_groups_keep_three_replicas_while_members_come_and_go() {
    members_come_and_go_under_load(Layout::ManyGroupsOnThreeNodes);
}

lovebird_tests::with_one_group_and_many!(members_come_and_go_under_load,);
