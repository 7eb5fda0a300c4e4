//! A message that travels for longer than the usual timeout arrives in the end.

use std::time::Duration;

use lovebird::Options;
use tokio::time::timeout;

use lovebird_tests::in_memory::{Cluster, LONG, Sizes};
use lovebird_tests::network::{Fault, faulty_network};

const LARGE: usize = 300_000;

/// Starts a cluster in which each large message takes `delay`.
async fn start(size: u64, delay: Duration) -> Cluster<Sizes> {
    let network = faulty_network(move |message| (message.bytes >= LARGE).then_some(Fault::Delay(delay)));
    Cluster::start_on(network, size, Options::default(), |_| Sizes).await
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
