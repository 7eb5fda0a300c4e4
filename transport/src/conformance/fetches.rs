//! Scenarios in which a leader fetches a snapshot from a follower.

use lovebird_core::format::entry::EntryId;
use lovebird_core::ports::transport::{Endpoint, Replies, SnapshotPiece, TransportError};

use super::assertions::{assert_back_pressure, assert_broken, assert_drop_cancels};
use super::script_replies::fetched_pieces;
use super::streams::{end, next};
use super::{Behavior, Fixture, ScriptedNode, in_time, node, route};

fn last() -> EntryId {
    EntryId::new(3, u64::MAX)
}

async fn fetch(proxy: &dyn Endpoint) -> Replies<SnapshotPiece> {
    in_time("a fetch", proxy.fetch_snapshot(route(), last())).await.expect("the node accepts it")
}

/// The node gets the route and the entry. All pieces arrive once and in order, each with the snapshot's id.
pub async fn a_fetched_snapshot_arrives_whole(fixture: &mut impl Fixture) {
    let (proxy, mut events) = node(fixture, Behavior::Answer).await;
    let mut pieces = fetch(&*proxy).await;
    events.expect_request("fetch_snapshot", &(route(), last())).await;
    for expected in fetched_pieces(last()) {
        let piece = next(&mut pieces).await.expect("the node answers");
        assert_eq!(piece.id, expected.id);
        assert!(piece.bytes == expected.bytes, "the fetched bytes differ from those sent");
    }
    end(&mut pieces).await;
    events.expect_drop().await;
}

/// The leader gets the node's refusal, either from the call, or as the last item of the stream.
pub async fn a_fetch_may_be_refused_at_once_or_later(fixture: &mut impl Fixture) {
    let error = TransportError::refusal("this node follows another leader");
    let (proxy, _events) = node(fixture, Behavior::Fail(error.clone())).await;
    let refused = in_time("a refusal", proxy.fetch_snapshot(route(), last())).await.map(drop);
    assert_eq!(refused, Err(error.clone()));

    let (proxy, mut events) = node(fixture, Behavior::FailLater(error.clone())).await;
    let mut pieces = fetch(&*proxy).await;
    assert!(next(&mut pieces).await.is_ok(), "the node answers once");
    assert_eq!(next(&mut pieces).await.map(drop), Err(error));
    end(&mut pieces).await;
    events.expect_drop().await;
}

/// A leader with a slow disk does not block its other calls. The transport buffers only a limited amount of data.
pub async fn a_fetch_that_is_not_read_does_not_hold_up_calls(fixture: &mut impl Fixture) {
    let (proxy, mut events) = node(fixture, Behavior::Large(1 << 20)).await;
    let pieces = fetch(&*proxy).await;
    events.expect_request("fetch_snapshot", &(route(), last())).await;
    assert_back_pressure(&*proxy, &mut events, pieces).await;
}

/// The leader gives up while the follower still takes its snapshot. The follower drops the handler.
pub async fn dropping_an_unaccepted_fetch_cancels_its_handler(fixture: &mut impl Fixture) {
    let (proxy, mut events) = node(fixture, Behavior::Hang).await;
    let call = proxy.fetch_snapshot(route(), last());
    assert_drop_cancels(call, &mut events, "fetch_snapshot", &(route(), last())).await;
}

/// The follower stops during a fetch. The leader gets an error, so it can ask another follower.
pub async fn a_node_stops_in_the_middle_of_a_fetch(fixture: &mut impl Fixture) {
    let (script, mut events) = ScriptedNode::new(Behavior::Ignore);
    let address = fixture.start(script).await;
    let proxy = fixture.transport().endpoint(&address);
    let mut pieces = fetch(&*proxy).await;
    in_time("the stop", fixture.stop(&address)).await;
    assert_broken(&mut pieces, &mut events, &address).await;
}
