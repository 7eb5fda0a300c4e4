//! A node with an older copy of its data directory must ask the other nodes before it does anything else.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use lovebird::clients::ClientOptions;
use lovebird::operations::{Change, Standing};
use lovebird::settings::Config;
use lovebird::{Committed, Node, Read};
use lovebird_core::format::identity::RaftId;
use lovebird_core::node::formation::IfEmpty;
use lovebird_storage::LogOptions;
use lovebird_storage::log::IfMissing;
use lovebird_transport::MemoryNetwork;
use tokio::time::Instant;

use lovebird_tests::in_memory::{Cluster, Sum, operator, parts, quick, until};
use lovebird_tests::network::{Fault, faulty_network};

/// Delay of the answer. A starting node waits up to one second for an answer, so this answer still arrives in time.
const HELLO_DELAY: Duration = Duration::from_millis(600);

/// Returns a network on which one node answers `hello` late. Also returns the id of this node, which the test sets; 0 means none.
fn network_with_a_slow_node() -> (MemoryNetwork, Arc<AtomicU64>) {
    let slow_node = Arc::new(AtomicU64::new(0));
    let shared = slow_node.clone();
    let network = faulty_network(move |sending| {
        let address = format!("node-{}", shared.load(Ordering::Relaxed));
        (sending.kind == "hello" && sending.to == address).then_some(Fault::Delay(HELLO_DELAY))
    });
    (network, slow_node)
}

/// The node `old` was cut off and still believes that it leads. The other nodes have elected a new leader, and `voter` has voted for this
/// leader. The new leader has acknowledged a command. Then `voter` was stopped, and its disk was replaced by an older copy. When `voter`
/// starts again, it can reach both leaders. The old leader answers at once. The new leader is busy and answers late, but before the
/// timeout.
struct Scenario {
    cluster: Cluster<Sum>,
    old: u64,
    voter: u64,
    /// The command that the new leader has acknowledged.
    acknowledged: Committed<u64>,
}

