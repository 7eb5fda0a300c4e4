//! Distant, slow and unreachable nodes.

use std::time::Duration;

use lovebird::Read;
use lovebird::settings::Config;
use lovebird_storage::disk::Call;
use tokio::time::Instant;

use lovebird_tests::in_memory::{Cluster, Gate, HookedSum, LONG, ServiceCall, Sum, quick, rest, until};
use lovebird_tests::network::{Fault, faulty_network};

/// A read at a follower takes two round trips, which are 600 ms here.
#[tokio::test(start_paused = true)]
async fn distant_followers_answer_linearizable_reads() {
    let options = Config {
        heartbeat: Duration::from_millis(700),
        election: Duration::from_millis(1400),
        ..Config::default()
    };
    let network = faulty_network(|sending| {
        let is_between_nodes = sending.from.starts_with("node") && sending.to.starts_with("node");
        is_between_nodes.then_some(Fault::Delay(Duration::from_millis(150)))
    });
    let mut cluster = Cluster::start_on(network, 3, options, Sum::for_node).await;
    let leader = cluster.leader().await;
    cluster.node(leader).client().with_timeout(LONG).propose(1).await.unwrap();
    let client = cluster.node(cluster.others(leader)[0]).client().with_timeout(Duration::from_secs(5));
    assert_eq!(client.query((), Read::Linearizable).await.unwrap().answer, 1);
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
async fn node_that_has_not_applied_the_log_is_not_made_leader() {
    let gate = Gate::default();
    let shared = gate.clone();
    let make = HookedSum::factory(move |node, call| {
        if node == 1 && matches!(call, ServiceCall::Apply(_)) {
            shared.pass();
        }
    });
    let mut cluster = Cluster::start_with(3, Config::default(), make).await;
    cluster.make_leader(2).await;
    let client = cluster.client_at("client", &cluster.ids());
    let closed = gate.close();
    client.propose(1).await.unwrap();
    // Node 1 stores the entry but cannot apply it.
    until("node 1 has the record", || (cluster.node(1).status().last == 1).then_some(())).await;
    let refused = cluster.node(2).hand_over(Some(1)).await.unwrap_err();
    assert!(refused.contains("has not applied"), "{refused}");
    assert_eq!(cluster.node(2).hand_over(None).await, Ok(3));
    drop(closed);
    cluster.make_leader(1).await;
    cluster.kill_all().await;
}

/// Sends a command to a follower just after the leader has failed. Returns the time from the election of the new leader to the acknowledgement
/// of the write. The follower has not forwarded any write before, so it has no stream to the new leader yet.
async fn delay_after_election() -> Duration {
    let mut cluster = Cluster::start_with(3, quick(), Sum::for_node).await;
    let leader = cluster.leader().await;
    // Before the first command of a new log, the leader asks all members for their versions. Send this command now, so that the test does
    // not measure this delay.
    cluster.node(leader).client().with_timeout(LONG).propose(1).await.unwrap();
    let others = cluster.others(leader);
    let client = cluster.client_at("client", &others[..1]);
    cluster.isolate(leader);
    let write = tokio::spawn(async move {
        client.propose(1).await.unwrap();
        Instant::now()
    });
    cluster.leader_among(&others).await;
    let elected = Instant::now();
    let delay = write.await.unwrap().saturating_duration_since(elected);
    // Subtracts the time of an ordinary first write, which is long on a busy machine.
    let started_at = Instant::now();
    cluster.client_at("other client", &others[..1]).propose(1).await.unwrap();
    let ordinary = started_at.elapsed();
    cluster.kill_all().await;
    delay.saturating_sub(ordinary)
}

#[tokio::test(start_paused = true)]
async fn write_for_a_vanished_leader_goes_to_the_next_leader_at_once() {
    // On a busy machine a single attempt may be slow for other reasons. So one fast attempt is enough.
    let mut delays = Vec::new();
    while !delays.iter().any(|delay| *delay < Duration::from_millis(300)) {
        assert!(delays.len() < 10, "writes wait for the vanished leader: {delays:?}");
        delays.push(delay_after_election().await);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn new_client_can_write_if_a_commit_takes_longer_than_its_first_timeout() {
    let mut cluster = Cluster::start_with(1, Config::default(), Sum::for_node).await;
    cluster.client_at("old client", &[1]).propose(1).await.unwrap();
    cluster.disk(1).on_call(|call| {
        if matches!(call, Call::Sync(_)) {
            rest(Duration::from_millis(2100));
        }
    });
    // Before its first command, the new client must open a session.
    assert_eq!(cluster.client_at("new client", &[1]).propose(1).await.unwrap().reply, 2);
    cluster.disk(1).on_call(|_| {});
    cluster.kill_all().await;
}
