//! Tests how a client numbers its commands, and how it retries them. The test plays the node: it receives the client's messages and answers
//! them.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use futures_util::stream::BoxStream;
use futures_util::{FutureExt, StreamExt};
use lovebird::clients::{Attempt, ClientOptions, Key};
use lovebird::{Client, ProposeError};
use lovebird_core::format::codec::{Bincode, Codec};
use lovebird_core::format::record::{Record, records};
use lovebird_core::format::reply::push_reply;
use lovebird_core::ports::transport::*;
use lovebird_core::session::Opened;
use lovebird_tests::fake_node::{FakeHandler, FakeNode, stream_channel};
use lovebird_tests::in_memory::Sum;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

/// One stream of commands, as the node sees it.
struct Stream {
    requests: BoxStream<'static, ProposeRequest>,
    replies: UnboundedSender<TransportResult<ProposeReply>>,
}

impl Stream {
    /// Returns the id and the records of the next message with commands. If the client asks for a session, this function opens a session
    /// and waits for the next message.
    async fn next(&mut self) -> (u64, Vec<Record>) {
        loop {
            let waiting = tokio::time::timeout(Duration::from_secs(30), self.requests.next());
            let request = waiting.await.expect("the client sends").expect("the client keeps its stream");
            if request.kind == ProposalKind::Openings {
                self.answer(request.id, committed(1, &Opened::Session(1)));
                continue;
            }
            return (request.id, records(request.batch).map(Result::unwrap).collect());
        }
    }

    fn answer(&self, id: u64, outcome: Outcome) {
        self.replies.send(Ok(ProposeReply { id, outcome })).unwrap();
    }
}

fn committed(first_index: u64, reply: &impl serde::Serialize) -> Outcome {
    let mut replies = BytesMut::new();
    push_reply(&mut replies, Ok(&Bincode::encode(reply).unwrap()));
    Outcome::Committed { first_index, replies: replies.freeze() }
}

fn refused(retry: bool) -> Outcome {
    Outcome::NotCommitted(Refusal::new("the test says so", retry))
}

/// Returns the sequence number and the command of each record. All records must belong to session 1.
fn numbers(records: &[Record]) -> Vec<(u64, u64)> {
    let number = |record: &Record| {
        assert_eq!(record.number.session, 1);
        (record.number.sequence, Bincode::decode::<u64>(&record.payload).unwrap())
    };
    records.iter().map(number).collect()
}

/// A node that passes every new stream to the test.
struct Node(UnboundedSender<Stream>);

impl Transport for Node {
    fn endpoint(&self, _: &str) -> Arc<dyn Endpoint> {
        Arc::new(FakeNode(Node(self.0.clone())))
    }
}

#[async_trait]
impl FakeHandler for Node {
    async fn propose(
        &self,
        requests: BoxStream<'static, ProposeRequest>,
    ) -> TransportResult<Replies<ProposeReply>> {
        let (replies, outgoing) = stream_channel();
        self.0.send(Stream { requests, replies }).unwrap();
        Ok(outgoing)
    }
}

fn client() -> (Client<Sum>, UnboundedReceiver<Stream>) {
    let (streams, at_test) = unbounded_channel();
    let options = ClientOptions::default().with_timeout(Duration::from_secs(30));
    (Client::over_with(&Node(streams), ["the node".to_owned()], options), at_test)
}

/// Puts a command into the client's queue.
fn enqueue(client: &Client<Sum>, command: u64) -> Attempt<Sum> {
    let mut attempt = client.attempt(command).unwrap();
    assert!(attempt.outcome().now_or_never().is_none());
    attempt
}

