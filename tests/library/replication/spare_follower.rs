//! A follower that no quorum needs gets fewer appends, and steps in when the other one stalls.
//!
//! The clock is paused. A round trip from the leader takes 2 ms to node 2, and 4 ms to node 3.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use lovebird::{Client, Read};
use lovebird_tests::in_memory::{Cluster, Sum, steady};
use lovebird_tests::network::{Fault, faulty_network};
use tokio::time::{Instant, sleep};

const MS: Duration = Duration::from_millis(1);

#[derive(Default)]
struct Links {
    /// The number of appends that node 3 has got.
    appends: AtomicU32,
    is_second_stalled: AtomicBool,
}

async fn start() -> (Cluster<Sum>, Arc<Links>) {
    let links = Arc::new(Links::default());
    let seen = links.clone();
    let mut cluster = Cluster::new(3, Sum::for_node).with_config(steady());
    cluster.network = faulty_network(move |message| match (message.kind, message.to) {
        ("append", "node-2") if seen.is_second_stalled.load(Ordering::SeqCst) => Some(Fault::Delay(300 * MS)),
        ("append", "node-2") => Some(Fault::Delay(2 * MS)),
        ("append", "node-3") => {
            seen.appends.fetch_add(1, Ordering::SeqCst);
            Some(Fault::Delay(4 * MS))
        }
        _ => None,
    });
    let cluster = cluster.started().await;
    cluster.make_leader(1).await;
    // A new leader assumes that somebody waits on each follower.
    sleep(3000 * MS).await;
    links.appends.store(0, Ordering::SeqCst);
    (cluster, links)
}

/// Returns the time of each write.
async fn write(client: &Client<Sum>, count: usize) -> Vec<Duration> {
    let mut times = Vec::new();
    for _ in 0..count {
        let begun = Instant::now();
        client.propose(1).await.unwrap();
        times.push(begun.elapsed());
    }
    times
}

#[tokio::test(start_paused = true)]
async fn the_slower_follower_gets_few_appends_and_no_write_waits_for_it() {
    for entrance in [1, 3] {
        let (cluster, links) = start().await;
        let client = cluster.node(entrance).client();
        write(&client, 1).await;
        let times = write(&client, 300).await;
        assert!(times.iter().all(|time| *time < 4 * MS), "through node {entrance}: {times:?}");
        let appends = links.appends.load(Ordering::SeqCst);
        assert!(appends < 100, "through node {entrance}: {appends} appends");
        cluster.applied(301).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_stall_of_the_other_follower_delays_one_write_by_one_rest() {
    for before in 20..30 {
        let (cluster, links) = start().await;
        let client = cluster.node(1).client();
        write(&client, before).await;
        links.is_second_stalled.store(true, Ordering::SeqCst);
        let times = write(&client, 50).await;
        let delayed: Vec<_> = times.iter().filter(|time| **time > 5 * MS).collect();
        assert!(delayed.len() <= 2 && delayed.iter().all(|time| **time <= 25 * MS), "{times:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_read_on_the_spare_follower_waits_for_no_rest() {
    for before in 20..30 {
        let (cluster, _) = start().await;
        write(&cluster.node(1).client(), before).await;
        let begun = Instant::now();
        let sum = cluster.node(3).read(Read::Linearizable, |sum, _| sum.0).await.unwrap().answer;
        assert_eq!(sum, before as u64);
        assert!(begun.elapsed() <= 5 * MS, "{:?}", begun.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_five_voters_need_never_rests() {
    for dead in [&[][..], &[5], &[4, 5]] {
        let mut cluster = Cluster::new(5, Sum::for_node).with_config(steady());
        cluster.network = faulty_network(|message| match (message.kind, message.to) {
            ("append", "node-2") => Some(Fault::Delay(2 * MS)),
            ("append", "node-3") => Some(Fault::Delay(8 * MS)),
            ("append", _) => Some(Fault::Delay(20 * MS)),
            _ => None,
        });
        let mut cluster = cluster.started().await;
        cluster.make_leader(1).await;
        for id in dead {
            cluster.kill(*id).await;
        }
        let client = cluster.node(1).client();
        write(&client, 1).await;
        sleep(3000 * MS).await;
        let times = write(&client, 300).await;
        assert!(times.iter().all(|time| *time <= 10 * MS), "without {dead:?}: {times:?}");
    }
}
