//! A server whose memory for idempotency keys is short.

use futures_util::future::join_all;
use lovebird::OnceKey;
use lovebird_tests::harness::node::LONG;
use lovebird_tests::harness::{Cluster, until};
use serde_json::json;
use tokio::runtime::Runtime;

use crate::keys::add;
use crate::support::{address, at, json, run};
use crate::tls::service::{Arithmetic, Command, Operator};

fn start() -> Cluster {
    Cluster::start_shared(1, &["--key-memory-mib", "1"])
}

fn is_troubled(cluster: &Cluster) -> bool {
    let ready = cluster.http(1).get("/ready").unwrap();
    ready.body["troubles"].as_array().unwrap().contains(&json!("key_memory"))
}

#[test]
#[ignore = "slow"]
fn keyed_batches_go_on_and_their_oldest_replies_are_dropped() {
    // With numbers this large, the replies to one batch take 170 kB.
    const LARGE: i64 = 1 << 62;
    const ITEMS: usize = 10_000;
    const BATCHES: usize = 8;

    let cluster = start();
    cluster.propose(1, &format!("x+={LARGE}"));
    let item = json!({ "name": "x", "operator": "Add", "operand": 1 });
    let body = format!("{item}\n").repeat(ITEMS);
    let batch = |number: usize| {
        cluster.http(1).post_keyed("/batch?timeout_ms=50000", &format!("batch-{number}"), &body).unwrap()
    };
    for number in 1..BATCHES {
        assert_eq!(batch(number).status, 200, "batch {number}");
    }
    let last = batch(BATCHES);
    assert_eq!(last.status, 200);

    let first =
        until("the oldest replies are dropped", || Some(batch(1)).filter(|again| again.status != 200));
    assert_eq!((first.status, first.text("outcome")), (410, "settled"));
    assert!(batch(BATCHES) == last, "the newest replies are kept");
    assert_eq!(cluster.read(1, "x").1, LARGE + (BATCHES * ITEMS) as i64);
    assert!(!is_troubled(&cluster));
    let usage = json(&format!("keys {}", at(&cluster, &[1])));
    assert_eq!(usage["groups"][0]["name_bytes"]["used"], 0, "a batch needs no other budget");
}

/// Proposes commands without an effect, under keys that carry no time. Each takes 36 bytes, so they fill 94 % of the memory. The leader
/// may refuse those beyond 90 %.
fn fill(cluster: &Cluster) {
    let keys = Vec::from_iter((0..27_500).map(|number| OnceKey::plain(format!("filler-{number}"))));
    let no_effect = Command { name: "_".to_owned(), operator: Operator::Multiply, operand: 1 };
    let mut stored = 0;
    Runtime::new().unwrap().block_on(async {
        let client = lovebird::connect::<Arithmetic>("test", [address(cluster, 1)]).with_timeout(LONG);
        for some in keys.chunks(2500) {
            let outcomes = join_all(some.iter().map(|key| client.propose_once(key, no_effect.clone()))).await;
            stored += outcomes.iter().flatten().count();
        }
    });
    assert!(stored >= 25_000, "only {stored} keys were stored");
}

#[test]
#[ignore = "slow"]
fn keys_without_a_time_fill_the_memory_and_the_node_names_the_remedies() {
    let cluster = start();
    let node = &cluster.nodes[0];
    let target = at(&cluster, &[1]);
    let first = add(&cluster, "first", "");
    assert_eq!(first.1["value"], 1);
    fill(&cluster);

    let used = until("the memory is nearly full", || {
        node.metric("key_budget_used_ratio", "budget=\"keys\"").filter(|used| *used >= 0.9)
    });
    assert!(used < 1.0, "a key takes more than 38 bytes: {used}");
    assert!(node.metric("key_memory_bytes", "").unwrap() > 900_000.0);
    node.wait_for_metric("trouble", "kind=\"key_memory\"", 1.0);
    until("/ready names the trouble", || is_troubled(&cluster).then_some(()));
    node.wait_for_readiness(200);
    until("the status names the remedies", || {
        let troubles = json(&format!("status {target}"))["troubles"].to_string();
        (troubles.contains("UUIDv7") && troubles.contains("--key-memory-mib")).then_some(())
    });

    // The leader has looked for the key, so this refusal holds for all attempts.
    let (status, refusal) = add(&cluster, "late", "");
    assert!(status == 503 && refusal["outcome"] == "not-committed", "{status} {refusal}");
    assert_eq!(add(&cluster, "first", ""), first, "no key is forgotten");
    assert_eq!(add(&cluster, OnceKey::fresh().as_str(), "").1["value"], 2);

    let raised = run(&format!("keys --max-keys 2000000 {target}")).done();
    assert!(raised.contains("(2000000 assured)"), "{raised}");
    assert_eq!(add(&cluster, "late", "").1["value"], 3);
}
