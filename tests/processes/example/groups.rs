//! The example with `--groups`: the same requests, but each group has its own log, indexes and keys.

use lovebird_tests::harness::node::LONG;
use lovebird_tests::harness::{Cluster, Layout, until};
use serde_json::json;

const LAYOUT: Layout = Layout::ManyGroups;

#[test]
#[ignore = "slow"]
fn each_group_has_its_own_log_state_and_keys() {
    let cluster =
        Cluster::start_shared(1, &LAYOUT.flags(&["--snapshot-records", "5", "--keep-records", "0"]));
    let http = cluster.http(1);
    let [x, y, z] = [(7, "x"), (7, "y"), (63, "z")].map(|(group, name)| LAYOUT.variable_in(group, name));
    let add = |key, variable: &str| http.keyed(key, &format!("{variable}+=5"), LONG).unwrap().body;
    assert_eq!(add("a/1", &x), json!({ "index": 1, "value": 5, "group": 7 }));
    assert_eq!(add("a/2", &z), json!({ "index": 1, "value": 5, "group": 63 }));
    assert_eq!(add("a/3", &y), json!({ "index": 2, "value": 5, "group": 7 }));
    assert_eq!(add("a/1", &x), json!({ "index": 1, "value": 5, "group": 7 }), "a retry has no effect");
    let get = |path: &str| http.get(path).unwrap();
    assert_eq!(
        get(&format!("/variables/{x}?at-least=2")).body,
        json!({ "index": 2, "value": 5, "group": 7 })
    );
    assert_eq!(get(&format!("/variables/{z}?at-least=2&timeout_ms=100")).status, 503);

    let log = get("/log?group=7").body;
    let texts: Vec<_> = log.as_array().unwrap().iter().map(|record| record["text"].clone()).collect();
    assert_eq!(texts, [format!("{x}+=5"), format!("{y}+=5")]);
    assert_eq!(get("/log?group=0").body, json!([]));
    assert_eq!(get("/snapshot?group=63").body, json!({ "index": 1, "variables": { &z: 5 }, "group": 63 }));
    for path in ["/log", "/log?follow=true", "/snapshot", "/log?group=64", "/snapshot?group=64"] {
        let reply = get(path);
        assert!(reply.status == 400 && reply.text("error").contains("group=63"), "{path}: {reply:?}");
    }
    until("the group has purged its first record", || {
        cluster.propose(1, &format!("{z}+=1"));
        (get("/log?group=63").status == 410).then_some(())
    });
    assert_eq!(get("/log?group=63&follow=true").status, 410);
}

#[test]
#[ignore = "slow"]
fn a_node_refuses_to_look_for_its_variables_in_other_groups() {
    let many = ["--groups", "4"];
    let cases: [(&[&str], &[&str], &str); 3] = [
        (&[], &many, "written without --groups"),
        (&many, &[], "cluster with many groups"),
        (&many, &["--groups", "8"], "created with 4 groups"),
    ];
    for (right, wrong, reason) in cases {
        let mut cluster = Cluster::start_shared(1, right);
        assert_eq!(cluster.propose(1, "x+=5"), (1, 5));
        let node = cluster.node(1);
        node.kill();
        let right = std::mem::replace(&mut node.flags, wrong.iter().map(|&flag| flag.to_owned()).collect());
        let output = node.refusal();
        assert!(output.contains(reason), "{wrong:?}: {output}");
        node.flags = right;
        node.start();
        cluster.leader();
        assert_eq!(cluster.read(1, "x"), (1, 5), "the refused start must change nothing");
    }
}

#[test]
#[ignore = "slow"]
fn a_server_is_not_ready_before_its_groups_exist() {
    let mut cluster = Cluster::stopped_shared(2, &["--groups", "2"]);
    cluster.node(2).set_flags("");
    cluster.start_all();
    cluster.node(1).wait_for_metric("ready", "", 1.0);
    assert!(!cluster.node(1).is_ready(), "node 2 has no groups, so no request can work");

    cluster.node(2).kill();
    cluster.node(2).set_flags("--groups 2");
    cluster.node(2).start();
    cluster.node(1).wait_for_readiness(200);
    assert_eq!(cluster.propose_with_retries(1, "x+=5"), (1, 5));
}
