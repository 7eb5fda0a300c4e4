//! A group forgets a verdict once no member's log has its record.

use std::time::Duration;

use lovebird::Read;
use lovebird::operations::{Change, Standing};
use lovebird::settings::Config;
use lovebird_core::format::versions::{BOUNDS_VERSION, LIBRARY_VERSION};
use lovebird_tests::in_memory::{ALL, Cluster, operator, restart_all, steady, until};
use lovebird_tests::services::fragile::*;
use tokio::time::sleep;

/// The number of skipped records. A ledger always keeps the last 16 verdicts.
const SKIPS: u64 = 20;

/// Longer than the pause between two looks of a replica at the logs.
const TWO_LOOKS: Duration = Duration::from_secs(25);

/// Skips the first records, and applies three more. The nodes take snapshots only on request.
async fn after_skips(weak: &Weak, library_version: u32) -> Cluster<Fragile> {
    let config = Config { keep_records: 0, snapshot_fetch_timeout: None, library_version, ..steady() };
    let weak = weak.clone();
    let cluster = Cluster::start_with(3, config, move |node| weak.service(node)).await;
    let client = cluster.client();
    for poison in POISONS..POISONS + SKIPS {
        assert_skipped(&client.propose(poison).await.unwrap_err());
    }
    for number in 1..=3 {
        client.propose(number).await.unwrap();
    }
    cluster.applied(SKIPS + 3).await;
    cluster
}

async fn purge(cluster: &Cluster<Fragile>, ids: &[u64]) {
    for id in ids {
        cluster.node(*id).endpoint().take_snapshot(0).await.unwrap();
        until("the log is purged", || (cluster.node(*id).status().first > SKIPS).then_some(())).await;
    }
}

/// The log indexes of the skips that a node knows.
async fn listed(cluster: &Cluster<Fragile>, id: u64) -> Vec<u64> {
    let (_, records) = operator(cluster, &[id]).failed_records().await.remove(0);
    records.unwrap().iter().map(|record| record.index).collect()
}

async fn assert_lists_begin_at(cluster: &Cluster<Fragile>, first: u64) {
    for id in cluster.ids() {
        assert_eq!(listed(cluster, id).await, Vec::from_iter(first..=SKIPS), "node {id}");
    }
}

#[tokio::test(start_paused = true)]
async fn verdicts_stay_until_the_last_member_has_purged_their_records() {
    let weak = Weak::new(&ALL);
    let mut cluster = after_skips(&weak, LIBRARY_VERSION).await;
    purge(&cluster, &[1, 2]).await;
    sleep(TWO_LOOKS).await;
    assert_eq!(cluster.node(3).status().first, 1);
    assert_lists_begin_at(&cluster, 1).await;

    purge(&cluster, &[3]).await;
    sleep(TWO_LOOKS).await;
    assert_lists_begin_at(&cluster, 5).await;

    // The snapshots still have all verdicts, and the new build could apply the commands.
    weak.set(&[]);
    restart_all(&mut cluster).await;
    cluster.client().propose(4).await.unwrap();
    cluster.applied(SKIPS + 4).await;
    assert_lists_begin_at(&cluster, 5).await;

    // A new snapshot has only the remaining verdicts, and says that there were others.
    purge(&cluster, &ALL).await;
    cluster.join(4).await;
    let add = Change::Add { node: 4, address: cluster.address(4), standing: Standing::Voter };
    cluster.operator().change(add, None, |_| ()).await.unwrap();
    until_applied(&cluster, 4, SKIPS + 4).await;
    assert_lists_begin_at(&cluster, 5).await;
    assert_eq!(cluster.node(4).client().query((), Read::Stale).await.unwrap().answer, [1, 2, 3, 4]);
    let refusal = operator(&cluster, &[4]).skip(1).await.unwrap_err().to_string();
    assert!(refusal.contains("applied or skipped long ago"), "{refusal}");
}

#[tokio::test(start_paused = true)]
async fn no_verdict_is_forgotten_while_an_older_release_can_be_a_member() {
    let cluster = after_skips(&Weak::new(&ALL), BOUNDS_VERSION - 1).await;
    purge(&cluster, &ALL).await;
    sleep(TWO_LOOKS).await;
    assert_lists_begin_at(&cluster, 1).await;
}
