//! A build that contradicts acknowledged replies leaves no trace in a store.

use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;

use lovebird::settings::Config;
use lovebird::status::Health;
use lovebird::{Client, FailedRecords, Read};
use lovebird_storage::Disk;
use lovebird_tests::in_memory::{ALL, Cluster, LONG, kill_processes, operator, quick, until};
use lovebird_tests::services::fragile::assert_skipped;
use tokio::time::{sleep, timeout};

use super::till::*;

const FORMER_BUILD: u64 = 41;

fn former() -> Config {
    let failed_records = Some(FailedRecords::skip());
    Config { build: FORMER_BUILD, failed_records, snapshot_records: u64::MAX, ..quick() }
}

fn new() -> Config {
    Config { build: 42, ..former() }
}

fn accepting() -> Config {
    Config { accepts_changed_history: Some(FORMER_BUILD), ..new() }
}

async fn start_all(cluster: &mut Cluster<Service>, till: &Till, surcharge: u64, config: Config) {
    till.surcharge.store(surcharge, Ordering::SeqCst);
    cluster.config = config;
    for node in cluster.ids() {
        cluster.restart(node).await;
    }
}

/// Waits until so many replicas of this node are parked, and name the former build.
async fn until_parked(cluster: &Cluster<Service>, node: u64, replicas: usize) {
    let way_on = format!("--accept-changed-history {FORMER_BUILD} ");
    let waiting = async {
        loop {
            let (_, report) = operator(cluster, &[node]).reports().await.remove(0);
            if report.unwrap().troubles.iter().filter(|text| text.contains(&way_on)).count() == replicas {
                return;
            }
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(LONG, waiting).await.expect("the replicas park");
    assert_eq!(cluster.node(node).health(), Health::Stopped);
}

/// The next start must then apply the whole log again.
async fn shut_down_and_lose_the_stores(cluster: &mut Cluster<Service>) {
    cluster.shut_down(1).await;
    cluster.disk(1).remove_dir(Path::new("stores")).unwrap();
}

/// Three nodes whose processes have ended after three sales. Their stores have only the first one.
async fn killed_after_three_sales(till: &Till) -> Cluster<Service> {
    let mut cluster = tills(3, till).with_config(former()).started().await;
    let client = cluster.client();
    sell(&client, 0..1).await;
    cluster.applied(1).await;
    for node in ALL {
        operator(&cluster, &[node]).take_snapshot().await.unwrap();
    }
    // A store commits a second after a change, so none does that during the next sales.
    sleep(Duration::from_secs(3)).await;
    sell(&client, 1..3).await;
    cluster.applied(3).await;
    kill_processes(&mut cluster).await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn going_back_is_enough_even_if_all_nodes_have_run_the_changed_build() {
    let till = Till::default();
    let mut cluster = killed_after_three_sales(&till).await;
    // The second start finds the same store and the same receipt.
    for _ in 0..2 {
        start_all(&mut cluster, &till, 100, new()).await;
        let client = cluster.client().with_timeout(Duration::from_secs(3));
        assert!(client.query(Query::Sales, Read::Stale).await.is_err());
        for node in ALL {
            until_parked(&cluster, node, 1).await;
        }
        for node in ALL {
            cluster.shut_down(node).await;
        }
    }
    start_all(&mut cluster, &till, 0, former()).await;
    sell(&cluster.client(), 3..4).await;
    assert_eq!(sales(&cluster.client()).await, [0, 1, 2, 3]);
    cluster.assert_equal_states().await;
}

#[tokio::test(start_paused = true)]
async fn a_repair_gives_a_parked_store_the_results_of_the_former_build() {
    let till = Till::default();
    let mut cluster = killed_after_three_sales(&till).await;
    cluster.restart(1).await;
    cluster.restart(2).await;
    assert_eq!(sales(&cluster.client_at("reader", &[1, 2])).await, [0, 1, 2]);
    let changed = Till::default();
    changed.surcharge.store(100, Ordering::SeqCst);
    cluster.set_service(move |_| service(&changed));
    cluster.config = new();
    cluster.restart(3).await;
    until_parked(&cluster, 3, 1).await;

    cluster.leader().await;
    cluster.operator().repair(&cluster.network.transport("operator"), 3).await.unwrap();
    assert_eq!(sales(&cluster.node(3).client()).await, [0, 1, 2]);
}

/// The live replica commits before a migration, after it, and after a rollback.
#[tokio::test(start_paused = true)]
async fn a_dry_run_passes_migrations_rollbacks_skips_and_wakes_without_a_commit() {
    let till = Till::default();
    let mut cluster = tills(1, &till).with_config(former()).started().await;
    sell(&cluster.client(), 0..2).await;
    cluster.shut_down(1).await;
    let upgraded = till.clone();
    cluster.set_service(move |_| Service { newest: 3, ..service(&upgraded) });
    cluster.restart(1).await;
    until("the version is in force", || (cluster.node(1).status().versions.service == 3).then_some(())).await;
    let client = cluster.client();
    client.propose(Command::Ruin).await.unwrap();
    assert_eq!(client.propose(Command::CountMigrations).await.unwrap().reply, 3);
    assert_skipped(&client.propose(Command::Fail).await.unwrap_err());
    client.propose(Command::SellInAMinute(2)).await.unwrap();
    cluster.advance_time(Duration::from_secs(61)).await;
    assert_eq!(sales(&client).await, [0, 1, 2]);
    shut_down_and_lose_the_stores(&mut cluster).await;
    let disk = cluster.disk(1).copy();

    // With the greatest surcharge, the second sale fails.
    for (surcharge, config, parks, expected) in [
        (0, new(), false, [0, 1, 2]),
        (100, new(), true, [0, 1, 2]),
        (u64::MAX, new(), true, [0, 1, 2]),
        (100, accepting(), false, [100, 101, 102]),
    ] {
        cluster.put_disk(1, disk.copy());
        start_all(&mut cluster, &till, surcharge, config).await;
        if parks {
            until_parked(&cluster, 1, 1).await;
            cluster.shut_down(1).await;
            start_all(&mut cluster, &till, 0, former()).await;
        }
        let client = cluster.client();
        assert_eq!(sales(&client).await, expected, "surcharge {surcharge}");
        assert_eq!(client.query(Query::Versions, Read::Linearizable).await.unwrap().answer, [1, 2, 3]);
        cluster.shut_down(1).await;
    }
}

#[tokio::test(start_paused = true)]
async fn one_number_accepts_the_change_in_all_shards_and_stores() {
    let till = Till::default();
    let of_shards = till.clone();
    let cluster = tills(1, &till).with_config(former()).with_groups("tills", 2, move |_| service(&of_shards));
    let mut cluster = cluster.started().await;
    for client in clients_of_all_groups(&cluster).await {
        sell(&client, 0..1).await;
    }
    shut_down_and_lose_the_stores(&mut cluster).await;

    start_all(&mut cluster, &till, 100, new()).await;
    until_parked(&cluster, 1, 3).await;
    // Only the first start needs the number.
    for config in [accepting(), new()] {
        cluster.shut_down(1).await;
        start_all(&mut cluster, &till, 100, config).await;
        for client in clients_of_all_groups(&cluster).await {
            assert_eq!(sales(&client).await, [100]);
        }
    }
}

async fn clients_of_all_groups(cluster: &Cluster<Service>) -> [Client<Service>; 3] {
    let shards = cluster.groups::<Service>("tills").await;
    [cluster.client(), shards.group(0), shards.group(1)]
}
