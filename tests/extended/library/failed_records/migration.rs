//! A migration is tried on the real data before the switch.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use lovebird::{Client, Read};
use lovebird_tests::in_memory::{Cluster, restart_all};

use crate::on_disk::till::{Command, Query, Service, Till, sell, service};
use lovebird_tests::services::fragile::{troubles, until_trouble};

fn build(newest: &Arc<AtomicU32>) -> impl Fn() -> Service + use<> {
    let newest = newest.clone();
    move || Service { newest: newest.load(Ordering::SeqCst), ..service(&Till::default()) }
}

async fn versions(client: &Client<Service>) -> Vec<u64> {
    client.query(Query::Versions, Read::Linearizable).await.unwrap().answer
}

#[tokio::test(start_paused = true)]
async fn after_a_failed_trial_the_old_version_serves_on_until_the_data_fits() {
    let newest = Arc::new(AtomicU32::new(1));
    let make = build(&newest);
    let mut cluster = Cluster::new(1, move |_| make()).started().await;
    let client = cluster.client();
    // Version 2 refuses this row, until its timer has removed it.
    client.propose(Command::SellInAMinute(0)).await.unwrap();
    for (amount, build) in (0..).zip([2, 1, 2]) {
        newest.store(build, Ordering::SeqCst);
        restart_all(&mut cluster).await;
        if build == 2 {
            until_trouble(
                &cluster.operator(),
                "version 1 stays in force: in `migrate` to version 2: it returned an error: a timer",
            )
            .await;
        }
        sell(&client, amount..amount + 1).await;
        assert_eq!(versions(&client).await, [1]);
    }
    tokio::time::sleep(Duration::from_secs(120)).await;
    assert_eq!(versions(&client).await, [1, 2]);
    assert_eq!(troubles(&cluster.operator()).await, [""; 0]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn no_group_switches_while_the_migration_of_another_one_fails() {
    let newest = Arc::new(AtomicU32::new(1));
    let make = build(&newest);
    let make_shard = build(&newest);
    let mut cluster =
        Cluster::new(3, move |_| make()).with_groups("tills", 2, move |_| make_shard()).started().await;
    let tills = cluster.groups::<Service>("tills").await;
    tills.group(1).propose(Command::SellInAMinute(0)).await.unwrap();
    for (amount, build) in (0..).zip([2, 1]) {
        newest.store(build, Ordering::SeqCst);
        restart_all(&mut cluster).await;
        tokio::time::sleep(Duration::from_secs(5)).await;
        if build == 2 {
            until_trouble(&cluster.operator(), "tills/1: the migration to version 2 fails").await;
        }
        for client in [cluster.client(), tills.group(0).clone(), tills.group(1).clone()] {
            sell(&client, amount..amount + 1).await;
            assert_eq!(versions(&client).await, [1]);
        }
    }
}
