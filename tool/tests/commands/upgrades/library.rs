//! The arithmetic example gets a newer Lovebird. The older program knows version 1 of the library's rules, but no holds and no wakes.
//!
//! `.ci/upgrade` builds the older program from the history of this repository.

use lovebird_tests::harness::node::LONG;
use lovebird_tests::harness::{Load, program};
use serde_json::json;

use super::*;

/// Checks the tool's answers while node 1 runs the new program, and the other two run the older one.
fn check_tool_in_mixed_cluster(deployment: &Deployment) {
    let expected = "\
        versions             service  library\n\
        in force             1        1\n\
        node 1 supports      1        2\n\
        node 2 does not say  -        -\n\
        node 3 does not say  -        -\n\n\
        There is no hold. The cluster switches as soon as a newer build runs on nodes 2 and 3.\n";
    for id in [1, 2] {
        let node = at(&deployment.cluster, &[id]);
        let refused = run(&format!("versions --hold 1 {node}")).refused();
        assert!(refused.contains("to keep the way back open, leave one node on the old build"), "{refused}");
        assert_eq!(run(&format!("versions --release {node}")).done(), expected);
        assert_eq!(run(&format!("versions {node}")).done(), expected);
    }
    assert_eq!(deployment.versions()["members"][1], json!({ "node": 2, "answers": true, "supported": null }));
}

#[test]
#[ignore = "needs a program from an older commit; `.ci/upgrade` runs it"]
fn an_older_program_is_upgraded_rolled_back_and_upgraded_for_good() {
    let older = older_program("format-1", "arithmetic");
    let [old, new] = [older, program::arithmetic()].map(|program| Build { program, flags: "" });
    let mut deployment = Deployment::start(&old);
    let in_force = |deployment: &Deployment| deployment.versions()["in_force"]["library"].as_u64().unwrap();
    assert_eq!(in_force(&deployment), 1, "the older program must know only version 1 of the library");
    let load = Load::with_timeout(&deployment.cluster, 3, LONG);

    deployment.switch(1, &new);
    for leader in [2, 1] {
        deployment.lead(leader);
        check_tool_in_mixed_cluster(&deployment);
    }
    // Two old nodes send a snapshot to a new one. Then two new nodes send one to an old node.
    deployment.catch_up_by_snapshot(1, &new);
    deployment.switch(2, &new);
    deployment.catch_up_by_snapshot(3, &old);
    deployment.lead(3);
    deployment.lead(2);
    assert_eq!(in_force(&deployment), 1);

    deployment.switch(1, &old);
    deployment.switch(2, &old);
    deployment.lead(1);
    assert_eq!(in_force(&deployment), 1);

    // Node 3 takes its last snapshot while it runs the older program, so before the switch.
    NODES.into_iter().for_each(|id| deployment.switch(id, &new));
    for id in NODES {
        deployment.wait_for(id, "has version 2 of the library", |status| status.versions.library == 2);
    }
    // The older program meets the new version in its log, in a snapshot, and in a snapshot with a hold.
    let reason = "version 2 of Lovebird's rules, and this build supports 1";
    deployment.stop(3);
    deployment.assert_outdated(3, &old, reason);
    deployment.resume(3, &new);
    deployment.snapshot(3);
    deployment.stop(3);
    deployment.assert_outdated(3, &old, reason);
    deployment.resume(3, &new);
    assert_eq!(json(&deployment.tool("versions --hold 1"))["hold"], 1);
    deployment.catch_up_by_snapshot(3, &new);
    deployment.stop(3);
    deployment.assert_outdated(3, &old, "this build cannot read its metadata");
    deployment.resume(3, &new);

    load.check(&deployment.cluster);
}
