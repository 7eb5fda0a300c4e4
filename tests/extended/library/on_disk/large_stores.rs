//! No disk has room for a second copy of its store. Replicas still catch up and heal, and delete their store only if that is safe.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lovebird::OnDisk;
use lovebird::operations::Change;
use lovebird::settings::Config;
use lovebird::status::Health;
use lovebird_core::node::formation::IfEmpty;
use lovebird_storage::Disk;
use lovebird_storage::disk::Call;
use lovebird_tests::in_memory::{Cluster, operator, steady, until};
use tokio::time::{sleep, timeout};

use super::sql::{Service, Sql, run};

const FLOOR: u64 = 384 << 10;
const STORES: &str = "stores/group-0";

/// Node 1 leads, and each store takes eight floors.
async fn with_large_stores(size: u64, repairs: bool) -> Cluster<Service> {
    let options = Config { snapshot_records: 20, keep_records: 2, repairs, ..steady() };
    let cluster = Cluster::new(size, |_| OnDisk::new(Sql::default())).with_config(options);
    for id in cluster.ids() {
        cluster.disk(id).set_size(Some(50 * FLOOR));
    }
    let cluster = cluster.started().await;
    cluster.make_leader(1).await;
    for _ in 0..30 {
        insert(&cluster, 1, 100_000).await;
    }
    // The stores commit and sync meanwhile, in virtual time.
    sleep(Duration::from_secs(3)).await;
    cluster
}

async fn insert(cluster: &Cluster<Service>, id: u64, bytes: u32) {
    let sql = format!("INSERT INTO other VALUES (randomblob({bytes})) RETURNING 'done'");
    assert_eq!(run(&cluster.node(id).client(), &sql).await, "done");
}

/// Leaves room for commands, but not for a copy.
fn squeeze(cluster: &Cluster<Service>) {
    for id in cluster.ids() {
        cluster.disk(id).leave_free(6 * FLOOR);
    }
}

/// Cuts these nodes off until no log continues their stores. They stay cut off.
async fn outdate(cluster: &Cluster<Service>, ids: &[u64]) {
    let last = cluster.node(1).status().last;
    ids.iter().for_each(|id| cluster.isolate(*id));
    for _ in 0..45 {
        insert(cluster, 1, 8).await;
    }
    let has_purged = |id: &u64| ids.contains(id) || cluster.node(*id).status().first > last + 1;
    until("the others have purged", || cluster.ids().iter().all(has_purged).then_some(())).await;
    sleep(Duration::from_secs(3)).await;
    squeeze(cluster);
}

fn stores(cluster: &Cluster<Service>, id: u64) -> Vec<String> {
    cluster.disk(id).list(Path::new(STORES)).unwrap()
}

async fn troubles(cluster: &Cluster<Service>, id: u64) -> String {
    cluster.node(id).endpoint().report(0).await.unwrap().troubles.concat()
}

/// Waits until the node has another store than `old`, and checks that it has needed no room for both.
async fn assert_replaced(cluster: &Cluster<Service>, id: u64, old: &[String]) {
    let is_new = |name: &String| !old.contains(name) && !name.ends_with(".partial") && name != "deleted";
    until("the node has only a new store", || {
        matches!(&stores(cluster, id)[..], [name] if is_new(name)).then_some(())
    })
    .await;
    insert(cluster, id, 8).await;
    cluster.assert_equal_states().await;
    assert!(!cluster.disk(id).exists(Path::new("aside")).unwrap());
}

