//! A subscriber gets the error "purged" only if a majority answers, and no node that answers has the record.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use lovebird::settings::Config;
use lovebird::subscriptions::{Event, SubscribeError};
use lovebird::{Client, Service};
use lovebird_transport::MemoryNetwork;
use tokio::time::{Instant, timeout};

use lovebird_tests::in_memory::{Cluster, Gate, HookedSum, LONG, ServiceCall, Sum, quick, until};
use lovebird_tests::network::{Fault, Firewall, faulty_network};

/// Checks that a subscription from `next` fails, and that the error names the first record that one of the nodes `ids` holds.
async fn assert_purged<S: Service>(cluster: &Cluster<S>, reader: &Client<S>, next: u64, ids: &[u64]) {
    let lowest = || ids.iter().map(|id| cluster.node(*id).status().first).min().unwrap();
    // The nodes may purge more records during the request.
    let before = lowest();
    let error = reader.subscribe(next).next().await.map(drop).unwrap_err();
    assert!((before..=lowest()).any(|first| error == SubscribeError::Purged { next, first }), "{error:?}");
}

/// Returns a cluster in which one follower's log begins later than the logs of the other nodes. This follower was cut off, and then got a
/// snapshot.
async fn cluster_with_a_short_log(network: MemoryNetwork) -> (Cluster<Sum>, u64) {
    let options = Config { snapshot_records: 20, keep_records: 60, ..quick() };
    let cluster = Cluster::start_on(network, 3, options, Sum::for_node).await;
    let leader = cluster.leader().await;
    let follower = cluster.others(leader)[0];
    let writer = cluster.client_at("writer", &cluster.others(follower));
    writer.propose(1).await.unwrap();
    cluster.isolate(follower);
    for _ in 0..120 {
        writer.propose(1).await.unwrap();
    }
    let first = |id| cluster.node(id).status().first;
    until("the others have purged records that the follower needs", || {
        cluster.others(follower).into_iter().all(|id| first(id) > 30).then_some(())
    })
    .await;
    cluster.rejoin(follower);
    cluster.applied(121).await;
    until("the others hold more than the follower", || (first(leader) + 20 < first(follower)).then_some(()))
        .await;
    (cluster, follower)
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn records_that_one_node_has_purged_come_from_another() {
    let (mut cluster, follower) = cluster_with_a_short_log(MemoryNetwork::new()).await;
    let from = cluster.node(follower).status().first - 20;
    let reader = cluster.client_at("reader", &[follower]);
    // The second subscriber accepts the whole state if the records are purged. But another node still has the records, so both subscribers
    // get the records.
    for mut subscription in [reader.subscribe(from), reader.subscribe(from).or_state()] {
        for index in from..=121 {
            let event = subscription.next().await.unwrap();
            assert!(matches!(&event, Event::Record(record) if record.index == index), "{event:?}");
        }
    }
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_record_counts_as_purged_only_if_a_majority_says_so() {
    let (mut cluster, follower) = cluster_with_a_short_log(MemoryNetwork::new()).await;
    let reader = cluster.client_at("reader", &[follower]);
    assert_purged(&cluster, &reader, 1, &cluster.ids()).await;

    cluster.isolate(follower);
    let first = cluster.node(follower).status().first;
    let mut subscription = reader.subscribe(first - 20);
    assert!(timeout(Duration::from_secs(15), subscription.next()).await.is_err(), "the node cannot know");
    cluster.rejoin(follower);
    assert!(matches!(timeout(LONG, subscription.next()).await, Ok(Ok(Event::Record(_)))));

    cluster.kill(cluster.others(follower)[0]).await;
    timeout(LONG, assert_purged(&cluster, &reader, 1, &Vec::from_iter(cluster.nodes.keys().copied())))
        .await
        .unwrap();
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_lagging_node_does_not_count_as_a_source_of_later_records() {
    let options = Config { snapshot_records: 20, keep_records: 0, ..quick() };
    let (leader, other, lagging) = (1, 2, 3);
    let gate = Gate::default();
    let shared = gate.clone();
    let make = HookedSum::factory(move |node, call| {
        if node == lagging && matches!(call, ServiceCall::Apply(_)) {
            shared.pass();
        }
    });
    let mut cluster = Cluster::start_with(3, options, make).await;
    cluster.make_leader(leader).await;
    let closed = gate.close();
    let writer = cluster.client_at("writer", &[leader, other]);
    let first = |id| cluster.node(id).status().first;
    while first(leader) < 10 || first(other) < 10 {
        writer.propose(1).await.unwrap();
    }
    assert_purged(&cluster, &cluster.client_at("reader", &[leader]), 5, &[leader, other]).await;
    drop(closed);
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_record_is_not_purged_just_because_its_transfer_between_nodes_fails() {
    let (_firewall, network) =
        Firewall::closed(Fault::Reset, |message| message.kind == "subscribe reply" && message.to != "reader");
    let (cluster, follower) = cluster_with_a_short_log(network).await;
    let from = cluster.node(follower).status().first - 20;
    let reader = cluster.client_at("reader", &[vec![follower], cluster.others(follower)].concat());
    reader.subscribe(from).next().await.unwrap();
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_purged_record_comes_from_the_first_holder_that_sends_it() {
    let far = Duration::from_millis(300);
    // The fault of the spare node's messages, whether the near holder fails to send, and the time within which the record comes.
    let cases = [(Fault::Loss, false, far), (Fault::Delay(far), false, far), (Fault::Delay(far), true, LONG)];
    for (fault, does_near_fail, limit) in cases {
        let hosts = Arc::new(OnceLock::<[String; 2]>::new());
        let known = hosts.clone();
        let network = faulty_network(move |message| {
            let [near, spare] = known.get()?;
            if does_near_fail && message.from == near.as_str() && message.kind == "subscribe reply" {
                return Some(Fault::Reset);
            }
            (message.from == spare.as_str()).then_some(fault)
        });
        let (cluster, follower) = cluster_with_a_short_log(network).await;
        let leader = cluster.leader().await;
        let spare = cluster.others(follower).into_iter().find(|id| *id != leader).unwrap();
        let from = cluster.node(follower).status().first - 1;
        hosts.set([leader, spare].map(|id| format!("node-{id}"))).unwrap();

        let begun = Instant::now();
        let mut subscription = cluster.client_at("reader", &[follower]).subscribe(from);
        let event = timeout(LONG, subscription.next()).await.unwrap().unwrap();
        assert!(matches!(&event, Event::Record(record) if record.index == from), "{event:?}");
        assert!(begun.elapsed() < limit, "{:?}", begun.elapsed());
    }
}
