//! A rescue or a revival gives up a command that a running archive has copied. These tests run in virtual time.

use std::sync::Arc;

use lovebird::{Client, Read};
use lovebird_backup::{RestorePoint, Until, find, timelines};
use lovebird_core::format::identity::{ClusterId, GroupId};
use lovebird_core::node::formation::IfEmpty;
use lovebird_storage::rescue::rescue;
use lovebird_tests::in_memory::{Cluster, LONG, List, until};
use tokio::time::sleep;

use super::remote::{EVERY, Remote, nodes_of, restore};

const NAME: &str = "lists";
const SHARD: GroupId = 2;

/// The survivor lacks the command 2, so the command 3 gets its log index.
const STATES: [&[u64]; 5] = [&[1], &[1, 2], &[1], &[1, 3], &[1, 3, 4]];

async fn write(archive: &Remote, client: Client<List>, number: u64) {
    client.with_timeout(LONG).propose(number).await.unwrap();
    archive.point().await;
}

async fn read(client: Client<List>) -> Vec<u64> {
    client.with_timeout(LONG).query((), Read::Linearizable).await.unwrap().answer
}

/// All points, oldest first, as a restore to their times finds them.
async fn points(archive: &Remote) -> Vec<RestorePoint> {
    let mut points = Vec::new();
    for timeline in timelines(archive.place()).await.unwrap() {
        for number in timeline.numbers() {
            let time = timeline.point(*number).await.unwrap().time();
            points.push(find(archive.place(), Until::Time(time)).await.unwrap());
        }
    }
    points.sort_by_key(RestorePoint::time);
    points.push(find(archive.place(), Until::Last).await.unwrap());
    points
}

#[tokio::test(start_paused = true)]
async fn each_point_around_a_rescue_is_a_state_of_the_cluster() {
    let mut cluster = Cluster::start(3, List::default).await;
    cluster.client().propose(1).await.unwrap();
    let archive = Remote::new();
    let nodes = nodes_of(&cluster);
    let story = async {
        archive.point().await;
        cluster.applied(1).await;
        cluster.kill(3).await;
        write(&archive, cluster.client(), 2).await;

        cluster.kill_all().await;
        rescue(Arc::new(cluster.disk(3).mount()), "".as_ref(), ClusterId(7)).unwrap();
        cluster.restart(3).await;
        archive.point().await;
        for number in [3, 4] {
            write(&archive, cluster.client_at("client", &[3]), number).await;
        }
    };
    archive.follow_nodes(nodes, story).await;

    let mut states = Vec::new();
    for point in points(&archive).await {
        let restored = restore(&point, Cluster::new(1, |_| List::default())).await;
        states.push(read(restored.client()).await);
    }
    states.dedup();
    assert_eq!(states, STATES);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn each_point_around_a_revival_is_a_state_of_the_cluster() {
    let sharded = |size| {
        Cluster::new(size, |_| List::default()).with_groups(NAME, 1, |_| List::default()).with_replicas(3)
    };
    let shard =
        async |cluster: &Cluster<List>| cluster.groups::<List>(NAME).await.group(0).with_timeout(LONG);
    let mut cluster = sharded(5).started().await;
    shard(&cluster).await.propose(1).await.unwrap();
    let [first, second, survivor] = until("the shard has its replicas", || {
        let directory = cluster.node(1).groups_report().directory?;
        let placement = directory.placements.get(&SHARD).filter(|placement| placement.is_settled)?;
        <[u64; 3]>::try_from(Vec::from_iter(placement.voting_nodes())).ok()
    })
    .await;
    let lost = [first, second];
    let archive = Remote::new();
    let nodes = nodes_of(&cluster);
    let story = async {
        archive.point().await;
        cluster.kill(survivor).await;
        write(&archive, shard(&cluster).await, 2).await;

        for id in lost {
            cluster.kill(id).await;
        }
        cluster.restart(survivor).await;
        sleep(cluster.config.election * 10).await;
        cluster.operator().for_group(SHARD).revive(&lost).await.unwrap();
        archive.point().await;
        write(&archive, shard(&cluster).await, 3).await;

        // The lost nodes return with the old majority of the shard. The cluster refuses them, at their start or soon after.
        for id in lost {
            let _ = cluster.start_again(id, IfEmpty::Form).await;
        }
        sleep(EVERY * 2).await;
        write(&archive, shard(&cluster).await, 4).await;
    };
    archive.follow_nodes(nodes, story).await;
    cluster.kill_all().await;

    let mut states = Vec::new();
    for point in points(&archive).await {
        let restored = restore(&point, sharded(1)).await;
        states.push(read(shard(&restored).await).await);
    }
    states.dedup();
    assert_eq!(states, STATES);
}
