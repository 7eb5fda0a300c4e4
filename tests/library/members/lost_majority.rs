//! An operator gets only true answers, and a member that knows its cluster helps to form no other.

use std::time::Duration;

use lovebird::Read;
use lovebird::operations::{Change, OperatorError, Standing};
use lovebird::settings::Config;
use lovebird_core::node::formation::IfEmpty;

use lovebird_tests::in_memory::{Cluster, Sum, operator, steady, three_nodes, until};
use lovebird_tests::network::{Fault, Firewall};

const SHORT: Duration = Duration::from_secs(3);

async fn add(cluster: &mut Cluster<Sum>, at: &[u64], node: u64, standing: Standing) {
    cluster.join(node).await;
    let change = Change::Add { node, address: cluster.address(node), standing };
    operator(cluster, at).change(change, None, |_| {}).await.unwrap();
}

fn knows(cluster: &Cluster<Sum>, at: u64, node: u64) -> bool {
    cluster.node(at).status().members.iter().any(|member| member.id == node)
}

/// The leader appends the removal of a learner, and waits 20 s in vain for a majority.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn an_uncommitted_change_is_reported_neither_as_done_nor_as_refused() {
    // Heartbeats are short, so they still arrive.
    let (firewall, network) =
        Firewall::closed(Fault::Loss, |message| message.kind == "append" && message.bytes > 140);
    firewall.open();
    let options = Config { election: Duration::from_secs(3), ..steady() };
    let mut cluster = Cluster::start_on(network, 3, options, Sum::for_node).await;
    cluster.make_leader(1).await;
    cluster.client().propose(1).await.unwrap();
    add(&mut cluster, &[1], 4, Standing::Learner).await;
    firewall.close();
    for _ in 0..2 {
        let result = operator(&cluster, &[1])
            .with_timeout(SHORT)
            .change(Change::Remove { node: 4 }, None, |_| {})
            .await;
        assert!(matches!(result, Err(OperatorError::Unavailable(_))), "{result:?}");
    }
    firewall.open();
    until("node 4 is removed after all", || (!knows(&cluster, 2, 4)).then_some(())).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_deposed_leader_reports_no_change_as_done() {
    let mut cluster = three_nodes::<Sum>(steady()).await;
    cluster.make_leader(1).await;
    cluster.client().propose(1).await.unwrap();
    cluster.isolate(1);
    let leader = cluster.leader_among(&[2, 3]).await;
    add(&mut cluster, &[2, 3], 4, Standing::Learner).await;
    operator(&cluster, &[1, 2, 3]).change(Change::Remove { node: 4 }, None, |_| {}).await.unwrap();
    assert!(!knows(&cluster, leader, 4), "node 4 is still a member");
    operator(&cluster, &[1]).with_timeout(Duration::ZERO).hand_over(Some(1)).await.unwrap_err();
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_member_that_replaces_its_disk_or_joins_helps_to_form_no_second_cluster() {
    tokio::join!(lose_all_initial_disks(IfEmpty::Replace), lose_all_initial_disks(IfEmpty::Wait));
}

async fn lose_all_initial_disks(if_empty: IfEmpty) {
    let mut cluster = Cluster::start_with(2, steady(), Sum::for_node).await;
    for node in [3, 4, 5] {
        add(&mut cluster, &[1, 2], node, Standing::Voter).await;
    }
    cluster.client().propose(5).await.unwrap();
    for id in [1, 2] {
        cluster.kill(id).await;
        cluster.lose_disk(id);
    }
    cluster.partition(&[1, 2]);
    // Node 2 starts only if some node answers it.
    let founder = cluster.open(1, IfEmpty::Form).await.unwrap();
    cluster.start_again(2, if_empty).await.unwrap();
    // A refused start is a good outcome.
    if founder.join().await.is_err() {
        cluster.kill(1).await;
    }
    let client = cluster.client_at("reader", &[1, 2]).with_timeout(Duration::from_secs(6));
    let read = client.query((), Read::Linearizable).await;
    assert!(read.is_err(), "a second cluster answers: {read:?}");
}

#[tokio::test(start_paused = true)]
async fn a_necessary_voter_is_not_moved_to_a_wrong_address() {
    let mut cluster = Cluster::start_with(1, steady(), Sum::for_node).await;
    for node in [2, 3] {
        add(&mut cluster, &[1], node, Standing::Voter).await;
    }
    let operator = operator(&cluster, &[1]);
    let mistype = |node| operator.change(Change::Move { node, address: "nowhere".to_owned() }, None, |_| {});
    assert!(mistype(1).await.unwrap_err().to_string().contains("it is the leader"));
    mistype(2).await.unwrap();
    assert!(mistype(3).await.unwrap_err().to_string().contains("the majority needs it"));
    operator.with_timeout(Duration::ZERO).change(Change::Remove { node: 3 }, None, |_| {}).await.unwrap_err();
    assert!(knows(&cluster, 1, 3));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_necessary_voter_is_moved_after_it_was_started_at_its_new_address() {
    tokio::join!(start_elsewhere_and_move(&[2]), start_elsewhere_and_move(&[1, 2]));
}

async fn start_elsewhere_and_move(restarted: &[u64]) {
    let mut cluster = Cluster::start_with(1, steady(), Sum::for_node).await;
    add(&mut cluster, &[1], 2, Standing::Voter).await;
    let client = cluster.client_at("writer", &[1]);
    client.propose(1).await.unwrap();
    cluster.kill(2).await;
    // After this command, node 1 has the longer log. So node 2 cannot lead.
    client.with_timeout(Duration::from_millis(300)).propose(0).await.unwrap_err();
    if restarted.contains(&1) {
        cluster.kill(1).await;
        cluster.restart(1).await;
    }
    cluster.move_to(2, "elsewhere");
    cluster.restart(2).await;
    let change = Change::Move { node: 2, address: "elsewhere".to_owned() };
    operator(&cluster, &[1]).change(change, None, |_| {}).await.unwrap();
    assert_eq!(cluster.client().propose(1).await.unwrap().reply, 2);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_change_that_waits_for_a_dead_learner_times_out() {
    let mut cluster = three_nodes::<Sum>(steady()).await;
    add(&mut cluster, &[1], 4, Standing::Learner).await;
    cluster.kill(4).await;
    cluster.client().propose(1).await.unwrap();
    let operator = operator(&cluster, &[1]).with_timeout(SHORT);
    let result =
        tokio::time::timeout(SHORT * 7, operator.change(Change::Promote { node: 4 }, None, |_| {})).await;
    assert!(matches!(result, Ok(Err(OperatorError::Unavailable(_)))), "{result:?}");
}
