//! Health, watches and reports of nodes in trouble.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use lovebird::operations::{Change, Standing};
use lovebird::status::{Health, NodeState, NodeWatch, Report};
use lovebird::{FailedRecords, Node, Primary, Read, Service};
use lovebird_core::node::formation::IfEmpty;
use lovebird_core::ports::runtime::unix_time;
use lovebird_tests::in_memory::{
    ALL, Cluster, Gate, HookedSum, LONG, ServiceCall, Sum, operator, quick, rest, steady, three_nodes, until,
};
use lovebird_tests::network::{Fault, faulty_network};
use lovebird_tests::services::fragile::{self, POISON, Weak};

async fn state_where(watch: &mut NodeWatch, holds: impl Fn(&NodeState) -> bool) -> NodeState {
    loop {
        let state = tokio::time::timeout(LONG, watch.next()).await.unwrap().unwrap();
        if holds(&state) {
            return state;
        }
    }
}

async fn report_with_trouble<S: Service>(node: &Node<S>, trouble: &str) -> Report {
    let report = || futures_util::FutureExt::now_or_never(node.endpoint().report(0))?.ok();
    // A sample publishes its troubles a moment before its events.
    let shows_it = |report: &Report| {
        report.troubles.concat().contains(trouble)
            && report.events.iter().any(|event| event.is_warning && event.text.contains(trouble))
    };
    until(trouble, || report().filter(shows_it)).await
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_watch_reports_leader_members_health_and_the_end() {
    let mut cluster = three_nodes::<Sum>(steady()).await;
    cluster.make_leader(2).await;
    let mut watch = cluster.node(2).watch();
    let leading = state_where(&mut watch, NodeState::leads).await;
    cluster.isolate(2);
    assert!(!state_where(&mut watch, |state| state.health == Health::NoLeader).await.leads());
    cluster.leader_among(&[1, 3]).await;
    cluster.heal_all();
    state_where(&mut watch, |state| state.health == Health::Ready && state.term > leading.term).await;
    cluster.join(4).await;
    assert_eq!(cluster.node(4).health(), Health::NoLeader);
    let add = Change::Add { node: 4, address: cluster.address(4), standing: Standing::Learner };
    operator(&cluster, &[1]).change(add, None, |_| {}).await.unwrap();
    state_where(&mut watch, |state| state.learners.contains(&4)).await;
    state_where(&mut cluster.node(4).watch(), |state| state.health == Health::Ready).await;
    cluster.kill(2).await;
    state_where(&mut watch, |state| state.health == Health::Stopped).await;
    assert_eq!(watch.next().await, None);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_follower_that_applies_slowly_is_not_ready() {
    let gate = Gate::default();
    let (shared, closed) = (gate.clone(), gate.close());
    let make = HookedSum::factory(move |node, call| {
        if node == 3 && matches!(call, ServiceCall::Apply(_)) {
            shared.pass();
        }
    });
    let cluster = Cluster::start_with(3, quick(), make).await;
    cluster.make_leader(1).await;
    let mut watch = cluster.node(3).watch();
    state_where(&mut watch, |state| state.health == Health::Ready).await;
    cluster.client().propose(1).await.unwrap();
    gate.until_blocking().await;
    state_where(&mut watch, |state| state.health == Health::CatchingUp).await;
    drop(closed);
    state_where(&mut watch, |state| state.health == Health::Ready).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_wrong_clock_a_slow_disk_and_a_full_disk_are_reported() {
    let mut cluster = three_nodes::<Sum>(quick()).await;
    cluster.client().propose(1).await.unwrap();
    cluster.kill(3).await;
    cluster.set_clock(3, || unix_time() - 3_600_000_000_000);
    cluster.restart(3).await;
    report_with_trouble(cluster.node(3), "behind log time").await;
    cluster.node(3).set_free_disk_bytes(Some(5 << 20));
    report_with_trouble(cluster.node(3), "the disk is almost full: 5 MiB").await;
    cluster.disk(3).on_call(|_| rest(Duration::from_millis(250)));
    cluster.client().propose(1).await.unwrap();
    report_with_trouble(cluster.node(3), "the disk is slow").await;
    cluster.disk(3).on_call(|_| {});
    let (_, report) = operator(&cluster, &[3]).reports().await.remove(0);
    assert_eq!(report.unwrap().measurements.free_disk_bytes, Some(5 << 20));
}

#[tokio::test(start_paused = true)]
async fn slow_copies_of_the_state_are_reported_with_advice() {
    for (slow, name) in
        [(ServiceCall::Snapshot, "`snapshot` stopped"), (ServiceCall::Clone, "`clone` stopped")]
    {
        let make = HookedSum::factory(move |_, call| {
            if call == slow {
                rest(Duration::from_millis(100));
            }
        });
        let cluster = Cluster::start_with(1, steady(), move |node| Primary(make(node))).await;
        cluster.client().propose(1).await.unwrap();
        cluster.node(1).endpoint().take_snapshot(0).await.unwrap();
        let events = cluster.node(1).endpoint().report(0).await.unwrap().events;
        let warning = events.iter().find(|event| event.is_warning && event.text.contains(name));
        assert!(warning.is_some_and(|event| event.text.contains("persistent")), "{events:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_without_a_majority_is_no_leader() {
    let mut cluster = lovebird::testing::Cluster::start(3, lovebird_tests::in_memory::Sum::default).await;
    let (leader, transport) = (cluster.leader().await, cluster.network.transport("operator"));
    assert_eq!(cluster.operator().leader(&transport).await.unwrap().id, leader);
    for id in (1..=3).filter(|id| *id != leader) {
        cluster.kill(id).await;
    }
    let time = std::time::Duration::from_secs(3);
    tokio::time::sleep(time).await;
    let error = cluster.operator().with_timeout(time).leader(&transport).await.unwrap_err().to_string();
    assert!(error.starts_with(&format!("node {leader} has led, but no majority answers it")), "{error}");
}

#[tokio::test(start_paused = true)]
async fn two_of_three_new_nodes_name_the_third() {
    let mut cluster = Cluster::new(3, Sum::for_node);
    for id in [1, 2] {
        cluster.start_again(id, IfEmpty::Form).await.unwrap();
    }
    for id in [1, 2] {
        report_with_trouble(
            cluster.node(id),
            &format!("no answer comes from node 3 at {}", cluster.address(3)),
        )
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_follower_whose_messages_wait_in_a_growing_queue_is_never_ready_with_old_data() {
    const STEP: Duration = Duration::from_millis(250);
    let delay_ms = Arc::new(AtomicU64::new(0));
    let queue = delay_ms.clone();
    let network = faulty_network(move |message| {
        let delay = Duration::from_millis(queue.load(Ordering::Relaxed));
        (message.to.ends_with('3') && !delay.is_zero()).then_some(Fault::Delay(delay))
    });
    let cluster = Cluster::start_on(network, 3, lovebird::settings::Config::default(), Sum::for_node).await;
    cluster.make_leader(1).await;
    let (client, slow) = (cluster.node(1).client(), cluster.node(3));
    let mut lag = Duration::ZERO;
    for _ in 0..80 {
        let index = client.propose(1).await.unwrap().index;
        delay_ms.fetch_add(100, Ordering::Relaxed);
        tokio::time::sleep(STEP).await;
        lag = STEP * (index - slow.status().applied) as u32;
        assert!(lag < Duration::from_secs(3) || slow.health() != Health::Ready, "ready, but {lag:?} behind");
    }
    assert!(lag > Duration::from_secs(4), "{lag:?}");
    assert_eq!([1, 2].map(|id| cluster.node(id).health()), [Health::Ready; 2]);
    delay_ms.store(0, Ordering::Relaxed);
    state_where(&mut slow.watch(), |state| state.health == Health::Ready).await;
}

#[tokio::test(start_paused = true)]
async fn requests_that_wait_behind_a_failed_record_name_it() {
    let cluster = fragile::three(&Weak::new(&ALL), FailedRecords::park()).started().await;
    let [own, distant] = [cluster.node(2).client(), cluster.client()]
        .map(|client| client.with_timeout(Duration::from_secs(3)));
    let command = own.propose(POISON).await.unwrap_err().to_string();
    assert!(command.contains("waits before record 1"), "{command}");
    for client in [own, distant] {
        for read in [Read::Linearizable, Read::Lease, Read::AtLeast(1)] {
            let query = client.query((), read).await.unwrap_err().to_string();
            assert!(query.contains("waits before record 1") && !query.contains("majority"), "{query}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_subscriber_that_asks_for_it_learns_that_its_node_is_cut_off_and_can_go_on() {
    const LIMIT: Duration = Duration::from_secs(3);
    let cluster = three_nodes::<Sum>(steady()).await;
    cluster.make_leader(1).await;
    let own = cluster.node(3).client();
    let (mut patient, mut watchful) = (own.subscribe(1), own.subscribe(1).fail_without_quorum(LIMIT));
    let mut distant = cluster.client_at("reader", &[3, 2, 1]).subscribe(1).fail_without_quorum(LIMIT);
    assert!(tokio::time::timeout(LIMIT * 3, watchful.next()).await.is_err(), "silence is no outage");

    // A caller may drop the future more often than the nodes are asked.
    cluster.isolate(3);
    let begun = tokio::time::Instant::now();
    let error = loop {
        match tokio::time::timeout(Duration::from_millis(200), watchful.next()).await {
            Ok(next) => break next.unwrap_err(),
            Err(_) => assert!(begun.elapsed() < LIMIT * 3, "the subscriber learns nothing"),
        }
    };
    assert!(error.is_retryable() && error.http_status() == 503, "{error:?}");
    assert!(tokio::time::timeout(LIMIT * 3, patient.next()).await.is_err());
    assert!(tokio::time::timeout(LIMIT * 3, distant.next()).await.is_err(), "other nodes have a quorum");

    cluster.heal_all();
    cluster.client().propose(7).await.unwrap();
    for subscription in [&mut patient, &mut watchful, &mut distant] {
        subscription.next().await.unwrap();
        assert_eq!(subscription.next_index(), 2);
    }
}
