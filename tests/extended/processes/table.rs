//! A table with two groups, as JSON over HTTP.

use lovebird::shards::group_of;
use lovebird_tests::harness::Cluster;
use serde_json::{Value, json};

#[test]
fn a_table_speaks_json_and_refuses_what_spans_its_groups() {
    let mut cluster = Cluster::of("table", 1, &[]);
    let node = cluster.node(1);
    node.start();
    node.wait_for_readiness(200);
    // The feature `schemas` is on, but this program does not ask for a document.
    assert_eq!(node.http.get("/openapi.json").unwrap().status, 404);
    let post = |path: &str, body: Value, status| {
        let reply = node.http.post(&format!("{path}timeout_ms=30000"), body.to_string()).unwrap();
        assert_eq!(reply.status, status, "{reply:?}");
        reply.body
    };
    let put = post("/commands?", json!({"put": {"key": "ann", "value": {"a": 1, "b": 2.5}}}), 200);
    assert_eq!(put["reply"], "done");
    let found = json!({"rows": [{"key": "ann", "value": {"a": 1, "b": 2.5}, "version": put["index"]}], "more": false});
    assert_eq!(post("/queries?", json!({"get": {"key": "ann"}}), 200)["answer"], found);
    let (group, range) = (group_of(b"ann", 2), json!({"range": {"from": "a", "before": "b"}}));
    assert_eq!(post(&format!("/queries?group={group}&"), range.clone(), 200)["answer"], found);
    assert!(post("/queries?", range, 400).to_string().contains("group=0"));

    let step = |key: &str| json!({"step": {"if": [{"value": {"key": "ann", "is": {"b": 2.5, "a": 1}}}], "then": [{"delete": {"key": key}}]}});
    let far = ('a'..='z').map(String::from).find(|key| group_of(key.as_bytes(), 2) != group).unwrap();
    assert!(post("/commands?", step(&far), 400).to_string().contains("different groups"));
    assert!(post("/commands?", step(&"x".repeat(5000)), 400).to_string().contains("bytes in a key"));
    // A misplaced condition must not be ignored, and a missing value is not `null`.
    post("/commands?", json!({"delete": {"key": "ann", "if": []}}), 400);
    post("/commands?", json!({"put": {"key": "ann"}}), 400);
    assert_eq!(post("/commands?", step("ann"), 200)["reply"], "done");
    assert_eq!(
        post("/commands?", step("ann"), 200)["reply"],
        json!({"conflict": {"condition": 0, "version": 0}})
    );
}
