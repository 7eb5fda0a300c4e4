//! A stop through the audit can be undone, and destroys nothing.

use std::sync::Arc;

use lovebird::Read;
use lovebird::operations::OperatorError;
use lovebird::status::Health;
use lovebird_storage::Disk;
use lovebird_tests::in_memory::{Cluster, until};

use super::audit::{finding, flip, options, serves, wait_for_alarm};
use super::service::{Mixer, Probes, State, start, state_at, write};

async fn with_a_stopped_node() -> Cluster<Mixer> {
    let (cluster, probes) = start(3, options()).await;
    cluster.make_leader(3).await;
    flip(&probes, 3);
    write(&cluster.client(), 1..=60).await;
    finding(&cluster, 3, |found| found.has_stopped).await;
    probes.flips.lock().unwrap().clear();
    cluster
}

async fn repair(cluster: &Cluster<Mixer>, node: u64) -> Result<String, OperatorError> {
    cluster.operator().repair(&cluster.network.transport("operator"), node).await
}

async fn own_state(cluster: &Cluster<Mixer>, node: u64, index: u64) -> State {
    until("the node is ready", || (cluster.node(node).health() == Health::Ready).then_some(())).await;
    cluster.node(node).client().query((), Read::AtLeast(index)).await.unwrap().answer
}

#[tokio::test(start_paused = true)]
async fn a_repair_under_load_gives_a_stopped_replica_the_right_state_for_good() {
    let mut cluster = with_a_stopped_node().await;
    wait_for_alarm(&cluster, 3, |text| text.contains("has stopped serving")).await;
    let client = cluster.client();
    tokio::join!(write(&client, 61..=300), repair(&cluster, 3)).1.unwrap();
    assert_eq!(own_state(&cluster, 3, 300).await, state_at(300));
    assert!(cluster.disk(3).exists("aside".as_ref()).unwrap());
    for node in 1..=3 {
        wait_for_alarm(&cluster, node, |text| !text.contains("differ")).await;
    }
    cluster.kill(3).await;
    cluster.restart(3).await;
    assert_eq!(own_state(&cluster, 3, 300).await, state_at(300));
}

#[tokio::test(start_paused = true)]
async fn a_stopped_replica_still_stores_records_but_its_repair_needs_a_majority_without_it() {
    let mut cluster = with_a_stopped_node().await;
    cluster.kill(1).await;
    write(&cluster.client(), 61..=70).await;
    let refusal = repair(&cluster, 3).await.unwrap_err().to_string();
    assert!(refusal.contains("majority") && !serves(&cluster, 3), "{refusal}");
}

#[tokio::test(start_paused = true)]
async fn an_operator_can_overrule_the_audit() {
    let cluster = with_a_stopped_node().await;
    let (operator, transport) = (cluster.operator(), cluster.network.transport("operator"));
    assert!(matches!(operator.resume(&transport, 1).await, Err(OperatorError::Refused(_))));
    operator.resume(&transport, 3).await.unwrap();
    write(&cluster.client(), 61..=70).await;
    tokio::time::sleep(options().election * 4).await;
    assert_ne!(own_state(&cluster, 3, 70).await, state_at(70));
}

#[tokio::test(start_paused = true)]
async fn damaged_memory_is_repaired_without_an_operator() {
    let probes = Arc::new(Probes::default());
    flip(&probes, 2);
    let cluster = Cluster::new(3, move |node| Mixer::new(node, &probes));
    let cluster = cluster.with_config(options()).started().await;
    write(&cluster.client(), 1..=60).await;
    until("the old state is aside", || cluster.disk(2).exists("aside".as_ref()).unwrap().then_some(())).await;
    write(&cluster.client(), 61..=70).await;
    tokio::time::sleep(options().election).await;
    assert_eq!(own_state(&cluster, 2, 70).await, state_at(70));
}
