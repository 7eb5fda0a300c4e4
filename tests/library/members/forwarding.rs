//! A node forwards requests only to the leader itself. If the leader's address now belongs to another cluster, the node must not forward
//! requests to this address.

use std::time::Duration;

use lovebird::Read;
use lovebird::operations::Change;
use lovebird::settings::Config;

use lovebird_tests::in_memory::{Cluster, Sum, operator, quick, steady};

/// Starts another cluster, whose nodes have the same ids but other disks.
async fn another(size: u64) -> Cluster<Sum> {
    let options = Config { listens_before_founding: false, ..quick() };
    let mut cluster = Cluster::start_with(size, options, Sum::for_node).await;
    cluster.kill_all().await;
    for node in 1..=size {
        cluster.lose_disk(node);
    }
    for node in 1..=size {
        cluster.restart(node).await;
    }
    cluster
}

/// The leader dies. Before the other nodes elect a new leader, a node of another cluster takes over the dead leader's address.
#[tokio::test(start_paused = true)]
async fn a_command_is_not_forwarded_to_another_cluster_at_the_leaders_address() {
    let mut cluster = Cluster::start_with(3, steady(), Sum::for_node).await;
    let leader = cluster.leader().await;
    cluster.client_at("client", &[leader]).propose(5).await.unwrap();
    cluster.applied(1).await;
    let other = another(1).await;
    other.client_at("client", &[1]).propose(1000).await.unwrap();
    let others = cluster.others(leader);
    cluster.kill(leader).await;
    cluster.network.register(&cluster.address(leader), other.node(1).endpoint());
    let reply = cluster.client_at("client", &others[..1]).propose(7).await.unwrap().reply;
    cluster.leader_among(&others).await;
    let sum = cluster.client_at("reader", &others).query((), Read::Linearizable).await.unwrap().answer;
    let theirs = other.client_at("reader", &[1]).query((), Read::Linearizable).await.unwrap().answer;
    assert_eq!((reply, sum, theirs), (12, 12, 1000), "the reply, the sum here, and the other cluster's");
}

/// The leader has moved to a new address, and its former address now belongs to another cluster. Then a message to the leader is lost.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn commands_are_not_forwarded_to_the_leaders_former_address() {
    let mut cluster = Cluster::start_with(3, steady(), Sum::for_node).await;
    cluster.client_at("client", &[1, 2, 3]).propose(5).await.unwrap();
    cluster.make_leader(2).await;
    cluster.kill(1).await;
    cluster.move_to(1, "elsewhere");
    cluster.restart(1).await;
    let change = Change::Move { node: 1, address: "elsewhere".to_owned() };
    let operator = operator(&cluster, &[2]);
    operator.change(change, None, |_| {}).await.unwrap();
    cluster.make_leader(1).await;
    let client = cluster.client_at("client", &[2]);
    assert_eq!(client.propose(1).await.unwrap().reply, 6);
    let other = another(1).await;
    other.client_at("client", &[1]).propose(1000).await.unwrap();
    cluster.network.register("node-1", other.node(1).endpoint());
    // For a moment, the leader receives no messages from node 2.
    cluster.cut(2, 1);
    let client = cluster.client_at("other client", &[2]).with_timeout(Duration::from_secs(1));
    client.propose(1).await.unwrap_err();
    cluster.heal(2, 1);
    assert_eq!(cluster.leader().await, 1);
    let mut replies = Vec::new();
    for _ in 0..5 {
        replies.push(cluster.client_at("third client", &[2]).propose(1).await.unwrap().reply);
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    assert_eq!(replies, [7, 8, 9, 10, 11]);
}

/// The leader dies, and a node of another cluster takes over its address. Then an operator sends a membership change to a follower.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_membership_change_is_not_forwarded_to_another_cluster() {
    let mut cluster = Cluster::start_with(3, steady(), Sum::for_node).await;
    let leader = cluster.leader().await;
    cluster.client_at("client", &[leader]).propose(5).await.unwrap();
    cluster.applied(1).await;
    let other = another(4).await;
    let their_leader = other.leader().await;
    other.client_at("client", &[their_leader]).propose(1000).await.unwrap();
    let follower = cluster.others(leader)[0];
    let removed = other.others(their_leader)[0];
    cluster.kill(leader).await;
    cluster.network.register(&cluster.address(leader), other.node(their_leader).endpoint());
    let operator = operator(&cluster, &[follower]).with_timeout(std::time::Duration::from_secs(3));
    let done = operator.change(Change::Remove { node: removed }, None, |_| {}).await;
    let theirs = other.node(their_leader).status().members.len();
    assert_eq!(theirs, 4, "the other cluster has lost node {removed}: {done:?}");
}
