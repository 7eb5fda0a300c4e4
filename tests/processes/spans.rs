//! Spans follow a sampled command from its client to `apply`. The test has its own process, because its subscriber is global.

use std::sync::Mutex;

use lovebird_tests::in_memory::{Sum, steady, three_nodes};
use lovebird_tests::own_process::alone;
use tracing::Instrument;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::FmtSpan;
use tracing_subscriber::prelude::*;

#[test]
fn one_command_in_1024_is_followed_to_every_replica() {
    alone(follow_commands);
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn follow_commands() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let output = tracing_subscriber::fmt::layer()
        .with_span_events(FmtSpan::NEW)
        .with_writer(Mutex::new(file.reopen().unwrap()));
    let filter: Targets = "processes::spans=info,lovebird::command=debug".parse().unwrap();
    tracing_subscriber::registry().with(output).with(filter).init();
    let cluster = three_nodes::<Sum>(steady()).await;
    cluster.make_leader(1).await;
    let client = cluster.client_at("client", &[2]);
    client.propose_all(&[1; 1024]).instrument(tracing::info_span!("checkout")).await.unwrap();
    cluster.applied(1024).await;

    let log = std::fs::read_to_string(file.path()).unwrap();
    let (fields, _) = log.rsplit_once("checkout:propose{").expect(&log).1.split_once('}').unwrap();
    for (span, node) in [("replicate", 2), ("replicate", 1), ("apply", 1), ("apply", 2), ("apply", 3)] {
        assert!(log.contains(&format!("{span}{{{fields} node={node}")), "no {span} on node {node}:\n{log}");
    }
    assert_eq!(log.matches("apply{").count(), 3, "{log}");
}
