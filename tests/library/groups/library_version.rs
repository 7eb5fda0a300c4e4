//! Each group activates the newest library version without a request, and a new group begins with that of the first group.

use std::collections::BTreeSet;
use std::time::Duration;

use lovebird::operations::Change;
use lovebird::shards::GroupId;
use lovebird::status::{ReplicaActivity, Status, Versions};
use lovebird::{NodeId, OnceKey};
use lovebird_core::format::directory::Arrangement;
use lovebird_core::format::versions::LIBRARY_VERSION;
use lovebird_tests::in_memory::LONG;
use tokio::time::{sleep, timeout};

use super::service::{Counts, count};
use super::support::{Cluster, FIRST, Groups, counts, defining, keys, with_counts};

/// Starts three nodes that pose as a build with version 2.
async fn older_cluster(groups: u32) -> Cluster {
    let mut cluster = defining(3, move |_| vec![counts(groups, None)]);
    cluster.config.library_version = 2;
    cluster.in_place().await
}

async fn upgrade(cluster: &mut Cluster, id: NodeId) {
    cluster.config.library_version = LIBRARY_VERSION;
    cluster.shut_down(id).await;
    cluster.restart(id).await;
}

/// The state of a group on node 1. This wakes no group.
async fn status(cluster: &Cluster, group: GroupId) -> Option<Status> {
    cluster.node(1).endpoint().status(group).await.ok()
}

/// The library versions of the groups below `end`.
async fn libraries(cluster: &Cluster, end: GroupId) -> BTreeSet<u32> {
    let mut found = BTreeSet::new();
    for group in 0..end {
        found.insert(status(cluster, group).await.map_or(0, |status| status.versions.library));
    }
    found
}

async fn until_library(cluster: &Cluster, end: GroupId, library: u32) {
    let waiting = async {
        while libraries(cluster, end).await != [library].into() {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(LONG, waiting).await.expect("all groups reach the version");
}

async fn create(cluster: &Cluster, name: &str) {
    let (name, machine) = (name.to_owned(), "counts".to_owned());
    let arrangement =
        Arrangement::Create { name, machine, count: 1, replicas: None, limits: Default::default() };
    cluster.operator().arrange(arrangement).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_first_key_of_a_group_needs_only_a_majority() {
    let mut cluster = with_counts(3, 2, None).await;
    until_library(&cluster, FIRST + 2, LIBRARY_VERSION).await;
    assert_eq!(cluster.node(2).status().supported, Some(Versions { library: LIBRARY_VERSION, service: 1 }));
    cluster.kill(3).await;

    let key = OnceKey::plain("first");
    assert_eq!(cluster.client().propose_once(&key, 5).await.unwrap().reply, 5);
    let shards = cluster.counts().await;
    for (number, name) in (0..).zip(keys(&shards)) {
        assert_eq!(shards.group(number).propose_once(&key, count(name)).await.unwrap().reply.count, 1);
    }
}

#[tokio::test(start_paused = true)]
async fn a_group_that_is_created_while_a_member_is_down_takes_keys() {
    let mut cluster = with_counts(3, 1, None).await;
    cluster.kill(3).await;
    create(&cluster, "later").await;

    let later = cluster.groups::<Counts>("later").await.group(0);
    assert_eq!(later.propose_once(&OnceKey::plain("first"), count("a")).await.unwrap().reply.count, 1);
    until_library(&cluster, FIRST + 2, LIBRARY_VERSION).await;
}

#[tokio::test(start_paused = true)]
async fn all_groups_switch_after_the_last_member_and_not_before() {
    let mut cluster = older_cluster(3).await;
    for id in [1, 2] {
        upgrade(&mut cluster, id).await;
        cluster.until_in_place().await;
        sleep(cluster.config.election * 4).await;
        assert_eq!(libraries(&cluster, FIRST + 3).await, [2].into());
    }
    upgrade(&mut cluster, 3).await;
    until_library(&cluster, FIRST + 3, LIBRARY_VERSION).await;
    cluster.until_asleep().await;
}

#[tokio::test(start_paused = true)]
async fn a_group_that_is_created_under_a_pin_keeps_the_way_back_open() {
    let mut cluster = older_cluster(1).await;
    let operator = cluster.operator();
    for group in 0..=FIRST {
        operator.for_group(group).change(Change::Hold { version: 1 }, None, drop).await.unwrap();
    }
    for id in 1..=3 {
        upgrade(&mut cluster, id).await;
        cluster.until_in_place().await;
    }
    create(&cluster, "later").await;
    cluster.groups::<Counts>("later").await.propose(count("a")).await.unwrap();
    until_library(&cluster, FIRST + 2, 2).await;
    sleep(cluster.config.election * 4).await;
    assert_eq!(libraries(&cluster, FIRST + 2).await, [2].into());
    assert_eq!(status(&cluster, FIRST + 1).await.unwrap().hold, Some(1));

    for group in 0..=FIRST + 1 {
        operator.for_group(group).change(Change::Release, None, drop).await.unwrap();
    }
    until_library(&cluster, FIRST + 2, LIBRARY_VERSION).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn idle_groups_take_turns_to_switch() {
    const GROUPS: u32 = 240;
    let mut cluster = older_cluster(GROUPS).await;
    for id in 1..=3 {
        upgrade(&mut cluster, id).await;
        if id < 3 {
            cluster.until_in_place().await;
        }
    }

    // Three nodes with 16 turns each, and a turn lasts 200 ms.
    let mut switched = 0;
    let watching = async {
        while switched < GROUPS {
            sleep(Duration::from_millis(50)).await;
            let mut now = 0;
            for group in FIRST..FIRST + GROUPS {
                now += u32::from(status(&cluster, group).await.unwrap().versions.library == LIBRARY_VERSION);
            }
            assert!(now - switched <= 2 * 48, "{} groups have switched at once", now - switched);
            switched = now;
        }
    };
    timeout(LONG, watching).await.expect("all groups switch");
    let replicas = || cluster.replicas(1);
    cluster
        .until("all sleep again", || replicas().iter().all(|it| it.activity == ReplicaActivity::Asleep))
        .await;
}
