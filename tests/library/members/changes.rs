//! Membership changes of a running cluster.
//!
//! These tests use a simulated network with cut links, and disks that are lost. `tests/processes/membership_churn.rs` tests
//! real processes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lovebird::clients::ClientOptions;
use lovebird::operations::{Change, Standing};
use lovebird::status::{Member, Role, Status, Stopped};
use lovebird::{Client, Node, Operator, Read, StartError};
use lovebird_core::node::formation::IfEmpty;

use lovebird_tests::in_memory::{Cluster, Sum, operator, quick, steady, stop_reason, until};
use lovebird_tests::network::{Fault, Firewall};

/// A short timeout for requests that must fail.
const SHORT: Duration = Duration::from_millis(1500);

fn add(cluster: &Cluster<Sum>, node: u64, standing: Standing) -> Change {
    Change::Add { node, address: cluster.address(node), standing }
}

async fn change(cluster: &Cluster<Sum>, ids: &[u64], change: Change) {
    let text = change.to_string();
    if let Err(error) = operator(cluster, ids).change(change, None, |_| {}).await {
        panic!("failed to {text}: {error}");
    }
}

fn voters(node: &Node<Sum>) -> BTreeSet<u64> {
    node.status().voters()
}

/// Whether this incarnation of the node is a voter.
fn votes(status: &Status, id: u64, incarnation: u64) -> bool {
    let votes = |member: &Member| member.standing != Standing::Learner;
    status.members.iter().any(|member| (member.id, member.incarnation) == (id, incarnation) && votes(member))
}

/// A client that sends commands without a pause. Each command must succeed, because the client retries by itself.
struct Load {
    stop: Arc<AtomicBool>,
    client: Client<Sum>,
    task: tokio::task::JoinHandle<u64>,
}

