//! Groups move when nodes join and leave.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use lovebird::operations::{Change, MembershipVersion, OperatorError, Standing};
use lovebird::shards::Arrangement;
use lovebird::subscriptions::SubscribeError;
use lovebird::{NodeId, Operator, Read};
use lovebird_core::node::formation::IfEmpty;
use lovebird_core::node::groups::GroupDefinition;
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::{ChangeReply, ChangeRequest};
use lovebird_tests::in_memory::Gate;
use lovebird_tests::network::{Fault, Firewall, faulty_network};
use lovebird_transport::MemoryNetwork;
use tokio::time::Instant;

use super::service::{Count, Counts, Get, count};
use super::support::{
    Cluster, FIRST, Groups, Load, NAME, address, counts, defining, keys, until_stopped, with_counts,
    write_to_all,
};

/// The numbers of replicas and of leaders on each node.
fn spread(cluster: &Cluster) -> Vec<(usize, usize)> {
    let led = |id: &NodeId| cluster.leaders().values().filter(|leader| *leader == id).count();
    cluster.nodes.keys().map(|id| (cluster.replicas(*id).len(), led(id))).collect()
}

async fn until_erased(cluster: &Cluster) {
    let has_only_its_own = |id: &NodeId| {
        cluster.stored(*id) == cluster.replicas(*id).iter().map(|replica| replica.group).collect()
    };
    cluster.until("each disk holds only its own groups", || cluster.nodes.keys().all(has_only_its_own)).await;
}

