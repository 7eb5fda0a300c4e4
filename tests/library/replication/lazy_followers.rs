//! A follower applies the writes of a lone caller several at a time, unless somebody there waits for them.
//!
//! The clock is paused, and the network has no delay. So time passes only if something waits for a timer.

use std::collections::BTreeSet;
use std::time::Duration;

use lovebird::{Client, Read};
use lovebird_tests::in_memory::{Cluster, Sum, steady};
use tokio::time::{Instant, sleep};

/// After this time, a leader assumes that nobody waits on a follower.
const QUIET: Duration = Duration::from_secs(3);

/// Writes with short pauses. Returns the number of different states that the nodes 2 and 3 have shown between the writes.
async fn write(cluster: &Cluster<Sum>, writer: &Client<Sum>, count: usize) -> [usize; 2] {
    let mut states = [BTreeSet::new(), BTreeSet::new()];
    for _ in 0..count {
        writer.propose(1).await.unwrap();
        sleep(Duration::from_millis(1)).await;
        for (id, seen) in (2..).zip(&mut states) {
            seen.insert(cluster.node(id).status().applied);
        }
    }
    states.map(|seen| seen.len())
}

#[tokio::test(start_paused = true)]
async fn only_a_follower_with_a_subscriber_applies_each_write_by_itself() {
    let cluster = Cluster::start_with(3, steady(), Sum::for_node).await;
    cluster.make_leader(1).await;
    // Node 2 answers first. So it does not become the spare follower, which applies each of its few appends.
    let mut subscription = cluster.node(3).client().subscribe(1);
    tokio::spawn(async move { while subscription.next().await.is_ok() {} });
    sleep(QUIET).await;

    let [lazy, subscribed] = write(&cluster, &cluster.node(1).client(), 50).await;
    assert_eq!(subscribed, 50);
    assert!((5..=15).contains(&lazy), "{lazy} states");
    sleep(Duration::from_millis(5)).await;
    assert_eq!(cluster.node(2).status().applied, 50);
}

#[tokio::test(start_paused = true)]
async fn no_read_on_a_lazy_follower_waits_for_a_timer() {
    let cluster = Cluster::new(3, Sum::for_node).with_config(steady());
    let cluster = cluster.with_groups("sums", 1, |_| Sum::default()).started().await;
    sleep(QUIET).await;
    let first = cluster.node(cluster.leader().await % 3 + 1);
    let further = cluster.node(cluster.group_leader("sums", 0).await % 3 + 1);
    let shard = further.shard::<Sum>("sums", 0).await.unwrap();
    let writers = [cluster.client(), cluster.groups::<Sum>("sums").await.group(0)];

    for (is_shard, writer) in [false, true].into_iter().zip(writers) {
        let sum = async |read| match is_shard {
            true => shard.read(read, |sum, _| sum.0).await.unwrap().answer,
            false => first.read(read, |sum, _| sum.0).await.unwrap().answer,
        };
        for (read, written) in [(Read::AtLeast(8), 8), (Read::Linearizable, 16), (Read::Lease, 24)] {
            sleep(QUIET).await;
            write(&cluster, &writer, 8).await;
            let begun = Instant::now();
            assert!(sum(Read::Stale).await < written, "the follower knows the commit index already");
            assert_eq!(sum(read).await, written);
            assert_eq!(begun.elapsed(), Duration::ZERO, "{read:?}; of a shard: {is_shard}");
        }
    }
}