#[tokio::test(start_paused = true)]
async fn sequence_numbers_of_refused_commands_are_used_again() {
    let (client, mut streams) = client();
    let mut first = enqueue(&client, 10);
    let mut stream = streams.recv().await.unwrap();
    let (message, records) = stream.next().await;
    assert_eq!(numbers(&records), [(1, 10)]);
    let mut second = enqueue(&client, 20);
    let (other, records) = stream.next().await;
    assert_eq!(numbers(&records), [(2, 20)]);
    // Both commands are refused, so their sequence numbers are free again. The client sends the commands again in the same order, with
    // these numbers.
    stream.answer(other, refused(true));
    stream.answer(message, refused(true));
    let mut stream = streams.recv().await.unwrap();
    let (message, records) = stream.next().await;
    assert_eq!(numbers(&records), [(1, 10), (2, 20)]);
    let part = |index, reply: u64| Part { count: 1, outcome: committed(index, &reply) };
    stream.answer(message, Outcome::Parts(vec![part(5, 10), part(9, 20)]));
    assert_eq!(first.outcome().await.unwrap().index, 5);
    assert_eq!(second.outcome().await.unwrap().index, 9);
}

#[tokio::test(start_paused = true)]
async fn a_command_with_an_unknown_outcome_keeps_its_number_and_is_retried_first() {
    let (client, mut streams) = client();
    let mut first = enqueue(&client, 10);
    let mut stream = streams.recv().await.unwrap();
    let (message, _) = stream.next().await;
    stream.answer(message, Outcome::Unknown { reason: "the test says so".to_owned() });
    let mut stream = streams.recv().await.unwrap();
    let mut second = enqueue(&client, 20);
    let (message, records) = stream.next().await;
    assert_eq!(numbers(&records), [(1, 10)]);
    let (other, records) = stream.next().await;
    assert_eq!(numbers(&records), [(2, 20)]);
    assert_eq!(records[0].number.window, 1, "the node must still keep the first reply");
    // The stream breaks. Both outcomes are unknown, so the client sends both commands again.
    drop(stream);
    let mut stream = streams.recv().await.unwrap();
    let (message_again, records) = stream.next().await;
    assert_eq!(numbers(&records), [(1, 10), (2, 20)]);
    assert_eq!((message, other, message_again), (0, 1, 0), "message ids start again on each stream");
    let part = |index, reply: u64| Part { count: 1, outcome: committed(index, &reply) };
    stream.answer(message_again, Outcome::Parts(vec![part(5, 10), part(6, 20)]));
    assert_eq!(first.outcome().await.unwrap().reply, 10);
    assert_eq!(second.outcome().await.unwrap().reply, 20);
    let mut third = enqueue(&client, 30);
    let (message, records) = stream.next().await;
    assert_eq!((numbers(&records), records[0].number.window), (vec![(3, 30)], 0));
    stream.answer(message, committed(7, &30_u64));
    assert_eq!(third.outcome().await.unwrap().index, 7);
}

/// A delayed copy of the second command may still arrive. If another command got the same number, the node would confuse the two commands.
#[tokio::test(start_paused = true)]
async fn the_number_of_a_command_with_an_unknown_outcome_is_never_used_again() {
    let (client, mut streams) = client();
    let mut first = enqueue(&client, 10);
    let mut stream = streams.recv().await.unwrap();
    let (message, _) = stream.next().await;
    let mut second = enqueue(&client, 20);
    stream.next().await;
    // The first command was certainly not committed. The outcome of the second one is unknown.
    stream.answer(message, refused(true));
    tokio::task::yield_now().await;
    drop(stream);
    let mut stream = streams.recv().await.unwrap();
    let (message, records) = stream.next().await;
    assert_eq!(numbers(&records), [(1, 10), (2, 20)]);
    let part = |outcome| Part { count: 1, outcome };
    stream.answer(message, Outcome::Parts(vec![part(refused(true)), part(refused(false))]));
    let error = second.outcome().await.unwrap_err();
    assert!(matches!(error, ProposeError::Unknown { .. }), "an earlier attempt may have entered: {error}");
    let mut stream = streams.recv().await.unwrap();
    let mut third = enqueue(&client, 30);
    let (message, records) = stream.next().await;
    assert_eq!(numbers(&records), [(1, 10)]);
    let (other, records) = stream.next().await;
    assert_eq!(numbers(&records), [(3, 30)]);
    stream.answer(message, committed(5, &10_u64));
    stream.answer(other, committed(6, &30_u64));
    assert_eq!(first.outcome().await.unwrap().reply, 10);
    assert_eq!(third.outcome().await.unwrap().reply, 30);
}