impl Load {
    fn start(cluster: &Cluster<Sum>, ids: &[u64]) -> Load {
        let client = cluster.client_at("load", ids);
        let stop = Arc::new(AtomicBool::new(false));
        let (stopped, proposing) = (stop.clone(), client.clone());
        let task = tokio::spawn(async move {
            let mut sum = 0;
            while !stopped.load(Ordering::SeqCst) {
                sum += 1;
                assert_eq!(proposing.propose(1).await.unwrap().reply, sum);
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            sum
        });
        Load { stop, client, task }
    }

    /// Checks that every acknowledged command took effect exactly once.
    async fn check(self) -> u64 {
        self.stop.store(true, Ordering::SeqCst);
        let sum = self.task.await.unwrap();
        assert_eq!(self.client.query((), Read::Linearizable).await.unwrap().answer, sum);
        sum
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_cluster_grows_from_one_to_five_and_shrinks_to_three_under_load() {
    let mut cluster = Cluster::start_with(1, steady(), Sum::for_node).await;
    let load = Load::start(&cluster, &[1]);
    for id in 2..=5 {
        cluster.join(id).await;
        change(&cluster, &[1], add(&cluster, id, Standing::Voter)).await;
        // The leader knows the new members at once. The other nodes learn about them a moment later.
        let expected: BTreeSet<u64> = (1..=id).collect();
        until("the members are known", || (voters(cluster.node(1)) == expected).then_some(())).await;
    }
    let all = [1, 2, 3, 4, 5];
    let leader = cluster.leader().await;
    let others = cluster.others(leader);
    // Removes the leader itself and another node.
    for gone in [leader, others[0]] {
        change(&cluster, &all, Change::Remove { node: gone }).await;
        assert!(matches!(stop_reason(cluster.node(gone)).await, Stopped::Removed(_)));
    }
    let left = &others[1..];
    let expected: BTreeSet<u64> = left.iter().copied().collect();
    for id in left {
        until("the members are known", || (voters(cluster.node(*id)) == expected).then_some(())).await;
        assert!(!cluster.node(*id).status().is_joint());
    }
    // The client of `load` was started with the address of node 1, which may be removed by now. So a new client reads the result.
    load.stop.store(true, Ordering::SeqCst);
    let client = cluster.client_at("reader", left);
    let answered = client.query((), Read::Linearizable).await.unwrap();
    assert_eq!(answered.answer, answered.index);
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_learner_answers_reads_and_becomes_a_voter_only_when_promoted() {
    let mut cluster = Cluster::start_with(3, quick(), Sum::for_node).await;
    let load = Load::start(&cluster, &[1, 2, 3]);
    cluster.join(4).await;
    change(&cluster, &[2], add(&cluster, 4, Standing::Learner)).await;
    until("node 4 knows that it is a learner", || {
        let status = cluster.node(4).status();
        (status.role == Role::Learner && status.learners() == BTreeSet::from([4])).then_some(())
    })
    .await;
    let reader = cluster.client_at("reader", &[4]);
    for _ in 0..3 {
        let before = cluster.client_at("other reader", &[1]).query((), Read::Linearizable).await.unwrap();
        assert!(reader.query((), Read::Linearizable).await.unwrap().answer >= before.answer);
    }
    // The operator sends the promotion to node 4 itself. The cluster can commit the promotion, because the other nodes are a majority
    // without node 4.
    change(&cluster, &[4], Change::Promote { node: 4 }).await;
    let all = BTreeSet::from([1, 2, 3, 4]);
    until("node 4 knows that it is a voter", || {
        let status = cluster.node(4).status();
        (status.voters() == all && !status.is_joint()).then_some(())
    })
    .await;
    // A second request for the same change has no effect, because the change is already done.
    let version = cluster.node(4).status().version;
    change(&cluster, &[1], Change::Promote { node: 4 }).await;
    change(&cluster, &[1], add(&cluster, 4, Standing::Voter)).await;
    assert_eq!(cluster.node(4).status().version, version);
    load.check().await;
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_node_with_a_new_disk_takes_its_own_place() {
    let mut cluster = Cluster::start_with(3, quick(), Sum::for_node).await;
    let load = Load::start(&cluster, &[1, 3]);
    cluster.leader().await;
    cluster.kill(2).await;
    cluster.lose_disk(2);
    let refused = cluster.start_again(2, IfEmpty::Form).await.unwrap_err();
    assert!(matches!(refused, StartError::DiskLost { node: 2, .. }), "{refused}");
    assert!(refused.to_string().contains("--replace"), "{refused}");
    cluster.start_again(2, IfEmpty::Replace).await.unwrap();
    let alone = |status: &Status| {
        let incarnations: Vec<u64> =
            status.members.iter().filter(|m| m.id == 2).map(|m| m.incarnation).collect();
        incarnations == [1002] && status.voters() == BTreeSet::from([1, 2, 3])
    };
    until("node 2 is a voter again", || alone(&cluster.node(2).status()).then_some(())).await;
    // Node 1 stops. Nodes 2 and 3 are a majority only if node 2 is a voter with its new disk.
    cluster.kill(1).await;
    let client = cluster.client_at("reader", &[2, 3]);
    client.query((), Read::Linearizable).await.unwrap();
    cluster.restart(1).await;
    load.check().await;
    cluster.kill_all().await;
}

/// A node with a new disk waits until the cluster has a majority. Until then the node must not vote, because its earlier votes were stored
/// only on the lost disk. While the node waits, the cluster may be unavailable, but no data is lost.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn one_lost_disk_and_another_node_down_cost_availability_and_no_data() {
    let mut cluster = Cluster::start_with(3, quick(), Sum::for_node).await;
    let client = cluster.client_at("client", &[1, 2, 3]);
    assert_eq!(client.propose(7).await.unwrap().reply, 7);
    cluster.kill(2).await;
    cluster.kill(3).await;
    cluster.lose_disk(2);
    cluster.start_again(2, IfEmpty::Replace).await.unwrap();
    let with_short_timeout = client.clone().with_timeout(SHORT);
    with_short_timeout.query((), Read::Linearizable).await.unwrap_err();
    assert!(!votes(&cluster.node(1).status(), 2, 1002));
    cluster.restart(3).await;
    until("node 2 is a voter again", || {
        let status = cluster.node(2).status();
        (status.voters().contains(&2) && status.applied >= 1).then_some(())
    })
    .await;
    assert_eq!(client.query((), Read::Linearizable).await.unwrap().answer, 7);
    cluster.kill_all().await;
}

/// A node with a new disk becomes a voter only after it has caught up. If the new disk is lost before that, the replacement simply begins
/// again with another disk.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_disk_that_is_lost_again_while_it_is_replaced_costs_nothing() {
    let mut cluster = Cluster::start_with(3, quick(), Sum::for_node).await;
    let load = Load::start(&cluster, &[1, 3]);
    let leader = cluster.leader().await;
    let lost = cluster.others(leader)[0];
    cluster.kill(lost).await;
    cluster.lose_disk(lost);
    // While the node starts, it receives nothing from the leader, so it cannot catch up yet.
    cluster.cut(leader, lost);
    cluster.start_again(lost, IfEmpty::Replace).await.unwrap();
    cluster.heal(leader, lost);
    until("the new disk is a member", || {
        let status = cluster.node(leader).status();
        status.members.iter().any(|member| member.incarnation == lost + 1000).then_some(())
    })
    .await;
    cluster.kill(lost).await;
    cluster.lose_disk(lost);
    cluster.start_again(lost, IfEmpty::Replace).await.unwrap();
    until("only its third incarnation is a member", || {
        let status = cluster.node(leader).status();
        let incarnations: Vec<u64> =
            status.members.iter().filter(|m| m.id == lost).map(|m| m.incarnation).collect();
        (incarnations == [lost + 2000] && votes(&status, lost, lost + 2000)).then_some(())
    })
    .await;
    load.check().await;
    cluster.kill_all().await;
}

/// `--replace` is needed only for the first start. From then on the log says which incarnation the node replaces.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_replacement_continues_after_a_restart_of_the_node() {
    let mut cluster = Cluster::start_with(3, quick(), Sum::for_node).await;
    let leader = cluster.leader().await;
    cluster.client_at("client", &[leader]).propose(7).await.unwrap();
    let lost = cluster.others(leader)[0];
    cluster.kill(lost).await;
    cluster.lose_disk(lost);
    cluster.start_again(lost, IfEmpty::Replace).await.unwrap();
    // The new log may still be empty. Then a node that knows only the old disk would refuse the restart.
    let knows_new_disk = |id: &u64| cluster.node(*id).status().members.iter().any(|m| m.incarnation > 1000);
    until("the new disk is a member", || cluster.others(lost).iter().all(knows_new_disk).then_some(())).await;
    cluster.kill(lost).await;
    cluster.restart(lost).await;
    until("the new disk is a voter", || {
        let status = cluster.node(leader).status();
        let incarnations: Vec<u64> =
            status.members.iter().filter(|m| m.id == lost).map(|m| m.incarnation).collect();
        (incarnations == [lost + 1000] && votes(&status, lost, lost + 1000)).then_some(())
    })
    .await;
    until("it has applied the log", || (cluster.node(lost).status().applied == 1).then_some(())).await;
    cluster.kill_all().await;
}

/// Two of three disks are lost. Some entries were only on these disks. The third node must not continue without these entries.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_majority_of_lost_disks_stops_the_cluster() {
    let mut cluster = Cluster::start_with(3, quick(), Sum::for_node).await;
    let client = cluster.client_at("client", &[1, 2, 3]);
    assert_eq!(client.propose(7).await.unwrap().reply, 7);
    for id in [2, 3] {
        cluster.kill(id).await;
        cluster.lose_disk(id);
    }
    for id in [2, 3] {
        cluster.start_again(id, IfEmpty::Replace).await.unwrap();
    }
    let client = client.with_timeout(SHORT);
    let (read, written) = tokio::join!(client.query((), Read::Linearizable), client.propose(1));
    read.unwrap_err();
    written.unwrap_err();
    // Node 1 may have appended an entry that makes the new disks learners. But this entry cannot be committed.
    let status = cluster.node(1).status();
    assert!(votes(&status, 2, 2) && votes(&status, 3, 3));
    assert!(!votes(&status, 2, 1002) && !votes(&status, 3, 1003));
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_next_leader_finishes_a_change_that_was_interrupted() {
    let (firewall, network) = Firewall::closed(Fault::Loss, |sent| {
        sent.kind == "append" && ["node-4", "node-5"].contains(&sent.to)
    });
    firewall.open();
    let mut cluster = Cluster::start_on(network, 3, steady(), Sum::for_node).await;
    let leader = cluster.leader().await;
    let others = cluster.others(leader);
    for id in [4, 5] {
        cluster.join(id).await;
        change(&cluster, &[leader], add(&cluster, id, Standing::Learner)).await;
    }
    // A learner that lacks entries cannot become a voter.
    let has_caught_up = |id: &u64| cluster.last_entry(*id) == cluster.last_entry(leader);
    until("the learners have caught up", || [4, 5].iter().all(has_caught_up).then_some(())).await;
    // The leader reaches no majority of the new voters, so the cluster stays in the joint configuration.
    firewall.close();
    let asked = operator(&cluster, &[leader]).with_timeout(SHORT);
    let goal = BTreeSet::from([leader, 4, 5]);
    let change = Change::Voters { nodes: goal.clone() };
    let asked = tokio::spawn(async move { asked.change(change, None, |_| {}).await });
    until("the change is half-way", || cluster.node(others[0]).status().is_joint().then_some(())).await;
    cluster.kill(leader).await;
    firewall.open();
    asked.await.unwrap().unwrap_err();
    for id in [4, 5] {
        until("the change is finished", || {
            let status = cluster.node(id).status();
            (status.voters() == goal && !status.is_joint()).then_some(())
        })
        .await;
    }
    for id in others {
        assert!(matches!(stop_reason(cluster.node(id)).await, Stopped::Removed(_)));
    }
    let client = cluster.client_at("client", &[4, 5]);
    client.propose(1).await.unwrap();
    cluster.restart(leader).await;
    until("the old leader follows", || (cluster.node(leader).status().applied >= 1).then_some(())).await;
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_second_change_at_the_same_time_is_refused_with_the_reason() {
    let mut cluster = Cluster::start_with(3, steady(), Sum::for_node).await;
    let leader = cluster.leader().await;
    cluster.client_at("client", &[leader]).propose(1).await.unwrap();
    cluster.join(4).await;
    let (first, second) = (operator(&cluster, &[leader]), operator(&cluster, &[leader]));
    // Node 4 receives messages, but its answers do not reach the leader.
    let replies_lost = cluster.address(4);
    let adding = add(&cluster, 4, Standing::Voter);
    cluster.network.cut(&replies_lost, &cluster.address(leader));
    let refused = first.change(adding.clone(), None, |_| {}).await.unwrap_err();
    assert!(refused.to_string().contains("does not answer"), "{refused}");
    cluster.heal(4, leader);
    change(&cluster, &[leader], add(&cluster, 4, Standing::Learner)).await;
    cluster.isolate(4);
    cluster.client_at("client", &[leader]).propose(1).await.unwrap();
    let (on_progress, waits) = tokio::sync::oneshot::channel();
    let mut on_progress = Some(on_progress);
    let promoting = tokio::spawn(async move {
        let progress = |_| {
            if let Some(on_progress) = on_progress.take() {
                let _ = on_progress.send(());
            }
        };
        first.change(Change::Promote { node: 4 }, None, progress).await
    });
    waits.await.unwrap();
    let moving = Change::Move { node: 4, address: "elsewhere".to_owned() };
    let refused = second.change(moving, None, |_| {}).await.unwrap_err().to_string();
    assert!(refused.contains("another change is in progress (promote node 4)"), "{refused}");
    promoting.abort();
    let _ = promoting.await;
    // The operator has stopped waiting for the promotion. So the cluster cancels the promotion, and node 4 stays a learner.
    let status = until("the change has ended", || {
        let status = cluster.node(leader).status();
        status.learners().contains(&4).then_some(status)
    })
    .await;
    assert_eq!(status.voters(), BTreeSet::from([1, 2, 3]));
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_change_that_is_based_on_another_membership_is_refused() {
    let mut cluster = Cluster::start_with(3, quick(), Sum::for_node).await;
    let leader = cluster.leader().await;
    let before = cluster.node(leader).status().version;
    cluster.join(4).await;
    change(&cluster, &[leader], add(&cluster, 4, Standing::Learner)).await;
    // Node 4 notices its removal only if it knows that its addition was committed.
    cluster.client().propose(1).await.unwrap();
    cluster.applied(1).await;
    let remove = Change::Remove { node: 4 };
    let refused = operator(&cluster, &[leader]).change(remove.clone(), before, |_| {}).await.unwrap_err();
    assert!(refused.to_string().contains("is based on membership"), "{refused}");
    let now = cluster.node(leader).status().version;
    operator(&cluster, &[leader]).change(remove, now, |_| {}).await.unwrap();
    assert!(matches!(stop_reason(cluster.node(4)).await, Stopped::Removed(_)));
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_change_that_would_leave_no_majority_is_refused() {
    let mut cluster = Cluster::start_with(3, quick(), Sum::for_node).await;
    // A node can know the leader while its log is still empty.
    cluster.client().propose(1).await.unwrap();
    cluster.applied(1).await;
    let leader = cluster.leader().await;
    let others = cluster.others(leader);
    cluster.kill(others[0]).await;
    let asked = operator(&cluster, &[leader]);
    let with_short_timeout = asked.clone().with_timeout(SHORT);
    let refused = until_refused(&with_short_timeout, Change::Remove { node: others[1] }).await;
    assert!(refused.contains("the cluster would stop"), "{refused}");
    // The stopped node can be removed, because both remaining voters are running.
    change(&cluster, &[leader], Change::Remove { node: others[0] }).await;
    let refused = asked.change(Change::Voters { nodes: BTreeSet::new() }, None, |_| {}).await.unwrap_err();
    assert!(refused.to_string().contains("without a voter"), "{refused}");
    let refused = asked.change(Change::Promote { node: 9 }, None, |_| {}).await.unwrap_err();
    assert!(refused.to_string().contains("node 9 is no member"), "{refused}");
    // When the removed node starts again with its old disk, the start fails, and the error says that the node was removed.
    let removed = cluster.start_again(others[0], IfEmpty::Form).await.unwrap_err();
    assert!(matches!(removed, StartError::Removed { .. }), "{removed}");
    cluster.kill_all().await;
}

/// Requests a change that must be refused. Waits first, because the leader notices a stopped node only after a while.
async fn until_refused(operator: &Operator, change: Change) -> String {
    tokio::time::sleep(quick().election * 3).await;
    operator.change(change, None, |_| {}).await.unwrap_err().to_string()
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_leader_hands_over_without_an_error_at_a_client() {
    let mut cluster = Cluster::start_with(3, steady(), Sum::for_node).await;
    cluster.leader().await;
    let load = Load::start(&cluster, &[1, 2, 3]);
    // A client without a session does not retry a command with an unknown outcome. So the test sees each failure.
    let plain = cluster.client_with("plain", &[1, 2, 3], ClientOptions::default()).without_session();
    let asked = operator(&cluster, &[1, 2, 3]);
    for turn in 0..9 {
        let to = turn % 3 + 1;
        let (handed, committed) = tokio::join!(asked.hand_over(Some(to)), plain.propose(0));
        assert_eq!(handed.unwrap(), to);
        committed.unwrap();
        until("it leads", || (cluster.node(to).status().role == Role::Leader).then_some(())).await;
    }
    let leader = cluster.leader().await;
    let best = asked.hand_over(None).await.unwrap();
    assert_ne!(best, leader);
    // A leader also hands over its leadership before it shuts down.
    let term = cluster.node(best).status().term;
    cluster.node(best).shutdown().await;
    let left = cluster.others(best);
    let next = cluster.leader_among(&left).await;
    assert_eq!(cluster.node(next).status().term, term + 1);
    let refused = asked.hand_over(Some(7)).await.unwrap_err();
    assert!(refused.to_string().contains("node 7 is no member"), "{refused}");
    cluster.kill(best).await;
    cluster.restart(best).await;
    load.check().await;
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
async fn the_leader_finds_a_member_at_its_new_address() {
    let mut cluster = Cluster::start_with(3, quick(), Sum::for_node).await;
    let leader = cluster.leader().await;
    let moving = cluster.others(leader)[0];
    change(&cluster, &[leader], Change::Move { node: moving, address: "elsewhere".to_owned() }).await;
    cluster.kill(moving).await;
    cluster.move_to(moving, "elsewhere");
    cluster.restart(moving).await;
    let client = cluster.client_at("client", &[leader]);
    let index = client.propose(1).await.unwrap().index;
    // The other nodes were started with the old address of the moved node. They know the new address only from the membership change.
    until("it follows", || (cluster.node(moving).status().applied >= index).then_some(())).await;
    let third = cluster.others(leader).into_iter().find(|id| *id != moving).unwrap();
    cluster.kill(third).await;
    client.propose(1).await.unwrap();
    cluster.kill_all().await;
}

/// The node moved while it was a learner. The change that makes the node a voter contains the new address.
#[tokio::test(start_paused = true)]
async fn a_learner_that_has_moved_becomes_a_voter_at_its_new_address() {
    let mut cluster = Cluster::start_with(3, steady(), Sum::for_node).await;
    let leader = cluster.leader().await;
    cluster.join(4).await;
    change(&cluster, &[leader], add(&cluster, 4, Standing::Learner)).await;
    cluster.kill(4).await;
    cluster.move_to(4, "elsewhere");
    cluster.restart(4).await;
    cluster.client_at("client", &[leader]).propose(1).await.unwrap();
    change(&cluster, &[leader], add(&cluster, 4, Standing::Voter)).await;
    let members = cluster.node(leader).status().members;
    let moved = members.iter().find(|member| member.id == 4).unwrap();
    assert_eq!((moved.address.as_str(), moved.standing), ("elsewhere", Standing::Voter));
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
async fn one_change_replaces_a_node_by_another() {
    let mut cluster = Cluster::start_with(3, steady(), Sum::for_node).await;
    let load = Load::start(&cluster, &[1, 2, 3]);
    let leader = cluster.leader().await;
    cluster.join(4).await;
    let old = cluster.others(leader).into_iter().find(|id| *id < 4).unwrap();
    let replace = Change::Replace { old, node: 4, address: cluster.address(4) };
    change(&cluster, &[old], replace.clone()).await;
    let mut expected = BTreeSet::from([1, 2, 3, 4]);
    expected.remove(&old);
    assert_eq!(voters(cluster.node(leader)), expected);
    // A second request for the same change succeeds, but changes nothing.
    change(&cluster, &[leader], replace).await;
    load.check().await;
    cluster.kill_all().await;
}
