//! Tests of the node's side of a query stream. The tests act as the client. There is only one node, so the tests themselves provide the
//! read index.

use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;

use super::*;
use crate::format::codec::{Bincode, Codec};
use crate::format::entry::{Entry, EntryKind};
use crate::format::identity::{ClusterId, Identity, RaftId};
use crate::format::query_batch::push_query;
use crate::format::reply::{Reply, replies};
use crate::monitoring::troubles::Troubles;
use crate::ports::budget::BUSY;
use crate::ports::budget::Budget;
use crate::ports::transport::QueryPart;
use crate::replica::{CommittedEntry, SnapshotPolicy};
use crate::service::context::Context;
use crate::service::state_machine::StateMachine;
use crate::service::{Model, Service};

/// A service that answers each number with twice this number.
struct Twice;

impl StateMachine for Twice {
    type Command = ();
    type Reply = ();
    type Query = u64;
    type Answer = u64;
    type Snapshot = ();

    fn apply(&mut self, _: &Context, (): ()) {}

    fn query(&self, _: &Context, number: u64) -> u64 {
        2 * number
    }

    fn snapshot(&self, _version: u32) {}

    fn restore(&mut self, _version: u32, (): ()) {}
}

fn server() -> QueryServer {
    let initial_members = [1].into();
    let identity = Identity {
        cluster: ClusterId::of("test", &initial_members),
        cluster_name: "test".to_owned(),
        initial_members,
        id: RaftId::new(1, 1),
        model: Model::StateMachine,
        starts: 1,
    };
    let policy = SnapshotPolicy {
        delays_snapshots: false,
        waits_for_members: false,
        records: u64::MAX,
        bytes: u64::MAX,
        keep_bytes: u64::MAX,
        catch_up_bytes: u64::MAX,
    };
    let stop: Arc<Stop> = Arc::default();
    let replica = Replica::new(
        &identity,
        0,
        Twice.erase().0,
        policy,
        None,
        stop.clone(),
        crate::replica::Surroundings::of_first_group(&identity),
    );
    QueryServer::new(Arc::new(replica), Arc::default(), Arc::default(), stop, Arc::new(Troubles::default))
}

/// A client with one stream to a node.
struct Client {
    requests: mpsc::UnboundedSender<QueryRequest>,
    replies: Replies<QueryReply>,
}

impl Client {
    fn of(server: &QueryServer) -> Client {
        Client::with(server, Budget::new(usize::MAX).account())
    }

    fn with(server: &QueryServer, account: Account) -> Client {
        let (requests, outgoing) = crate::ports::transport::request_stream::outgoing();
        Client { requests, replies: server.clone().serve(account, outgoing) }
    }

    /// Sends one message whose queries are the numbers 0, 1, 2 and so on. `parts` says how the queries are split into parts.
    fn ask(&self, id: u64, parts: &[(Option<Confirm>, u64, u64, u32)]) {
        let part =
            |&(confirm, at_least, timeout_ms, count)| QueryPart { confirm, at_least, timeout_ms, count };
        let parts: Vec<QueryPart> = parts.iter().map(part).collect();
        let mut batch = BytesMut::new();
        for number in 0..parts.iter().map(|part| u64::from(part.count)).sum() {
            push_query(&mut batch, &Bincode::encode(&number).unwrap());
        }
        self.requests.send(QueryRequest { id, parts, batch: batch.freeze() }).unwrap();
    }

    async fn next(&mut self) -> QueryReply {
        let waiting = tokio::time::timeout(Duration::from_secs(30), self.replies.next());
        waiting.await.expect("the node replies").expect("the stream goes on").unwrap()
    }

    /// Checks that no reply arrives for a moment.
    async fn expect_silence(&mut self) {
        let waiting = tokio::time::timeout(Duration::from_millis(50), self.replies.next());
        assert!(waiting.await.is_err(), "an answer came too early");
    }
}

fn is_answered(answers: &Answers, first: u32, count: u32) {
    assert_eq!((answers.first, answers.count), (first, count));
    let QueryOutcome::Answered { answers, .. } = &answers.outcome else { panic!("{answers:?}") };
    let numbers: Vec<u64> = replies(answers.clone())
        .map(|reply| match reply {
            Reply::Reply(bytes) => Bincode::decode(&bytes).unwrap(),
            Reply::Undecodable(reason) => panic!("{reason}"),
        })
        .collect();
    let expected: Vec<u64> = (first..first + count).map(|number| 2 * u64::from(number)).collect();
    assert_eq!(numbers, expected);
}

