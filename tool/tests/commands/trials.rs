//! A restore without `--retire-old` is a trial, on all its nodes, until `declare-real`.

use std::fs;
use std::time::Duration;

use lovebird_tests::harness::wait::within;
use lovebird_tests::harness::webhook::Receiver;
use lovebird_tests::harness::{Cluster, until};

use crate::support::{address, at, json, run};

/// Replaces a cluster with a webhook by an import of its backup. Only node 1 has data, and no node runs.
fn restored(size: u64, receiver: &Receiver, flags: &str) -> Cluster {
    let mut cluster = Cluster::start(size, &["--webhook", &receiver.url()]);
    cluster.propose(1, "x+=1");
    until_sent(receiver, "x+=1");
    let out = cluster.directory().join("backups");
    let backup = json(&format!("export --out {} {}", out.display(), at(&cluster, &[1])))["file"].take();
    cluster.kill_all();
    for node in &mut cluster.nodes {
        fs::remove_dir_all(&node.data).unwrap();
        node.flags.push("--auto-join".to_owned());
    }
    let data = cluster.nodes[0].data.display();
    let new = format!("--data {data} --cluster test --id 1 --address {}", address(&cluster, 1));
    run(&format!("import {} {new} {flags}", backup.as_str().unwrap())).done();
    cluster
}

fn is_sent(receiver: &Receiver, text: &str) -> Option<()> {
    receiver.accepted().iter().any(|record| record["text"] == text).then_some(())
}

#[track_caller]
fn until_sent(receiver: &Receiver, text: &str) {
    until("the webhook has the record", || is_sent(receiver, text));
}

#[track_caller]
fn assert_held(cluster: &Cluster, id: u64, receiver: &Receiver, text: &str) {
    cluster.propose_with_retries(id, text);
    assert_eq!(within(Duration::from_secs(2), || is_sent(receiver, text)), None);
}

/// Waits until a node is ready, and shows the trouble or not.
#[track_caller]
fn until_shown(cluster: &Cluster, id: u64, is_trial: bool) {
    until("the node shows whether it is a trial", || {
        let ready = cluster.http(id).get("/ready").ok().filter(|ready| ready.status == 200)?;
        (ready.body["troubles"].as_array()?.contains(&"trial".into()) == is_trial).then_some(())
    });
}

#[test]
#[ignore = "slow"]
fn nodes_that_join_or_return_learn_of_the_trial_and_of_its_end() {
    let receiver = Receiver::start();
    let mut cluster = restored(3, &receiver, "");
    cluster.start_all();
    for id in [1, 2, 3] {
        until_shown(&cluster, id, true);
    }
    let nodes = at(&cluster, &[1, 2]);
    until("a node that has joined leads", || (run(&format!("transfer 2 {nodes}")).code == 0).then_some(()));
    assert_held(&cluster, 2, &receiver, "x+=2");
    assert!(run(&format!("status {nodes}")).done().contains("`lovebird declare-real`"));
    assert_eq!(json(&format!("feeds {nodes}"))["feeds"][0]["state"], "waiting");

    cluster.node(3).kill();
    assert_eq!(json(&format!("declare-real {nodes}"))["was_trial"], true);
    until_sent(&receiver, "x+=2");

    // Only node 1 can tell node 3, and it must have stored the declaration.
    cluster.kill_all();
    for id in [1, 3] {
        cluster.node(id).start();
    }
    for id in [1, 3] {
        until_shown(&cluster, id, false);
    }
    cluster.propose_with_retries(3, "x+=3");
    until_sent(&receiver, "x+=3");
}

#[test]
#[ignore = "slow"]
fn a_rescue_neither_begins_a_trial_nor_ends_one_unasked() {
    // The flags of the import, whether an operator declares it real, the flags of the rescue, and whether a trial results.
    for (import, declares, rescue, is_trial) in [
        ("", false, "", true),
        ("", false, "--retire-old", false),
        ("", true, "", false),
        ("--retire-old", false, "", false),
    ] {
        let receiver = Receiver::start();
        let mut cluster = restored(2, &receiver, import);
        cluster.start_all();
        for id in [1, 2] {
            until_shown(&cluster, id, import.is_empty());
        }
        let node = at(&cluster, &[1]);
        until("node 2 votes", || {
            (crate::support::standing(&json(&format!("members {node}")), "voter") == [1, 2]).then_some(())
        });
        if declares {
            run(&format!("declare-real {node}")).done();
        }
        cluster.kill_all();
        let data = cluster.nodes[0].data.display();
        let rescued = json(&format!("rescue --data {data} --confirm test {rescue}"));
        assert_eq!(rescued["trial"], is_trial);
        assert_eq!(rescued["retires"] == rescued["was"], !is_trial, "{rescued}");
        cluster.node(1).start();
        until_shown(&cluster, 1, is_trial);
    }
}
