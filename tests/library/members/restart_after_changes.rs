//! Clusters whose members have changed since they were formed.

use std::time::Duration;

use lovebird::clients::ClientOptions;
use lovebird::operations::{Change, Standing};
use lovebird::security::{Caller, CallerRole};
use lovebird::settings::Config;
use lovebird::status::Stopped;
use lovebird::{NodeBuilder, Read};
use lovebird_core::node::formation::IfEmpty;
use lovebird_storage::MemoryDisk;

use lovebird_tests::harness::ports;
use lovebird_tests::in_memory::{Cluster, Sum, operator, quick, stop_reason, until};

async fn change(cluster: &Cluster<Sum>, change: Change) {
    operator(cluster, &cluster.ids()).change(change, None, |_| {}).await.unwrap();
}

/// Node 1 formed this cluster alone. Nodes 2 and 3 were added later.
async fn cluster_grown_from_one(options: Config) -> Cluster<Sum> {
    let mut cluster = Cluster::start_with(1, options, Sum::for_node).await;
    for node in [2, 3] {
        cluster.join(node).await;
        let address = cluster.address(node);
        change(&cluster, Change::Add { node, address, standing: Standing::Voter }).await;
    }
    cluster
}

#[tokio::test(start_paused = true)]
async fn node_that_founded_alone_does_not_found_again_on_an_empty_disk() {
    let mut cluster = cluster_grown_from_one(quick()).await;
    cluster.client_at("client", &[1]).propose(5).await.unwrap();
    cluster.kill(1).await;
    cluster.lose_disk(1);
    // The settings of node 1 contain no other member, so node 1 does not know whom to ask.
    cluster.start_again(1, IfEmpty::Form).await.unwrap();
    let stopped = stop_reason(cluster.node(1)).await;
    assert!(matches!(&stopped, Stopped::Refused(text) if text.contains("formed already")), "{stopped}");
    let others = cluster.client_at("client", &[2, 3]);
    assert_eq!(others.query((), Read::Linearizable).await.unwrap().answer, 5);
    cluster.kill_all().await;
}

