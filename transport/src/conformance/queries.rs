//! Scenarios with query streams. A message holds many queries, and each query may get its answer at a different time.

use bytes::Bytes;
use futures_util::stream::{self, StreamExt};
use lovebird_core::format::identity::ClusterName;
use lovebird_core::ports::transport::{Confirm, QueryOpen, QueryPart, QueryRequest, TransportError};

use super::assertions::{assert_broken, assert_reply_too_large};
use super::script_replies::query_replies;
use super::streams::{end, next};
use super::{Behavior, Event, Fixture, ScriptedNode, assert_calls_work, in_time, node};
use crate::limits::MESSAGE_BYTES_MAX;

const OPEN: QueryOpen = QueryOpen { cluster: ClusterName(3), group: 7 };

/// Creates a request with several different parts. The scripted node answers one part with an error, and the other parts with a result.
fn request(id: u64) -> QueryRequest {
    let part = |confirm, at_least, count| QueryPart { confirm, at_least, timeout_ms: 1000 + id, count };
    let parts = vec![
        part(Some(Confirm::Quorum), 3, 1),
        part(Some(Confirm::Lease), 0, u32::MAX / 4),
        part(None, u64::MAX, 7),
        part(None, u64::MAX - 1, 2),
    ];
    QueryRequest { id, parts, batch: Bytes::from(id.to_string()) }
}

/// Each part of a request gets its own reply, in reverse order. A reply does not have to wait for other queries or for earlier requests.
pub async fn queries_are_answered_part_by_part(fixture: &mut impl Fixture) {
    let (proxy, mut events) = node(fixture, Behavior::Gather(3)).await;
    let requests = stream::iter((0..6).map(request)).boxed();
    let mut replies = in_time("a stream", proxy.query(OPEN, requests)).await.expect("the node accepts it");
    for id in [2, 1, 0, 5, 4, 3] {
        let expected = query_replies(request(id), None);
        assert!(
            expected.len() == 5 && expected[0].answers.is_empty(),
            "one empty reply, and one for each part"
        );
        for reply in expected {
            assert_eq!(next(&mut replies).await, Ok(reply));
        }
    }
    end(&mut replies).await;
    events.expect_request("query", &OPEN).await;
    for id in 0..6 {
        events.expect_request("query", &request(id)).await;
    }
    assert_eq!(events.next().await, Event::EndOfRequests);
}

/// The client can send many requests before it gets any answer.
pub async fn queries_are_pipelined(fixture: &mut impl Fixture) {
    const COUNT: u64 = 300;
    let (proxy, _events) = node(fixture, Behavior::Gather(COUNT as usize)).await;
    let requests = stream::iter((0..COUNT).map(request)).chain(stream::pending()).boxed();
    let mut replies = in_time("a stream", proxy.query(OPEN, requests)).await.expect("the node accepts it");
    for id in (0..COUNT).rev() {
        for reply in query_replies(request(id), None) {
            assert_eq!(next(&mut replies).await, Ok(reply));
        }
    }
}

/// If the node refuses the stream, the call returns the refusal. If the node fails later, the error comes after the answers, and ends the
/// stream.
pub async fn queries_may_be_refused_at_once_or_later(fixture: &mut impl Fixture) {
    let error = TransportError::refusal("this node has no group 7");
    let (proxy, _events) = node(fixture, Behavior::Fail(error.clone())).await;
    let refused = in_time("a refusal", proxy.query(OPEN, stream::pending().boxed())).await.map(drop);
    assert_eq!(refused, Err(error));

    let error = TransportError::refusal("this node is shutting down");
    let (proxy, mut events) = node(fixture, Behavior::FailLater(error.clone())).await;
    let requests = stream::iter([request(1), request(2)]).chain(stream::pending()).boxed();
    let mut replies = in_time("a stream", proxy.query(OPEN, requests)).await.expect("the node accepts it");
    for reply in query_replies(request(1), None) {
        assert_eq!(next(&mut replies).await, Ok(reply));
    }
    assert_eq!(next(&mut replies).await, Err(error));
    end(&mut replies).await;
    events.expect_drop().await;
}

/// The answers are over the size limit, so the client could not decode them. The stream fails, but the connection stays open.
pub async fn answers_over_the_limit_end_their_stream(fixture: &mut impl Fixture) {
    let (proxy, mut events) = node(fixture, Behavior::Large(MESSAGE_BYTES_MAX)).await;
    let requests = stream::iter([request(1)]).chain(stream::pending()).boxed();
    let mut replies = in_time("a stream", proxy.query(OPEN, requests)).await.expect("the node accepts it");
    assert!(next(&mut replies).await.is_ok(), "the empty reply fits");
    assert_reply_too_large(&*proxy, &mut events, &mut replies).await;
}

/// A client cancels its queries by dropping the replies.
pub async fn dropping_queries_cancels_their_handler(fixture: &mut impl Fixture) {
    let (proxy, mut events) = node(fixture, Behavior::Ignore).await;
    let requests = stream::iter([request(1)]).chain(stream::pending()).boxed();
    let replies = in_time("a stream", proxy.query(OPEN, requests)).await.expect("the node accepts it");
    drop(replies);
    events.expect_drop().await;
    assert_calls_work(&*proxy).await;
}

/// A node stops while queries are open. The client gets an error, and can ask another node.
pub async fn a_node_stops_with_queries_in_flight(fixture: &mut impl Fixture) {
    let (script, mut events) = ScriptedNode::new(Behavior::Ignore);
    let address = fixture.start(script).await;
    let proxy = fixture.transport().endpoint(&address);
    let requests = stream::iter([request(1)]).chain(stream::pending()).boxed();
    let mut replies = in_time("a stream", proxy.query(OPEN, requests)).await.expect("the node accepts it");
    in_time("the stop", fixture.stop(&address)).await;
    assert_broken(&mut replies, &mut events, &address).await;
}
