//! Overload and starvation, in virtual time. Each message costs its receiver some time, so messages queue as on a busy processor.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use lovebird::settings::Config;
use lovebird_tests::in_memory::LONG;
use lovebird_tests::network::{Fault, faulty_network};
use tokio::time::{Instant, sleep};

use super::service::count;
use super::support::{Cluster, Groups, address, counts, defining, keys, write_to_all};

#[derive(Default)]
struct Processors {
    cost: Duration,
    busy_until: BTreeMap<String, Instant>,
    node_3_pauses_until: Option<Instant>,
}

async fn start() -> (Cluster, Arc<Mutex<Processors>>) {
    let processors = Arc::<Mutex<Processors>>::default();
    let shared = processors.clone();
    let network = faulty_network(move |message| {
        let (Processors { cost, busy_until, node_3_pauses_until }, now) =
            (&mut *shared.lock().unwrap(), Instant::now());
        let done = busy_until.entry(message.to.to_owned()).or_insert(now);
        *done = now.max(*done) + *cost;
        let pause = node_3_pauses_until.filter(|_| [message.from, message.to].contains(&&*address(3)));
        Some(Fault::Delay(*done - now + (pause.unwrap_or(now) - now)))
    });
    let mut cluster = defining(3, |_| vec![counts(64, None)]).on(network);
    cluster.config = Config::default();
    let cluster = cluster.in_place().await;
    cluster.until_asleep().await;
    (cluster, processors)
}

fn sum_of_terms(cluster: &Cluster) -> u64 {
    cluster.replicas(1).iter().map(|replica| replica.term).sum::<u64>() + cluster.nodes[&1].status().term
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn overload_starts_no_election() {
    let (cluster, processors) = start().await;
    let mut clients = Vec::new();
    for node in cluster.nodes.values() {
        clients.push(node.groups(super::support::NAME).await.unwrap().with_timeout(LONG));
    }
    let terms = sum_of_terms(&cluster);
    processors.lock().unwrap().cost = Duration::from_millis(5);
    let callers = clients.iter().flat_map(|client| keys(client).into_iter().map(move |key| (client, key)));
    join_all(callers.zip(0..).map(async |((client, key), nth)| {
        // If all began at one instant, no node would get any answer for a second. That looks like a partition, and not like overload.
        sleep(Duration::from_millis(40) * nth).await;
        for _ in 0..8 {
            client.propose(count(&key)).await.unwrap();
        }
    }))
    .await;
    cluster.until_asleep().await;
    assert_eq!(sum_of_terms(&cluster), terms);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_starved_cluster_becomes_quiet_after_a_pause_of_one_node() {
    let (cluster, processors) = start().await;
    let terms = sum_of_terms(&cluster);
    processors.lock().unwrap().cost = Duration::from_millis(15);
    processors.lock().unwrap().node_3_pauses_until = Some(Instant::now() + Duration::from_secs(3));
    sleep(Duration::from_secs(30)).await;
    // At this cost of a message, the writes take most of a minute.
    write_to_all(&cluster.counts().await.with_timeout(5 * LONG), 1).await;
    cluster.until_asleep().await;
    // A third of the groups elect another leader, and later return to node 3. Split votes add some elections.
    let elections = sum_of_terms(&cluster) - terms;
    assert!(elections <= 3 * 64, "{elections}");
}
