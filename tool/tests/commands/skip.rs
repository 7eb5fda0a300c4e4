//! `skip`, with real processes whose service panics or ends them. Also the debugger's `retry`.

use std::process::Command;

use lovebird_tests::harness::{Cluster, program, until};
use serde_json::json;

fn ledgers(store: &str, mode: &str) -> Cluster {
    let mut cluster = Cluster::of("ledger", 3, &["--store", store, "--failed-records", mode]);
    cluster.start_all();
    until("the first command has its reply", || {
        add(&cluster, "ann", "first").filter(|status| *status == 200)
    });
    cluster
}

/// Returns the HTTP status, unless the outcome is unknown.
fn add(cluster: &Cluster, account: &str, key: &str) -> Option<u16> {
    let body = json!({"account": account, "bytes": 8}).to_string();
    let reply = cluster.http(1).post_keyed("/commands?timeout_ms=500", key, &body).ok()?;
    Some(reply.status).filter(|status| !matches!(status, 503 | 504))
}

/// Returns whether the program has succeeded, and all its output.
fn output_of(command: &mut Command) -> (bool, String) {
    let output = command.output().unwrap();
    (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

fn tool(cluster: &Cluster, arguments: &[&str]) -> (bool, String) {
    let nodes = cluster.nodes.iter().flat_map(|node| ["--node", &node.raft]);
    output_of(Command::new(env!("CARGO_BIN_EXE_lovebird")).args(arguments).args(nodes))
}

#[test]
#[ignore = "slow"]
fn the_default_settings_skip_a_panic() {
    let mut cluster = Cluster::of("ledger", 1, &["--store", "redb"]);
    cluster.start_all();
    assert_eq!(until("the first command has its reply", || add(&cluster, "ann", "first")), 200);
    assert_eq!(until("the caller hears of it", || add(&cluster, "panic", "bad")), 422);
    assert_eq!(until("writes continue", || add(&cluster, "ann", "second")), 200);
}

#[test]
#[ignore = "slow"]
fn an_operator_skips_a_panic_and_the_developer_runs_it_again_on_a_backup() {
    let mut cluster = ledgers("redb", "park");
    until("the status names the record", || {
        assert_eq!(add(&cluster, "panic", "bad"), None);
        tool(&cluster, &["status"]).1.contains("`lovebird skip 2`").then_some(())
    });
    assert!(tool(&cluster, &["skip"]).1.contains("parked"));
    let backup = cluster.directory().join("backup").display().to_string();
    assert!(tool(&cluster, &["export", &backup, "--allow-stale"]).0);
    let folder = cluster.directory().join("backups").display().to_string();
    let (has_exported, text) = tool(&cluster, &["export", "--out", &folder]);
    assert!(!has_exported && text.contains("before record 2") && text.contains("lovebird skip"), "{text}");

    cluster.node(3).kill();
    let (has_skipped, text) = tool(&cluster, &["skip", "2"]);
    assert!(!has_skipped && text.contains("node 3 does not answer"), "{text}");
    cluster.node(3).start();
    until("the record is skipped", || tool(&cluster, &["skip", "2"]).0.then_some(()));
    assert_eq!(until("the caller hears of it", || add(&cluster, "panic", "bad")), 422);
    assert_eq!(until("writes continue", || add(&cluster, "ann", "second")), 200);
    cluster.node(1).wait_for_metric("skipped_records_total", "", 1.0);
    cluster.node(1).wait_for_metric("parked_replicas", "", 0.0);

    let mut retry = Command::new(program::named("ledger"));
    retry
        .args(["history", "retry", "--file", &backup])
        .arg(cluster.node(1).data.join("skips/group-0-record-2"));
    let (has_passed, text) = output_of(&mut retry);
    assert!(!has_passed && text.contains("the command fails: this account is cursed"), "{text}");
    let (has_passed, text) = output_of(retry.env("LEDGER_CORRECTED", "1"));
    assert!(has_passed && text.contains("reply: 1"), "{text}");
}

#[cfg(target_os = "linux")]
#[test]
#[ignore = "slow"]
fn a_command_that_ends_every_process_is_skipped_after_a_few_restarts() {
    let mut cluster = ledgers("sqlite", "skip");
    let status = until("the caller gets a final answer", || {
        for node in &mut cluster.nodes {
            if node.process().ended().is_some() {
                assert_eq!(node.wait().code(), Some(70), "{}", node.output());
                node.start();
            }
        }
        add(&cluster, "exit", "bad")
    });
    assert_eq!(status, 422);
    assert!(tool(&cluster, &["skip"]).1.contains("it ends the process"));
    assert_eq!(until("writes continue", || add(&cluster, "ann", "second")), 200);
}
