//! A node fails, is cut off, or gets too many requests. The node must report the problem, and must not block other nodes or callers.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt, stream};
use lovebird::settings::Config;
use lovebird::status::Role;
use lovebird::{Client, Read};
use lovebird_core::format::record::{Number, push_record};
use lovebird_core::ports::transport::refusal::Refusal;
use lovebird_core::ports::transport::{Outcome, ProposalKind, ProposeOpen, ProposeRequest};
use lovebird_tests::in_memory::{Cluster, Sum, on_machine, until};
use lovebird_transport::GrpcTransport;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_client_leaves_a_node_that_is_cut_off_from_the_others() {
    let mut cut_off = on_machine::<Sum>(3, Config::default()).await;
    let mut healthy = on_machine::<Sum>(1, Config::default()).await;
    let survivor = cut_off.leader().await;
    for id in (1..=3).filter(|id| *id != survivor) {
        cut_off.kill(id).await;
    }
    until("the single node leads", || (healthy.node(1).status().role == Role::Leader).then_some(())).await;
    let address = |cluster: &Cluster<Sum>, id: u64| {
        let members = cluster.node(id).status().members;
        members.into_iter().find(|member| member.id == id).unwrap().address
    };
    let addresses = [address(&cut_off, survivor), address(&healthy, 1)];
    let client = Client::<Sum>::over(&GrpcTransport::new(), addresses.clone());
    let with_short_timeout = client.with_timeout(Duration::from_millis(300));
    with_short_timeout.propose(1).await.unwrap_err();
    assert_eq!(client.with_timeout(Duration::from_secs(30)).propose(1).await.unwrap().reply, 1);
    let client = Client::<Sum>::over(&GrpcTransport::new(), addresses);
    let with_short_timeout = client.with_timeout(Duration::from_millis(300));
    with_short_timeout.query((), Read::Linearizable).await.unwrap_err();
    let with_long_timeout = client.with_timeout(Duration::from_secs(30));
    assert_eq!(with_long_timeout.query((), Read::Linearizable).await.unwrap().answer, 1);
    cut_off.kill_all().await;
    healthy.kill_all().await;
}

fn request(id: u64, batch: Bytes, count: u32) -> ProposeRequest {
    ProposeRequest {
        id,
        is_divisible: false,
        kind: ProposalKind::Commands,
        timeout_ms: 60_000,
        codec: 1,
        count,
        batch,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_that_is_too_large_for_an_entry_is_refused() {
    let mut cluster = on_machine::<Sum>(1, Config::default()).await;
    until("the single node leads", || (cluster.node(1).status().role == Role::Leader).then_some(())).await;
    let mut batch = BytesMut::new();
    for _ in 0..5 {
        push_record(&mut batch, Number::NONE, &vec![0; 13 << 20]);
    }
    let requests = stream::iter([request(7, batch.freeze(), 5)]).boxed();
    let endpoint = cluster.node(1).endpoint();
    let mut replies = endpoint.propose(ProposeOpen::default(), requests).await.unwrap();
    let reply = replies.next().await.unwrap().unwrap();
    let Outcome::NotCommitted(Refusal { reason, retry: false, .. }) = reply.outcome else {
        panic!("{reply:?}")
    };
    assert!(reason.contains("at most 33554432 are allowed"), "{reason}");
    cluster.kill_all().await;
}

/// The test uses only one thread. So when this thread has nothing more to do, the node has accepted as many requests as it can.
#[tokio::test]
async fn a_sender_that_never_reads_its_replies_is_slowed_down() {
    const REQUESTS: usize = 100_000;
    let mut cluster = on_machine::<Sum>(1, Config::default()).await;
    let taken = Arc::new(AtomicUsize::new(0));
    let counter = taken.clone();
    let requests = stream::iter(0..REQUESTS as u64).map(move |id| {
        counter.fetch_add(1, Ordering::Relaxed);
        request(id, Bytes::new(), 0)
    });
    let endpoint = cluster.node(1).endpoint();
    let replies = endpoint.propose(ProposeOpen::default(), requests.boxed()).await.unwrap();
    let mut before = usize::MAX;
    while before != taken.load(Ordering::Relaxed) || before == 0 {
        before = taken.load(Ordering::Relaxed);
        for _ in 0..1_000 {
            tokio::task::yield_now().await;
        }
    }
    assert!(before < REQUESTS / 10, "the node accepted {before} requests although nobody reads the replies");
    // As soon as the sender reads the replies, it gets all of them.
    assert_eq!(replies.count().await, REQUESTS);
    cluster.kill_all().await;
}
