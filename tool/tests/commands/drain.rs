//! `drain` says whether nodes may stop, and takes their leaderships away.

use lovebird_tests::harness::{Cluster, until};
use serde_json::{Value, json};

use crate::support::{at, json_lines, run};

/// Runs the tool with `--json` until it succeeds, and returns its answer. On a busy machine, a node may be unready for a moment.
fn eventually(line: &str) -> Value {
    until(line, || {
        let output = run(&format!("{line} --json"));
        json_lines(&output.out).pop().filter(|_| output.code == 0)
    })
}

/// Runs the tool until it refuses with this reason.
fn until_refused(line: &str, reason: &str) {
    until(reason, || {
        let output = run(line);
        assert_eq!(output.code, 1, "{output:?}");
        (output.out + output.err.as_str()).contains(reason).then_some(())
    });
}

#[test]
#[ignore = "slow"]
fn a_zone_is_drained_and_no_second_one_may_stop_until_it_is_back() {
    let mut cluster = Cluster::stopped(3, &["--groups", "3"]);
    for (id, zone) in (1..).zip(["east", "west", "north"]) {
        cluster.node(id).flags.push(format!("--zone={zone}"));
    }
    cluster.start_all();
    (1..=3).for_each(|id| cluster.node(id).wait_for_readiness(200));
    let nodes = at(&cluster, &[2]);
    let drain = |arguments: &str| format!("drain {arguments} {nodes}");
    let drained = || eventually(&format!("status {nodes}"))["drained"].clone();

    assert_eq!(eventually(&drain("1 --check"))["may_stop"], true);
    until_refused(&drain("9"), "node 9 is no member");
    until_refused(&drain("--zone south"), "no member is known to be in the zone");
    until_refused(&drain("1,2"), "only 1 of 3 voters would serve");
    assert_eq!(drained(), Value::Null);

    // A drained node can still win an election, which a busy machine may cause.
    until("node 1 leads nothing", || {
        assert_eq!(eventually(&drain("--zone east"))["nodes"], json!([1]));
        let status = cluster.nodes[0].status()?;
        (status.leader != Some(1) && status.groups.values().all(|replica| !replica.leads)).then_some(())
    });
    until("the status shows the drain", || (drained() == json!([1])).then_some(()));
    until_refused(&drain("3 --check"), "because node 1 is drained");
    eventually(&drain("1 --undo"));
    eventually(&drain("3 --check"));

    eventually(&drain("1"));
    assert!(cluster.node(1).terminate().success());
    let expected = json!([{
        "groups": ["0", "directory", "variables/0", "variables/1", "variables/2"],
        "reason": "only 1 of 3 voters would serve, because node 1 does not answer",
    }]);
    until("all groups need node 3", || {
        let output = run(&drain("--zone north --check --json"));
        assert_eq!(output.code, 1, "{output:?}");
        json_lines(&output.out).pop().filter(|answer| answer["obstacles"] == expected)
    });

    eventually(&drain("1 --check"));
    for arguments in ["1", "1 --undo"] {
        until_refused(&drain(arguments), "there is no answer from node 1");
    }

    cluster.node(1).start();
    eventually(&drain("3 --check"));
}