#[tokio::test(start_paused = true)]
async fn an_expired_session_fails_only_commands_with_an_unknown_outcome() {
    let (client, mut streams) = client();
    let mut first = enqueue(&client, 10);
    let mut stream = streams.recv().await.unwrap();
    stream.next().await;
    drop(stream);
    let mut stream = streams.recv().await.unwrap();
    let mut second = enqueue(&client, 20);
    let (message, _) = stream.next().await;
    let (other, records) = stream.next().await;
    assert_eq!(numbers(&records), [(2, 20)]);
    stream.answer(message, Outcome::Expired);
    stream.answer(other, Outcome::Expired);
    let error = first.outcome().await.unwrap_err();
    assert!(matches!(error, ProposeError::Expired { .. }), "{error}");
    // The second command certainly did not enter the log, so the client sends it in a new session.
    let mut stream = streams.recv().await.unwrap();
    let (message, records) = stream.next().await;
    assert_eq!(numbers(&records), [(1, 20)]);
    stream.answer(message, committed(5, &20_u64));
    assert_eq!(second.outcome().await.unwrap().reply, 20);
}

#[tokio::test(start_paused = true)]
async fn a_plain_command_is_sent_again_only_if_it_was_refused() {
    let (client, mut streams) = client();
    let plain = client.without_session();
    let mut first = enqueue(&plain, 10);
    let mut stream = streams.recv().await.unwrap();
    let (message, records) = stream.next().await;
    assert_eq!(records[0].number.session, 0);
    stream.answer(message, refused(true));
    let mut stream = streams.recv().await.unwrap();
    let (_, records) = stream.next().await;
    assert_eq!(Bytes::from(Bincode::encode(&10_u64).unwrap()), records[0].payload);
    drop(stream);
    let outcome = tokio::time::timeout(Duration::from_secs(10), first.outcome()).await;
    let error = outcome.expect("the caller gets the outcome at once").unwrap_err();
    assert!(matches!(error, ProposeError::Unknown { .. }), "{error}");
    assert!(tokio::time::timeout(Duration::from_millis(200), streams.recv()).await.is_err());
}

/// Proposes a command that nobody answers, and returns the error. Fails if the client does not report the timeout soon.
async fn propose_unanswered(client: &Client<Sum>, command: u64) -> ProposeError {
    let client = client.clone();
    // Runs the call in its own task, which only the client can wake. A timeout around the call itself would also wake the task. Then the
    // test would not notice a client that does not wake the task.
    let proposing = tokio::spawn(async move { client.propose(command).await });
    let outcome = tokio::time::timeout(Duration::from_secs(10), proposing);
    outcome.await.expect("the caller learns of its timeout").unwrap().unwrap_err()
}

#[tokio::test(start_paused = true)]
async fn a_caller_times_out_in_time_while_others_get_replies() {
    let (client, mut streams) = client();
    let with_short_timeout = client.with_timeout(Duration::from_millis(300));
    let opening = enqueue(&client, 1);
    let mut stream = streams.recv().await.unwrap();
    let (ignored, _) = stream.next().await;
    let answering = tokio::spawn(async move {
        // Answers each message at once, with two exceptions: the first message, and the commands of the caller with the short timeout.
        let mut index = 10;
        loop {
            let (message, records) = stream.next().await;
            let commands: Vec<u64> = numbers(&records).into_iter().map(|(_, command)| command).collect();
            if message == ignored || commands.contains(&7) {
                continue;
            }
            let part = |reply: &u64| Part { count: 1, outcome: committed(index, reply) };
            stream.answer(message, Outcome::Parts(commands.iter().map(part).collect()));
            index += 1;
        }
    });
    let busy = tokio::spawn(async move {
        loop {
            client.propose(2).await.unwrap();
        }
    });
    assert!(matches!(propose_unanswered(&with_short_timeout, 7).await, ProposeError::Unknown { .. }));
    busy.abort();
    answering.abort();
    drop(opening);
}

