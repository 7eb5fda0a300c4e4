//! Scenarios with single calls.

use lovebird_core::format::entry::EntryId;
use lovebird_core::format::identity::{ClusterId, RaftId};
use lovebird_core::ports::transport::refusal::Refusal;
use lovebird_core::ports::transport::{
    Change, ChangeRequest, Confirm, Hello, ReadIndex, TransferRequest, TransportError, VoteReply,
};
use lovebird_core::service::Model;

use super::script_replies::{CLUSTER_NAME, status};
use super::{Behavior, Fixture, assert_calls_work, in_time, node, route, vote, vote_request};
use crate::limits::{MESSAGE_BYTES_MAX, TEXT_BYTES_MAX};

/// Creates a request of more than `bytes` bytes.
fn large(bytes: usize) -> ChangeRequest {
    let change = Change::Move { node: 2, address: "x".repeat(bytes) };
    ChangeRequest { group: 7, change, expected: None, forwarded: false, incarnation: 0 }
}

/// Makes every kind of call once. The node gets the request unchanged, and the caller gets the reply unchanged.
pub async fn every_call_arrives_and_its_reply_comes_back(fixture: &mut impl Fixture) {
    let (proxy, mut events) = node(fixture, Behavior::Answer).await;

    let request = vote_request(5);
    let reply =
        VoteReply { vote: request.vote, granted: true, last: request.last, runs: request.runs.clone() };
    assert_eq!(in_time("a vote", proxy.vote(route(), request.clone())).await, Ok(reply));
    events.expect_request("vote", &(route(), request)).await;

    let request = vote_request(5);
    let reply = VoteReply { vote: request.vote, granted: false, last: None, runs: Vec::new() };
    assert_eq!(in_time("a pre-vote", proxy.pre_vote(route(), request.clone())).await, Ok(reply));
    events.expect_request("pre_vote", &(route(), request)).await;

    let request =
        TransferRequest { from_leader: vote(6), to: RaftId::new(3, 33), last: Some(EntryId::new(6, 60)) };
    assert_eq!(in_time("a transfer", proxy.transfer(route(), request)).await, Ok(()));
    events.expect_request("transfer", &(route(), request)).await;

    for members_at in [None, Some(EntryId::new(6, 60))] {
        let (cluster, from) = (ClusterId(77), RaftId::new(1, u64::MAX));
        let hello = Hello { cluster, from, model: Model::PrimaryBackup, members_at, ..Hello::default() };
        let reply = in_time("a hello", proxy.hello(hello.clone())).await.expect("the node answers");
        events.expect_request("hello", &hello).await;
        assert_eq!((reply.cluster, reply.known_as, reply.formed), (cluster, Some(from), true));
        assert_eq!((reply.cluster_name.as_str(), reply.model), (CLUSTER_NAME, hello.model));
        assert_eq!((reply.removed, reply.leads), (members_at.is_some(), members_at.is_some()));
    }

    for confirm in [Confirm::Quorum, Confirm::Lease] {
        let reply = in_time("a read index", proxy.read_index(route(), confirm)).await;
        assert_eq!(reply, Ok(ReadIndex { raft_index: 7 }));
        events.expect_request("read_index", &(route(), confirm)).await;
    }

    assert_eq!(in_time("a status", proxy.status(8)).await, Ok(status(8)));
    events.expect_request("status", &8).await;
}

/// The caller gets `Refused` and `Malformed` errors with the node's own text.
pub async fn a_refusal_arrives_with_its_text(fixture: &mut impl Fixture) {
    for error in [
        TransportError::refusal("100 % sure:\nNein, „ungültig“ – \u{0} 鴛"),
        TransportError::Malformed("no such codec: 200".to_owned()),
        TransportError::refusal(String::new()),
    ] {
        let (proxy, _events) = node(fixture, Behavior::Fail(error.clone())).await;
        assert_eq!(in_time("a refusal", proxy.vote(route(), vote_request(1))).await, Err(error.clone()));
        assert_eq!(in_time("a refusal", proxy.status(1)).await.expect_err("it refuses"), error);
    }
}

/// A long error text is shortened. The connection stays open.
pub async fn a_long_refusal_is_cut(fixture: &mut impl Fixture) {
    let (proxy, _events) = node(fixture, Behavior::Fail(TransportError::refusal("ä".repeat(1 << 20)))).await;
    match in_time("a refusal", proxy.read_index(route(), Confirm::Quorum)).await {
        Err(TransportError::Refused(Refusal { reason: text, .. })) => {
            assert!(text.len() <= TEXT_BYTES_MAX && text.starts_with("äää"), "{} bytes arrived", text.len());
        }
        other => panic!("a refusal was sent, {other:?} arrived"),
    }
}

/// The called node cannot reach a third node. The caller's own request has arrived, so the caller must not get `Unreachable`.
pub async fn an_unreachable_third_node_is_reported_as_broken(fixture: &mut impl Fixture) {
    let error =
        TransportError::Unreachable { address: "third:7000".to_owned(), reason: "it is off".to_owned() };
    let (proxy, _events) = node(fixture, Behavior::Fail(error)).await;
    match in_time("an error", proxy.status(1)).await {
        Err(TransportError::Broken { reason, .. }) => assert!(reason.contains("third:7000"), "{reason}"),
        other => panic!("the connection counts as broken, not {other:?}"),
    }
}

/// A request over the size limit is refused and not sent. The connection stays open.
pub async fn a_request_over_the_limit_is_refused(fixture: &mut impl Fixture) {
    let (proxy, mut events) = node(fixture, Behavior::Answer).await;
    assert_calls_work(&*proxy).await;
    events.expect_request("vote", &(route(), vote_request(3))).await;
    match in_time("a refusal", proxy.change(large(MESSAGE_BYTES_MAX))).await {
        Err(TransportError::Refused(Refusal { reason: text, .. })) => {
            assert!(text.contains(&MESSAGE_BYTES_MAX.to_string()), "{text}")
        }
        Err(error) => panic!("expected a refusal, got: {error}"),
        Ok(_) => panic!("a request over the limit was answered"),
    }
    assert_calls_work(&*proxy).await;
    events.expect_request("vote", &(route(), vote_request(3))).await;
}

/// A reply is larger than the limit. The node has already handled the request, so the caller must not get a refusal.
pub async fn a_reply_over_the_limit_is_not_a_refusal(fixture: &mut impl Fixture) {
    let (proxy, _events) = node(fixture, Behavior::Large(MESSAGE_BYTES_MAX)).await;
    match in_time("an error", proxy.status(1)).await {
        Err(TransportError::Broken { reason, .. }) => {
            assert!(reason.contains(&MESSAGE_BYTES_MAX.to_string()), "{reason}");
        }
        Err(error) => panic!("the connection counts as broken, not: {error}"),
        Ok(_) => panic!("a reply over the limit arrived"),
    }
    assert_calls_work(&*proxy).await;
}
