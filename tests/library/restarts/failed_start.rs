//! A start that fails or is cancelled leaves nothing behind.

use std::error::Error;
use std::fs;
use std::net::TcpListener;
use std::process::Command;
use std::time::Duration;

use futures_util::FutureExt;
use lovebird::{NodeBuilder, StartError};

use super::single_node::{GatedSum, NodeSetup, add};
use lovebird_tests::in_memory::{Cluster, LONG, Sum};
use lovebird_tests::network::{Fault, Firewall};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_start_that_fails_leaves_the_directory_free() {
    let setup = NodeSetup::new();
    setup.node(GatedSum::default()).start().await.unwrap().shutdown().await;
    let foreign = setup.data().join("snapshots/group-0/notes.txt");
    fs::write(&foreign, "mine").unwrap();
    let error = setup.node(GatedSum::default()).start().await.unwrap_err();
    assert!(matches!(error, StartError::Storage(_)), "{error}");
    assert_eq!(setup.open_files(), [""; 0]);
    fs::remove_file(foreign).unwrap();
    let stranger = setup.node(GatedSum::default()).start().await.unwrap();
    assert_eq!(add(&stranger, 1).await, 1);

    // This node finds another cluster at the address of its peer, so the start fails. At that moment the node is already running, so the
    // failed start must stop it.
    let pair = NodeSetup::new();
    for _ in 0..2 {
        let error = pair.node(GatedSum::default()).member(2, &setup.address).start().await.unwrap_err();
        assert!(matches!(error, StartError::ForeignPeer { .. }), "{error}");
        assert_eq!(pair.open_files(), [""; 0]);
    }
    stranger.shutdown().await;
}

/// A listener at the address of node 2 accepts connections but never answers. So the start takes a second.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_cancelled_start_leaves_the_directory_free() {
    let (setup, silent) = (NodeSetup::new(), TcpListener::bind("127.0.0.1:0").unwrap());
    let start =
        || setup.node(GatedSum::default()).member(2, silent.local_addr().unwrap().to_string()).start();
    tokio::time::timeout(Duration::from_millis(500), start()).await.unwrap_err();
    start().await.unwrap().shutdown().await;
}

/// The node has started, but the caller drops the future without polling it again, as `select!` may do.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_start_that_is_cancelled_at_its_end_leaves_the_directory_free() {
    let setup = NodeSetup::new();
    let start = || setup.node(GatedSum::default()).start();
    let mut first = Box::pin(start());
    if let Some(node) = first.as_mut().now_or_never() {
        return node.unwrap().shutdown().await;
    }
    let operator = lovebird::operate([setup.address.clone()]).with_timeout(LONG);
    operator.hand_over(Some(1)).await.unwrap();
    drop(first);
    start().await.unwrap().shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_start_waits_for_one_that_was_cancelled_during_its_replay() {
    let setup = NodeSetup::new();
    let node = setup.node(GatedSum::default()).start().await.unwrap();
    assert_eq!(add(&node, 3).await, 3);
    node.shutdown().await;

    let replaying = GatedSum::default();
    let closed = replaying.work.close();
    tokio::select! {
        biased;
        () = replaying.work.until_blocking() => {}
        _ = setup.node(replaying.clone()).start() => panic!("the start has ended before its replay"),
    }

    // This start is cancelled while it waits, so it must not replay anything.
    let impatient = GatedSum::default();
    let waiting = tokio::time::timeout(Duration::from_millis(200), setup.node(impatient.clone()).start());
    assert!(waiting.await.is_err(), "the start has not waited");

    let mut last = Box::pin(setup.node(GatedSum::default()).start());
    assert!(last.as_mut().now_or_never().is_none());
    drop(closed);
    let node = last.await.unwrap();
    assert_eq!(add(&node, 1).await, 4);
    assert_eq!(impatient.work.arrivals(), 0);
    node.shutdown().await;
}

/// Rust prints the error of a test function in the same way as the error of `main`. So the next two tests stand in for two programs.
#[test]
fn a_program_that_returns_a_start_error_prints_its_sentence() {
    for program in ["program_with_a_start_error", "program_with_a_boxed_error"] {
        let mut test = Command::new(std::env::current_exe().unwrap());
        let output = test.args([program, "--nocapture"]).env(FAIL, "1").output().unwrap();
        let printed = String::from_utf8(output.stderr).unwrap();
        assert!(!output.status.success());
        assert!(printed.lines().any(|line| line == "Error: the cluster has no name: set one"), "{printed}");
    }
}

/// The two programs do nothing unless this environment variable is set.
const FAIL: &str = "LOVEBIRD_FAIL_TO_START";

async fn start_without_settings() -> Result<(), StartError> {
    if std::env::var_os(FAIL).is_some() {
        NodeBuilder::new(Sum::default).start().await?;
    }
    Ok(())
}

#[tokio::test]
async fn program_with_a_start_error() -> Result<(), StartError> {
    start_without_settings().await
}

#[tokio::test]
async fn program_with_a_boxed_error() -> Result<(), Box<dyn Error>> {
    Ok(start_without_settings().await?)
}

#[tokio::test(start_paused = true)]
async fn a_test_cluster_can_kill_a_node_whose_restart_was_cancelled() {
    let (firewall, network) = Firewall::closed(Fault::Loss, |message| message.kind == "hello");
    firewall.open();
    let mut cluster = Cluster::start_on(network, 3, lovebird::testing::quick(), Sum::for_node).await;
    cluster.client().propose(5).await.unwrap();
    cluster.applied(1).await;
    cluster.kill(3).await;
    firewall.close();
    tokio::time::timeout(Duration::from_millis(100), cluster.restart(3)).await.unwrap_err();
    assert_eq!(cluster.node(3).status().id, 3);
    cluster.kill(3).await;
    firewall.open();
    cluster.restart(3).await;
    assert_eq!(cluster.node(3).client().propose(1).await.unwrap().reply, 6);
}