#[tokio::test(start_paused = true)]
async fn a_node_warns_beforehand_and_catches_up_in_the_room_of_its_outdated_store() {
    let cluster = with_large_stores(3, true).await;
    outdate(&cluster, &[3]).await;
    sleep(Duration::from_secs(2)).await;
    let report = cluster.node(2).endpoint().report(0).await.unwrap();
    assert!(report.troubles.concat().contains("no room for two copies"), "{:?}", report.troubles);
    assert_eq!(report.health, Health::Ready);

    let old = stores(&cluster, 3);
    cluster.heal_all();
    assert_replaced(&cluster, 3, &old).await;

    cluster.disk(2).set_size(Some(200 * FLOOR));
    sleep(Duration::from_secs(2)).await;
    assert_eq!(troubles(&cluster, 2).await, "");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn an_outdated_store_stays_without_an_intact_majority_or_without_automatic_repair() {
    for repairs in [true, false] {
        let mut cluster = with_large_stores(3, repairs).await;
        outdate(&cluster, &[3]).await;
        let old = stores(&cluster, 3);
        if repairs {
            cluster.kill(2).await;
        }
        cluster.heal_all();
        sleep(Duration::from_secs(40)).await;
        assert!(troubles(&cluster, 3).await.contains("no room for the leader's snapshot"));
        assert_eq!(stores(&cluster, 3), old);

        if repairs {
            cluster.restart(2).await;
        } else {
            cluster.disk(3).set_size(Some(200 * FLOOR));
        }
        assert_replaced(&cluster, 3, &old).await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn two_of_five_replicas_make_room_at_once() {
    let cluster = with_large_stores(5, true).await;
    outdate(&cluster, &[4, 5]).await;
    let old = [4, 5].map(|id| (id, stores(&cluster, id)));
    cluster.heal_all();
    for (id, old) in old {
        assert_replaced(&cluster, id, &old).await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_replica_without_a_store_elects_the_next_sender() {
    let mut cluster = with_large_stores(3, true).await;
    outdate(&cluster, &[3]).await;
    let old = stores(&cluster, 3);
    cluster.heal_all();
    until("the store is deleted", || stores(&cluster, 3).is_empty().then_some(())).await;
    cluster.kill(1).await;
    assert_replaced(&cluster, 3, &old).await;
    assert_eq!(cluster.leader().await, 2);
}

fn is_deletion(call: &Call) -> bool {
    matches!(call, Call::Rename(_, to) if to.ends_with("deleted"))
}

/// Node 3 deletes its outdated store, and another program takes the freed room. Returns that store.
async fn strand(cluster: &Cluster<Service>) -> Vec<String> {
    outdate(cluster, &[3]).await;
    let old = stores(cluster, 3);
    let disk = cluster.disk(3).clone();
    let has_begun = AtomicBool::new(false);
    cluster.disk(3).on_call(move |call| {
        has_begun.fetch_or(is_deletion(call), Ordering::SeqCst);
        // A stream writes its checkpoint before it reserves its room.
        if has_begun.load(Ordering::SeqCst)
            && matches!(call, Call::Create(path) if path.starts_with("snapshots"))
        {
            disk.on_call(|_| {});
            disk.leave_free(6 * FLOOR);
        }
    });
    cluster.heal_all();
    until("the store is deleted", || stores(cluster, 3).is_empty().then_some(())).await;
    // The leader pauses after a refused stream.
    sleep(Duration::from_secs(60)).await;
    old
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_replica_without_a_store_keeps_the_room_and_the_copies_that_it_has_counted_on() {
    let cluster = with_large_stores(3, true).await;
    let old = strand(&cluster).await;
    let troubles = troubles(&cluster, 3).await;
    assert!(troubles.contains("paused its replication"), "{troubles}");
    let operator = operator(&cluster, &[1]).with_timeout(Duration::from_secs(20));
    let refusal = operator.change(Change::Remove { node: 2 }, None, |_| {}).await.unwrap_err();
    assert!(refusal.to_string().contains("the nodes [3] wait for a new store"), "{refusal}");

    // This is enough for the store, but not for entries beside it.
    cluster.disk(3).leave_free(FLOOR * 39 / 4);
    until("a new store arrives", || (!stores(&cluster, 3).is_empty()).then_some(())).await;
    cluster.disk(3).set_size(Some(200 * FLOOR));
    assert_replaced(&cluster, 3, &old).await;
    operator.change(Change::Remove { node: 2 }, None, |_| {}).await.unwrap();
}

fn is_import(call: &Call) -> bool {
    matches!(call, Call::Write { path, offset, .. } if path.starts_with(STORES) && *offset > FLOOR)
}

fn publishes_checkpoint(call: &Call) -> bool {
    matches!(call, Call::Rename(from, _) if from.starts_with("snapshots"))
}

fn publishes_store(call: &Call) -> bool {
    matches!(call, Call::Rename(from, _) if from.parent() == Some(Path::new(STORES))) && !is_deletion(call)
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn the_power_fails_at_each_step_of_making_room() {
    let steps: [fn(&Call) -> bool; 4] = [is_deletion, is_import, publishes_checkpoint, publishes_store];
    for is_step in steps {
        let mut cluster = with_large_stores(3, true).await;
        outdate(&cluster, &[3]).await;
        let old = stores(&cluster, 3);
        let disk = cluster.disk(3).clone();
        let has_failed = Arc::new(AtomicBool::new(false));
        disk.on_call({
            let disk = disk.clone();
            let has_failed = has_failed.clone();
            let has_begun = AtomicBool::new(false);
            move |call| {
                has_begun.fetch_or(is_deletion(call), Ordering::SeqCst);
                if has_begun.load(Ordering::SeqCst) && is_step(call) {
                    disk.on_call(|_| {});
                    disk.crash();
                    has_failed.store(true, Ordering::SeqCst);
                }
            }
        });
        cluster.heal_all();
        until("the power fails", || has_failed.load(Ordering::SeqCst).then_some(())).await;
        cluster.kill(3).await;
        cluster.restart(3).await;
        assert_replaced(&cluster, 3, &old).await;
        cluster.kill_all().await;
    }
}

/// Shuts node 3 down, and damages a page in the middle of its store. Returns the folder of that store.
async fn damage(cluster: &mut Cluster<Service>) -> PathBuf {
    cluster.shut_down(3).await;
    let folder = Path::new(STORES).join(&stores(cluster, 3)[0]);
    let file = folder.join("state.sqlite");
    let sectors = cluster.disk(3).settled_sectors(&file);
    cluster.disk(3).damage_sector(&file, sectors[sectors.len() / 2], |sector| sector[100] ^= 1);
    folder
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_damaged_store_makes_room_for_its_repair_whether_the_scrub_or_a_start_finds_the_damage() {
    for is_found_at_start in [false, true] {
        let mut cluster = with_large_stores(3, true).await;
        let old = stores(&cluster, 3);
        let folder = damage(&mut cluster).await;
        if is_found_at_start {
            cluster.disk(3).create(&folder.join("unchecked")).unwrap();
            cluster.disk(3).sync_dir(&folder).unwrap();
        }
        squeeze(&cluster);
        cluster.restart(3).await;
        assert_replaced(&cluster, 3, &old).await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_start_never_deletes_a_store_with_records_that_its_log_lacks() {
    for is_damaged in [false, true] {
        let mut cluster = with_large_stores(3, true).await;
        cluster.shut_down(3).await;
        insert(&cluster, 1, 8).await;
        let last = cluster.node(1).status().applied;
        until("node 2 has the record", || (cluster.node(2).status().applied >= last).then_some(())).await;

        // Node 3 gets the later store of node 2.
        cluster.shut_down(2).await;
        let disk = cluster.disk(3).clone();
        let from = Path::new(STORES).join(&stores(&cluster, 2)[0]);
        let folder = Path::new(STORES).join(&stores(&cluster, 3)[0]);
        disk.remove_dir(&folder).unwrap();
        disk.create_dir(&folder).unwrap();
        for name in cluster.disk(2).list(&from).unwrap() {
            let original = cluster.disk(2).open(&from.join(&name)).unwrap();
            let mut bytes = vec![0; original.len().unwrap() as usize];
            original.read_at(0, &mut bytes).unwrap();
            if is_damaged && name == "state.sqlite" {
                let middle = bytes.len() / 2;
                bytes[middle] ^= 1;
                disk.create(&folder.join("unchecked")).unwrap();
            }
            let copy = disk.create(&folder.join(&name)).unwrap();
            copy.write_at(0, &bytes).unwrap();
            copy.sync_data().unwrap();
        }
        disk.sync_dir(&folder).unwrap();
        cluster.restart(2).await;
        squeeze(&cluster);

        let has_deleted = Arc::new(AtomicBool::new(false));
        let noted = has_deleted.clone();
        disk.on_call(move |call| _ = noted.fetch_or(is_deletion(call), Ordering::SeqCst));
        // The start fails, or moves all data aside.
        let _ = timeout(Duration::from_secs(60), cluster.start_again(3, IfEmpty::Form)).await;
        assert!(!has_deleted.load(Ordering::SeqCst), "is_damaged: {is_damaged}");
        cluster.kill_all().await;
    }
}
