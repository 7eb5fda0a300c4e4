//! Scenarios with streams of requests.

use bytes::Bytes;
use futures_util::stream::{self, StreamExt};
use lovebird_core::format::entry::EntryId;
use lovebird_core::format::identity::ClusterName;
use lovebird_core::ports::snapshot_store::SnapshotId;
use lovebird_core::ports::transport::refusal::Refusal;
use lovebird_core::ports::transport::{
    AppendReply, Outcome, Part, ProposalKind, ProposeOpen, ProposeRequest, Replies, SnapshotChunk,
    SnapshotOffer, SnapshotReply, TransportError, TransportResult,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::UnboundedReceiverStream;

use super::script_replies::pattern;
use super::{Behavior, Event, Fixture, append, assert_calls_work, in_time, node, route, vote};
use crate::limits::MESSAGE_BYTES_MAX;

const MIB: usize = 1 << 20;

pub(super) async fn next<T>(replies: &mut Replies<T>) -> TransportResult<T> {
    in_time("a reply", replies.next()).await.expect("the stream goes on")
}

pub(super) async fn end<T>(replies: &mut Replies<T>) {
    assert!(in_time("the end of a stream", replies.next()).await.is_none(), "the stream should have ended");
}

fn accepted(raft_index: u64) -> TransportResult<AppendReply> {
    Ok(AppendReply::Accepted(Some(EntryId::new(3, raft_index))))
}

fn propose(id: u64) -> ProposeRequest {
    ProposeRequest {
        id,
        is_divisible: false,
        kind: ProposalKind::Commands,
        timeout_ms: 1000 + id,
        codec: 255,
        count: 3,
        batch: Bytes::from_static(b"run"),
    }
}

fn offer(length: u64) -> SnapshotOffer {
    SnapshotOffer { vote: vote(4), id: SnapshotId { last: EntryId::new(4, 9), length, checksum: u32::MAX } }
}

/// Entries and replies arrive unchanged and in order.
pub async fn appends_are_answered_in_order(fixture: &mut impl Fixture) {
    const COUNT: u64 = 500;
    let (proxy, mut events) = node(fixture, Behavior::Answer).await;
    let requests =
        stream::iter((0..COUNT).map(|raft_index| append(raft_index, pattern(raft_index as usize))));
    let mut replies =
        in_time("a stream", proxy.append(route(), requests.boxed())).await.expect("the node accepts it");
    events.expect_request("append", &route()).await;
    for raft_index in 0..COUNT {
        assert_eq!(next(&mut replies).await, accepted(raft_index));
        events.expect_request("append", &append(raft_index, pattern(raft_index as usize))).await;
    }
    end(&mut replies).await;
}

/// The leader can send many appends before it gets any reply.
pub async fn appends_are_pipelined(fixture: &mut impl Fixture) {
    const COUNT: u64 = 300;
    let (proxy, _events) = node(fixture, Behavior::Gather(COUNT as usize)).await;
    let requests =
        stream::iter((0..COUNT).map(|raft_index| append(raft_index, pattern(100)))).chain(stream::pending());
    let mut replies =
        in_time("a stream", proxy.append(route(), requests.boxed())).await.expect("the node accepts it");
    for raft_index in (0..COUNT).rev() {
        assert_eq!(next(&mut replies).await, accepted(raft_index));
    }
}

/// Sends one message that is much larger than the stream's window.
pub async fn an_append_of_20_mib_arrives(fixture: &mut impl Fixture) {
    let (proxy, mut events) = node(fixture, Behavior::Answer).await;
    let request = append(1, pattern(20 * MIB));
    let requests = stream::iter([request.clone()]).boxed();
    let mut replies =
        in_time("a stream", proxy.append(route(), requests)).await.expect("the node accepts it");
    assert_eq!(next(&mut replies).await, accepted(1));
    events.expect_request("append", &route()).await;
    // Checks only the length of the entry, because the transport has already verified the entry's checksum.
    events.expect_request("append", &request).await;
    end(&mut replies).await;
}

/// The receiver first says at which offset the snapshot must start. Then the receiver sends one reply for each chunk.
pub async fn a_snapshot_resumes_at_the_receivers_offset(fixture: &mut impl Fixture) {
    let (proxy, mut events) = node(fixture, Behavior::Answer).await;
    let (chunks, source) = mpsc::unbounded_channel();
    let source = UnboundedReceiverStream::new(source);
    let length = 4 * MIB as u64;
    let mut replies = in_time("a stream", proxy.snapshot(route(), offer(length), source.boxed()))
        .await
        .expect("the node accepts the stream before the first chunk");
    events.expect_request("snapshot", &(route(), offer(length))).await;
    assert_eq!(next(&mut replies).await, Ok(SnapshotReply::Received(length / 2)));
    for offset in [length / 2, length / 2 + MIB as u64] {
        let chunk = SnapshotChunk { offset, bytes: pattern(MIB) };
        chunks.send(chunk.clone()).expect("the stream takes chunks");
        let last = offset + MIB as u64 == length;
        let reply =
            if last { SnapshotReply::Done(vote(4)) } else { SnapshotReply::Received(offset + MIB as u64) };
        assert_eq!(next(&mut replies).await, Ok(reply));
        events.expect_request("snapshot", &chunk).await;
    }
    drop(chunks);
    end(&mut replies).await;
}

/// Replies carry the id of their request, and may come in any order.
pub async fn outcomes_come_in_any_order(fixture: &mut impl Fixture) {
    let (proxy, mut events) = node(fixture, Behavior::Gather(3)).await;
    let open = ProposeOpen { cluster: ClusterName(3), group: 7, forwarded: true, incarnation: 0 };
    let requests = stream::iter((0..6).map(propose)).boxed();
    let mut replies = in_time("a stream", proxy.propose(open, requests)).await.expect("the node accepts it");
    for id in [2, 1, 0, 5, 4, 3] {
        let reply = next(&mut replies).await.expect("the node answers");
        let outcome = Outcome::Committed { first_index: 1000 + id, replies: Bytes::from_static(b"run") };
        assert_eq!((reply.id, reply.outcome), (id, outcome));
    }
    end(&mut replies).await;
    events.expect_request("propose", &open).await;
    for id in 0..6 {
        events.expect_request("propose", &propose(id)).await;
    }
}

/// The records of one request may have different outcomes. The test uses every kind of outcome.
pub async fn outcomes_come_in_parts(fixture: &mut impl Fixture) {
    let (proxy, mut events) = node(fixture, Behavior::Answer).await;
    let open = ProposeOpen::default();
    let request = ProposeRequest { kind: ProposalKind::Openings, ..propose(9) };
    let requests = stream::iter([request.clone()]).boxed();
    let mut replies = in_time("a stream", proxy.propose(open, requests)).await.expect("the node accepts it");
    let reason = "this node does not lead – ask 3".to_owned();
    let outcomes = [
        Outcome::Committed { first_index: 1009, replies: Bytes::from_static(b"run") },
        Outcome::NotCommitted(Refusal::temporary(reason.clone())),
        Outcome::Unknown { reason },
        Outcome::Expired,
        Outcome::ReplyGone { index: u64::MAX },
    ];
    let parts = (1..).zip(outcomes).map(|(count, outcome)| Part { count, outcome });
    let reply = next(&mut replies).await.expect("the node answers");
    assert_eq!((reply.id, reply.outcome), (9, Outcome::Parts(parts.collect())));
    end(&mut replies).await;
    events.expect_request("propose", &open).await;
    events.expect_request("propose", &request).await;
}

/// The handler sees the end of the requests, sends the remaining replies, and ends without an error.
pub async fn a_stream_ends_when_its_requests_do(fixture: &mut impl Fixture) {
    let (proxy, mut events) = node(fixture, Behavior::Answer).await;
    let mut replies = in_time("a stream", proxy.append(route(), stream::empty().boxed()))
        .await
        .expect("the node accepts it");
    end(&mut replies).await;
    events.expect_request("append", &route()).await;
    assert_eq!(events.next().await, Event::EndOfRequests);
}

/// If the node refuses the stream, the call returns the refusal.
pub async fn a_stream_may_be_refused(fixture: &mut impl Fixture) {
    let error = TransportError::refusal("the intended receiver is 2#16, this is 2#17");
    let (proxy, _events) = node(fixture, Behavior::Fail(error.clone())).await;
    let refused = in_time("a refusal", proxy.append(route(), stream::pending().boxed())).await.map(drop);
    assert_eq!(refused, Err(error.clone()));
    let refused =
        in_time("a refusal", proxy.snapshot(route(), offer(1), stream::pending().boxed())).await.map(drop);
    assert_eq!(refused, Err(error.clone()));
    let refused = in_time("a refusal", proxy.propose(ProposeOpen::default(), stream::pending().boxed()))
        .await
        .map(drop);
    assert_eq!(refused, Err(error));
}

/// If the node fails after its first reply, the caller gets this reply, and then the error. The error ends the stream.
pub async fn an_error_is_the_last_reply(fixture: &mut impl Fixture) {
    let error = TransportError::refusal("this node is shutting down");
    let (proxy, mut events) = node(fixture, Behavior::FailLater(error.clone())).await;
    let requests = stream::iter([append(1, Bytes::new())]).chain(stream::pending()).boxed();
    let mut replies =
        in_time("a stream", proxy.append(route(), requests)).await.expect("the node accepts it");
    assert_eq!(next(&mut replies).await, accepted(1));
    assert_eq!(next(&mut replies).await, Err(error));
    end(&mut replies).await;
    events.expect_drop().await;
}

/// A request on a stream is over the size limit. The caller gets the replies to all earlier requests, and then a refusal. The connection
/// stays open.
pub async fn a_stream_ends_before_a_request_over_the_limit(fixture: &mut impl Fixture) {
    let (proxy, _events) = node(fixture, Behavior::Answer).await;
    let chunk = |bytes: usize| SnapshotChunk { offset: 0, bytes: vec![0; bytes].into() };
    let chunks =
        stream::iter([chunk(7), chunk(MESSAGE_BYTES_MAX), chunk(8)]).chain(stream::pending()).boxed();
    let mut replies =
        in_time("a stream", proxy.snapshot(route(), offer(10), chunks)).await.expect("the node accepts it");
    assert_eq!(next(&mut replies).await, Ok(SnapshotReply::Received(5)));
    assert_eq!(next(&mut replies).await, Ok(SnapshotReply::Received(7)));
    match next(&mut replies).await {
        Err(TransportError::Refused(Refusal { reason: text, .. })) => {
            assert!(text.contains(&MESSAGE_BYTES_MAX.to_string()), "{text}")
        }
        other => panic!("expected a refusal, got {other:?}"),
    }
    end(&mut replies).await;
    assert_calls_work(&*proxy).await;
}

/// If a handler does not read its requests, this blocks only the handler's own stream. Other calls succeed.
pub async fn a_stream_that_is_not_read_does_not_hold_up_calls(fixture: &mut impl Fixture) {
    let (proxy, _events) = node(fixture, Behavior::Ignore).await;
    let (given, mut gave) = mpsc::unbounded_channel();
    let chunks = stream::repeat(()).map(move |()| {
        // Sending fails only if the test has stopped counting.
        let _ = given.send(());
        SnapshotChunk { offset: 0, bytes: vec![0; MIB].into() }
    });
    let mut replies = in_time("a stream", proxy.snapshot(route(), offer(10), chunks.boxed()))
        .await
        .expect("the node accepts it");
    assert_eq!(next(&mut replies).await, Ok(SnapshotReply::Received(5)));
    // Three chunks were sent, but not read. The calls below must succeed although this data is still unread.
    for _ in 0..3 {
        in_time("a chunk", gave.recv()).await;
    }
    for _ in 0..10 {
        assert_calls_work(&*proxy).await;
    }
    let mut taken = 3;
    while gave.try_recv().is_ok() {
        taken += 1;
    }
    assert!(taken < 200, "{taken} MiB were sent to a handler that reads nothing");
}
