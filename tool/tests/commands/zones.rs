//! `status` shows the zones, warns if the cluster needs one of them, and says why leaders are outside the preferred one.

use lovebird_tests::harness::{Cluster, until};
use serde_json::json;

use crate::support::{json_lines, run};

#[test]
#[ignore = "slow"]
fn status_warns_until_no_zone_has_a_majority() {
    let mut cluster = Cluster::stopped(3, &["--groups", "2"]);
    for (id, zone) in (1..).zip(["east", "east", "west"]) {
        cluster.node(id).flags.push(format!("--zone={zone}"));
    }
    cluster.start_all();
    (1..=3).for_each(|id| cluster.node(id).wait_for_readiness(200));
    let status = format!("status --node {}", cluster.node(1).raft);
    let is_complete = |text: &String| {
        text.contains("Zones: east has nodes 1 and 2; west has node 3.") && text.contains("variables/1")
    };
    let text = until("the status has all zones and groups", || Some(run(&status).out).filter(is_complete));
    assert!(text.contains("WARNING: the loss of zone east would stop group 0"), "{text}");
    assert!(!text.contains("the loss of zone west"), "{text}");

    let node = cluster.node(2);
    node.kill();
    *node.flags.last_mut().unwrap() = "--zone=north".to_owned();
    node.start();
    let expected = json!({ "members": { "east": [1], "north": [2], "west": [3] }, "warnings": [] });
    until("the warning is gone", || {
        json_lines(&run(&format!("{status} --json")).out).pop().filter(|status| status["zones"] == expected)
    });
}

#[test]
#[ignore = "slow"]
fn status_says_why_leaders_are_outside_the_preferred_zone() {
    let mut cluster = Cluster::stopped(3, &["--groups", "2", "--leader-zone", "north"]);
    for (id, zone) in (1..).zip(["east", "west", "north"]) {
        cluster.node(id).flags.push(format!("--zone={zone}"));
    }
    cluster.start_all();
    (1..=3).for_each(|id| cluster.node(id).wait_for_readiness(200));
    cluster.node(3).kill();

    let status = format!("status --node {}", cluster.node(1).raft);
    let reason = "the leader is outside the preferred zone north, because node 3 does not answer";
    let line = format!("Groups 0, variables/0, variables/1: {reason}.");
    until("the text has the reason", || run(&status).out.contains(&line).then_some(()));
    let expected = json!([{ "groups": ["0", "variables/0", "variables/1"], "reason": reason }]);
    until("the JSON has the reason", || {
        let answer = json_lines(&run(&format!("{status} --json")).out).pop();
        answer.filter(|answer| answer["outside_leader_zone"] == expected)
    });
}
