//! Nodes take snapshots, and then purge the older part of the log. A follower that needs purged entries gets a snapshot.

use std::collections::BTreeMap;

use crate::service::Arithmetic;
use lovebird::{Snapshot, StateMachine};
use lovebird_tests::harness::{Cluster, Load, until};

#[test]
#[ignore = "slow"]
fn a_follower_that_needs_purged_entries_catches_up_with_a_snapshot() {
    let mut cluster = Cluster::start_shared(3, &["--snapshot-records", "60", "--keep-records", "15"]);
    let leader = cluster.leader();
    let follower = cluster.others(leader)[0];
    cluster.propose(leader, "before+=7");
    let (held, _) = cluster.agree(&[]);
    cluster.node(follower).kill();
    let load = Load::start(&cluster, 4);
    let variables = ["before".to_owned(), load.variables[0].clone()];
    // Either of the other nodes may lead when the follower returns.
    for id in cluster.others(follower) {
        until("the node has purged entries that the follower needs", || {
            cluster.node(id).status().filter(|status| status.first > held + 1)
        });
    }
    cluster.node(follower).start();
    // The follower catches up while new commands arrive.
    load.run(90);
    load.check(&cluster);
    let status = cluster.node(follower).status().unwrap();
    assert!(status.snapshot > held, "node {follower} held {held} records and got no snapshot: {status:?}");
    assert!(
        status.first > held + 1,
        "node {follower} holds records that the other nodes have purged: {status:?}"
    );
    let (applied, values) = cluster.agree(&variables);
    assert_eq!(values[0], 7);

    // The follower must have stored the data from the snapshot durably. To check this, only this follower and one other node start again.
    cluster.kill_all();
    let other = cluster.others(follower)[1];
    cluster.node(follower).start();
    cluster.node(other).start();
    cluster.leader();
    cluster.read(follower, &variables[1]);
    assert_eq!(cluster.agree(&variables), (applied, values));
}

#[test]
#[ignore = "slow"]
fn the_log_is_purged_after_each_snapshot() {
    let mut cluster = Cluster::start_shared(1, &["--snapshot-records", "25", "--keep-records", "5"]);
    for value in 1..=250 {
        cluster.propose(1, "x+=1");
        assert_eq!(
            cluster.node(1).stale("x").1,
            value,
            "an acknowledged command must be applied on the node that got it"
        );
    }
    let status = until("the log is purged after a snapshot", || {
        let status = cluster.nodes[0].status()?;
        (status.snapshot >= 225 && status.first > 200).then_some(status)
    });
    assert!(status.first <= status.snapshot + 1, "records that no snapshot covers were purged: {status:?}");
    assert!(
        status.snapshot + 1 - status.first >= 5,
        "fewer than 5 records were kept before the snapshot: {status:?}"
    );
    assert_eq!((status.applied, status.last), (250, 250));
    cluster.node(1).kill();
    cluster.node(1).start();
    cluster.leader();
    assert_eq!(
        cluster.read(1, "x"),
        (250, 250),
        "the snapshot and the later records must give the whole state"
    );
}

#[test]
#[ignore = "slow"]
fn a_snapshot_is_taken_when_the_log_has_enough_bytes() {
    let mut cluster = Cluster::start_shared(1, &["--snapshot-bytes", "16384", "--keep-records", "10"]);
    let long = "a".repeat(1000);
    for _ in 0..100 {
        cluster.propose(1, &format!("{long}+=1"));
    }
    until("a snapshot is taken", || cluster.nodes[0].status().filter(|status| status.snapshot > 0));
    cluster.node(1).kill();
    cluster.node(1).start();
    cluster.leader();
    assert_eq!(cluster.read(1, &long), (100, 100));
}

#[test]
#[ignore = "slow"]
fn nodes_are_killed_while_they_take_snapshots() {
    // Takes a snapshot every few records, so that a snapshot is almost always in progress.
    let mut cluster = Cluster::start_shared(3, &["--snapshot-records", "20", "--keep-records", "5"]);
    let load = Load::start(&cluster, 6);
    for round in 0..6 {
        load.run(40);
        let id = round % 3 + 1;
        cluster.node(id).kill();
        load.run(40);
        cluster.node(id).start();
        cluster.leader();
    }
    cluster.kill_all();
    cluster.start_all();
    load.run(40);
    load.check(&cluster);
}

#[test]
#[ignore = "slow"]
fn a_leader_fetches_its_snapshots_and_starts_from_them() {
    let flags = [
        "--snapshot-records",
        "10",
        "--keep-records",
        "0",
        "--fetch-snapshots-ms",
        "60000",
        "--election-ms",
        "2000",
    ];
    let mut cluster = Cluster::start_shared(2, &flags);
    let leader = cluster.leader();
    (0..10).for_each(|_| _ = cluster.propose(leader, "x+=1"));
    cluster.node(leader).wait_for_metric("snapshot_fetches_total", "", 1.0);
    until("the log is purged", || cluster.node(leader).status().filter(|status| status.first > 10));
    cluster.node(leader).kill();
    cluster.node(leader).start();
    assert_eq!(cluster.agree(&["x".to_owned()]), (10, vec![10]));
}

#[test]
fn the_state_has_the_same_bytes_as_a_map_of_the_standard_library() {
    let items = (0..1000).map(|value| (format!("x{value}"), value * 7919 - 500));
    let before: BTreeMap<String, i64> = items.clone().collect();
    let now: <Arithmetic as StateMachine>::Snapshot = items.collect();
    let (mut old_bytes, mut new_bytes) = (Vec::new(), Vec::new());
    before.write(&mut old_bytes).unwrap();
    now.write(&mut new_bytes).unwrap();
    assert_eq!(old_bytes, new_bytes);
    let mut service = Arithmetic::default();
    service.restore(1, Snapshot::read(1, &mut &old_bytes[..]).unwrap());
    assert_eq!(service.snapshot(1), now);
    assert!(service.snapshot(1).ptr_eq(&service.snapshot(1)), "snapshots must share their data");
}
