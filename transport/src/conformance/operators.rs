//! Scenarios with the requests of operators.

use std::collections::BTreeSet;

use futures_util::FutureExt;
use futures_util::stream::StreamExt;
use lovebird_core::ports::transport::{
    Change, ChangeReply, ChangeRequest, Endpoint, ExportPiece, HandOverReply, HandOverRequest,
    MembershipVersion, Replies, Standing, TransportError,
};

use super::assertions::{assert_back_pressure, assert_broken, assert_drop_cancels};
use super::script_replies::{EXPORTED_BYTES, NOT_LEADER, change_replies, export_pieces, pattern};
use super::streams::{end, next};
use super::{Behavior, Event, Fixture, ScriptedNode, assert_calls_work, in_time, node};

const MIB: usize = 1 << 20;

/// Creates a change request with an expected membership. The scripted node finishes every change that has an expected membership.
fn finite_change(change: Change) -> ChangeRequest {
    let expected = Some(MembershipVersion { term: 3, raft_index: u64::MAX });
    ChangeRequest { group: 7, change, expected, forwarded: true, incarnation: 0 }
}

/// Creates a change that waits until the caller cancels it.
fn endless_change() -> ChangeRequest {
    ChangeRequest {
        group: 7,
        change: Change::Promote { node: 4 },
        expected: None,
        forwarded: false,
        incarnation: 0,
    }
}

async fn change(proxy: &dyn Endpoint, request: &ChangeRequest) -> Replies<ChangeReply> {
    in_time("a change", proxy.change(request.clone())).await.expect("the node accepts it")
}

async fn export(proxy: &dyn Endpoint) -> Replies<ExportPiece> {
    in_time("an export", proxy.export(7)).await.expect("the node accepts it")
}

/// The node gets every kind of change request as the operator sent it. The operator gets all replies as the node sent them.
pub async fn every_change_and_its_replies_arrive(fixture: &mut impl Fixture) {
    let (proxy, mut events) = node(fixture, Behavior::Answer).await;
    let address = "Täubchen:7000".to_owned();
    let changes = [
        Change::Add { node: 4, address: address.clone(), standing: Standing::Voter },
        Change::Add { node: 4, address: address.clone(), standing: Standing::Learner },
        Change::Promote { node: u64::MAX },
        Change::Remove { node: 2 },
        Change::Replace { old: 2, node: 5, address: address.clone() },
        Change::Move { node: 3, address },
        Change::Voters { nodes: BTreeSet::from([1, 4, u64::MAX]) },
        Change::Hold { version: 7 },
        Change::Release,
    ];
    for request in changes.map(finite_change) {
        let mut replies = change(&*proxy, &request).await;
        events.expect_request("change", &request).await;
        for expected in change_replies(request).collect::<Vec<_>>().await {
            assert_eq!(next(&mut replies).await, Ok(expected));
        }
        end(&mut replies).await;
        events.expect_drop().await;
    }
}

/// Progress replies arrive while the change is still in progress.
pub async fn a_pending_change_reports_progress(fixture: &mut impl Fixture) {
    let (proxy, mut events) = node(fixture, Behavior::Answer).await;
    let mut replies = change(&*proxy, &endless_change()).await;
    events.expect_request("change", &endless_change()).await;
    let mut expected_replies = change_replies(endless_change());
    while let Some(Some(expected)) = expected_replies.next().now_or_never() {
        assert_eq!(next(&mut replies).await, Ok(expected));
    }
    assert_eq!(replies.next().now_or_never(), None, "there are no more replies");
}

/// The node gets the request to hand over leadership as the operator sent it. The operator gets both kinds of reply as the node sent them.
pub async fn a_leader_is_asked_to_hand_over(fixture: &mut impl Fixture) {
    let (proxy, mut events) = node(fixture, Behavior::Answer).await;
    let request = HandOverRequest { group: 7, to: Some(u64::MAX), forwarded: true, incarnation: 0 };
    let reply = HandOverReply::Done { leader: u64::MAX };
    assert_eq!(in_time("a hand-over", proxy.hand_over(request)).await, Ok(reply));
    events.expect_request("hand_over", &request).await;

    for forwarded in [false, true] {
        let request = HandOverRequest { group: 7, to: None, forwarded, incarnation: 0 };
        let reply = HandOverReply::Refused { reason: NOT_LEADER.to_owned(), retry: forwarded };
        assert_eq!(in_time("a hand-over", proxy.hand_over(request)).await, Ok(reply));
        events.expect_request("hand_over", &request).await;
    }
}

/// The node gets the right group, and the caller gets the log index of the snapshot.
pub async fn a_snapshot_is_taken_when_it_is_asked_for(fixture: &mut impl Fixture) {
    let (proxy, mut events) = node(fixture, Behavior::Answer).await;
    assert_eq!(in_time("a snapshot", proxy.take_snapshot(7)).await, Ok(u64::MAX - 7));
    events.expect_request("take_snapshot", &7).await;
}