#[tokio::test(start_paused = true)]
async fn a_caller_without_a_session_times_out_in_time() {
    let (client, mut streams) = client();
    let plain = client.without_session().with_timeout(Duration::from_millis(300));
    let (error, sent) = futures_util::join!(propose_unanswered(&plain, 7), async {
        let mut stream = streams.recv().await.unwrap();
        let sent = stream.next().await.1.len();
        (stream, sent)
    });
    assert!(matches!(error, ProposeError::Unknown { .. }), "{error}");
    assert_eq!(sent.1, 1);
}

/// The client retries a refused command only after all other messages of its stream have an answer. The caller must not wait that long.
#[tokio::test(start_paused = true)]
async fn a_refused_caller_times_out_in_time_while_another_message_has_no_answer() {
    let (client, mut streams) = client();
    let plain = client.without_session();
    let _unanswered = enqueue(&plain, 1);
    let mut stream = streams.recv().await.unwrap();
    stream.next().await;
    let refusing = tokio::spawn(async move {
        let (message, _) = stream.next().await;
        stream.answer(message, refused(true));
        std::future::pending::<()>().await;
    });
    propose_unanswered(&plain.with_timeout(Duration::from_millis(300)), 2).await;
    refusing.abort();
}

#[tokio::test(start_paused = true)]
async fn a_short_timeout_does_not_shorten_the_timeout_of_another_caller() {
    let (client, mut streams) = client();
    let plain = client.without_session();
    let _with_short_timeout = enqueue(&plain.with_timeout(Duration::from_millis(500)), 1);
    let _with_long_timeout = enqueue(&plain, 2);
    let request = streams.recv().await.unwrap().requests.next().await.unwrap();
    assert_eq!(request.count, 2);
    assert!(request.timeout_ms > 20_000, "the node may hold them for {} ms only", request.timeout_ms);
}

#[tokio::test(start_paused = true)]
async fn a_caller_fails_at_once_if_the_cluster_has_no_room_for_a_session() {
    let (client, mut streams) = client();
    let mut attempt = enqueue(&client, 10);
    let key = Key { name: "alice".to_owned(), number: 1 };
    let mut stream = streams.recv().await.unwrap();
    let answer_full = async |stream: &mut Stream| {
        let request = stream.requests.next().await.unwrap();
        assert_eq!(request.kind, ProposalKind::Openings);
        stream.answer(request.id, committed(1, &Opened::Full));
    };
    answer_full(&mut stream).await;
    let refused = attempt.outcome().await.unwrap_err();
    assert!(
        matches!(&refused, ProposeError::NotCommitted { reason, .. } if reason.contains("clients have a session")),
        "{refused}"
    );
    assert!(refused.is_retryable(), "a session may expire");
    // Another client may have sent a command with the same key, so the outcome is unknown.
    let (refused, ()) = tokio::join!(client.propose_as(&key, 20), answer_full(&mut stream));
    let refused = refused.unwrap_err();
    assert!(
        matches!(&refused, ProposeError::Unknown { reason, .. } if reason.contains("memory for keys is full")),
        "{refused}"
    );
    // The same client can continue as soon as the cluster has room for another session.
    let mut attempt = enqueue(&client, 30);
    let (message, records) = stream.next().await;
    assert_eq!(numbers(&records), [(1, 30)]);
    stream.answer(message, committed(7, &30_u64));
    assert_eq!(attempt.outcome().await.unwrap().index, 7);
}

#[tokio::test(start_paused = true)]
async fn the_code_of_a_refusal_decides_whether_its_cause_is_temporary() {
    use lovebird::clients::Cause;
    use refusal::Code;

    let limit = "seats has reached its limit of 5 commands a second";
    for (code, expected) in [
        (Code::SessionsFull, Cause::Temporary),
        (Code::LimitReached, Cause::Temporary),
        (Code::Other, Cause::Refused),
    ] {
        let (client, mut streams) = client();
        let mut attempt = enqueue(&client, 10);
        let mut stream = streams.recv().await.unwrap();
        let (message, _) = stream.next().await;
        stream.answer(message, Outcome::NotCommitted(Refusal::permanent(limit).with_code(code)));
        let error = attempt.outcome().await.unwrap_err();
        assert!(matches!(error, ProposeError::NotCommitted { cause, .. } if cause == expected), "{error:?}");
    }
}
