//! A slow or broken service occupies a replay. Other callers, and the node itself, must not depend on it.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use lovebird::{Node, NodeBuilder, Read};
use lovebird_tests::harness::ports::free_address;
use lovebird_tests::in_memory::{Cluster, LONG, Sizes, until};
use tempfile::TempDir;
use tokio::time::timeout;

use super::service::keeping;

/// One node on a socket, because callers in the node's own process have no limits.
struct Served {
    node: Node<Sizes>,
    address: String,
    _folder: TempDir,
}

impl Served {
    async fn start(make: Box<dyn Fn() -> Sizes + Send + Sync>) -> Served {
        let (folder, address) = (tempfile::tempdir().unwrap(), free_address());
        let builder = NodeBuilder::new(make).cluster("slow").id(1).member(1, &address).listen(&address);
        let builder = builder.data_dir(folder.path()).snapshot_every(100, u64::MAX).keep_records(0);
        let node = builder.start().await.unwrap();
        node.client().with_timeout(LONG).propose(Sizes::replying(0)).await.unwrap();
        Served { node, address, _folder: folder }
    }

    /// Also returns a service that shares its gate and its delay with those of the node.
    async fn with_probes() -> (Served, Sizes) {
        let probes = Sizes::default();
        let shared = probes.clone();
        (Served::start(Box::new(move || shared.clone())).await, probes)
    }

    fn connect(&self) -> lovebird::Client<Sizes> {
        lovebird::connect("slow", [&self.address]).with_timeout(LONG)
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn retries_of_a_stuck_query_take_no_second_replay() {
    let (served, probes) = Served::with_probes().await;
    let (closed, hasty) = (probes.slow_queries.close(), served.connect());
    tokio::select! {
        answered = hasty.query(Sizes::SLOW.to_owned(), Read::AsOf(1)) => panic!("{answered:?}"),
        () = until("the query is stuck", || (probes.slow_queries.waiting() > 0).then_some(())) => {}
    }
    hasty
        .with_timeout(Duration::from_secs(1))
        .query(Sizes::SLOW.to_owned(), Read::AsOf(1))
        .await
        .unwrap_err();
    assert_eq!(probes.slow_queries.waiting(), 1);
    assert_eq!(served.connect().query(String::new(), Read::AsOf(1)).await.unwrap().answer.0, 1);
    drop(closed);
    served.node.abort().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn callers_leave_a_node_whose_replays_are_stuck() {
    let (probes, mut options) = (Sizes::default(), keeping(None));
    let shared = probes.clone();
    options.replays.count = 1;
    let cluster = Cluster::start_with(3, options, move |_| shared.clone()).await;
    cluster.client().with_timeout(LONG).propose(Sizes::replying(0)).await.unwrap();
    cluster.applied(1).await;
    let (_closed, stuck) = (probes.slow_queries.close(), cluster.client_at("stuck", &[1]).with_timeout(LONG));
    tokio::select! {
        answered = stuck.query(Sizes::SLOW.to_owned(), Read::AsOf(1)) => panic!("{answered:?}"),
        () = until("the query is stuck", || (probes.slow_queries.waiting() > 0).then_some(())) => {}
    }
    let client = cluster.client_at("patient", &[1, 2]);
    let (client, mut outputs) = (client.with_timeout(LONG * 2), client.outputs::<()>(1));
    let (answered, output) =
        tokio::join!(client.query(String::new(), Read::AsOf(1)), timeout(LONG * 2, outputs.next()));
    assert_eq!((answered.unwrap().answer.0, output.unwrap().unwrap().index), (1, 1));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_subscriber_can_ask_for_the_past_while_it_catches_up() {
    let (served, probes) = Served::with_probes().await;
    let writer = served.node.client().with_timeout(LONG);
    for _ in 1..100 {
        writer.propose(Sizes::replying(0)).await.unwrap();
    }
    let first = || served.node.status().history.map(|history| history.first).filter(|first| *first > 0);
    let first = until("the log is purged", first).await + 1;
    // These outputs do not fit into the stream, so the node must wait for the subscriber.
    for _ in 0..8 {
        join_all((0..10).map(|_| async { writer.propose(Sizes::replying(500_000)).await.unwrap() })).await;
    }
    // After this first batch, the subscriber could keep its replay for 24 s.
    probes.restore_ms.store(3000, Ordering::SeqCst);
    let client = served.connect().with_timeout(Duration::from_secs(15));
    let mut outputs = client.outputs::<()>(first);
    assert_eq!(outputs.next().await.unwrap().index, first);
    assert_eq!(client.query(String::new(), Read::AsOf(first)).await.unwrap().answer.0, first);
    served.node.abort().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_shuts_down_although_dropping_its_factory_panics() {
    struct Bomb;
    impl Drop for Bomb {
        fn drop(&mut self) {
            panic!("a planted panic");
        }
    }
    let bomb = Bomb;
    let make = move || {
        let _owned = &bomb;
        Sizes::default()
    };
    Served::start(Box::new(make)).await.node.shutdown().await;
}
