//! One failed command must not block a client.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::try_join_all;
use lovebird::clients::ClientOptions;
use lovebird::limits::Limits;
use lovebird::{NodeBuilder, Read, connect};

use lovebird_tests::harness::ports::free_address;
use lovebird_tests::in_memory::{Cluster, LONG, Sizes, quick};
use lovebird_tests::network::{Fault, Firewall, faulty_network};

use crate::services::traps::{Command, Overdrawn, Traps};

#[tokio::test(start_paused = true)]
async fn many_invalid_commands_are_refused_in_one_round() {
    let messages = Arc::new(AtomicUsize::new(0));
    let counter = messages.clone();
    let network = faulty_network(move |_| {
        counter.fetch_add(1, Ordering::Relaxed);
        None
    });
    let cluster = Cluster::start_on(network, 1, quick(), Sizes::for_node).await;
    let client = cluster.client();
    client.propose(Sizes::command(0)).await.unwrap();
    messages.store(0, Ordering::Relaxed);
    let commands: Vec<_> = (0..200).flat_map(|_| [Sizes::command(0), Sizes::TOO_NEW]).collect();
    assert_eq!(client.propose_all(&commands).await.unwrap().iter().flatten().count(), 200);
    assert!(messages.load(Ordering::Relaxed) < 100, "{messages:?} messages");

    let outcomes = client.without_session().propose_all(&commands[..3]).await.unwrap();
    assert_eq!(outcomes.iter().map(Result::is_ok).collect::<Vec<_>>(), [true, false, true]);
}

#[tokio::test(start_paused = true)]
async fn an_invalid_session_expiry_is_named_in_the_error() {
    let cluster = Cluster::start(1, Sizes::default).await;
    let options = ClientOptions::default().with_session_expiry(Duration::MAX).with_timeout(LONG);
    let error = cluster.client_with("client", &[1], options).propose(Sizes::command(0)).await.unwrap_err();
    assert!(error.to_string().contains("expiry"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn messages_above_the_memory_of_a_connection_do_not_block_their_client() {
    let (address, directory) = (free_address(), tempfile::tempdir().unwrap());
    let builder =
        NodeBuilder::new(Sizes::default).cluster("sizes").id(1).member(1, &address).listen(&address);
    let builder = builder.limits(Limits::default().with_held_bytes(8 << 20));
    let node = builder.clone().data_dir(directory.path()).start().await.unwrap();
    let client = connect::<Sizes>("sizes", [address]).with_timeout(LONG);

    let outcomes = client.propose_all(&vec![(String::new(), 30_000); 100]).await.unwrap();
    assert_eq!(outcomes.iter().flatten().count(), 100);

    client.propose(Sizes::command(3 << 20)).await.unwrap();
    client.propose(Sizes::command(0)).await.unwrap();
    node.shutdown().await;
}

/// Without a session, a broken stream or a dropped reply would show as an unknown outcome.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_that_exceed_the_memory_of_their_node_are_all_served_once() {
    let address = free_address();
    let directory = tempfile::tempdir().unwrap();
    let builder =
        NodeBuilder::new(Sizes::default).cluster("sizes").id(1).member(1, &address).listen(&address);
    let builder = builder.limits(Limits::default().with_held_bytes(512 << 10));
    let node = builder.data_dir(directory.path()).start().await.unwrap();
    let connected = || connect::<Sizes>("sizes", [address.clone()]).with_timeout(LONG);
    let client = connected();
    client.propose(Sizes::command(0)).await.unwrap();

    let clients: Vec<_> = (0..6).map(|_| connected().without_session()).collect();
    let mut commands = Vec::new();
    for client in &clients {
        for bytes in [600 << 10, 0, 40 << 10, 200 << 10] {
            commands.push(client.propose(Sizes::command(bytes)));
        }
    }
    try_join_all(commands).await.unwrap();
    let (count, _) = client.query(String::new(), Read::Linearizable).await.unwrap().answer;
    assert_eq!(count, 25);
    node.shutdown().await;
}

/// A builder can be cloned even if its service cannot.
const _: fn(&NodeBuilder<Traps>) -> NodeBuilder<Traps> = NodeBuilder::clone;

/// The runtime has one thread, so all commands share one message.
#[tokio::test(start_paused = true)]
async fn abandoned_commands_cost_no_round_each() {
    let (firewall, network) = Firewall::closed(Fault::Reset, |message| message.kind == "propose");
    firewall.open();
    let cluster = Cluster::start_on(network, 1, quick(), Sizes::for_node).await;
    let patient = cluster.client();
    patient.propose(Sizes::command(0)).await.unwrap();
    let clients = [patient.with_timeout(Duration::from_millis(300)), patient];
    firewall.close();
    let mut attempts: Vec<_> =
        (1..8_000).map(|i| clients[i % 2].attempt(Sizes::command(0)).unwrap()).collect();
    for attempt in &mut attempts {
        assert!(attempt.outcome().now_or_never().is_none());
    }
    let awaited: Vec<_> = attempts.into_iter().step_by(2).collect();
    tokio::time::sleep(Duration::from_millis(600)).await;
    firewall.open();
    let outcomes = async {
        for mut attempt in awaited {
            attempt.outcome().await.unwrap();
        }
    };
    tokio::time::timeout(LONG / 2, outcomes).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_caller_that_retries_a_refused_command_lets_other_tasks_run() {
    let mut cluster = lovebird::testing::Cluster::start(1, lovebird_tests::in_memory::Sum::default).await;
    let client = cluster.node(1).client();
    cluster.kill(1).await;
    let other = tokio::spawn(async {});
    for _ in 0..10_000 {
        client.propose(1).await.unwrap_err();
    }
    assert!(other.is_finished());
}

#[tokio::test(start_paused = true)]
async fn the_words_of_a_service_do_not_make_a_refusal_temporary() {
    let cluster = Cluster::start(1, Traps::default).await;
    let error = cluster.client().with_timeout(LONG).propose(Command::Withdraw(Overdrawn)).await.unwrap_err();
    assert!(error.to_string().contains("the card has reached its limit"), "{error}");
    assert!(!error.to_string().contains("[refusal:"), "{error}");
    assert!(
        matches!(
            error,
            lovebird::ProposeError::NotCommitted { cause: lovebird::clients::Cause::Refused, .. }
        ),
        "{error:?}"
    );
}