const MINUTE: u64 = 60_000;

#[tokio::test]
async fn a_waiting_query_delays_no_other_query_and_gets_heartbeats() {
    let mut client = Client::of(&server());
    // The replica never applies the log index that the second part waits for. The third part waits for a read index, which this test never
    // provides.
    client.ask(
        7,
        &[(None, 0, MINUTE, 2), (None, 5, 700, 3), (Some(Confirm::Quorum), 0, 900, 1), (None, 0, MINUTE, 1)],
    );
    let reply = client.next().await;
    assert_eq!((reply.id, reply.answers.len()), (7, 2));
    is_answered(&reply.answers[0], 0, 2);
    is_answered(&reply.answers[1], 6, 1);
    let heartbeat = client.next().await;
    assert_eq!(heartbeat, QueryReply { id: 7, answers: Vec::new() });
    for (first, count, text) in [
        (2, 3, "timed out before this replica had applied log index 5"),
        (5, 1, "timed out before a majority of the members answered"),
    ] {
        let outcome = QueryOutcome::Failed { reason: text.to_owned(), applied: 0, retry: false };
        assert_eq!(client.next().await.answers, [Answers { first, count, outcome }]);
    }
    // Every query of the message now has a result. So the node sends no more heartbeats for this message, and serves the next one.
    client.ask(8, &[(None, 0, MINUTE, 1)]);
    is_answered(&client.next().await.answers[0], 0, 1);
    assert!(tokio::time::timeout(2 * HEARTBEAT_INTERVAL, client.replies.next()).await.is_err());
}

#[tokio::test]
async fn message_is_answered_by_a_round_that_began_after_it_had_come() {
    let server = server();
    let (rounds, end_round) = (Arc::new(AtomicU64::new(0)), Arc::new(Semaphore::new(0)));
    let (began, ends) = (rounds.clone(), end_round.clone());
    let serving = tokio::spawn(server.reads.clone().run(
        Default::default(),
        Arc::default(),
        Duration::from_secs(60),
        move || {
            let (began, ends) = (began.clone(), ends.clone());
            async move {
                let round = began.fetch_add(1, Ordering::SeqCst);
                ends.acquire().await.unwrap().forget();
                Ok(round)
            }
        },
    ));
    let blank = |number| {
        let mut entry = Entry::new(EntryKind::Blank, Bytes::new());
        (entry.header.term, entry.header.raft_index) = (1, number);
        CommittedEntry { entry, is_awaited: false }
    };
    server.replica.apply(vec![blank(0)], drop).await.unwrap();
    let mut client = Client::of(&server);
    client.ask(1, &[(Some(Confirm::Quorum), 0, MINUTE, 3)]);
    client.expect_silence().await;
    assert_eq!(rounds.load(Ordering::SeqCst), 1);
    // The first round is still running. This round may have begun before a write that the second message must see.
    client.ask(2, &[(Some(Confirm::Quorum), 0, MINUTE, 3)]);
    client.expect_silence().await;
    end_round.add_permits(1);
    let reply = client.next().await;
    assert_eq!(reply.id, 1);
    is_answered(&reply.answers[0], 0, 3);
    client.expect_silence().await;
    // The second message must wait until the replica has applied the entry at the read index of the second round.
    end_round.add_permits(1);
    client.expect_silence().await;
    server.replica.apply(vec![blank(1)], drop).await.unwrap();
    let reply = client.next().await;
    assert_eq!((reply.id, rounds.load(Ordering::SeqCst)), (2, 2));
    is_answered(&reply.answers[0], 0, 3);
    serving.abort();
}

#[tokio::test]
async fn many_queries_take_several_jobs_and_are_answered_in_order() {
    let mut client = Client::of(&server());
    client.ask(1, &[(None, 0, MINUTE, 2_000), (None, 0, MINUTE, 3_000)]);
    let (mut next, mut jobs) = (0, 0);
    while next < 5_000 {
        let reply = client.next().await;
        let [answers] = &reply.answers[..] else { panic!("consecutive queries are answered together") };
        assert!(answers.count <= JOB_LIMITS.queries);
        is_answered(answers, next, answers.count);
        (next, jobs) = (next + answers.count, jobs + 1);
    }
    assert!(jobs >= 5);
}

