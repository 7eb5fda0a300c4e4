//! A program without a subscriber of `tracing` still sees the warnings of its node.

use std::process::Command;

use lovebird_tests::in_memory::{Sum, steady, three_nodes};
use lovebird_tests::real_node::RealNode;

/// [`program`] does nothing unless this variable is set.
const RUNS: &str = "LOVEBIRD_TEST_WARNINGS";

#[test]
fn warnings_reach_stderr_from_the_start_of_a_real_node_until_the_program_has_a_subscriber() {
    let mut test = Command::new(std::env::current_exe().unwrap());
    let ended = test.args(["warnings::program", "--exact", "--nocapture"]).env(RUNS, "1").output().unwrap();
    let [out, err] = [ended.stdout, ended.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
    assert!(ended.status.success(), "{out}{err}");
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
