//! A message that travels for longer than the usual timeout arrives in the end.

use std::time::Duration;

use futures_util::future::join_all;
use lovebird::Read;
use lovebird::settings::Config;
use lovebird::status::Role;
use tokio::time::{Instant, sleep, timeout};

use lovebird_tests::in_memory::{Cluster, LONG, Sizes, Sum, increment, until};
use lovebird_tests::network::{Fault, faulty_network};

const LARGE: usize = 300_000;

/// Starts a cluster in which each large message takes `delay`.
async fn start(size: u64, delay: Duration) -> Cluster<Sizes> {
    let network = faulty_network(move |message| (message.bytes >= LARGE).then_some(Fault::Delay(delay)));
    Cluster::start_on(network, size, Config::default(), Sizes::for_node).await
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_large_entry_is_replicated() {
    let cluster = start(3, Duration::from_secs(3)).await;
    let client = cluster.node(cluster.leader().await).client().with_timeout(LONG);
    client.propose(Sizes::command(LARGE)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_subscriber_gets_a_large_record() {
    let cluster = start(1, Duration::from_millis(5_500)).await;
    cluster.node(1).client().with_timeout(LONG).propose(Sizes::command(LARGE)).await.unwrap();
    let reader = cluster.client();
    timeout(LONG, reader.subscribe(1).next()).await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_leader_hands_over_at_its_shutdown_although_round_trips_are_long() {
    let network = faulty_network(|_| Some(Fault::Delay(Duration::from_millis(400))));
    let cluster = Cluster::start_on(network, 3, Config::default(), Sum::for_node).await;
    cluster.client().with_timeout(LONG).propose(1).await.unwrap();
    let old = cluster.leader().await;
    cluster.node(old).shutdown().await;
    assert!(cluster.nodes.iter().any(|(id, node)| *id != old && node.status().role == Role::Leader));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_cluster_with_round_trips_of_a_second_serves_fails_over_and_says_what_is_slow() {
    let network = faulty_network(|_| Some(Fault::Delay(Duration::from_millis(550))));
    let mut cluster = Cluster::start_on(network, 3, Config::default(), Sum::for_node).await;
    let client = cluster.client().with_timeout(LONG * 4);
    client.propose(1).await.unwrap();
    cluster.kill(cluster.leader().await).await;
    assert_eq!(client.propose(2).await.unwrap().index, 2);
    for read in [Read::Linearizable, Read::Lease] {
        assert_eq!(client.query((), read).await.unwrap().answer, 3);
    }
    let troubles = cluster.node(cluster.leader().await).endpoint().report(0).await.unwrap().troubles;
    assert!(troubles.concat().contains("is slow: a round trip takes 11"), "{troubles:?}");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_follower_gets_a_snapshot_whose_offer_waits_behind_other_data() {
    let late = Fault::Delay(Duration::from_secs(4));
    let network = faulty_network(move |message| (message.kind == "snapshot opening").then_some(late));
    let options = Config { snapshot_records: 5, keep_records: 0, ..Config::default() };
    let mut cluster = Cluster::start_on(network, 3, options, Sum::for_node).await;
    let leader = cluster.leader().await;
    let follower = cluster.others(leader)[0];
    cluster.kill(follower).await;
    increment(&cluster, &[leader], 10).await;
    until("the log is purged", || (cluster.node(leader).status().first > 1).then_some(())).await;
    cluster.restart(follower).await;
    let begun = Instant::now();
    cluster.applied(10).await;
    assert!((4..8).contains(&begun.elapsed().as_secs()), "{:?}", begun.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_write_to_one_of_many_distant_shards_does_not_wait_for_the_round_before_it() {
    const SHARDS: u32 = 9;
    const ROUND_TRIP: Duration = Duration::from_millis(80);
    let mut cluster = Cluster::new(3, Sum::for_node).with_config(Config::default());
    cluster.network =
        faulty_network(|message| message.kind.starts_with("append").then_some(Fault::Delay(ROUND_TRIP / 2)));
    let cluster = cluster.with_groups("sums", SHARDS, |_| Sum::default()).started().await;
    let shards = &cluster.groups::<Sum>("sums").await;
    let write_to_all = async |after| {
        sleep(after).await;
        let begun = Instant::now();
        join_all((0..SHARDS).map(|number| async move { shards.group(number).propose(1).await.unwrap() }))
            .await;
        begun.elapsed()
    };
    // The leaders settle, the sessions open, and the shards wake.
    for pause in [Duration::from_secs(5), Duration::ZERO] {
        write_to_all(pause).await;
    }

    let (first, second) = tokio::join!(write_to_all(Duration::ZERO), write_to_all(ROUND_TRIP / 8));
    assert!(first.max(second) < ROUND_TRIP * 5 / 4, "{first:?} and {second:?}");
}
