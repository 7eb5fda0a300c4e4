//! A failed node tells its callers that it has failed. But it tells them nothing about the contents or the paths of its files.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::{FutureExt, StreamExt, stream};
use lovebird::status::Stopped;
use lovebird_core::format::codec::{Bincode, Codec};
use lovebird_core::format::query_batch::push_query;
use lovebird_core::format::record::{Number, push_record};
use lovebird_core::ports::transport::*;
use lovebird_storage::disk::Fault;

use lovebird_tests::in_memory::{Cluster, HookedSum, ServiceCall, Sum, quick, stop_reason, stopping};

fn one_command(command: u64) -> ProposeRequest {
    let mut batch = BytesMut::new();
    push_record(&mut batch, Number::NONE, &Bincode::encode(&command).unwrap());
    let (kind, batch) = (ProposalKind::Commands, batch.freeze());
    ProposeRequest { id: 1, is_divisible: false, kind, timeout_ms: 1000, codec: 1, count: 1, batch }
}

fn one_query() -> QueryRequest {
    let mut batch = BytesMut::new();
    push_query(&mut batch, &Bytes::new());
    let part = QueryPart { confirm: None, at_least: 0, timeout_ms: 1000, count: 1 };
    QueryRequest { id: 1, parts: vec![part], batch: batch.freeze() }
}

/// The first reply of a stream, or the error, as text.
async fn first<T: std::fmt::Debug>(replies: TransportResult<Replies<T>>) -> String {
    match replies {
        Ok(mut replies) => format!("{:?}", replies.next().await),
        Err(error) => error.to_string(),
    }
}

/// Sends one request of each kind that clients and operators can send. Returns all answers as text.
async fn answers(node: Arc<dyn Endpoint>) -> Vec<String> {
    let requests = stream::iter([one_command(1)]).chain(stream::pending()).boxed();
    let queries = stream::iter([one_query()]).chain(stream::pending()).boxed();
    let subscription = SubscribeRequest {
        with_outputs: false,
        events: None,
        cluster: Default::default(),
        group: 0,
        from: 0,
        if_purged: IfPurged::SendState,
        incarnation: 0,
    };
    let change = ChangeRequest {
        group: 0,
        change: Change::Remove { node: 1 },
        expected: None,
        forwarded: false,
        incarnation: 0,
    };
    let hand_over = HandOverRequest { group: 0, to: None, forwarded: false, incarnation: 0 };
    let asked = [
        async { first(node.propose(ProposeOpen::default(), requests).await).await }.boxed(),
        async { first(node.query(QueryOpen::default(), queries).await).await }.boxed(),
        async { first(node.subscribe(subscription).await).await }.boxed(),
        async { first(node.change(change).await).await }.boxed(),
        async { first(node.export(0).await).await }.boxed(),
        async { format!("{:?}", node.hand_over(hand_over).await) }.boxed(),
        async { format!("{:?}", node.take_snapshot(0).await) }.boxed(),
    ];
    let mut received = Vec::new();
    for answer in asked {
        received.push(tokio::time::timeout(Duration::from_secs(10), answer).await.expect("an answer"));
    }
    received
}

#[tokio::test(start_paused = true)]
async fn only_the_operator_sees_the_message_of_a_panic_in_the_state_machine() {
    let make = HookedSum::factory(|_, call| assert_ne!(call, ServiceCall::Apply(13), "the account of Alice"));
    let mut cluster = Cluster::start_with(1, stopping(quick()), make).await;
    // The stranger does not retry, so the leader must be ready for commands.
    cluster.client().propose(1).await.unwrap();
    let stranger = cluster.network.transport("stranger").endpoint(&cluster.address(1));
    let requests = stream::iter([one_command(13)]).chain(stream::pending()).boxed();
    let mut received = vec![first(stranger.propose(ProposeOpen::default(), requests).await).await];
    let reason = stop_reason(cluster.node(1)).await;
    assert!(matches!(&reason, Stopped::StateMachine { panic, .. } if panic.contains("Alice")), "{reason}");
    received.extend(answers(stranger).await);
    for text in &received {
        assert!(!text.contains("Alice"), "a stranger can read: {text}");
    }
    assert!(
        received[2].contains("its state machine panicked"),
        "callers must learn the kind of failure: {}",
        received[2]
    );
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
async fn only_the_operator_sees_the_details_of_a_disk_failure() {
    let mut cluster = Cluster::start_with(1, quick(), Sum::for_node).await;
    cluster.leader_among(&[1]).await;
    cluster.client_at("client", &[1]).propose(1).await.unwrap();
    let stranger = cluster.network.transport("stranger").endpoint(&cluster.address(1));
    cluster.disk(1).fail_within(Path::new("log"), Fault::Write, 1, ErrorKind::Other);
    let requests = stream::iter([one_command(1)]).chain(stream::pending()).boxed();
    let mut received = vec![first(stranger.propose(ProposeOpen::default(), requests).await).await];
    let Stopped::Storage(text) = stop_reason(cluster.node(1)).await else { panic!("another reason") };
    assert!(text.contains(".segment"), "{text}");
    received.extend(answers(stranger).await);
    for text in &received {
        assert!(!text.contains("segment") && !text.contains("told to fail"), "a stranger can read: {text}");
    }
    cluster.kill_all().await;
}
