//! Followers take their snapshots first, and a leader can leave all snapshots to them.

use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lovebird::settings::Config;
use lovebird::{Read, Service};
use lovebird_core::format::entry::EntryId;
use lovebird_core::format::identity::RaftId;
use lovebird_core::ports::transport::{Route, TransportError};
use lovebird_storage::Disk;
use lovebird_tests::in_memory::{
    ALL, Cluster, Gate, HookedFactory, HookedSum, LONG, ServiceCall, SnapshotFormat, Sum, steady, until,
};
use lovebird_tests::network::{Fault, faulty_network};

/// Node 1 stays the leader. A snapshot is due after ten records. A replica that can undo a record would also capture its initial state.
fn fetching(timeout: Duration) -> Config {
    let election = Duration::from_secs(5);
    Config {
        snapshot_records: 10,
        keep_records: 0,
        snapshot_fetch_timeout: Some(timeout),
        election,
        failed_records: None,
        ..steady()
    }
}

/// Returns the number of captures on node 1, and a factory for services that run `on_follower` in each capture of another node.
fn counting(on_follower: impl Fn(u64) + Send + Sync + 'static) -> (Arc<AtomicUsize>, HookedFactory) {
    let captures = Arc::new(AtomicUsize::new(0));
    let counter = captures.clone();
    let make = HookedSum::factory(move |node, call| match (node, call) {
        (1, ServiceCall::Snapshot) => _ = counter.fetch_add(1, Ordering::SeqCst),
        (_, ServiceCall::Snapshot) => on_follower(node),
        _ => {}
    });
    (captures, make)
}

async fn add<S: Service<Proposal = u64>>(cluster: &Cluster<S>, count: usize) {
    cluster.make_leader(1).await;
    let outcomes = cluster.node(1).client().propose_all(&vec![1; count]).await.unwrap();
    assert!(outcomes.iter().all(Result::is_ok));
}

async fn until_purged<S: Service>(cluster: &Cluster<S>, index: u64) {
    until("the leader has purged its log", || (cluster.node(1).status().first > index).then_some(())).await;
}

async fn until_covered<S: Service>(cluster: &Cluster<S>, index: u64) {
    until("the leader has a snapshot", || (cluster.node(1).status().snapshot >= index).then_some(())).await;
}

/// Whether node 1 has an event with this text.
async fn reports<S: Service>(cluster: &Cluster<S>, text: &str) -> bool {
    cluster.node(1).endpoint().report(0).await.unwrap().events.iter().any(|event| event.text.contains(text))
}

