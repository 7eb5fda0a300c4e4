//! New and lagging replicas get an image.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use lovebird::feeds::{FIRST, FeedOperator, events};
use lovebird::operations::{Change, Standing};
use lovebird::settings::Config;
use lovebird::shards::Arrangement;
use lovebird_core::format::entry::EntryId;
use lovebird_core::format::identity::RaftId;
use lovebird_core::node::formation::IfEmpty;
use lovebird_core::ports::log_store::Vote;
use lovebird_core::ports::snapshot_store::SnapshotId;
use lovebird_core::ports::transport::{Route, SnapshotOffer, SnapshotReply};
use lovebird_storage::Disk;
use lovebird_storage::disk::Call;
use lovebird_tests::in_memory::{ALL, Cluster, Gate, restart_all, steady, until};
use lovebird_tests::network::{Fault, faulty_network};
use tokio::time::sleep;

use super::till::*;
use lovebird_tests::services::shop::Ledger;

fn snapshot_bytes(cluster: &Cluster<Service>, id: u64) -> u64 {
    let (disk, dir) = (cluster.disk(id), Path::new("snapshots/group-0"));
    disk.list(dir).unwrap().iter().map(|name| disk.open(&dir.join(name)).unwrap().len().unwrap()).sum()
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_slow_transfer_that_keeps_breaking_completes_under_writes_and_leaves_no_copy() {
    // No connection carries more than a third of the image.
    let chunks = Arc::new(AtomicUsize::new(0));
    let counted = chunks.clone();
    let mut cluster = tills(3, &Till::default());
    cluster.network = faulty_network(move |message| {
        (message.kind.starts_with("snapshot") && message.bytes > 8000).then(|| {
            match counted.fetch_add(1, Ordering::SeqCst) % 6 {
                5 => Fault::Reset,
                _ => Fault::Delay(Duration::from_millis(300)),
            }
        })
    });
    let mut cluster = cluster.started().await;
    cluster.leader().await;
    cluster.kill(3).await;
    let (client, mut sold) = (cluster.client_at("client", &[1, 2]), 300);
    sell(&client, 0..sold).await;
    until_purged(&cluster, 200).await;
    cluster.restart(3).await;
    while cluster.node(3).status().applied + 2 < sold {
        assert!(sold < 1000, "the follower never catches up");
        sell(&client, sold..sold + 1).await;
        sold += 1;
        sleep(Duration::from_millis(30)).await;
    }
    assert!(chunks.load(Ordering::SeqCst) > 12 && sold > 340, "{chunks:?} chunks, {sold} sales");
    cluster.assert_equal_states().await;
    assert!(ALL.iter().all(|id| snapshot_bytes(&cluster, *id) < 5000));
    assert_eq!(cluster.disk(3).list(Path::new("stores/group-0")).unwrap().len(), 1);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_paused_feed_misses_nothing_although_all_disks_are_replaced() {
    let ledger = Ledger::new();
    let sink = ledger.clone();
    let feed = move |_| events::<Service, u64>(FIRST).exactly_once("report", sink.clone());
    let mut cluster = tills(3, &Till::default()).with_feed(feed).started().await;
    sell(&cluster.client(), 0..70).await;
    cluster.feeds_delivered().await;
    until_purged(&cluster, 30).await;
    FeedOperator::new(&cluster.operator()).pause("report").await.unwrap();
    sleep(Duration::from_secs(1)).await;
    for id in ALL {
        sell(&cluster.client(), 40 + id * 30..70 + id * 30).await;
        cluster.kill(id).await;
        cluster.lose_disk(id);
        cluster.start_again(id, IfEmpty::Replace).await.unwrap();
        sleep(Duration::from_secs(15)).await;
        assert_eq!(
            cluster.node(id).status().members.iter().map(|member| member.standing).collect::<Vec<_>>(),
            [Standing::Voter; 3]
        );
    }
    restart_all(&mut cluster).await;
    assert_eq!(ledger.first().len(), 70);
    FeedOperator::new(&cluster.operator()).resume("report").await.unwrap();
    cluster.feeds_delivered().await;
    assert_eq!(ledger.first(), Vec::from_iter(0..160));
    until_purged(&cluster, 120).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn groups_take_their_stores_along_when_they_move() {
    let cluster = tills(2, &Till::default()).with_groups("tills", 3, |_| service(&Till::default()));
    let mut cluster = cluster.with_replicas(1).started().await;
    let groups = cluster.groups::<Service>("tills").await;
    for number in 0..3 {
        sell(&groups.group(number), 0..30 + u64::from(number)).await;
    }
    let stores = |cluster: &Cluster<Service>, id| cluster.disk(id).list(Path::new("stores")).unwrap().len();
    cluster.join(3).await;
    let add = Change::Add { node: 3, address: cluster.address(3), standing: Standing::Voter };
    cluster.operator().change(add, None, |_| {}).await.unwrap();
    sleep(Duration::from_secs(3)).await;
    cluster.operator().arrange(Arrangement::Rebalance { at_once: 1 }).await.unwrap();
    until("each node has the first group and one more", || {
        (ALL.map(|id| stores(&cluster, id)) == [2; 3]).then_some(())
    })
    .await;
    restart_all(&mut cluster).await;
    for number in 0..3 {
        assert_eq!(sales(&groups.group(number)).await, Vec::from_iter(0..30 + u64::from(number)));
    }
    cluster.assert_equal_states().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_follower_does_not_take_an_image_that_it_has_applied() {
    let cluster = tills(3, &Till::default()).started().await;
    sell(&cluster.client(), 0..25).await;
    until_purged(&cluster, 5).await;
    let leader = cluster.leader().await;
    let (status, follower) = (cluster.node(leader).status(), cluster.others(leader)[0]);
    let [from, to] = [leader, follower].map(|id| RaftId::new(id, id));
    let route = Route { cluster: status.cluster.id, cluster_key: status.cluster.key, group: 0, from, to };
    let vote = Vote { term: status.term, node: from, committed: true };
    let offer = SnapshotOffer {
        vote,
        id: SnapshotId { last: EntryId::new(status.term, 10), length: 1 << 30, checksum: 0 },
    };
    let mut replies =
        cluster.node(follower).endpoint().snapshot(route, offer, stream::empty().boxed()).await.unwrap();
    assert!(matches!(replies.next().await, Some(Ok(SnapshotReply::Done(own))) if own == vote));
    sell(&cluster.client(), 25..30).await;
    cluster.assert_equal_states().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_newer_image_removes_the_store_of_one_that_consensus_has_declined() {
    let is_blocked = Arc::new(AtomicBool::new(false));
    let blocks = is_blocked.clone();
    let config = Config { snapshot_records: 20, keep_records: 2, ..steady() };
    let mut cluster = tills(3, &Till::default()).with_config(config);
    cluster.network = faulty_network(move |message| {
        (message.kind.starts_with("snapshot") && blocks.load(Ordering::SeqCst)).then_some(Fault::Reset)
    });
    let mut cluster = cluster.started().await;
    cluster.make_leader(1).await;
    cluster.kill(3).await;
    let client = cluster.client_at("client", &[1, 2]);
    sell(&client, 0..25).await;
    until_purged(&cluster, 5).await;

    // The leader changes while node 3 publishes the checkpoint of its stream.
    let gate = Gate::default();
    let closed = gate.close();
    let disk = cluster.disk(3).clone();
    let in_disk = gate.clone();
    disk.on_call(move |call| {
        if matches!(call, Call::Rename(from, _) if from.parent() == Some(Path::new("snapshots/group-0"))) {
            in_disk.pass();
        }
    });
    cluster.restart(3).await;
    gate.until_blocking().await;
    is_blocked.store(true, Ordering::SeqCst);
    let successor = 3 - cluster.leader_among(&[1, 2]).await;
    cluster.make_leader(successor).await;
    let term = cluster.node(successor).status().term;
    until("node 3 knows the new term", || (cluster.node(3).status().term >= term).then_some(())).await;
    drop(closed);

    sell(&client, 25..75).await;
    let is_newer = |id: &u64| cluster.node(*id).status().snapshot > 50;
    until("the others have newer snapshots", || [1, 2].iter().all(is_newer).then_some(())).await;
    let stores = || disk.list(Path::new("stores/group-0")).unwrap();
    assert_eq!((cluster.node(3).status().applied, stores().len()), (0, 2), "{:?}", stores());

    is_blocked.store(false, Ordering::SeqCst);
    cluster.assert_equal_states().await;
    assert_eq!(stores().len(), 1, "{:?}", stores());
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_starting_node_asks_again_if_its_request_for_a_store_is_lost() {
    let requests = Arc::new(AtomicUsize::new(0));
    let counted = requests.clone();
    let mut cluster = tills(2, &Till::default()).with_config(Config {
        snapshot_records: 20,
        keep_records: 2,
        ..Config::default()
    });
    cluster.network = faulty_network(move |message| {
        (message.kind.starts_with("fetch") && counted.fetch_add(1, Ordering::SeqCst) == 0)
            .then_some(Fault::Loss)
    });
    let mut cluster = cluster.started().await;
    sell(&cluster.client(), 0..25).await;
    until_purged(&cluster, 5).await;
    cluster.kill(2).await;
    cluster.disk(2).remove_dir(Path::new("stores")).unwrap();
    tokio::time::timeout(Duration::from_secs(120), cluster.restart(2)).await.unwrap();
    assert!(requests.load(Ordering::SeqCst) > 1);
    cluster.assert_equal_states().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_start_takes_a_sealed_store_only_if_its_checkpoint_was_published() {
    // The power fails before the checkpoint gets its final name, or before the store does.
    for (dir, is_taken) in [("snapshots/group-0", false), ("stores/group-0", true)] {
        let mut cluster = tills(3, &Till::default()).started().await;
        cluster.leader().await;
        cluster.kill(3).await;
        sell(&cluster.client_at("client", &[1, 2]), 0..25).await;
        until_purged(&cluster, 5).await;

        let disk = cluster.disk(3).clone();
        let has_failed = Arc::new(AtomicBool::new(false));
        disk.on_call({
            let disk = disk.clone();
            let has_failed = has_failed.clone();
            move |call| {
                if matches!(call, Call::Rename(from, _) if from.parent() == Some(Path::new(dir))) {
                    disk.on_call(|_| {});
                    disk.crash();
                    has_failed.store(true, Ordering::SeqCst);
                }
            }
        });
        drop(cluster.start_again(3, IfEmpty::Wait).await);
        until("the power fails", || has_failed.load(Ordering::SeqCst).then_some(())).await;
        if cluster.nodes.contains_key(&3) {
            cluster.kill(3).await;
        }
        let stores = || disk.list(Path::new("stores/group-0")).unwrap();
        let left = stores();
        assert_eq!(left.len(), 2, "{left:?}");

        cluster.restart(3).await;
        cluster.assert_equal_states().await;
        assert!(!disk.exists(Path::new("aside")).unwrap(), "the node has needed a repair");
        let kept = stores();
        assert_eq!(kept.len(), 1, "{kept:?}");
        assert_eq!(left.contains(&format!("{}.partial", kept[0])), is_taken);
        cluster.kill_all().await;
    }
}
