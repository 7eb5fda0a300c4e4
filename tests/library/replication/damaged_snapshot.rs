//! A node sends a damaged snapshot to a follower or to a subscriber. The damage is detected, and the node sends another snapshot.

use std::path::Path;

use lovebird::Read;
use lovebird::settings::Config;
use lovebird::subscriptions::Event;
use lovebird_storage::Disk;

use lovebird_tests::in_memory::{Cluster, Sum, quick, until};

/// Flips a bit near the end of a node's newest snapshot. A reader notices this damage only if it reads the whole file.
pub fn damage_newest_snapshot(cluster: &Cluster<Sum>, id: u64) {
    let (disk, dir) = (cluster.disk(id), Path::new("snapshots/group-0"));
    let name = disk.list(dir).unwrap().pop().unwrap();
    let file = disk.open(&dir.join(&name)).unwrap();
    let at = file.len().unwrap() - 33;
    let mut byte = [0];
    file.read_at(at, &mut byte).unwrap();
    file.write_at(at, &[byte[0] ^ 1]).unwrap();
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_replica_gets_another_snapshot_if_the_first_one_is_damaged() {
    let options = Config { snapshot_records: 10, keep_records: 0, ..quick() };
    let mut cluster = Cluster::start_with(3, options, Sum::for_node).await;
    let leader = cluster.leader().await;
    let late = cluster.others(leader)[0];
    cluster.isolate(late);
    let others = cluster.others(late);
    let client = cluster.client_at("client", &others);
    for _ in 0..45 {
        client.propose(1).await.unwrap();
    }
    // After a snapshot beyond record 35, no further snapshot is due. So the newest file is complete, and stays the newest.
    let is_purged = |id: &u64| {
        let status = cluster.node(*id).status();
        status.snapshot > 35 && status.first > 20
    };
    until("the logs are purged", || others.iter().all(is_purged).then_some(())).await;
    others.iter().for_each(|id| damage_newest_snapshot(&cluster, *id));
    cluster.rejoin(late);
    cluster.applied(45).await;
    assert_eq!(cluster.client_at("late", &[late]).query((), Read::Stale).await.unwrap().answer, 45);
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_subscriber_gets_the_state_from_another_snapshot_if_one_is_damaged() {
    let options = Config { snapshot_records: 10, keep_records: 0, ..quick() };
    let mut cluster = Cluster::start_with(1, options, Sum::for_node).await;
    let client = cluster.client_at("client", &[1]);
    for _ in 0..10 {
        client.propose(1).await.unwrap();
    }
    until("the log is purged", || (cluster.node(1).status().first > 10).then_some(())).await;
    damage_newest_snapshot(&cluster, 1);
    let event = client.subscribe(1).or_state().next().await.unwrap();
    assert!(matches!(event, Event::State { index: 10, snapshot: 10, .. }), "{event:?}");
    cluster.kill_all().await;
}