/// All bytes of the file arrive once and in order.
pub async fn an_export_arrives_whole(fixture: &mut impl Fixture) {
    let (proxy, mut events) = node(fixture, Behavior::Answer).await;
    let mut pieces = export(&*proxy).await;
    events.expect_request("export", &7).await;
    let mut whole = Vec::new();
    for expected in export_pieces() {
        let piece = next(&mut pieces).await.expect("the node answers");
        assert_eq!((piece.index, piece.length), (expected.index, expected.length));
        whole.extend(piece.bytes);
    }
    end(&mut pieces).await;
    assert!(whole == pattern(EXPORTED_BYTES), "the exported bytes differ from those sent");
    events.expect_drop().await;
}

/// If the node refuses a request, the call returns the refusal with the node's own text.
pub async fn operator_requests_may_be_refused(fixture: &mut impl Fixture) {
    let error = TransportError::refusal("this node has no group 7");
    let (proxy, _events) = node(fixture, Behavior::Fail(error.clone())).await;
    let refused = in_time("a refusal", proxy.change(endless_change())).await.map(drop);
    assert_eq!(refused, Err(error.clone()));
    let request = HandOverRequest { group: 7, to: None, forwarded: false, incarnation: 0 };
    assert_eq!(in_time("a refusal", proxy.hand_over(request)).await, Err(error.clone()));
    assert_eq!(in_time("a refusal", proxy.take_snapshot(7)).await, Err(error.clone()));
    let refused = in_time("a refusal", proxy.export(7)).await.map(drop);
    assert_eq!(refused, Err(error));
}

/// If the node fails after its first reply, the operator gets this reply, and then the error. The error ends the stream.
pub async fn an_error_is_the_last_reply_to_an_operator(fixture: &mut impl Fixture) {
    let error = TransportError::refusal("this node is shutting down");
    let (proxy, mut events) = node(fixture, Behavior::FailLater(error.clone())).await;
    let mut replies = change(&*proxy, &endless_change()).await;
    assert!(next(&mut replies).await.is_ok(), "the node answers once");
    assert_eq!(next(&mut replies).await, Err(error.clone()));
    end(&mut replies).await;
    events.expect_drop().await;

    let mut pieces = export(&*proxy).await;
    assert!(next(&mut pieces).await.is_ok(), "the node answers once");
    assert_eq!(next(&mut pieces).await, Err(error));
    end(&mut pieces).await;
    events.expect_drop().await;
}

/// An operator cancels a change by dropping the stream of replies. This works before and after the first reply.
pub async fn dropping_a_change_cancels_its_handler(fixture: &mut impl Fixture) {
    let (proxy, mut events) = node(fixture, Behavior::Answer).await;
    let mut replies = change(&*proxy, &endless_change()).await;
    assert!(next(&mut replies).await.is_ok(), "the node answers");
    events.expect_request("change", &endless_change()).await;
    assert_eq!(events.next().now_or_never(), None, "the change still goes on");
    drop(replies);
    assert_eq!(events.next().await, Event::Dropped);
    assert_calls_work(&*proxy).await;

    let (proxy, mut events) = node(fixture, Behavior::Ignore).await;
    let replies = change(&*proxy, &endless_change()).await;
    events.expect_request("change", &endless_change()).await;
    drop(replies);
    assert_eq!(events.next().await, Event::Dropped);
    assert_calls_work(&*proxy).await;
}

/// An operator drops a change before the node has accepted it. The node drops the handler.
pub async fn dropping_an_unaccepted_change_cancels_its_handler(fixture: &mut impl Fixture) {
    let (proxy, mut events) = node(fixture, Behavior::Hang).await;
    let call = proxy.change(endless_change());
    assert_drop_cancels(call, &mut events, "change", &endless_change()).await;
}

/// A node stops during a change. The operator gets an error. Without an error, the operator would think that the change is complete.
pub async fn a_node_stops_in_the_middle_of_a_change(fixture: &mut impl Fixture) {
    let (script, mut events) = ScriptedNode::new(Behavior::Ignore);
    let address = fixture.start(script).await;
    let proxy = fixture.transport().endpoint(&address);
    let mut replies = change(&*proxy, &endless_change()).await;
    in_time("the stop", fixture.stop(&address)).await;
    assert_broken(&mut replies, &mut events, &address).await;
}

/// A slow reader of an export does not block other calls. The transport buffers only a limited amount of data. The reader can cancel the
/// export.
pub async fn an_export_that_is_not_read_does_not_hold_up_calls(fixture: &mut impl Fixture) {
    let (proxy, mut events) = node(fixture, Behavior::Large(MIB)).await;
    let pieces = export(&*proxy).await;
    events.expect_request("export", &7).await;
    assert_back_pressure(&*proxy, &mut events, pieces).await;
}