async fn begin() -> Scenario {
    let (network, slow_node) = network_with_a_slow_node();
    let mut cluster = Cluster::start_on(network, 3, quick(), Sum::for_node).await;
    let old = cluster.leader().await;
    let [voter, new] = cluster.others(old)[..] else { unreachable!() };
    cluster.client_at("client", &[old]).propose(1).await.unwrap();
    cluster.applied(1).await;
    tokio::time::sleep(Duration::from_millis(500)).await;
    let copy = cluster.disk(voter).copy();

    // Cuts the leader off. The others elect a new leader, which acknowledges another command.
    cluster.make_leader(old).await;
    cluster.isolate(old);
    while cluster.leader_among(&[voter, new]).await != new {
        let _ = cluster.node(voter).hand_over(Some(new)).await;
    }
    let acknowledged = cluster.client_at("client", &[new]).propose(10).await.unwrap();

    // Gives the voter an older copy of its disk. The voter will reach both leaders. The old leader answers at once. The new leader is busy
    // and answers late, but before the timeout.
    cluster.kill(voter).await;
    cluster.put_disk(voter, copy);
    slow_node.store(new, Ordering::Relaxed);
    cluster.heal(old, voter);
    cluster.heal(voter, old);
    // Waits while the voter is down. In this time the old leader gets no answer from the voter.
    tokio::time::sleep(Duration::from_millis(1500)).await;
    Scenario { cluster, old, voter, acknowledged }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn nothing_is_lost_to_an_older_copy_that_is_refused() {
    let Scenario { mut cluster, old, voter, acknowledged } = begin().await;
    let options = ClientOptions::default().with_timeout(HELLO_DELAY * 4);
    let reader = cluster.client_with("a reader", &[old], options);
    let read = tokio::spawn(async move { reader.query((), Read::Linearizable).await });
    let client = cluster.client_with("another client", &[old], options);
    let outcome = tokio::spawn(async move { client.propose(1000).await });
    let started = cluster.start_again(voter, IfEmpty::Form).await;
    let outcome = outcome.await.unwrap();
    let read = read.await.unwrap();

    assert!(started.is_err(), "the older copy must be refused");
    assert!(
        outcome.as_ref().map_or(true, |outcome| outcome.index != acknowledged.index),
        "two commands were acknowledged with the same log index: {acknowledged:?} and {outcome:?}"
    );
    assert!(read.as_ref().map_or(true, |read| read.answer >= 11), "a linearizable read gave {read:?}");
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn older_copy_does_not_become_leader_before_it_has_asked_the_others() {
    let Scenario { mut cluster, old, voter, .. } = begin().await;
    let former = cluster.node(old).clone();
    let term = former.status().term;
    let handed = tokio::spawn(async move {
        let mut last = Err(String::new());
        let until = Instant::now() + Duration::from_secs(2);
        while Instant::now() < until {
            last = former.hand_over(Some(voter)).await;
            if last.is_ok() {
                break;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        (last, former.status().term, former.status().leader)
    });
    let started = cluster.start_again(voter, IfEmpty::Form).await;
    let handed = handed.await.unwrap();
    assert!(started.is_err(), "the older copy must be refused");
    assert!(handed.0.is_err() && handed.1 == term, "an older copy stood for election: {handed:?}");
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
async fn older_copy_of_the_leader_is_refused_even_if_it_lacks_only_the_last_write() {
    let mut cluster = Cluster::start_with(3, Config::default(), Sum::for_node).await;
    let leader = cluster.leader().await;
    let [witness, behind] = cluster.others(leader)[..] else { unreachable!() };
    let client = cluster.client_at("client", &[leader]);
    client.propose(1).await.unwrap();
    cluster.applied(1).await;
    let known = || cluster.remembers(witness, leader).and(cluster.remembers(behind, leader));
    until("the others know of the leader's start", known).await;
    let copy = cluster.disk(leader).copy();
    cluster.isolate(behind);
    // The leader and the witness store one more write. Then the leader's machine fails.
    let index = client.propose(10).await.unwrap().index;
    // Only the leader's next message tells the witness that the leader has this write on disk. Without it, the copy goes unnoticed.
    until("the witness knows of the commit", || {
        (cluster.node(witness).status().applied == index).then_some(())
    })
    .await;
    cluster.kill(leader).await;
    cluster.rejoin(behind);
    cluster.put_disk(leader, copy);
    let started = cluster.start_again(leader, IfEmpty::Form).await;
    let sum =
        cluster.client_at("reader", &[witness, behind]).query((), Read::Linearizable).await.unwrap().answer;
    cluster.kill_all().await;
    assert_eq!(sum, 11, "an acknowledged write is lost");
    assert!(started.is_err(), "the older copy must be refused");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn replicas_stay_equal_if_an_older_copy_starts_just_before_the_node_that_can_refuse_it() {
    let mut cluster = Cluster::start_with(3, Config::default(), Sum::for_node).await;
    cluster.client_at("client", &[1, 2, 3]).propose(1).await.unwrap();
    cluster.applied(1).await;
    // Stops node 3 first. Then node 1 restarts, and node 2 records this restart on its disk.
    cluster.kill(3).await;
    cluster.kill(1).await;
    let copy = cluster.disk(1).copy();
    cluster.restart(1).await;
    cluster.client_at("client", &[1, 2]).propose(10).await.unwrap();
    cluster.applied(2).await;
    cluster.kill_all().await;

    // All nodes start again after a power failure. Node 1 starts on the older copy of its disk. Node 2 starts a few milliseconds later.
    cluster.restart(3).await;
    let members: BTreeMap<_, _> = (1..=3).map(|id| (id, cluster.address(id))).collect();
    let log_options = LogOptions { missing: IfMissing::Refuse, ..LogOptions::default() };
    let mut parts = parts(&cluster.network, Arc::new(copy), RaftId::new(1, 1), members, &log_options);
    parts.identity.starts = 100;
    let older = Node::open(Sum::default(), parts, Config::default()).await.unwrap();
    cluster.network.register(&cluster.address(1), older.endpoint());
    let joining = older.clone();
    let joined = tokio::spawn(async move {
        let joined = joining.join().await;
        if joined.is_err() {
            joining.abort().await;
        }
        joined.map_err(|error| error.to_string())
    });
    tokio::time::sleep(Duration::from_millis(20)).await;
    cluster.restart(2).await;
    let refused = joined.await.unwrap().unwrap_err();
    assert!(refused.contains("older copy"), "{refused}");
    assert_eq!(cluster.client_at("client", &[2, 3]).propose(100).await.unwrap().reply, 111);
    cluster.applied(3).await;
    cluster.kill_all().await;
}

/// The disk of node 3 was copied while its log was still empty.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn nothing_is_lost_to_a_copy_of_a_node_that_waited_to_be_added() {
    let (network, slow_node) = network_with_a_slow_node();
    let mut cluster = Cluster::start_on(network, 2, quick(), Sum::for_node).await;
    cluster.leader().await;
    // Starts node 3, copies its disk, and then adds it to the cluster.
    cluster.join(3).await;
    tokio::time::sleep(Duration::from_millis(300)).await;
    let copy = cluster.disk(3).copy();
    operator(&cluster, &[1, 2])
        .change(Change::Add { node: 3, address: cluster.address(3), standing: Standing::Voter }, None, |_| {})
        .await
        .unwrap();
    cluster.client_at("client", &[1, 2]).propose(1).await.unwrap();
    cluster.applied(1).await;

    // Another node becomes leader while node 3 is down.
    cluster.kill(3).await;
    let new = cluster.leader_among(&[1, 2]).await;
    let old = 3 - new;
    cluster.make_leader(old).await;
    cluster.client_at("client", &[old]).propose(1).await.unwrap();

    // Cuts this leader off. The others elect a new leader, which acknowledges another command.
    cluster.isolate(old);
    cluster.restart(3).await;
    while cluster.leader_among(&[new, 3]).await != new {
        let _ = cluster.node(3).hand_over(Some(new)).await;
    }
    let acknowledged = cluster.client_at("client", &[new]).propose(10).await.unwrap();
    until("node 3 has it", || (cluster.node(3).status().applied == acknowledged.index).then_some(())).await;

    // Starts node 3 on the copy. Node 3 will reach both leaders. The old leader answers at once. The new leader is busy and answers late,
    // but before the timeout.
    cluster.kill(3).await;
    cluster.put_disk(3, copy);
    slow_node.store(new, Ordering::Relaxed);
    cluster.heal(old, 3);
    cluster.heal(3, old);
    tokio::time::sleep(Duration::from_millis(1500)).await;

    let options = ClientOptions::default().with_timeout(HELLO_DELAY * 4);
    let reader = cluster.client_with("a reader", &[old], options);
    let read = tokio::spawn(async move { reader.query((), Read::Linearizable).await });
    let started = cluster.start_again(3, IfEmpty::Wait).await;
    let read = read.await.unwrap();
    println!("acknowledged by the leader: {acknowledged:?}; read at the former one: {read:?}");
    assert!(started.is_err(), "the older copy must be refused");
    assert!(
        read.as_ref().map_or(true, |read| read.answer >= acknowledged.reply),
        "a linearizable read gave {read:?} after {acknowledged:?} was acknowledged"
    );
    cluster.kill_all().await;
}