/// All nodes lose power, and the founder also loses its disk. The other nodes start a little later.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn lone_founder_does_not_found_again_after_a_power_cut() {
    let mut cluster = cluster_grown_from_one(Config::default()).await;
    cluster.client_at("client", &[1]).propose(5).await.unwrap();
    cluster.applied(1).await;
    cluster.kill_all().await;
    cluster.lose_disk(1);
    cluster.start_again(1, IfEmpty::Form).await.unwrap();
    tokio::time::sleep(Duration::from_millis(300)).await;
    for node in [2, 3] {
        cluster.start_again(node, IfEmpty::Wait).await.unwrap();
    }
    let stopped = stop_reason(cluster.node(1)).await;
    assert!(matches!(&stopped, Stopped::Refused(text) if text.contains("formed already")), "{stopped}");
    let others = cluster.client_at("client", &[2, 3]);
    assert_eq!(others.query((), Read::Linearizable).await.unwrap().answer, 5);
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn nodes_start_though_a_former_members_address_belongs_to_another_cluster() {
    let mut cluster = Cluster::start_with(3, quick(), Sum::for_node).await;
    cluster.client_at("client", &[1, 2, 3]).propose(5).await.unwrap();
    cluster.applied(1).await;
    change(&cluster, Change::Remove { node: 2 }).await;
    cluster.kill_all().await;
    let other = Cluster::start_with(1, quick(), Sum::for_node).await;
    cluster.network.register("node-2", other.node(1).endpoint());
    for node in [1, 3] {
        cluster.start_again(node, IfEmpty::Form).await.unwrap();
    }
    let client = cluster.client_at("client", &[1, 3]);
    assert_eq!(client.query((), Read::Linearizable).await.unwrap().answer, 5);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn replaced_node_restarts_with_the_same_settings() {
    let dir = tempfile::tempdir().unwrap();
    let (first, second) = (ports::free_address(), ports::free_address());
    let builder =
        |id| NodeBuilder::new(Sum::default).cluster("grown").id(id).data_dir(dir.path().join(id.to_string()));
    let one = builder(1).member(1, &first).listen(&first).start().await.unwrap();
    until("it leads", || one.status().leader).await;
    for _ in 0..2 {
        // Node 2 gets the list of the current members. This list differs from the list with which the cluster was formed.
        let two = builder(2).member(1, &first).member(2, &second).replace().listen(&second);
        two.start().await.unwrap().shutdown().await;
    }
    one.shutdown().await;
}

/// Returns a cluster with the members 2, 4 and 5, and an older copy of node 2's disk. When the copy was made, the members were 1, 2 and 3.
/// Node 2 has restarted since then, and the current members know about this restart.
async fn cluster_with_new_members() -> (Cluster<Sum>, MemoryDisk) {
    let mut cluster = Cluster::start_with(3, quick(), Sum::for_node).await;
    cluster.client_at("client", &[1, 2, 3]).propose(1).await.unwrap();
    cluster.applied(1).await;
    cluster.kill(2).await;
    let copy = cluster.disk(2).copy();
    cluster.restart(2).await;
    for node in [4, 5] {
        cluster.join(node).await;
        let address = cluster.address(node);
        change(&cluster, Change::Add { node, address, standing: Standing::Voter }).await;
    }
    for node in [1, 3] {
        change(&cluster, Change::Remove { node }).await;
        cluster.kill(node).await;
    }
    let known = || cluster.remembers(4, 2).and(cluster.remembers(5, 2));
    until("the new members know of the last start of node 2", known).await;
    (cluster, copy)
}

/// The members that saw the last start of node 2 were removed. The new members know about this start, too.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn older_copy_is_refused_by_members_that_joined_later() {
    let (mut cluster, copy) = cluster_with_new_members().await;
    cluster.kill_all().await;
    cluster.put_disk(2, copy);
    // The next leader does not know what node 2 has acknowledged. So it sends the log, with the addresses of the new members.
    for node in [4, 5] {
        cluster.start_again(node, IfEmpty::Wait).await.unwrap();
    }
    let refused = match cluster.start_again(2, IfEmpty::Form).await {
        Err(error) => error.to_string(),
        Ok(()) => stop_reason(cluster.node(2)).await.to_string(),
    };
    assert!(refused.contains("older copy"), "{refused}");
    cluster.kill_all().await;
}

/// The copy lacks the leader's address, so node 2 cannot ask the leader. But it believes a leader with a certificate.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn older_copy_believes_an_unknown_leader_with_a_certificate() {
    let (mut cluster, copy) = cluster_with_new_members().await;
    [4, 5]
        .iter()
        .for_each(|id| cluster.network.certify(&cluster.address(*id), Caller::new(CallerRole::Node, id)));
    cluster.make_leader(4).await;
    cluster.client().propose(1).await.unwrap();
    cluster.applied(2).await;
    cluster.kill(2).await;
    cluster.put_disk(2, copy);
    cluster.restart(2).await;
    let refused = stop_reason(cluster.node(2)).await.to_string();
    assert!(refused.contains("older copy"), "{refused}");
}

/// Node 2 starts on the older copy. It does not know the new members, so it cannot ask them whether its disk is up to date. But the new
/// members ask node 2 for its vote.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn vote_of_an_older_copy_does_not_count() {
    let (mut cluster, copy) = cluster_with_new_members().await;
    cluster.isolate(4);
    cluster.leader_among(&[2, 5]).await;
    cluster.client_at("client", &[2, 5]).propose(10).await.unwrap();
    // Node 2 gets the older copy of its disk. After that, only node 5 has the last command.
    cluster.kill(2).await;
    cluster.put_disk(2, copy);
    cluster.kill(5).await;
    cluster.rejoin(4);
    cluster.restart(2).await;
    let short_timeout = ClientOptions::default().with_timeout(Duration::from_secs(2));
    let lost = cluster.client_with("client", &[4], short_timeout).propose(100).await;
    assert!(lost.is_err(), "node 4 became leader with the vote of an older copy");
    cluster.start_again(5, IfEmpty::Wait).await.unwrap();
    let sum = cluster.client_at("client", &[4, 5]).query((), Read::Linearizable).await.unwrap().answer;
    assert!([11, 111].contains(&sum), "{sum}");
    cluster.kill_all().await;
}
