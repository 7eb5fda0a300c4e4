//! An old cluster meets the one that a restore or a rescue has made of it.

use std::fs;
use std::time::Duration;

use lovebird_tests::harness::wait::within;
use lovebird_tests::harness::{Cluster, until};

use crate::support::{address, at, json, run};

const RETIRED: &str = "has retired, because a restored or rescued cluster replaces its own";

/// Restores a backup on node 1, while the other two keep their old data and keep running.
fn restore_beside_old_majority(flags: &str, joins_automatically: bool) -> Cluster {
    let mut cluster = Cluster::start(3, &[]);
    cluster.propose(1, "x+=1");
    let file = cluster.directory().join("state.snapshot");
    run(&format!("export {} {}", file.display(), at(&cluster, &[1]))).done();
    let own = address(&cluster, 1).to_owned();
    cluster.node(1).kill();
    cluster.propose_with_retries(2, "x+=10");

    let node = cluster.node(1);
    fs::remove_dir_all(&node.data).unwrap();
    let data = node.data.display();
    run(&format!("import {} --data {data} --cluster test --id 1 --address {own} {flags}", file.display()))
        .done();
    match joins_automatically {
        true => node.flags.push("--auto-join".to_owned()),
        false => node.peers = vec![(1, own)],
    }
    node.start();
    node.wait_for_readiness(200);
    cluster
}

/// The old nodes stay retired without the new cluster, until an operator undoes that. They have lost nothing.
fn assert_retired_until_undone(mut cluster: Cluster, value: i64) {
    cluster.node(1).kill();
    for id in [2, 3] {
        let node = cluster.node(id);
        let refusal = node.refusal();
        assert!(refusal.contains(RETIRED), "{refusal}");
        let undo = format!("unretire --data {}", node.data.display());
        assert!(refusal.contains(&undo), "{refusal}");
        assert_eq!([json(&undo), json(&undo)].map(|answer| answer["was_retired"] == true), [true, false]);
        node.start();
    }
    assert_eq!(cluster.propose_with_retries(2, "x+=100").1, value + 100);
}

#[test]
#[ignore = "slow"]
fn a_running_old_majority_retires_when_it_meets_its_successor() {
    let mut cluster = restore_beside_old_majority("--retire-old", false);
    for id in [2, 3] {
        assert!(!cluster.node(id).wait().success());
        assert!(cluster.node(id).output().contains(RETIRED));
    }
    assert_eq!(cluster.read(1, "x").1, 1);

    // Each node that joins the new cluster can tell an old one to retire, too.
    let first = address(&cluster, 1).to_owned();
    let id = cluster.newcomer(&[]);
    cluster.node(id).joins = vec![first];
    cluster.node(id).start();
    until("the new node listens", || cluster.nodes[id as usize - 1].status());
    let [own, copied] =
        [1, id].map(|id| fs::read_to_string(cluster.node(id).data.join("snapshots/fork")).unwrap());
    assert!(own.starts_with("replaces ") && copied == own, "{copied}");
    cluster.node(id).kill();
    assert_retired_until_undone(cluster, 11);
}

#[test]
#[ignore = "slow"]
fn a_successor_that_joins_automatically_does_not_give_way_to_the_old_majority() {
    let mut cluster = restore_beside_old_majority("--retire-old", true);
    for id in [2, 3] {
        assert!(!cluster.node(id).wait().success());
        assert!(cluster.node(id).output().contains(RETIRED));
    }
    assert_eq!(cluster.propose(1, "x+=100").1, 101);
}

#[test]
#[ignore = "slow"]
fn a_trial_and_the_successor_of_another_cluster_stop_nobody() {
    for flags in ["", "--retire-old=0123456789abcdef"] {
        let mut cluster = restore_beside_old_majority(flags, false);
        let has_ended = || [2, 3].into_iter().find_map(|id| cluster.node(id).process().ended());
        assert_eq!(within(Duration::from_secs(7), has_ended), None);
        assert_eq!(cluster.propose_with_retries(2, "x+=100").1, 111);
    }
}

#[test]
#[ignore = "slow"]
fn old_nodes_that_start_beside_a_rescued_one_retire() {
    let mut cluster = Cluster::start(3, &[]);
    cluster.propose(1, "x+=1");
    cluster.kill_all();
    let rescued = json(&format!("rescue --data {} --confirm test", cluster.node(1).data.display()));
    assert_eq!(rescued["retires"], rescued["was"]);
    cluster.node(1).start();
    cluster.node(1).wait_for_readiness(200);
    for id in [2, 3] {
        let refusal = cluster.node(id).refusal();
        assert!(refusal.contains(RETIRED), "{refusal}");
    }
    assert_retired_until_undone(cluster, 1);
}

#[test]
fn a_mistyped_id_and_a_folder_without_data_are_refused() {
    let mistyped = run("rescue --data nowhere --retire-old=c87675");
    assert!(mistyped.code == 2 && mistyped.err.contains("16 hexadecimal digits"), "{mistyped:?}");
    assert!(run("unretire --data nowhere").refused().contains("cannot end the retirement"));
}