#[tokio::test]
async fn message_that_does_not_hold_its_queries_ends_its_stream() {
    let mut client = Client::of(&server());
    let part = QueryPart { confirm: None, at_least: 0, timeout_ms: 1, count: 2 };
    let batch = Bytes::from_static(&[1, 0, 0, 0, 9]);
    client.requests.send(QueryRequest { id: 1, parts: vec![part], batch }).unwrap();
    let error = client.replies.next().await.unwrap().unwrap_err();
    assert!(matches!(error, TransportError::Malformed(_)), "{error}");
    assert!(client.replies.next().await.is_none());
}

#[tokio::test]
async fn node_that_stops_tells_waiting_clients() {
    let server = server();
    let mut client = Client::of(&server);
    client.ask(1, &[(None, 9, MINUTE, 1)]);
    client.expect_silence().await;
    server.stop.set(crate::error::Stopped::Shutdown);
    let error = client.replies.next().await.unwrap().unwrap_err();
    assert_eq!(error, TransportError::refusal("the node was shut down"));
    assert!(client.replies.next().await.is_none());
}

#[tokio::test]
async fn queries_beyond_the_memory_limit_are_refused_until_earlier_ones_are_done() {
    let budget = Budget::new(0);
    let mut client = Client::with(&server(), budget.account());
    // About 40 KiB.
    client.ask(1, &[(None, 9, 100, 6_000)]);
    client.ask(2, &[(Some(Confirm::Quorum), 0, MINUTE, 5_000), (None, 0, MINUTE, 1_000)]);
    let outcome = QueryOutcome::Failed { reason: BUSY.to_owned(), applied: 0, retry: true };
    let refused = QueryReply { id: 2, answers: vec![Answers { first: 0, count: 6_000, outcome }] };
    assert_eq!(client.next().await, refused);
    assert_eq!(client.next().await.id, 1, "the first message is held until its deadline");
    // A reply counts until the client asks for the next one.
    client.expect_silence().await;
    while budget.held() > 0 {
        tokio::task::yield_now().await;
    }
    client.ask(3, &[(None, 0, MINUTE, 1)]);
    is_answered(&client.next().await.answers[0], 0, 1);
    drop(client);
    while budget.held() > 0 {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn unread_failures_count_as_memory() {
    let budget = Budget::new(usize::MAX);
    let mut client = Client::with(&server(), budget.account());
    client.ask(1, &[(None, 9, 0, 1); 1_000]);
    assert_eq!(client.next().await.answers.len(), 1_000);
    // The node has released the request by the time that the test's one thread is idle.
    tokio::time::sleep(Duration::from_millis(1)).await;
    assert!(budget.held() >= 1_000 * ITEM_BYTES, "{} bytes", budget.held());
    client.expect_silence().await;
    assert_eq!(budget.held(), 0);
}

#[tokio::test]
async fn memory_for_unread_answers_is_limited() {
    let budget = Budget::new(1 << 20);
    let account = budget.account();
    let _other = account.hold(100 << 10);
    let mut client = Client::with(&server(), account);
    // Each message needs several replies.
    for id in 0..4 {
        client.ask(id, &[(None, 0, MINUTE, 3_000)]);
    }
    runtime::sleep(Duration::from_millis(100)).await;
    assert!(budget.held() <= (1 << 20) / 4, "{} bytes are held", budget.held());
    let (mut answered, mut busy) = (0, 0);
    while answered + busy < 12_000 {
        for answers in client.next().await.answers {
            match answers.outcome {
                QueryOutcome::Answered { .. } => answered += answers.count,
                QueryOutcome::Failed { retry, .. } => {
                    assert!(retry, "the client may ask again");
                    busy += answers.count;
                }
                QueryOutcome::Panicked { index } => panic!("a query panicked at {index}"),
            }
        }
    }
    assert!(answered > 0 && busy > 0, "{answered} queries were answered, {busy} were refused");
}
