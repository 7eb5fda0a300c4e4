//! Tests a client's queries: batching, waiting, retries and refusals. In most tests, the test plays the nodes: it receives the queries and
//! answers them.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::BytesMut;
use futures_util::future::{join_all, join3};
use futures_util::stream::BoxStream;
use futures_util::{FutureExt, StreamExt};
use lovebird::clients::{Cause, ClientOptions};
use lovebird::{Answered, Client, QueryError, Read};
use lovebird_core::format::codec::{Bincode, Codec};
use lovebird_core::format::query_batch::take_query;
use lovebird_core::format::reply::push_reply;
use lovebird_core::ports::transport::*;
use lovebird_tests::fake_node::{FakeHandler, FakeNode, stream_channel};
use lovebird_tests::in_memory::{Cluster, Sizes, Sum, quick};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

/// One stream of queries, as a node sees it.
struct Stream {
    /// Address of the node.
    node: String,
    requests: BoxStream<'static, QueryRequest>,
    replies: UnboundedSender<TransportResult<QueryReply>>,
}

impl Stream {
    /// Returns the next message and its decoded queries.
    async fn next(&mut self) -> (QueryRequest, Vec<String>) {
        let waiting = tokio::time::timeout(Duration::from_secs(30), self.requests.next());
        let request = waiting.await.expect("the client asks").expect("the client keeps its stream");
        let mut batch = request.batch.clone();
        let queries: Vec<String> = std::iter::from_fn(|| take_query(&mut batch))
            .map(|query| Bincode::decode(&query).unwrap())
            .collect();
        assert_eq!(queries.len(), request.parts.iter().map(|part| part.count as usize).sum::<usize>());
        (request, queries)
    }

    fn answer(&self, id: u64, first: u32, index: u64, queries: &[String]) {
        let mut answers = BytesMut::new();
        for query in queries {
            push_reply(&mut answers, Ok(&Bincode::encode(&(0_u64, query)).unwrap()));
        }
        let outcome = QueryOutcome::Answered { index, answers: answers.freeze() };
        self.reply(id, vec![Answers { first, count: queries.len() as u32, outcome }]);
    }

    fn fail(&self, id: u64, first: u32, count: u32, retry: bool) {
        let outcome = QueryOutcome::Failed { reason: "the test says so".to_owned(), applied: 3, retry };
        self.reply(id, vec![Answers { first, count, outcome }]);
    }

    fn reply(&self, id: u64, answers: Vec<Answers>) {
        self.replies.send(Ok(QueryReply { id, answers })).unwrap();
    }
}

/// All nodes. Each node passes every new stream of queries to the test.
struct Nodes(UnboundedSender<Stream>);

/// One node: its address and the channel to the test.
struct Node(String, UnboundedSender<Stream>);

impl Transport for Nodes {
    fn endpoint(&self, address: &str) -> Arc<dyn Endpoint> {
        Arc::new(FakeNode(Node(address.to_owned(), self.0.clone())))
    }
}

#[async_trait]
impl FakeHandler for Node {
    async fn query(
        &self,
        requests: BoxStream<'static, QueryRequest>,
    ) -> TransportResult<Replies<QueryReply>> {
        let (replies, outgoing) = stream_channel();
        self.1.send(Stream { node: self.0.clone(), requests, replies }).unwrap();
        Ok(outgoing)
    }
}

fn client(nodes: &[&str]) -> (Client<Sizes>, UnboundedReceiver<Stream>) {
    let (streams, at_test) = unbounded_channel();
    let options = ClientOptions::default().with_timeout(Duration::from_secs(30));
    (Client::over_with(&Nodes(streams), nodes.iter().map(|node| (*node).to_owned()), options), at_test)
}

type QueryTask = tokio::task::JoinHandle<Result<Answered<(u64, String)>, QueryError>>;

fn ask(client: &Client<Sizes>, query: &str, read: Read) -> QueryTask {
    let (client, query) = (client.clone(), query.to_owned());
    tokio::spawn(async move { client.query(query, read).await })
}

async fn answered(asked: QueryTask) -> (u64, String) {
    let Answered { index, answer: (_, answer) } = asked.await.unwrap().unwrap();
    (index, answer)
}

