//! A program without a subscriber of `tracing` still sees the warnings of its node, its clients and its feeds.

use std::net::TcpListener;
use std::process::Command;

use futures_util::FutureExt;
use lovebird::feeds::{self, FIRST};
use lovebird_tests::in_memory::{Sum, steady, three_nodes};
use lovebird_tests::real_node::RealNode;
use lovebird_tests::services::shop::{Ledger, sales};

/// The programs do nothing unless this variable is set.
const RUNS: &str = "LOVEBIRD_TEST_WARNINGS";

/// Runs a test of this module in a process of its own. Returns its standard output and its standard error.
fn outputs_of(program: &str, role: &str) -> [String; 2] {
    let mut test = Command::new(std::env::current_exe().unwrap());
    test.arg(format!("warnings::{program}")).args(["--exact", "--nocapture"]).env(RUNS, role);
    let ended = test.output().unwrap();
    let outputs = [ended.stdout, ended.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
    assert!(ended.status.success(), "{outputs:?}");
    outputs
}

#[test]
fn warnings_reach_stderr_from_the_start_of_a_real_node_until_the_program_has_a_subscriber() {
    let [out, err] = outputs_of("program", "node");
    assert!(err.contains("lovebird: WARN anybody who reaches 127."), "{err}");
    assert!(err.contains("lovebird: ERROR before the subscriber: 7 reason=full node=1"), "{err}");
    assert!(!err.contains("in memory") && !err.contains("after the subscriber"), "{err}");
    assert!(out.contains("after the subscriber"), "{out}");
}

#[tokio::test]
async fn program() {
    if std::env::var_os(RUNS).is_none() {
        return;
    }
    drop(three_nodes::<Sum>(steady()).await);
    tracing::warn!("beside a cluster in memory");

    let mut machine = RealNode::new("sums", Sum::default);
    machine.set_program(|builder| builder.insecure());
    machine.start().await;
    let reason = "full";
    tracing::error!(target: "lovebird", node = 1, %reason, "before the subscriber: {}", 7);

    tracing_subscriber::fmt().init();
    tracing::warn!("after the subscriber");
    machine.stop().await;
}

#[test]
fn warnings_reach_stderr_in_a_process_without_a_node() {
    for role in ["client", "operator", "feeds", "certificates"] {
        let [_, err] = outputs_of("program_without_a_node", role);
        assert!(err.contains("lovebird: WARN afterwards") && !err.contains("beforehand"), "{role}: {err}");
    }
}

#[tokio::test]
async fn program_without_a_node() {
    let Ok(role) = std::env::var(RUNS) else { return };
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let addresses = [silent.local_addr().unwrap().to_string()];
    tracing::warn!("beforehand");
    match role.as_str() {
        "client" => drop(lovebird::connect::<Sum>("sums", addresses)),
        "operator" => drop(lovebird::operate(addresses)),
        "feeds" => {
            let feed = sales(FIRST).exactly_once("report", Ledger::new());
            assert!(feeds::run("sums", addresses, [feed]).now_or_never().is_none());
        }
        _ => {
            let folder = tempfile::tempdir().unwrap();
            let missing = folder.path().join("missing.pem");
            assert!(lovebird::Tls::from_files(&missing, &missing, &missing).is_err());
        }
    }
    tracing::warn!("afterwards");
}