async fn rebalance(cluster: &Cluster, at_once: u32) {
    let index = cluster.operator().arrange(Arrangement::Rebalance { at_once }).await.unwrap();
    cluster
        .until("the rebalance has ended", || {
            let directory = cluster.directory();
            assert!(directory.unsettled().count() <= at_once as usize, "{directory:?}");
            directory.index > index && directory.rebalance.is_none()
        })
        .await;
    cluster.until_in_place().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn groups_move_to_a_new_node_and_back_a_few_at_a_time_under_load() {
    let mut cluster = with_counts(3, 12, Some(3)).await;
    let load = Load::start(&cluster.counts().await).await;
    cluster.add(4).await;
    assert_eq!(cluster.replicas(4), []);
    rebalance(&cluster, 2).await;
    assert_eq!(spread(&cluster), [(9, 3); 4]);
    until_erased(&cluster).await;

    cluster.change(Change::Remove { node: 4 }).await;
    assert!(
        cluster
            .directory()
            .placements
            .values()
            .all(|placement| placement.replicas().all(|replica| replica.node != 4))
    );
    until_stopped(cluster.node(4)).await;
    cluster.kill(4).await;
    cluster.until_in_place().await;
    assert!(spread(&cluster).iter().all(|(replicas, _)| *replicas == 12));
    load.finish().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_only_replica_of_a_group_leaves_before_its_node() {
    let mut cluster = with_counts(3, 6, Some(1)).await;
    let client = cluster.counts().await;
    let load = Load::start(&client).await;
    cluster.join(4).await;
    let change = Change::Replace { old: 1, node: 4, address: address(4) };
    let expected = cluster.nodes[&1].status().version;
    cluster.operator().change(change, expected, |_| {}).await.unwrap();
    cluster.kill(1).await;
    // A client asks for the members once a second. It is lost if all nodes that it knows leave sooner.
    cluster.until("the client knows node 4", || client.group(0).addresses().contains(&address(4))).await;
    cluster.change(Change::Voters { nodes: [4].into() }).await;
    cluster.kill(2).await;
    cluster.kill(3).await;
    load.finish().await;
    assert_eq!(spread(&cluster), [(6, 6)]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn without_a_number_of_replicas_each_group_has_the_members_of_the_cluster() {
    let mut cluster = with_counts(3, 10, None).await;
    let client = cluster.counts().await;
    write_to_all(&client, 1).await;
    let members = async |cluster: &Cluster, group| {
        let status =
            cluster.operator().for_group(group).leader(&cluster.network.transport("operator")).await.unwrap();
        (status.voters(), status.learners())
    };
    cluster.join(4).await;
    let learner = Change::Add { node: 4, address: address(4), standing: Standing::Learner };
    for change in [learner, Change::Promote { node: 4 }] {
        cluster.change(change).await;
        for group in 1..FIRST + 10 {
            assert_eq!(members(&cluster, group).await, members(&cluster, 0).await, "group {group}");
        }
    }
    let refusal = cluster
        .operator()
        .for_group(FIRST)
        .change(Change::Remove { node: 4 }, None, |_| {})
        .await
        .unwrap_err();
    assert!(refusal.to_string().contains("the directory decides"), "{refusal}");
    cluster.kill(1).await;
    cluster.change(Change::Remove { node: 1 }).await;
    cluster.kill(2).await;
    write_to_all(&client, 2).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_rebalance_starts_by_itself_and_continues_after_crashes() {
    let mut cluster = defining(3, |_| vec![counts(24, Some(3))]);
    cluster.config.rebalances = true;
    let mut cluster = cluster.in_place().await;
    let client = cluster.counts().await;
    write_to_all(&client, 1).await;
    cluster.add(4).await;
    for id in [4, 1, 2, 3] {
        cluster.disk(id).crash();
        cluster.kill(id).await;
        cluster.restart(id).await;
    }
    cluster.until("the spread is even", || spread(&cluster) == [(18, 6); 4]).await;
    until_erased(&cluster).await;
    write_to_all(&client, 2).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn changes_that_would_stop_the_groups_are_refused_before_any_group_moves() {
    let mut cluster = with_counts(3, 3, None).await;
    cluster.define = Box::new(|id| [counts(3, None)].into_iter().filter(|_| id != 4).collect());
    cluster.join(4).await;
    let add = Change::Add { node: 4, address: address(4), standing: Standing::Voter };
    let refusal = cluster.operator().change(add, None, |_| {}).await.unwrap_err();
    assert!(
        matches!(&refusal, OperatorError::Refused(reason) if reason.contains("node 4 does not define")),
        "{refusal}"
    );
    cluster.kill(4).await;
    cluster.kill(3).await;
    cluster.until("node 3 is missed", || cluster.leaders().len() == 3).await;
    let operator = cluster.operator().with_timeout(Duration::from_secs(2));
    let refusal = operator.change(Change::Remove { node: 2 }, None, |_| {}).await.unwrap_err();
    assert!(refusal.to_string().contains("the nodes [3] do not answer"), "{refusal}");
    assert!(cluster.directory().nodes.values().all(|node| node.intent.is_none()));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_group_without_a_majority_blocks_a_removal_until_an_operator_gives_it_up() {
    let mut cluster = with_counts(3, 3, Some(1)).await;
    let client = cluster.counts().await;
    write_to_all(&client, 1).await;
    let mut subscription = client.group(0).subscribe(1);
    subscription.next().await.unwrap();
    let (lost, recreate) = (keys(&client).remove(0), Arrangement::Recreate { group: FIRST });
    cluster.kill(1).await;
    let refusal = cluster.operator().arrange(recreate.clone()).await.unwrap_err();
    assert!(refusal.to_string().contains("may still have a majority"), "{refusal}");
    let mut left = BTreeSet::new();
    let operator = cluster.operator().with_timeout(Duration::from_secs(5));
    let stalled = operator
        .change(Change::Remove { node: 1 }, None, |progress| _ = left.insert(progress.groups_left))
        .await;
    assert!(stalled.unwrap_err().to_string().contains("1 groups must still move"), "{left:?}");
    cluster.operator().arrange(recreate).await.unwrap();
    cluster.change(Change::Remove { node: 1 }).await;
    let client = cluster.counts().await;
    assert_eq!(client.propose(count(&lost)).await.unwrap().reply.count, 1);
    assert!(matches!(subscription.next().await, Err(SubscribeError::OtherCluster { next: 2 })));
    assert_eq!(client.query(Get(keys(&client).remove(1)), Read::Linearizable).await.unwrap().answer, 1);
}

/// Starts a removal of node 2 that cannot end, because one of its groups is blocked. Returns when the node is marked.
async fn stalled_removal(
    size: u64,
    network: MemoryNetwork,
    gate: &Gate,
    expected: bool,
) -> (Cluster, tokio::task::JoinHandle<Result<MembershipVersion, OperatorError>>) {
    let blocking = gate.clone();
    let define = move |_| {
        let blocking = blocking.clone();
        let hook = Arc::new(move |_: &Count| blocking.pass());
        let mut definition = GroupDefinition::new(NAME, 3, move |group| Counts::hooked(group, hook.clone()));
        definition.replicas = Some(1);
        vec![definition]
    };
    let cluster = defining(size, define).on(network).in_place().await;
    let client = cluster.counts().await;
    write_to_all(&client, 1).await;
    gate.set_closed(true);
    tokio::spawn(async move { client.propose(count(&keys(&client)[1])).await });
    gate.until_blocking().await;
    let (operator, expected) = (cluster.operator(), cluster.nodes[&1].status().version.filter(|_| expected));
    let removal =
        tokio::spawn(async move { operator.change(Change::Remove { node: 2 }, expected, |_| {}).await });
    cluster.until("node 2 is leaving", || cluster.directory().nodes[&2].is_leaving()).await;
    (cluster, removal)
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_cancelled_removal_keeps_the_node_even_if_the_asked_node_lags() {
    let network = faulty_network(|envelope| {
        let is_late = envelope.to == "node-3" && envelope.kind == "append";
        is_late.then_some(Fault::Delay(Duration::from_millis(100)))
    });
    let gate = Gate::default();
    let (cluster, removal) = stalled_removal(3, network, &gate, false).await;
    let (_closed, operator) =
        (gate.close(), Operator::over(&cluster.network.transport("late"), [address(3)]));
    let cancelling =
        tokio::spawn(async move { operator.change(Change::Promote { node: 2 }, None, |_| {}).await });
    let refusal = removal.await.unwrap().unwrap_err();
    assert!(refusal.to_string().contains("another request has cancelled this change"), "{refusal}");
    gate.set_closed(false);
    cancelling.await.unwrap().unwrap();
    assert_eq!(cluster.nodes[&1].status().voters(), [1, 2, 3].into());
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn of_two_removals_that_expect_the_same_members_the_second_moves_nothing() {
    let gate = Gate::default();
    let (cluster, removal) = stalled_removal(3, MemoryNetwork::new(), &gate, true).await;
    let closed = gate.close();
    let refusal = cluster
        .operator()
        .change(Change::Remove { node: 3 }, cluster.nodes[&1].status().version, |_| {})
        .await
        .unwrap_err();
    assert!(refusal.to_string().contains("another change is in progress, for node 2"), "{refusal}");
    assert!(!cluster.directory().nodes[&3].is_leaving());
    drop(closed);
    removal.await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn orders_that_the_first_group_refuses_move_no_group() {
    let mut cluster = with_counts(3, 2, Some(3)).await;
    cluster.join(4).await;
    cluster.change(Change::Add { node: 4, address: address(4), standing: Standing::Learner }).await;
    for change in [
        Change::Voters { nodes: [4].into() },
        Change::Replace { old: 2, node: 3, address: "typo".to_owned() },
    ] {
        let refusal = cluster.operator().change(change, None, |_| {}).await.unwrap_err();
        assert!(matches!(refusal, OperatorError::Refused(_)), "{refusal}");
        assert!(cluster.directory().nodes.values().all(|node| node.intent.is_none()));
    }
    // A node without groups would forward a removal as it is.
    let leader = cluster.nodes[&1].status().leader.unwrap();
    let change = Change::Remove { node: leader % 3 + 1 };
    let request = ChangeRequest { group: 0, change, expected: None, forwarded: true, incarnation: 0 };
    let reply =
        cluster.nodes[&leader].endpoint().change(request).await.unwrap().next().await.unwrap().unwrap();
    assert!(
        matches!(&reply, ChangeReply::Refused { reason, .. } if reason.contains("may still hold groups")),
        "{reply:?}"
    );
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_group_whose_successors_have_died_is_not_created_again() {
    let gate = Gate::default();
    // Node 2 soon loses its vote in the directory. The directory must keep its majority without the successor, too.
    let (mut cluster, removal) = stalled_removal(4, MemoryNetwork::new(), &gate, false).await;
    let (_closed, group) = (gate.close(), FIRST + 1);
    cluster.until("the group has a successor", || !cluster.directory().placements[&group].is_settled).await;
    let successor = cluster.directory().placements[&group].leader;
    removal.abort();
    cluster.kill(successor).await;
    let operator = cluster.operator();
    let second =
        tokio::spawn(async move { operator.change(Change::Remove { node: successor }, None, |_| {}).await });
    cluster.until("the successor is given up", || cluster.directory().nodes[&successor].is_leaving()).await;
    let refusal = cluster.operator().arrange(Arrangement::Recreate { group }).await.unwrap_err();
    assert!(refusal.to_string().contains("may still have a majority"), "{refusal}");
    second.abort();
    gate.set_closed(false);
}

#[tokio::test(start_paused = true)]
async fn the_disk_of_a_running_node_is_not_replaced_while_a_group_needs_it() {
    let cluster = with_counts(3, 3, Some(1)).await;
    let refusal = cluster
        .operator()
        .change(Change::Replace { old: 3, node: 3, address: address(4) }, None, |_| {})
        .await
        .unwrap_err();
    assert!(
        refusal.to_string().contains("still runs on its old disk, and the group counts/2 needs it"),
        "{refusal}"
    );
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_node_can_be_removed_after_its_new_disk_has_died_while_it_caught_up() {
    let (firewall, network) = Firewall::closed(Fault::Loss, |envelope| {
        envelope.to == "node-3" && envelope.kind.starts_with("append")
    });
    firewall.open();
    let mut cluster = defining(3, |_| vec![counts(2, None)]).on(network).in_place().await;
    let client = cluster.counts().await;
    write_to_all(&client, 1).await;
    cluster.kill(3).await;
    cluster.lose_disk(3);
    firewall.close();
    cluster.start_again(3, IfEmpty::Replace).await.unwrap();
    cluster.until("the new disk is a learner", || cluster.nodes[&1].status().members.len() == 4).await;
    cluster.kill(3).await;
    cluster.change(Change::Remove { node: 3 }).await;
    write_to_all(&client, 2).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_groups_of_a_node_share_the_rate_at_which_they_move() {
    let mut cluster = defining(1, |_| vec![counts(8, None)]);
    cluster.config.move_bytes_per_second = 1 << 20;
    let mut cluster = cluster.in_place().await;
    let client = cluster.counts().await;
    // Random text does not compress. Each snapshot has a mebibyte, and the log no longer has this key.
    let large: String = (0..1 << 16).map(|_| format!("{:016x}", runtime::random_u64())).collect();
    for number in 0..client.count() {
        client.group(number).propose(count(&large)).await.unwrap();
    }
    for nth in 1..=45 {
        write_to_all(&client, nth).await;
    }
    let begun = Instant::now();
    cluster.add(2).await;
    assert!(begun.elapsed() > Duration::from_secs(6), "{:?}", begun.elapsed());
    cluster.until_in_place().await;
    write_to_all(&client, 46).await;
}