#[tokio::test(start_paused = true)]
async fn followers_take_their_snapshots_before_the_leader() {
    let options = Config { snapshot_records: 3000, snapshot_fetch_timeout: None, ..fetching(LONG) };
    let cluster = Cluster::start_with(3, options, Sum::for_node).await;
    add(&cluster, 2999).await;
    let has_snapshot = |id: &u64| cluster.node(*id).status().snapshot > 0;
    until("the followers have snapshots", || [2, 3].iter().all(has_snapshot).then_some(())).await;
    add(&cluster, 1).await;
    until("the leader has a snapshot", || has_snapshot(&1).then_some(())).await;
    assert_eq!(cluster.node(1).status().snapshot, 3000);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_leader_that_never_captures_purges_its_log_serves_a_late_follower_and_restarts() {
    let (captures, make) = counting(|_| {});
    let mut cluster = Cluster::start_with(3, fetching(LONG), make).await;
    cluster.make_leader(1).await;
    cluster.kill(3).await;
    add(&cluster, 10).await;
    until_purged(&cluster, 10).await;
    // From now on, the leader may keep its log for node 3, which needs a snapshot.
    for round in 2..=3 {
        add(&cluster, 10).await;
        until_covered(&cluster, round * 10).await;
    }
    add(&cluster, 2).await;
    assert_eq!(cluster.node(1).endpoint().take_snapshot(0).await, Ok(32));
    cluster.restart(3).await;
    cluster.applied(32).await;
    assert_eq!(captures.load(Ordering::SeqCst), 0);
    cluster.kill_all().await;
    for id in ALL {
        cluster.restart(id).await;
    }
    for id in ALL {
        assert_eq!(cluster.client_at("reader", &[id]).query((), Read::AtLeast(32)).await.unwrap().answer, 32);
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_without_followers_takes_its_own_snapshot() {
    let (captures, make) = counting(|_| {});
    let cluster =
        Cluster::start_with(1, Config { election: steady().election, ..fetching(LONG) }, make).await;
    add(&cluster, 10).await;
    until_purged(&cluster, 10).await;
    assert_eq!(captures.load(Ordering::SeqCst), 1);
}

#[tokio::test(start_paused = true)]
async fn a_leader_takes_its_own_snapshot_if_no_follower_delivers_in_time() {
    let gate = Gate::default();
    let shared = gate.clone();
    let (captures, make) = counting(move |_| shared.pass());
    let cluster = Cluster::start_with(3, fetching(Duration::from_millis(100)), make).await;
    let _closed = gate.close();
    add(&cluster, 10).await;
    until_purged(&cluster, 10).await;
    assert_eq!(captures.load(Ordering::SeqCst), 1);
}

#[tokio::test(start_paused = true)]
async fn a_leader_asks_a_follower_that_has_failed_last() {
    let asked = Arc::new(Mutex::new(Vec::new()));
    let shared = asked.clone();
    let network = faulty_network(move |message| {
        (message.kind == "fetch snapshot").then(|| shared.lock().unwrap().push(message.to.to_owned()))?;
        (message.to == "node-2").then_some(Fault::Reset)
    });
    let cluster = Cluster::start_on(network, 3, fetching(LONG), Sum::for_node).await;
    for round in 1..=2 {
        add(&cluster, 10).await;
        until_covered(&cluster, round * 10).await;
    }
    assert_eq!(*asked.lock().unwrap(), ["node-2", "node-3", "node-3"]);
}

/// Node 2 fails late. By then, node 3 has a snapshot with ten more records than the leader has asked for.
#[tokio::test(start_paused = true)]
async fn a_leader_does_not_fetch_the_same_snapshot_twice() {
    let (gate, asked) = (Gate::default(), Arc::new(AtomicUsize::new(0)));
    let (shared, counter) = (gate.clone(), asked.clone());
    let (captures, make) = counting(move |node| {
        if node == 2 {
            shared.pass();
            panic!("node 2 takes no snapshots");
        }
    });
    let network = faulty_network(move |message| {
        counter.fetch_add(usize::from(message.kind == "fetch snapshot"), Ordering::SeqCst);
        None
    });
    let cluster = Cluster::start_on(network, 3, fetching(LONG), make).await;
    let closed = gate.close();
    add(&cluster, 10).await;
    until("the leader asks node 2", || (asked.load(Ordering::SeqCst) == 1).then_some(())).await;
    add(&cluster, 10).await;
    until("node 3 has applied all", || (cluster.node(3).status().applied == 20).then_some(())).await;
    cluster.node(3).endpoint().take_snapshot(0).await.unwrap();
    drop(closed);
    until_purged(&cluster, 20).await;
    // This gives a wrong leader time to ask again.
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert_eq!((asked.load(Ordering::SeqCst), captures.load(Ordering::SeqCst)), (2, 0));
}

#[tokio::test(start_paused = true)]
async fn a_leader_refuses_a_damaged_snapshot() {
    let options = Config { snapshot_records: 1000, ..fetching(LONG) };
    let cluster = Cluster::start_with(3, options, Sum::for_node).await;
    add(&cluster, 10).await;
    cluster.applied(10).await;
    cluster.node(2).endpoint().take_snapshot(0).await.unwrap();
    super::damaged_snapshot::damage_newest_snapshot(&cluster, 2);
    assert_eq!(cluster.node(1).endpoint().take_snapshot(0).await, Ok(10));
    assert!(reports(&cluster, "could not fetch a snapshot from node 2").await);
    assert!(reports(&cluster, "fetched a snapshot at log index 10 from node 3").await);
}

/// The follower's snapshot is ahead of the leader's replica. The leader must not use the file before it has applied those records.
#[tokio::test(start_paused = true)]
async fn a_leader_keeps_no_snapshot_beyond_its_applied_records() {
    let gate = Gate::default();
    let make = HookedSum::factory({
        let gate = gate.clone();
        move |node, call| {
            if (node, call) == (1, ServiceCall::Apply(7)) {
                gate.pass();
            }
        }
    });
    let cluster = Cluster::start_with(3, fetching(LONG), make).await;
    add(&cluster, 1).await;
    let (client, closed) = (cluster.client_at("blocked", &[1]), gate.close());
    let proposal = tokio::spawn(async move { client.propose(7).await });
    until("node 2 has applied it", || (cluster.node(2).status().applied == 2).then_some(())).await;
    cluster.node(2).endpoint().take_snapshot(0).await.unwrap();
    let leader = cluster.node(1).endpoint();
    let snapshot = tokio::spawn(async move { leader.take_snapshot(0).await });
    let files = || cluster.disk(1).list(Path::new("snapshots/group-0")).unwrap();
    until("the transfer has begun", || files().pop()).await;
    // This gives a wrong leader time to finish the file.
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert!(files().iter().all(|name| name.ends_with(".partial")), "{:?}", files());
    drop(closed);
    proposal.await.unwrap().unwrap();
    assert_eq!(snapshot.await.unwrap(), Ok(2));
}

#[tokio::test(start_paused = true)]
async fn a_follower_serves_only_its_leader_and_captures_no_state_twice() {
    let (captures, make) = counting(|_| {});
    let cluster = Cluster::start_with(3, Config { snapshot_records: 1000, ..fetching(LONG) }, make).await;
    cluster.make_leader(2).await;
    cluster.client().propose(1).await.unwrap();
    cluster.applied(1).await;
    let (follower, status) = (cluster.node(1).endpoint(), cluster.node(1).status());
    let id = |node: u64| RaftId::new(node, status.members[node as usize - 1].incarnation);
    let (cluster_id, cluster_key) = (status.cluster.id, status.cluster.key);
    let route = |from| Route { cluster: cluster_id, cluster_key, group: 0, from: id(from), to: id(1) };
    let last = EntryId::new(u64::MAX, 1);

    let refused = follower.fetch_snapshot(route(3), last).await.map(drop);
    assert!(matches!(refused, Err(TransportError::Refused(_))), "{refused:?}");
    assert_eq!(captures.load(Ordering::SeqCst), 0);
    for _ in 0..10 {
        drop(follower.fetch_snapshot(route(2), last).await.unwrap());
    }
    // A late version entry may cause a second snapshot.
    let captures = captures.load(Ordering::SeqCst);
    assert!((1..=2).contains(&captures), "{captures} snapshots of the same state");
}

#[tokio::test(start_paused = true)]
async fn a_leader_refuses_a_snapshot_that_its_build_cannot_read() {
    let make = |_| HookedSum::default().with_format(SnapshotFormat::Private);
    let cluster = Cluster::start_with(3, fetching(LONG), make).await;
    add(&cluster, 10).await;
    until_purged(&cluster, 10).await;
    assert!(reports(&cluster, "took a snapshot").await && !reports(&cluster, "fetched a snapshot").await);
}

#[tokio::test(start_paused = true)]
async fn a_former_leader_stops_waiting_for_its_followers() {
    let gate = Gate::default();
    let shared = gate.clone();
    let (captures, make) = counting(move |node| {
        if node == 2 {
            shared.pass();
        }
    });
    let cluster =
        Cluster::start_with(3, Config { election: steady().election, ..fetching(LONG * 10) }, make).await;
    let _closed = gate.close();
    add(&cluster, 10).await;
    gate.until_blocking().await;
    cluster.make_leader(3).await;
    until_purged(&cluster, 10).await;
    assert_eq!(captures.load(Ordering::SeqCst), 1);
}
