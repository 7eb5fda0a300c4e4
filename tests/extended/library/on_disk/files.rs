//! Stores on real disks: damage, backups and rescues.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use lovebird::operations::{KeyBudgets, remove_data};
use lovebird::services::Model;
use lovebird::settings::Config;
use lovebird::status::Stopped;
use lovebird::subscriptions::SubscribeError;
use lovebird::{NodeBuilder, OnceKey, Read, operate};
use lovebird_core::format::identity::ClusterId;
use lovebird_core::node::formation::IfEmpty;
use lovebird_storage::rescue::{Join, import, rescue, survey};
use lovebird_storage::{ReadOnlyDisk, RealDisk};
use lovebird_tests::harness::ports::free_address;
use lovebird_tests::in_memory::{ALL, Cluster, restart_all, steady, stop_reason, until};
use lovebird_tests::real_node::{new_cluster, save};

use super::till::*;
use crate::promises::data::unpack as copy;

/// The nodes take snapshots only on request.
async fn started(size: u64) -> Cluster<Service> {
    let cluster =
        tills(size, &Till::default()).with_config(Config { keep_records: 2, repairs: false, ..steady() });
    cluster.on_machine(tempfile::tempdir().unwrap(), free_address, |_, builder| builder).started().await
}

async fn purge(cluster: &Cluster<Service>, index: u64) {
    cluster.applied(index).await;
    for id in cluster.nodes.keys() {
        operate([cluster.address(*id)]).take_snapshot().await.unwrap();
    }
    until_purged(cluster, 1).await;
}

/// Returns the log index of the backup.
async fn export(cluster: &Cluster<Service>, file: &Path) -> u64 {
    save(operate([cluster.address(1)]).export().await.unwrap(), file).await
}

fn restore(cluster: &Cluster<Service>, file: &Path, data: &Path) -> Result<(), String> {
    let new = new_cluster("test", 1, cluster.address(1), Model::StateMachine);
    import(&ReadOnlyDisk, file, Arc::new(RealDisk), data, &new).map(drop).map_err(|error| error.to_string())
}

fn files(dir: impl AsRef<Path>) -> Vec<PathBuf> {
    fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect()
}

fn store(cluster: &Cluster<Service>, id: u64) -> PathBuf {
    files(cluster.data_dir(id).join("stores/group-0")).pop().unwrap()
}

fn replace(store: &Path, by: &Path) {
    fs::remove_dir_all(store).unwrap();
    copy(by, store);
}

