//! A program with its own `main` does what the built-in server does.

use std::future::pending;
use std::io;
use std::net::TcpListener;
use std::time::Duration;

use lovebird::embed::{NodeHandle, Probes, RunError};
use lovebird::operations::{Change, KeyBudgets, init_cluster};
use lovebird::serve::axum;
use lovebird::status::Health;
use lovebird::{NodeBuilder, OnceKey, StartError};
use lovebird_tests::harness::ports::free_address;
use lovebird_tests::in_memory::{LONG, Sum, steady, three_nodes, until};
use tempfile::{TempDir, tempdir};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{sleep, timeout};

const DAY: Duration = Duration::from_hours(24);

/// A node that names only itself, and its address.
fn node(folder: &TempDir, id: u64) -> (NodeBuilder<Sum>, String) {
    let address = free_address();
    let builder = NodeBuilder::new(Sum::default).cluster("test").id(id).member(id, &address);
    let socket = TcpListener::bind(&address).unwrap();
    (builder.listener(socket).data_dir(folder.path().join(id.to_string())), address)
}

async fn ready(node: &NodeHandle<Sum>) {
    until("the node is ready", || Probes::new(node).is_ready().then_some(())).await;
}

/// The HTTP statuses of `/health`, `/ready` and `/status`.
async fn probe(address: &str) -> Vec<String> {
    let mut statuses = Vec::new();
    for path in ["health", "ready", "status"] {
        let mut stream = tokio::net::TcpStream::connect(address).await.unwrap();
        stream.write_all(format!("GET /{path} HTTP/1.0\r\n\r\n").as_bytes()).await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        statuses.push(response.split(' ').nth(1).unwrap().to_owned());
    }
    statuses
}

#[tokio::test(start_paused = true)]
async fn a_follower_operates_its_cluster() {
    let cluster = three_nodes::<Sum>(steady()).await;
    assert_eq!(cluster.node(2).operator().hand_over(Some(3)).await, Ok(3));
    let follower = cluster.node(2);
    follower.operator().change(Change::Remove { node: 1 }, None, drop).await.unwrap();
    let leader = follower.operator().leader(&*follower.transport()).await.unwrap();
    assert_eq!((leader.id, Vec::from_iter(leader.voters())), (3, vec![2, 3]));
}

#[tokio::test]
#[ignore = "slow"]
async fn nodes_join_by_themselves_after_init_and_the_probes_follow() {
    let folder = tempdir().unwrap();
    let (first, address) = node(&folder, 1);
    let first = first.auto_join().spawn();
    let probes = Probes::new(&first);
    let http = free_address();
    let socket = tokio::net::TcpListener::bind(&http).await.unwrap();
    tokio::spawn(axum::serve(socket, probes.routes().merge(probes.status_route())).into_future());
    assert_eq!(probe(&http).await, ["200", "503", "503"]);
    assert!(first.get().unwrap_err().failure().is_none());

    init_cluster(folder.path().join("1")).unwrap();
    ready(&first).await;
    assert_eq!(probe(&http).await, ["200", "200", "200"]);
    let second = node(&folder, 2).0.join([address]).auto_join().spawn();
    ready(&second).await;
    assert_eq!(Vec::from_iter(second.get().unwrap().status().voters()), [1, 2]);

    second.shutdown().await;
    first.shutdown().await;
    assert_eq!(probe(&http).await, ["503", "503", "200"]);
}

#[tokio::test]
async fn a_stop_ends_the_wait_for_a_cluster_and_leaves_a_stuck_server_behind() {
    let folder = tempdir().unwrap();
    let waiting = node(&folder, 1).0.auto_join().spawn().with_grace(Duration::ZERO);
    waiting.run(async {}, |_| pending::<io::Result<()>>()).await.unwrap();
    assert_eq!(waiting.health(), Health::Stopped);
    assert!(!folder.path().join("1").exists());
}

#[tokio::test]
#[ignore = "slow"]
async fn the_node_and_the_server_end_together_whichever_is_first() {
    let folder = tempdir().unwrap();
    // Each later start needs the port of the first one's socket.
    let builder = node(&folder, 1).0;
    let obedient = |closing| futures_util::FutureExt::map(closing, io::Result::Ok);

    let node = builder.clone().spawn().with_grace(LONG);
    let client = node.started().await.unwrap().client().with_timeout(LONG);
    let last_request = |closing: futures_util::future::BoxFuture<'static, ()>| async {
        closing.await;
        client.propose(1).await
    };
    node.run(async {}, last_request).await.unwrap();

    let node = builder.clone().spawn();
    node.started().await.unwrap();
    let ended = node.run(pending::<()>(), |_| async { Err::<(), _>("no port") }).await;
    assert_eq!(ended.unwrap_err().to_string(), "the server has failed: no port");
    assert_eq!(node.health(), Health::Stopped);

    let node = builder.clone().spawn();
    node.started().await.unwrap().fail("its disk is broken");
    assert!(matches!(node.run(pending::<()>(), obedient).await, Err(RunError::Stopped(_))));

    let node = builder.cluster("").spawn();
    assert!(matches!(node.run(pending::<()>(), obedient).await, Err(RunError::Start(_))));
}

#[tokio::test]
#[ignore = "slow"]
async fn a_rate_of_keys_sets_their_expiry_and_the_budgets_of_all_groups() {
    let folder = tempdir().unwrap();
    let builder = node(&folder, 1).0.groups("sums", 2, Sum::for_group);
    let expiry = Duration::from_millis(100);
    let node = builder
        .idempotency_keys(20_000_000, expiry)
        .client_options(Default::default())
        .start()
        .await
        .unwrap();
    node.groups::<Sum>("sums").await.unwrap();
    let operator = node.operator().with_timeout(LONG);
    let client = node.client().with_timeout(LONG);
    let story = async {
        for group in operator.directory().await.unwrap().unwrap().names["sums"].groups().chain([0]) {
            while operator.for_group(group).key_usage().await.unwrap().budgets.keys != 3_000_000 {
                sleep(expiry).await;
            }
        }
        assert_eq!(client.propose(0).await.unwrap().index, 1, "a raise is no record");
        // A key lasts at least as long as its client's timeout.
        let client = node.client().with_timeout(Duration::from_secs(1));
        while client.propose_once(&OnceKey::plain("key"), 1).await.map_or(true, |done| done.reply == 1) {
            sleep(expiry).await;
        }
    };
    timeout(LONG, story).await.unwrap();
    node.shutdown().await;
}

#[tokio::test]
async fn a_rate_of_keys_states_its_memory_and_an_absurd_one_is_refused() {
    assert_eq!(KeyBudgets::for_rate(100, DAY).key_memory_bytes(), 622_080_000);
    assert_eq!(KeyBudgets::for_rate(1, DAY), KeyBudgets::default());
    let folder = tempdir().unwrap();
    for (rate, expiry) in [(u64::MAX, DAY), (u64::MAX, Duration::MAX), (1, Duration::ZERO)] {
        let started = node(&folder, 1).0.idempotency_keys(rate, expiry).start().await;
        assert!(matches!(started, Err(StartError::Config(_))), "{started:?}");
    }
}