#[tokio::test(start_paused = true)]
async fn queries_sent_together_share_a_message_and_are_grouped_by_freshness() {
    let (client, mut streams) = client(&["a"]);
    let with_long_timeout = client.with_timeout(Duration::from_secs(300));
    let reads = [Read::AtLeast(7), Read::Stale, Read::Linearizable, Read::AtLeast(7), Read::Linearizable];
    let asked: Vec<QueryTask> =
        reads.iter().enumerate().map(|(i, read)| ask(&client, &i.to_string(), *read)).collect();
    let late = ask(&with_long_timeout, "late", Read::Linearizable);
    let mut stream = streams.recv().await.unwrap();
    let (request, queries) = stream.next().await;
    assert_eq!(queries, ["2", "4", "late", "1", "0", "3"]);
    let parts: Vec<_> = request.parts.iter().map(|part| (part.confirm, part.at_least, part.count)).collect();
    let (quorum, any) = (Some(Confirm::Quorum), None);
    assert_eq!(parts, [(quorum, 0, 2), (quorum, 0, 1), (any, 0, 1), (any, 7, 2)]);
    assert!(request.parts[0].timeout_ms <= 30_000 && request.parts[1].timeout_ms > 30_000);
    // The node answers waiting queries last. So a waiting query delays neither the other queries in its message nor the next message.
    stream.answer(request.id, 3, 5, &queries[3..4]);
    stream.answer(request.id, 0, 6, &queries[..3]);
    stream.reply(request.id, Vec::new());
    assert_eq!(answered(late).await, (6, "late".to_owned()));
    let next = ask(&client, "next", Read::Stale);
    let (other, next_queries) = stream.next().await;
    stream.answer(other.id, 0, 6, &next_queries);
    assert_eq!(answered(next).await, (6, "next".to_owned()));
    stream.answer(request.id, 4, 7, &queries[4..]);
    for (i, (asked, index)) in asked.into_iter().zip([7, 5, 6, 7, 6]).enumerate() {
        assert_eq!(answered(asked).await, (index, i.to_string()));
    }
}

#[tokio::test(start_paused = true)]
async fn queries_on_a_broken_stream_are_sent_again_to_the_next_node() {
    let (client, mut streams) = client(&["a", "b"]);
    let asked = [ask(&client, "x", Read::Linearizable), ask(&client, "y", Read::Stale)];
    let mut stream = streams.recv().await.unwrap();
    assert_eq!(stream.node, "a");
    let (request, queries) = stream.next().await;
    assert_eq!(queries, ["x", "y"]);
    stream.answer(request.id, 1, 4, &queries[1..]);
    tokio::task::yield_now().await;
    drop(stream);
    let mut stream = streams.recv().await.unwrap();
    assert_eq!(stream.node, "b");
    let (request, queries) = stream.next().await;
    assert_eq!(queries, ["x"], "answered queries must not be sent again");
    stream.answer(request.id, 0, 5, &queries);
    let [x, y] = asked;
    assert_eq!(answered(x).await.0, 5);
    assert_eq!(answered(y).await.0, 4);
}

/// A connection may look alive although it loses messages. So a node sends empty replies as a sign of life while it works on queries.
#[tokio::test(start_paused = true)]
async fn client_leaves_a_silent_node_but_not_one_that_sends_heartbeats() {
    let (client, mut streams) = client(&["a", "b"]);
    let silent = ask(&client, "silent", Read::Linearizable);
    let mut stream = streams.recv().await.unwrap();
    stream.next().await;
    let mut other = streams.recv().await.unwrap();
    assert_eq!(other.node, "b");
    let (request, queries) = other.next().await;
    for _ in 0..6 {
        other.reply(request.id, Vec::new());
        let more = tokio::time::timeout(Duration::from_millis(500), streams.recv()).await;
        assert!(more.is_err(), "the client left a node that sends heartbeats");
    }
    other.answer(request.id, 0, 9, &queries);
    assert_eq!(answered(silent).await.0, 9);
}

#[tokio::test(start_paused = true)]
async fn only_the_query_that_a_node_cannot_answer_is_sent_to_another_node() {
    let (client, mut streams) = client(&["a", "b"]);
    let (waits, fails) = (ask(&client, "waits", Read::AtLeast(9)), ask(&client, "fails", Read::Linearizable));
    let mut stream = streams.recv().await.unwrap();
    let (request, queries) = stream.next().await;
    assert_eq!(queries, ["fails", "waits"]);
    stream.fail(request.id, 0, 1, false);
    let mut other = streams.recv().await.unwrap();
    assert_eq!(other.node, "b");
    let (again, queries_again) = other.next().await;
    assert_eq!(queries_again, ["fails"]);
    other.answer(again.id, 0, 5, &queries_again);
    assert_eq!(answered(fails).await.0, 5);
    stream.answer(request.id, 1, 9, &queries[1..]);
    assert_eq!(answered(waits).await.0, 9);
}

