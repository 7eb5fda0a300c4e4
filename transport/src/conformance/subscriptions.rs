//! Scenarios with subscriptions. The client sends one request, and gets replies until it cancels.

use futures_util::FutureExt;
use futures_util::stream::StreamExt;
use lovebird_core::format::identity::ClusterName;
use lovebird_core::ports::transport::{
    Endpoint, IfPurged, Replies, SubscribeReply, SubscribeRequest, TransportError,
};

use super::assertions::{assert_back_pressure, assert_broken, assert_drop_cancels, assert_reply_too_large};
use super::script_replies::subscription_replies;
use super::streams::{end, next};
use super::{Behavior, Fixture, ScriptedNode, assert_calls_work, in_time, node};
use crate::limits::MESSAGE_BYTES_MAX;

const MIB: usize = 1 << 20;

fn request(if_purged: IfPurged) -> SubscribeRequest {
    SubscribeRequest {
        cluster: ClusterName(3),
        group: 7,
        from: 4,
        if_purged,
        incarnation: 0,
        with_outputs: false,
        events: None,
    }
}

async fn subscribe(proxy: &dyn Endpoint, if_purged: IfPurged) -> Replies<SubscribeReply> {
    in_time("a subscription", proxy.subscribe(request(if_purged))).await.expect("the node accepts it")
}

/// All kinds of replies arrive unchanged and in order. One stream ends by itself; the other stays open without new replies.
pub async fn a_subscriber_gets_all_replies_in_order(fixture: &mut impl Fixture) {
    let (proxy, mut events) = node(fixture, Behavior::Answer).await;

    let mut replies = subscribe(&*proxy, IfPurged::Tell).await;
    events.expect_request("subscribe", &request(IfPurged::Tell)).await;
    for expected in subscription_replies(request(IfPurged::Tell)).collect::<Vec<_>>().await {
        assert_eq!(next(&mut replies).await, Ok(expected));
    }
    end(&mut replies).await;
    events.expect_drop().await;

    let mut replies = subscribe(&*proxy, IfPurged::SendState).await;
    events.expect_request("subscribe", &request(IfPurged::SendState)).await;
    let mut expected_replies = subscription_replies(request(IfPurged::SendState));
    while let Some(Some(expected)) = expected_replies.next().now_or_never() {
        assert_eq!(next(&mut replies).await, Ok(expected));
    }
    assert_eq!(replies.next().now_or_never(), None, "there are no more replies");
}

/// If the node refuses a subscription, the call returns the refusal.
pub async fn a_subscription_may_be_refused(fixture: &mut impl Fixture) {
    let error = TransportError::refusal("this node has no group 7");
    let (proxy, _events) = node(fixture, Behavior::Fail(error.clone())).await;
    let refused = in_time("a refusal", proxy.subscribe(request(IfPurged::Tell))).await.map(drop);
    assert_eq!(refused, Err(error));
}

/// If the node fails after its first reply, the subscriber gets this reply, and then the error. The error ends the stream.
pub async fn an_error_is_the_last_reply_to_a_subscription(fixture: &mut impl Fixture) {
    let error = TransportError::refusal("this node is shutting down");
    let (proxy, mut events) = node(fixture, Behavior::FailLater(error.clone())).await;
    let mut replies = subscribe(&*proxy, IfPurged::Tell).await;
    assert!(next(&mut replies).await.is_ok(), "the node answers once");
    assert_eq!(next(&mut replies).await, Err(error));
    end(&mut replies).await;
    events.expect_drop().await;
}

/// The reply is over the size limit, so the client could not decode it. The subscription fails, but the connection stays open.
pub async fn a_reply_over_the_limit_ends_its_subscription(fixture: &mut impl Fixture) {
    let (proxy, mut events) = node(fixture, Behavior::Large(MESSAGE_BYTES_MAX)).await;
    let mut replies = subscribe(&*proxy, IfPurged::Tell).await;
    assert_reply_too_large(&*proxy, &mut events, &mut replies).await;
}

/// A slow subscriber does not block other calls. The transport buffers only a limited amount of data.
pub async fn a_subscriber_that_reads_nothing_does_not_hold_up_calls(fixture: &mut impl Fixture) {
    let (proxy, mut events) = node(fixture, Behavior::Large(MIB)).await;
    let replies = subscribe(&*proxy, IfPurged::Tell).await;
    events.expect_request("subscribe", &request(IfPurged::Tell)).await;
    assert_back_pressure(&*proxy, &mut events, replies).await;
}

/// A client cancels its subscription by dropping the replies. This works with and without replies in flight.
pub async fn dropping_a_subscription_cancels_its_handler(fixture: &mut impl Fixture) {
    for behavior in [Behavior::Answer, Behavior::Ignore] {
        let (proxy, mut events) = node(fixture, behavior).await;
        let replies = subscribe(&*proxy, IfPurged::SendState).await;
        drop(replies);
        events.expect_drop().await;
        assert_calls_work(&*proxy).await;
    }
}

/// A client drops a subscription before the node has accepted it. The node drops the handler.
pub async fn dropping_an_unaccepted_subscription_cancels_its_handler(fixture: &mut impl Fixture) {
    let (proxy, mut events) = node(fixture, Behavior::Hang).await;
    let call = proxy.subscribe(request(IfPurged::Tell));
    assert_drop_cancels(call, &mut events, "subscribe", &request(IfPurged::Tell)).await;
}

/// A node stops during a subscription. The subscriber gets an error, even if no replies were in flight.
pub async fn a_node_stops_in_the_middle_of_a_subscription(fixture: &mut impl Fixture) {
    let (script, mut events) = ScriptedNode::new(Behavior::Ignore);
    let address = fixture.start(script).await;
    let proxy = fixture.transport().endpoint(&address);
    let mut replies = subscribe(&*proxy, IfPurged::SendState).await;
    in_time("the stop", fixture.stop(&address)).await;
    assert_broken(&mut replies, &mut events, &address).await;
}
