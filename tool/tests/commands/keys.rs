//! `lovebird keys`, and the idempotency keys of a server around it.

use std::fs;
use std::path::Path;
use std::time::Duration;

use lovebird_tests::harness::node::LONG;
use lovebird_tests::harness::{Cluster, Reply, until};
use serde_json::{Value, json};

use crate::support::{at, json, run};

/// Adds 1 to a variable, under a key.
pub(crate) fn add(cluster: &Cluster, key: &str, parameters: &str) -> (u16, Value) {
    until("the outcome is known", || {
        let reply =
            cluster.http(1).post_keyed(&format!("/{parameters}"), &format!("\"{key}\""), "x+=1").ok()?;
        (reply.status != 504).then_some((reply.status, reply.body))
    })
}

fn restore(cluster: &mut Cluster, backup: &Path) {
    let node = cluster.node(1);
    fs::remove_dir_all(&node.data).unwrap();
    let new =
        format!("--data {} --cluster {} --id 1 --address {}", node.data.display(), node.cluster, node.raft);
    run(&format!("import {} {new}", backup.display())).done();
    node.start();
    node.wait_for_readiness(200);
}

#[test]
#[ignore = "slow"]
fn the_budgets_of_many_groups_are_raised_and_survive_a_restore() {
    let mut cluster = Cluster::start_shared(1, &["--groups", "2"]);
    let node = at(&cluster, &[1]);
    assert_eq!(add(&cluster, "a", "").1["value"], 1);
    cluster.node(1).wait_for_metric("keys", "name=", 1.0);
    assert!(run(&format!("keys --max-keys 2000000 {node}")).refused().contains("--all"));
    let all = json(&format!("keys --all --max-keys 2000000 {node}"));
    json(&format!("keys --group {} --max-keys 3000000 {node}", all["groups"][2]["group"].as_str().unwrap()));

    let backup = json(&format!("export --out {} {node}", cluster.directory().join("backups").display()));
    cluster.node(1).kill();
    restore(&mut cluster, backup["file"].as_str().unwrap().as_ref());
    assert_eq!(add(&cluster, "a", "").1["value"], 1);
    let shown = json(&format!("keys {node}"));
    let budgets: Vec<_> =
        shown["groups"].as_array().unwrap().iter().map(|group| group["keys"]["budget"].clone()).collect();
    assert_eq!(budgets, [2_000_000, 2_000_000, 3_000_000]);
}

#[test]
#[ignore = "slow"]
fn a_key_is_bound_to_its_parameters() {
    for flags in [&[][..], &["--groups", "2"]] {
        let cluster = Cluster::start_shared(1, flags);
        assert_eq!(add(&cluster, "first", "?timeout_ms=30000").0, 200);
        let first = add(&cluster, "new", "?key=ada&group=0");
        assert_eq!(first.1["value"], 2);
        assert_eq!(add(&cluster, "new", "?group=0&timeout_ms=9000&key=%61da"), first);
        assert_eq!(add(&cluster, "bare", "").1["value"], 3);
        for (key, parameters) in [("new", "?key=bob&group=0"), ("new", ""), ("bare", "?key=ada")] {
            assert_eq!(add(&cluster, key, parameters).0, 422, "{key} {parameters}");
        }
    }
}

fn start_ledger() -> Cluster {
    let mut cluster = Cluster::of("ledger", 1, &["--groups", "2"]);
    cluster.start_all();
    cluster.node(1).wait_for_readiness(200);
    cluster
}

/// An entry for an account of this shard.
fn entry(shard: u32, bytes: u16) -> Value {
    let mut accounts = (0..).map(|number| format!("account-{number}"));
    let account = accounts.find(|name| lovebird::shards::group_of(name.as_bytes(), 2) == shard).unwrap();
    json!({ "account": account, "bytes": bytes })
}

fn post(cluster: &Cluster, path: &str, key: &str, body: &Value) -> Reply {
    cluster.http(1).post_keyed(&format!("{path}?timeout_ms=50000"), key, &body.to_string()).unwrap()
}

#[test]
fn a_key_that_looks_numbered_never_swallows_another_command() {
    let cluster = start_ledger();
    let send = |key, bytes| post(&cluster, "/commands", key, &entry(0, bytes));
    for (key, number, (other_key, other_bytes)) in
        [("order/17", 1, ("order/17", 9)), ("job/01", 2, ("job/1", 8))]
    {
        let first = send(key, 8);
        assert_eq!(first.number("reply"), number);
        let other = send(other_key, other_bytes);
        assert_eq!((other.status, other.text("outcome")), (422, "settled"), "{other:?}");
        assert_eq!(send(key, 8), first);
    }

    assert_eq!(send("order/5000", 8).number("reply"), 3);
    let low = send("order/12", 8);
    assert!(low.status == 410 && low.text("error").contains("quote"), "{low:?}");
    assert_eq!(send("\"order/12\"", 8).number("reply"), 4);
}

#[test]
fn a_key_is_stored_with_its_commands_and_nowhere_else() {
    let cluster = start_ledger();
    // For group 0 and each shard: the number of keys, and the memory of the sessions that have a name.
    let stored = || {
        let shown = json(&format!("keys {}", at(&cluster, &[1])));
        let used = |group: &Value| json!([group["keys"]["used"], group["name_bytes"]["used"]]);
        Value::from_iter(shown["groups"].as_array().unwrap().iter().map(used))
    };
    assert_eq!(post(&cluster, "/commands", "single", &entry(0, 8)).number("index"), 1);
    assert_eq!(stored(), json!([[0, 0], [1, 0], [0, 0]]));

    // So another shard does not know the key.
    assert_eq!(post(&cluster, "/commands", "single", &entry(1, 8)).number("index"), 1);
    let items = Value::from_iter((0..10).map(|place| entry(place % 2, 8)));
    assert_eq!(post(&cluster, "/batch", "batch", &items).status, 200);
    assert_eq!(stored(), json!([[0, 0], [2, 0], [2, 0]]));
    assert_eq!(cluster.nodes[0].status().unwrap().last, 0, "group 0 has no record");
}

#[test]
#[ignore = "slow"]
fn a_first_key_needs_only_a_majority_and_a_retry_without_one_is_unknown() {
    let mut cluster = Cluster::start_shared(3, &["--election-ms", "1000"]);
    until("the cluster has its first versions", || {
        json(&format!("versions {}", at(&cluster, &[1])))["in_force"]["library"].as_u64().filter(|it| *it > 0)
    });
    cluster.node(3).kill();
    assert_eq!(add(&cluster, "first", "").1["value"], 1);

    // The program's own route reads before it writes, and passes the failure of the read on as it is.
    let statements = "x?; x+=1";
    let key = "\"second\"";
    until("the statements run", || {
        cluster.http(1).keyed(key, statements, LONG).ok().filter(|reply| reply.body["value"] == 2)
    });
    cluster.node(2).kill();
    let timeout = Duration::from_millis(300);
    let retry = cluster.http(1).keyed(key, statements, timeout).unwrap();
    assert_eq!((retry.status, retry.text("outcome")), (504, "unknown"), "{retry:?}");
    let keyless = cluster.http(1).statement_within(statements, timeout).unwrap();
    assert_eq!((keyless.status, keyless.text("outcome")), (503, "not-committed"), "{keyless:?}");
}