#[tokio::test(start_paused = true)]
async fn query_fails_at_once_if_the_only_node_cannot_answer() {
    let (client, mut streams) = client(&["a"]);
    let fails = ask(&client, "fails", Read::Linearizable);
    let mut stream = streams.recv().await.unwrap();
    let (request, _) = stream.next().await;
    stream.fail(request.id, 0, 1, false);
    let error = fails.await.unwrap().unwrap_err();
    assert_eq!(
        error,
        QueryError::Unavailable {
            reason: "the test says so".to_owned(),
            cause: Cause::Temporary,
            applied: Some(3)
        }
    );
}

#[tokio::test(start_paused = true)]
async fn query_is_sent_again_if_the_only_node_is_busy() {
    let (client, mut streams) = client(&["a"]);
    let asked = ask(&client, "asked", Read::Linearizable);
    let mut stream = streams.recv().await.unwrap();
    let (request, _) = stream.next().await;
    stream.fail(request.id, 0, 1, true);
    let mut stream = streams.recv().await.unwrap();
    let (request, queries) = stream.next().await;
    assert_eq!(queries, ["asked"]);
    stream.answer(request.id, 0, 5, &queries);
    assert_eq!(answered(asked).await.0, 5);
}

/// Sends more slow messages than the client's limit for messages in flight. The slow messages must not block a quick message.
#[tokio::test(start_paused = true)]
async fn slow_messages_do_not_block_later_ones() {
    let (client, mut streams) = client(&["a"]);
    let first = ask(&client, "slow", Read::AtLeast(9));
    let mut stream = streams.recv().await.unwrap();
    let mut slow = vec![(stream.next().await, first)];
    for _ in 0..20 {
        let asked = ask(&client, "slow", Read::AtLeast(9));
        slow.push((stream.next().await, asked));
    }
    let quick = ask(&client, "quick", Read::Stale);
    let (request, queries) = stream.next().await;
    stream.answer(request.id, 0, 1, &queries);
    assert_eq!(answered(quick).await.0, 1);
    for ((request, queries), asked) in slow {
        stream.answer(request.id, 0, 9, &queries);
        assert_eq!(answered(asked).await.0, 9);
    }
}

#[tokio::test(start_paused = true)]
async fn a_query_is_refused_at_once_if_too_many_bytes_are_waiting() {
    let (client, _streams) = client(&["a"]);
    let large = "x".repeat(1 << 20);
    let mut waiting: Vec<_> = (0..63).map(|_| Box::pin(client.query(large.clone(), Read::Stale))).collect();
    assert!(waiting.iter_mut().all(|query| query.now_or_never().is_none()));
    let refused = client.query(large.clone(), Read::Stale).now_or_never().unwrap().unwrap_err();
    let QueryError::Unavailable { reason, applied: None, .. } = refused else { panic!("{refused:?}") };
    assert_eq!(reason, "this client has more queries waiting than it accepts; try again later");
    let error = client.query("x".repeat(17 << 20), Read::Stale).await.unwrap_err();
    assert!(matches!(error, QueryError::Codec { .. }), "{error}");
}

#[tokio::test(start_paused = true)]
async fn query_times_out_in_time_if_nobody_answers() {
    let (client, mut streams) = client(&["a"]);
    let with_short_timeout = client.with_timeout(Duration::from_millis(100));
    let asked = ask(&with_short_timeout, "x", Read::Stale);
    let mut stream = streams.recv().await.unwrap();
    stream.next().await;
    let outcome = tokio::time::timeout(Duration::from_secs(10), asked)
        .await
        .expect("the caller must learn of its timeout")
        .unwrap();
    let reason = "the node does not answer".to_owned();
    assert_eq!(
        outcome.unwrap_err(),
        QueryError::Unavailable { reason, cause: Cause::Temporary, applied: None }
    );
}

#[tokio::test(start_paused = true)]
async fn read_that_waits_for_its_record_does_not_delay_other_queries() {
    let mut cluster = Cluster::start_with(3, quick(), Sum::for_node).await;
    let leader = cluster.leader().await;
    let client = cluster.node(cluster.others(leader)[0]).client();
    let with_long_timeout = client.with_timeout(Duration::from_secs(30));
    let waits = with_long_timeout.query((), Read::AtLeast(1));
    let others = async {
        let stale = join_all((0..100).map(|_| with_long_timeout.query((), Read::Stale))).await;
        assert!(stale.into_iter().all(|answered| answered.unwrap().index == 0));
        with_long_timeout.query((), Read::Linearizable).await.unwrap();
        with_long_timeout.propose(1).await.unwrap();
    };
    let (waited, (), at_once) = join3(waits, others, with_long_timeout.query((), Read::Stale)).await;
    assert_eq!((waited.unwrap().answer, at_once.unwrap().answer), (1, 0));
    cluster.kill_all().await;
}
