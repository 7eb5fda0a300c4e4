//! A data directory belongs to one node of one cluster. A node refuses to start with the directory of another node, and prints the reason.
//! A node that lost its disk cannot simply start again with an empty directory.

use std::fs;

use lovebird_tests::harness::{Cluster, until};

/// Returns a cluster in which `x` is 5 and node 3 was killed.
fn without_node_3() -> Cluster {
    let mut cluster = Cluster::start_shared(3, &[]);
    cluster.propose(1, "x+=5");
    cluster.agree(&[]);
    cluster.node(3).kill();
    cluster.leader();
    cluster
}

#[track_caller]
fn assert_contains(output: &str, words: &[&str]) {
    for word in words {
        assert!(output.contains(word), "{word:?} is missing in the node's output: {output:?}");
    }
}

#[test]
#[ignore = "slow"]
fn a_node_with_an_emptied_directory_does_not_start() {
    let mut cluster = without_node_3();
    fs::remove_dir_all(&cluster.node(3).data).unwrap();
    let output = cluster.node(3).refusal();
    assert_contains(&output, &["node 3", "empty data directory"]);
    // The refused start left files in the directory, so the directory is no longer empty. The next start must still be refused.
    let output = cluster.node(3).refusal();
    assert_contains(&output, &["node 3"]);
    assert_eq!(cluster.propose(1, "x+=1").1, 6, "the other nodes must continue");
}

#[test]
#[ignore = "slow"]
fn one_peer_that_remembers_is_enough_to_refuse_an_emptied_directory() {
    let mut cluster = without_node_3();
    cluster.kill_all();
    fs::remove_dir_all(&cluster.node(3).data).unwrap();
    cluster.node(1).start();
    until("node 1 answers", || cluster.nodes[0].status());
    let output = cluster.node(3).refusal();
    assert_contains(&output, &["node 3", "empty data directory"]);
}

#[test]
#[ignore = "slow"]
fn a_directory_of_another_node_is_refused() {
    let mut cluster = without_node_3();
    let (own, anothers) = (cluster.node(3).data.clone(), cluster.directory().join("1"));
    cluster.node(1).kill();
    cluster.node(3).data = anothers;
    let output = cluster.node(3).refusal();
    assert_contains(&output, &["the data directory", "node 1", "3"]);
    // The refused start has not changed the data of any node.
    cluster.node(3).data = own;
    cluster.start_all();
    cluster.leader();
    assert_eq!(cluster.agree(&["x".to_owned()]).1, [5]);
}

#[test]
#[ignore = "slow"]
fn a_directory_of_another_cluster_is_refused() {
    let mut cluster = without_node_3();
    cluster.node(3).cluster = "another".to_owned();
    let output = cluster.node(3).refusal();
    assert_contains(&output, &["the data directory", "test", "another"]);
    cluster.node(3).cluster = "test".to_owned();
    cluster.node(3).start();
    cluster.leader();
    assert_eq!(cluster.agree(&["x".to_owned()]).1, [5]);
}

#[test]
#[ignore = "slow"]
fn another_list_of_initial_members_is_refused() {
    let mut cluster = without_node_3();
    let peers = cluster.node(3).peers.clone();
    cluster.node(3).peers.remove(0);
    let output = cluster.node(3).refusal();
    assert_contains(&output, &["the data directory"]);
    cluster.node(3).peers = peers;
    cluster.node(3).start();
    cluster.leader();
    assert_eq!(cluster.agree(&["x".to_owned()]).1, [5]);
}

#[test]
fn a_directory_in_use_is_refused() {
    let cluster = Cluster::start_shared(1, &[]);
    cluster.propose(1, "x+=5");
    // Starts the same node again, with other ports.
    let mut second = Cluster::duplicate_of(&cluster, 1);
    let output = second.refusal();
    assert_contains(&output, &["the data directory", "in use"]);
    second.flags.push("--fresh".to_owned());
    let output = second.refusal();
    assert_contains(&output, &["in use"]);
    assert_eq!(cluster.read(1, "x").1, 5);
}

#[test]
#[ignore = "slow"]
fn nodes_of_different_clusters_do_not_form_one() {
    let mut cluster = Cluster::stopped_shared(3, &[]);
    cluster.node(3).cluster = "another".to_owned();
    cluster.start_all();
    let (output, status) = until("a node meets the other cluster", || {
        cluster.nodes.iter_mut().find_map(|node| node.process().ended().map(|status| (node.output(), status)))
    });
    assert!(!status.success());
    assert_contains(&output, &["test", "another", "same cluster name"]);
    for status in cluster.nodes.iter().filter_map(|node| node.status()) {
        assert_eq!((status.leader, status.committed), (None, 0), "{status:?}");
    }
}

#[test]
#[ignore = "slow"]
fn addresses_change_from_one_start_to_the_next() {
    let mut cluster = Cluster::start_shared(3, &[]);
    cluster.propose(1, "x+=5");
    cluster.kill_all();
    cluster.change_all_addresses();
    cluster.start_all();
    cluster.leader();
    assert_eq!(cluster.propose_with_retries(2, "x+=0").1, 5);
    assert_eq!(cluster.agree(&["x".to_owned()]).1, [5]);
}

#[test]
#[ignore = "slow"]
fn fresh_deletes_a_nodes_directory() {
    let mut cluster = Cluster::start_shared(1, &[]);
    cluster.propose(1, "x+=5");
    assert!(cluster.node(1).terminate().success());
    cluster.node(1).flags.push("--fresh".to_owned());
    cluster.node(1).start();
    cluster.leader();
    assert_eq!(cluster.propose(1, "x+=1"), (1, 1), "the log of a fresh directory must start at index 1");
}

#[test]
fn fresh_deletes_only_directories_of_nodes() {
    let mut cluster = Cluster::stopped_shared(1, &["--fresh"]);
    let data = cluster.node(1).data.clone();
    fs::create_dir(&data).unwrap();
    fs::write(data.join("thesis.txt"), "all my work").unwrap();
    cluster.node(1).refusal();
    assert_eq!(fs::read_to_string(data.join("thesis.txt")).unwrap(), "all my work");
}
