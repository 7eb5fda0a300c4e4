//! Scenarios with cancelled calls, and with nodes that stop and restart.

use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::join;
use futures_util::stream::{self, StreamExt};
use lovebird_core::ports::transport::{Endpoint, TransportError};

use super::assertions::{assert_broken, assert_drop_cancels};
use super::{
    Behavior, Event, Fixture, ScriptedNode, append, assert_calls_work, in_time, node, route, vote_request,
};

/// If the caller drops a call, the node drops the handler of this call.
pub async fn dropping_a_call_cancels_its_handler(fixture: &mut impl Fixture) {
    let (proxy, mut events) = node(fixture, Behavior::Hang).await;
    let call = proxy.vote(route(), vote_request(1));
    assert_drop_cancels(call, &mut events, "vote", &(route(), vote_request(1))).await;
}

/// If the caller drops the replies of a stream, the handler sees the end of the requests. The node also drops the handler's replies.
pub async fn dropping_a_stream_cancels_its_handler(fixture: &mut impl Fixture) {
    let (proxy, mut events) = node(fixture, Behavior::Answer).await;
    let requests = stream::iter([append(1, Default::default())]).chain(stream::pending()).boxed();
    let mut replies =
        in_time("a stream", proxy.append(route(), requests)).await.expect("the node accepts it");
    in_time("a reply", replies.next()).await.expect("the stream goes on").expect("the node answers");
    assert_eq!(replies.next().now_or_never().map(drop), None, "nothing more was asked");
    drop(replies);
    events.expect_drop().await;
    assert_calls_work(&*proxy).await;
}

/// The caller drops a stream before the node has accepted it. The node drops the handler.
pub async fn dropping_an_unaccepted_stream_cancels_its_handler(fixture: &mut impl Fixture) {
    let (proxy, mut events) = node(fixture, Behavior::Hang).await;
    let call = proxy.append(route(), stream::pending().boxed());
    assert_drop_cancels(call, &mut events, "append", &route()).await;
}

/// If no node listens, calls and streams fail with `Unreachable`.
pub async fn a_stopped_node_is_unreachable(fixture: &mut impl Fixture) {
    let (script, _events) = ScriptedNode::new(Behavior::Answer);
    let address = fixture.start(script.clone()).await;
    fixture.stop(&address).await;
    let proxy = fixture.transport().endpoint(&address);
    for _ in 0..3 {
        unreachable(&*proxy, &address).await;
        let stream = in_time("an error", proxy.append(route(), stream::pending().boxed())).await.map(drop);
        assert!(matches!(&stream, Err(TransportError::Unreachable { .. })), "{stream:?}");
    }
    fixture.restart(&address, script).await;
    assert_calls_work(&*proxy).await;
}

async fn unreachable(proxy: &dyn Endpoint, at: &str) {
    match in_time("an error", proxy.vote(route(), vote_request(1))).await {
        Err(TransportError::Unreachable { address, .. }) => assert_eq!(address, at),
        other => panic!("no node listens, but a call returned {other:?}"),
    }
}

/// A node stops during a call. The call fails with `Broken`, because the node may have handled it. Later calls fail with `Unreachable`
/// until the node runs again.
pub async fn a_node_stops_in_the_middle_of_a_call_and_comes_back(fixture: &mut impl Fixture) {
    let (script, mut events) = ScriptedNode::new(Behavior::Hang);
    let address = fixture.start(script.clone()).await;
    let proxy = fixture.transport().endpoint(&address);
    let call = proxy.vote(route(), vote_request(1));
    let stop = async {
        events.expect_request("vote", &(route(), vote_request(1))).await;
        fixture.stop(&address).await;
    };
    let (reply, ()) = in_time("the end of a call", join(call, stop)).await;
    match reply {
        Err(TransportError::Broken { address: at, .. }) => assert_eq!(at, address),
        other => panic!("the connection broke, yet the call gave {other:?}"),
    }
    assert_eq!(events.next().await, Event::Dropped);
    assert_recovers(fixture, &*proxy, &address, &script).await;
}

/// A node stops during a stream. The stream fails with `Broken`. Later calls fail with `Unreachable` until the node runs again.
pub async fn a_node_stops_in_the_middle_of_a_stream_and_comes_back(fixture: &mut impl Fixture) {
    let (script, mut events) = ScriptedNode::new(Behavior::Answer);
    let address = fixture.start(script.clone()).await;
    let proxy = fixture.transport().endpoint(&address);
    let requests = stream::iter([append(1, Default::default())]).chain(stream::pending()).boxed();
    let mut replies =
        in_time("a stream", proxy.append(route(), requests)).await.expect("the node accepts it");
    in_time("a reply", replies.next()).await.expect("the stream goes on").expect("the node answers");
    in_time("the stop", fixture.stop(&address)).await;
    assert_broken(&mut replies, &mut events, &address).await;
    assert_recovers(fixture, &*proxy, &address, &script).await;
}

/// Checks that the stopped node is unreachable, and that it answers after a restart.
///
/// The proxy may notice the closed connection a little later. Until then, calls fail with `Broken`.
async fn assert_recovers(
    fixture: &mut impl Fixture,
    proxy: &dyn Endpoint,
    address: &str,
    script: &Arc<ScriptedNode>,
) {
    let refused = async {
        while let Err(TransportError::Broken { .. }) = proxy.vote(route(), vote_request(1)).await {}
    };
    in_time("the end of a connection", refused).await;
    unreachable(proxy, address).await;
    script.set_behavior(Behavior::Answer);
    fixture.restart(address, script.clone()).await;
    assert_calls_work(proxy).await;
}
