//! The answers and refusals of `versions`. The module `upgrades` uses the command during real upgrades.

use lovebird_core::format::versions::LIBRARY_VERSION;
use lovebird_tests::harness::{Cluster, until};
use serde_json::{Value, json};

use crate::support::{at, json, json_lines, run};

fn table(last_member: &str) -> String {
    let width = last_member.find("  ").unwrap();
    let row = |name: &str, service: &str, library: &str| format!("{name:width$}  {service:7}  {library}\n");
    let library = LIBRARY_VERSION.to_string();
    let rows = ["in force", "node 1 supports", "node 2 supports"].map(|name| row(name, "1", &library));
    format!("{}{}{last_member}\n\n", row("versions", "service", "library"), rows.concat())
}

fn answer(hold: Option<u32>, last_member: &Value) -> Value {
    let versions = json!({ "service": 1, "library": LIBRARY_VERSION });
    let [first, second] = [1, 2].map(|node| json!({ "node": node, "answers": true, "supported": versions }));
    json!({ "in_force": versions, "hold": hold, "members": [first, second, last_member] })
}

#[test]
#[ignore = "slow"]
fn a_hold_is_set_shown_and_released_even_while_a_member_is_down() {
    let mut cluster = Cluster::start_shared(3, &["--election-ms", "1000"]);
    // Of two nodes, at least one is a follower, and must pass the request on.
    let [first, second] = [1, 2].map(|id| at(&cluster, &[id]));
    let up = json!({ "node": 3, "answers": true, "supported": { "service": 1, "library": LIBRARY_VERSION } });
    until("the first versions are in force", || {
        (json(&format!("versions {first}")) == answer(None, &up)).then_some(())
    });
    let all = table(&format!("node 3 supports  1        {LIBRARY_VERSION}"));
    let no_hold = "No member reports a newer version. There is no hold.\n";
    let held = |at| {
        format!(
            "The service is held at {at}, and the library at version {LIBRARY_VERSION}. `lovebird versions --release` ends the hold.\n"
        )
    };
    assert_eq!(run(&format!("versions --release {first}")).done(), all.clone() + no_hold);
    assert_eq!(run(&format!("versions --hold 3 {first}")).done(), all.clone() + &held("version 3 or below"));
    assert_eq!(run(&format!("versions --hold 1 {second}")).done(), all + &held("version 1"));
    assert_eq!(json(&format!("versions --hold 1 {first}")), answer(Some(1), &up));

    assert!(cluster.node(3).terminate().success());
    let down = json!({ "node": 3, "answers": false, "supported": null });
    assert_eq!(json(&format!("versions {second}")), answer(Some(1), &down));
    assert_eq!(
        run(&format!("versions --release {second}")).done(),
        table("node 3 does not answer  -        -") + no_hold
    );
    assert_eq!(json(&format!("versions --hold 2 {first}")), answer(Some(2), &down));

    cluster.node(2).kill();
    let failure = run(&format!("versions --release --json --patience 0 {first}")).refused();
    assert_eq!(json_lines(&failure)[0]["kind"], "unavailable", "{failure}");
}

#[test]
fn wrong_options_are_refused_before_a_node_is_asked() {
    for (options, expected) in [
        ("--hold 0", "invalid value '0' for '--hold <N>'"),
        ("--hold 1 --release", "'--hold <N>' cannot be used with '--release'"),
    ] {
        let output = run(&format!("versions {options} --node 127.0.0.1:1"));
        assert!(output.code == 2 && output.err.contains(expected), "{output:?}");
    }
}
