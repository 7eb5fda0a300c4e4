//! `lovebird keys`, and the idempotency keys of a server around it.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use lovebird_storage::{RealDisk, SnapshotDirectory, SnapshotOptions};
use lovebird_tests::harness::{Cluster, until};
use serde_json::Value;

use crate::support::{at, json, run};

/// Adds 1 to a variable, under a key.
fn add(cluster: &Cluster, key: &str, parameters: &str) -> (u16, Value) {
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

/// Copies the node's snapshot with a budget of four keys, because the default takes long to fill.
fn backup_with_tiny_budget(cluster: &mut Cluster) -> PathBuf {
    let open = |path: &Path| {
        SnapshotDirectory::open(Arc::new(RealDisk), path, 0, SnapshotOptions::default()).unwrap()
    };
    let old = open(&cluster.node(1).data.join("snapshots")).latest().unwrap().unwrap();
    let mut content = Vec::new();
    old.open().unwrap().read_to_end(&mut content).unwrap();
    // The sessions end with the four budgets.
    let budget = &mut content[old.meta().sessions_bytes as usize - 32..][..8];
    assert_eq!(budget, 2_000_000_u64.to_le_bytes());
    budget.copy_from_slice(&4_u64.to_le_bytes());
    let folder = cluster.directory().join("tiny");
    let store = open(&folder);
    let mut writer = store.create(old.meta()).unwrap();
    writer.write_all(&content).unwrap();
    writer.finish().unwrap();
    fs::read_dir(folder.join("group-0")).unwrap().next().unwrap().unwrap().path()
}

#[test]
#[ignore = "slow"]
fn a_filling_table_warns_then_refuses_for_certain_until_its_budget_is_raised() {
    let mut cluster = Cluster::start_shared(1, &[]);
    let node = at(&cluster, &[1]);
    assert_eq!(add(&cluster, "a", "").1["value"], 1);
    cluster.node(1).wait_for_metric("keys", "", 1.0);
    json(&format!("keys --max-keys 2000000 {node}"));
    json(&format!("snapshot {node}"));
    cluster.node(1).kill();
    let backup = backup_with_tiny_budget(&mut cluster);
    restore(&mut cluster, &backup);

    assert_eq!(add(&cluster, "b", "").1["value"], 2);
    assert_eq!(add(&cluster, "c", "").1["value"], 3);
    cluster.node(1).wait_for_metric("key_budget_used_ratio", "budget=\"keys\"", 0.75);
    cluster.node(1).wait_for_line("raise it with `lovebird keys --max-keys`");
    assert_eq!(add(&cluster, "d", "").1["value"], 4);
    let (status, refusal) = add(&cluster, "e", "");
    assert!(status == 503 && refusal["outcome"] == "not-committed", "{status} {refusal}");
    assert_eq!(add(&cluster, "a", "").1["value"], 1, "no key is forgotten");

    assert!(run(&format!("keys --max-keys 10 {node}")).done().contains("4 of 10 "));
    assert_eq!(add(&cluster, "e", "").1["value"], 5);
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
