//! A stranger sends requests that are far larger than those of a real client. Meanwhile, the node must still serve an honest client.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt, stream};
use lovebird::limits::Limits;
use lovebird::settings::Config;
use lovebird::{Client, Read};
use lovebird_core::format::record::{Number, push_record};
use lovebird_core::ports::transport::*;
use tokio::time::Instant;

use lovebird_tests::in_memory::{Cluster, Sum, quick, steady};

/// Limit for the time that an honest client waits while a stranger sends huge requests.
const SOON: Duration = Duration::from_secs(5);

async fn honest(client: &Client<Sum>) {
    let started_at = Instant::now();
    client.propose(1).await.unwrap();
    client.query((), Read::Linearizable).await.unwrap();
    assert!(started_at.elapsed() < SOON, "an honest client had to wait for {:?}", started_at.elapsed());
}

/// Opens a stream and sends these requests. The stream stays open.
async fn ask(node: &Arc<dyn Endpoint>, requests: Vec<QueryRequest>) -> Replies<QueryReply> {
    let requests = stream::iter(requests).chain(stream::pending()).boxed();
    node.query(QueryOpen::default(), requests).await.unwrap()
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_million_tiny_commands_in_one_request_block_nobody() {
    let mut cluster = Cluster::start_with(3, steady(), Sum::for_node).await;
    let leader = cluster.leader().await;
    let client = cluster.client_at("client", &[leader]);
    honest(&client).await;
    let mut record = BytesMut::new();
    push_record(&mut record, Number::NONE, &[255]);
    let batch: Bytes = record.repeat(1_500_000).into();
    let (kind, count) = (ProposalKind::Commands, 1_500_000);
    let request =
        ProposeRequest { id: 1, is_divisible: false, kind, timeout_ms: 60_000, codec: 1, count, batch };
    let requests = stream::iter(vec![request; 3]).chain(stream::pending()).boxed();
    let stranger = cluster.network.transport("stranger").endpoint(&cluster.address(leader));
    let mut replies = stranger.propose(ProposeOpen::default(), requests).await.unwrap();
    let refused = tokio::spawn(async move {
        for _ in 0..3 {
            let reply = replies.next().await.unwrap().unwrap();
            assert!(
                matches!(reply.outcome, Outcome::NotCommitted(Refusal { retry: false, .. })),
                "{:?}",
                reply.id
            );
        }
    });
    for _ in 0..20 {
        honest(&client).await;
    }
    refused.await.unwrap();
    assert_eq!(cluster.node(leader).status().leader, Some(leader), "the node must still be the leader");
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_million_parts_in_one_message_of_queries_block_nobody() {
    let mut cluster = Cluster::start_with(1, quick(), Sum::for_node).await;
    let client = cluster.client_at("client", &[1]);
    // A new cluster of one node takes a moment to form.
    client.propose(1).await.unwrap();
    let part = QueryPart { confirm: None, at_least: 0, timeout_ms: 60_000, count: 1 };
    let request = QueryRequest { id: 1, parts: vec![part; 1_000_000], batch: vec![0; 4_000_000].into() };
    let stranger = cluster.network.transport("stranger").endpoint(&cluster.address(1));
    let mut replies = ask(&stranger, vec![request]).await;
    for _ in 0..20 {
        honest(&client).await;
    }
    let refused = replies.next().await.unwrap().unwrap_err();
    assert!(matches!(refused, TransportError::Malformed(_)), "{refused}");
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
async fn queries_that_wait_for_ever_leave_room_for_other_clients() {
    let limits = Limits::default().with_held_bytes(64 << 20);
    let mut cluster = Cluster::start_with(1, Config { limits, ..quick() }, Sum::for_node).await;
    let client = cluster.client_at("client", &[1]);
    // A new cluster of one node takes a moment to form.
    client.propose(1).await.unwrap();
    let never = QueryPart { confirm: None, at_least: 1 << 62, timeout_ms: u64::MAX, count: 1 };
    let mut batch = BytesMut::new();
    lovebird_core::format::query_batch::push_query(&mut batch, &vec![0; 4 << 20]);
    let request = QueryRequest { id: 0, parts: vec![never], batch: batch.freeze() };
    let stranger = cluster.network.transport("stranger").endpoint(&cluster.address(1));
    let mut streams = Vec::new();
    for _ in 0..25 {
        let requests = (0..4).map(|id| QueryRequest { id, ..request.clone() });
        streams.push(ask(&stranger, requests.collect()).await);
    }
    let mut refused = 0;
    for replies in &mut streams {
        // The node keeps some of the requests and refuses the others. The stranger gets a refusal for each refused request, and heartbeats
        // for each kept request.
        let mut received = BTreeSet::new();
        while received.len() < 4 {
            let reply = replies.next().await.unwrap().unwrap();
            received.insert(reply.id);
            refused += reply.answers.len();
        }
    }
    assert!(refused >= 84, "the node holds {} MB of 400 MB of waiting queries", 400 - 4 * refused);
    honest(&client).await;
    drop(streams);
    cluster.kill_all().await;
}