/// Overwrites the beginning of the page that `choose` picks.
fn damage(store: &Path, choose: impl Fn(&lovebird_sqlite::rusqlite::Connection) -> u32) {
    let database =
        files(store).into_iter().find(|file| fs::read(file).unwrap().starts_with(b"SQLite format")).unwrap();
    let page = choose(&lovebird_sqlite::rusqlite::Connection::open(&database).unwrap());
    let mut bytes = fs::read(&database).unwrap();
    let page_bytes = usize::from(u16::from_be_bytes([bytes[16], bytes[17]]));
    bytes[(page as usize - 1) * page_bytes..][..200].fill(0xee);
    fs::write(database, bytes).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_store_that_is_too_old_foreign_missing_or_damaged_heals_from_a_peer() {
    let (mut cluster, mut other) = tokio::join!(started(3), started(1));
    let (client, old) = (cluster.node(1).client(), tempfile::tempdir().unwrap());
    // The foreign store ends at the right log index.
    sell(&other.node(1).client(), 0..20).await;
    other.kill(1).await;
    sell(&client, 0..10).await;
    cluster.shut_down(3).await;
    copy(&store(&cluster, 3), old.path());
    cluster.restart(3).await;
    sell(&client, 10..20).await;
    purge(&cluster, 20).await;

    let foreign = store(&other, 1);
    let harms: [&dyn Fn(&Path); 4] = [
        &|store| replace(store, old.path()),
        &|store| replace(store, &foreign),
        &|store| fs::remove_dir_all(store).unwrap(),
        &|store| damage(store, |_| 1),
    ];
    for (harm, aside) in harms.into_iter().zip([1, 2, 2, 3]) {
        cluster.shut_down(3).await;
        harm(&store(&cluster, 3));
        cluster.restart(3).await;
        cluster.assert_equal_states().await;
        assert_eq!(files(cluster.data_dir(3).join("aside/files")).len(), aside);
    }

    // A start does not read this page.
    cluster.shut_down(3).await;
    damage(&store(&cluster, 3), |database| {
        database
            .query_row("SELECT rootpage FROM sqlite_schema WHERE name = 'sales'", [], |row| row.get(0))
            .unwrap()
    });
    cluster.restart(3).await;
    cluster.node(3).client().query(Query::Sales, Read::AtLeast(20)).await.unwrap_err();
    assert!(
        matches!(stop_reason(cluster.node(3)).await, Stopped::Storage(text) if text.starts_with("the store is damaged"))
    );
    cluster.kill(3).await;
    assert!(!survey(&ReadOnlyDisk, &cluster.data_dir(3)).unwrap().is_usable());
    cluster.restart(3).await;
    assert_eq!(sales(&cluster.node(3).client()).await, Vec::from_iter(0..20));
    cluster.kill_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_lone_node_rebuilds_its_store_from_a_whole_log_and_otherwise_waits_for_it() {
    let mut cluster = started(1).await;
    sell(&cluster.node(1).client(), 0..10).await;
    cluster.kill(1).await;
    damage(&store(&cluster, 1), |_| 1);
    cluster.restart(1).await;
    sell(&cluster.node(1).client(), 10..20).await;
    purge(&cluster, 20).await;
    cluster.kill(1).await;

    let (place, elsewhere) = (store(&cluster, 1), cluster.data_dir(2));
    fs::rename(&place, &elsewhere).unwrap();
    let refusal = cluster.start_again(1, IfEmpty::Form).await.unwrap_err().to_string();
    assert!(refusal.contains("the store is missing") && refusal.contains("lovebird rescue"), "{refusal}");
    fs::rename(&elsewhere, &place).unwrap();
    cluster.restart(1).await;
    assert_eq!(sales(&cluster.node(1).client()).await, Vec::from_iter(0..20));
    cluster.kill_all().await;
}

/// A restore or a rescue may take the store from one node, and the older checkpoints from another.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn the_outputs_of_a_foreign_store_can_be_read_from_its_first_one_between_two_checkpoints() {
    let cluster = tills(2, &Till::default()).with_config(Config { keep_records: 5, ..steady() });
    let keeping = |id, builder: NodeBuilder<Service>| match id {
        1 => builder.keep(Duration::from_secs(3600), 1 << 30, 1000),
        _ => builder,
    };
    let mut cluster = cluster.on_machine(tempfile::tempdir().unwrap(), free_address, keeping).started().await;
    let client = cluster.node(1).client();
    for amounts in [0..10, 10..20] {
        sell(&client, amounts.clone()).await;
        cluster.applied(amounts.end).await;
        for id in [1, 2] {
            operate([cluster.address(id)]).take_snapshot().await.unwrap();
        }
    }
    let first =
        until("node 2 has purged", || Some(cluster.node(2).status().first).filter(|first| *first > 11));
    let first = first.await;
    assert!(first < 20, "{first}");
    // This commit removes the purged outputs.
    sell(&client, 20..21).await;
    cluster.applied(21).await;
    cluster.shut_down(2).await;
    cluster.shut_down(1).await;
    replace(&store(&cluster, 1), &store(&cluster, 2));
    restart_all(&mut cluster).await;

    // Node 2 has no checkpoint from which it could reach these outputs.
    let client = cluster.node(1).client();
    let mut outputs = client.outputs::<u64>(first);
    for index in first..=21 {
        assert_eq!(outputs.next().await.unwrap().events, [index - 1]);
    }
    let refusal = client.outputs::<u64>(first - 1).next().await.unwrap_err();
    assert_eq!(refusal, SubscribeError::Purged { next: first - 1, first });
    assert!(!cluster.data_dir(1).join("aside").exists());
    cluster.kill_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_under_writes_restores_exactly_its_records_and_keys() {
    let mut cluster = started(1).await;
    let (client, key, data, file) =
        (cluster.node(1).client(), OnceKey::plain("first"), cluster.data_dir(1), cluster.data_dir(2));
    client.propose_once(&key, Command::Sell(0)).await.unwrap();
    sell(&client, 1..10).await;
    purge(&cluster, 10).await;
    let (index, ()) = tokio::join!(export(&cluster, &file), sell(&client, 10..60));
    cluster.kill(1).await;

    let refusal =
        restore(&cluster, &files(data.join("snapshots/group-0"))[0], &cluster.data_dir(3)).unwrap_err();
    assert!(refusal.contains("has no data"), "{refusal}");
    remove_data(&data).unwrap();
    restore(&cluster, &file, &data).unwrap();
    for sold in index..index + 2 {
        cluster.restart(1).await;
        assert_eq!(cluster.node(1).client().propose_once(&key, Command::Sell(0)).await.unwrap().index, 1);
        sell(&cluster.node(1).client(), sold..sold + 1).await;
        cluster.kill(1).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn raised_budgets_survive_a_restart_and_a_restore() {
    let mut cluster = started(1).await;
    let file = cluster.data_dir(2);
    let key = OnceKey::plain("first");
    cluster.node(1).client().propose_once(&key, Command::Sell(0)).await.unwrap();
    let wish = KeyBudgets::default().with_keys(2_000_000);
    let raised = operate([cluster.address(1)]).raise_key_budgets(wish).await.unwrap();
    assert_eq!(raised.keys, 2_000_000);
    export(&cluster, &file).await;
    for restores in [false, true] {
        cluster.kill(1).await;
        if restores {
            let data = cluster.data_dir(1);
            remove_data(&data).unwrap();
            restore(&cluster, &file, &data).unwrap();
        }
        cluster.restart(1).await;
        assert_eq!(operate([cluster.address(1)]).key_usage().await.unwrap().budgets, raised);
        assert_eq!(cluster.node(1).client().propose_once(&key, Command::Sell(0)).await.unwrap().index, 1);
    }
    cluster.kill(1).await;
}

/// Each restored node has the same id and the same number of starts. Its sessions must still be new.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_restored_again_with_the_same_identity_serves() {
    let mut cluster = started(1).await;
    let (data, file) = (cluster.data_dir(1), cluster.data_dir(2));
    for sold in 0..3 {
        sell(&cluster.node(1).client(), sold..sold + 1).await;
        export(&cluster, &file).await;
        cluster.kill(1).await;
        remove_data(&data).unwrap();
        restore(&cluster, &file, &data).unwrap();
        cluster.restart(1).await;
    }
    assert_eq!(sales(&cluster.node(1).client()).await, [0, 1, 2]);
    cluster.kill(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rescue_takes_the_store_from_a_directory_that_still_has_one() {
    let mut cluster = started(3).await;
    sell(&cluster.node(1).client(), 0..10).await;
    purge(&cluster, 10).await;
    sell(&cluster.node(1).client(), 10..15).await;
    cluster.kill_all().await;
    for id in [1, 3] {
        fs::remove_dir_all(store(&cluster, id)).unwrap();
    }
    let refusal = rescue(Arc::new(RealDisk), &cluster.data_dir(1), ClusterId(7)).unwrap_err().to_string();
    assert!(refusal.contains("is missing or unusable"), "{refusal}");
    Join::lock(&RealDisk, &ALL.map(|id| cluster.data_dir(id)))
        .unwrap()
        .rescue(Arc::new(RealDisk), ClusterId(7))
        .unwrap();
    cluster.restart(1).await;
    assert_eq!(sales(&cluster.node(1).client()).await, Vec::from_iter(0..15));
    cluster.kill_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_a_rescue_a_store_keeps_the_records_that_its_log_has_lost() {
    let mut cluster = started(1).await;
    let (data, short) = (cluster.data_dir(1), cluster.data_dir(2));
    sell(&cluster.node(1).client(), 0..10).await;
    purge(&cluster, 10).await;
    sell(&cluster.node(1).client(), 10..12).await;
    cluster.kill(1).await;
    copy(&data, &short);
    cluster.restart(1).await;
    sell(&cluster.node(1).client(), 12..20).await;
    cluster.kill(1).await;
    replace(&short.join("stores"), &data.join("stores"));
    replace(&data, &short);

    rescue(Arc::new(RealDisk), &data, ClusterId(7)).unwrap();
    for sold in 20..22 {
        cluster.restart(1).await;
        sell(&cluster.node(1).client(), sold..sold + 1).await;
        assert_eq!(cluster.node(1).status().applied, sold - 7);
        cluster.kill(1).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_of_another_kind_is_left_alone_and_a_deleted_one_gets_no_checkpoint() {
    let mut cluster = started(1).await;
    sell(&cluster.node(1).client(), 0..5).await;
    cluster.kill(1).await;
    let [own, other] = ["format-sqlite", "format-redb"].map(|name| store(&cluster, 1).join(name));
    fs::rename(&own, &other).unwrap();
    let refusal = cluster.start_again(1, IfEmpty::Form).await.unwrap_err().to_string();
    assert!(refusal.contains("its state in redb, but this one uses sqlite"), "{refusal}");
    fs::rename(&other, &own).unwrap();

    cluster.restart(1).await;
    sell(&cluster.node(1).client(), 5..10).await;
    fs::remove_dir_all(store(&cluster, 1)).unwrap();
    let operator = operate([cluster.address(1)]);
    operator.take_snapshot().await.unwrap_err();
    assert_eq!(operator.export().await.unwrap().next().await.unwrap().unwrap().index, 10);
    cluster.kill(1).await;
    cluster.restart(1).await;
    assert_eq!(sales(&cluster.node(1).client()).await, Vec::from_iter(0..10));
    cluster.kill_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_checkpoint_comes_with_advice() {
    let mut cluster = started(1).await;
    sell(&cluster.node(1).client(), 0..10).await;
    purge(&cluster, 10).await;
    cluster.kill(1).await;
    let path = files(cluster.data_dir(1).join("snapshots/group-0")).into_iter().max().unwrap();
    let intact = fs::read(&path).unwrap();
    for at in (intact.len() / 4..intact.len()).step_by(40) {
        let mut bytes = intact.clone();
        bytes[at] ^= 1;
        fs::write(&path, bytes).unwrap();
        let refusal = cluster.start_again(1, IfEmpty::Form).await.unwrap_err().to_string();
        assert!(refusal.contains("`lovebird repair --data"), "byte {at}: {refusal}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_follower_refuses_a_broken_tree_and_its_leader_finds_the_damage() {
    let mut cluster = started(3).await;
    cluster.shut_down(3).await;
    sell(&cluster.node(1).client(), 0..20).await;
    purge(&cluster, 20).await;
    cluster.shut_down(1).await;
    damage(&store(&cluster, 1), |database| {
        database
            .query_row("SELECT rootpage FROM sqlite_schema WHERE name = 'sales'", [], |row| row.get(0))
            .unwrap()
    });
    // Without checksums, only a walk through the trees shows the damage.
    fs::remove_file(store(&cluster, 1).join("export-checksums")).unwrap();
    cluster.restart(1).await;
    cluster.make_leader(1).await;

    cluster.restart(3).await;
    let reason = stop_reason(cluster.node(1)).await;
    assert!(matches!(reason, Stopped::Storage(text) if text.starts_with("the store is damaged")));
    cluster.kill(1).await;
    cluster.assert_equal_states().await;
    assert_eq!(files(cluster.data_dir(3).join("stores/group-0")).len(), 1);
    cluster.kill_all().await;
}
