//! The checks that a node makes before it answers a named call.

use bytes::Bytes;
use lovebird::security::{Caller, CallerRole};
use lovebird_core::format::drain::{Order, Stage};
use lovebird_core::format::identity::{ClusterId, RaftId};
use lovebird_core::ports::log_store::Vote;
use lovebird_core::ports::transport::refusal::Code;
use lovebird_core::ports::transport::{Route, Transport, TransportError, VoteRequest, calls};
use lovebird_tests::in_memory::{Sum, quick, three_nodes};

#[tokio::test(start_paused = true)]
async fn a_named_call_between_members_gets_the_checks_of_a_vote() {
    let cluster = three_nodes::<Sum>(quick()).await;
    let index = cluster.client().propose(1).await.unwrap().index;
    cluster.applied(index).await;
    let node_1_for = |name: &str, role| {
        cluster.network.certify(name, Caller::new(role, name));
        cluster.network.transport(name).endpoint(&cluster.address(1))
    };
    let member = node_1_for("2", CallerRole::Node);
    let status = member.status(0).await.unwrap();
    let [to, from] = [0, 1].map(|at| RaftId::new(status.members[at].id, status.members[at].incarnation));
    let route = Route { cluster: status.cluster.id, cluster_key: status.cluster.key, group: 0, from, to };
    assert_eq!(calls::release(&*member, route).await.unwrap(), env!("CARGO_PKG_VERSION"));

    for (name, role) in
        [("3", CallerRole::Node), ("shop", CallerRole::Client), ("root", CallerRole::Operator)]
    {
        let answer = calls::release(&*node_1_for(name, role), route).await;
        assert!(matches!(answer, Err(TransportError::Denied(_))), "{name}: {answer:?}");
    }
    let vote = Vote { term: 1, node: from, committed: false };
    let request = VoteRequest { vote, last: None, leadership_transfer: false, runs: Vec::new() };
    for wrong in
        [Route { cluster: ClusterId(1), ..route }, Route { group: 5, ..route }, Route { to: from, ..route }]
    {
        let answer = calls::release(&*member, wrong).await;
        assert_eq!(answer.unwrap_err(), member.vote(wrong, request.clone()).await.unwrap_err());
    }

    let error = member.call("release".to_owned(), Bytes::from_static(b"?")).await.err();
    assert!(matches!(error, Some(TransportError::Malformed(_))), "{error:?}");
    let error = member.call("of_a_later_version".to_owned(), Bytes::new()).await.err();
    assert!(
        matches!(&error, Some(TransportError::Refused(refusal)) if refusal.code == Code::UnknownCall),
        "{error:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn only_an_operator_can_stop_a_group_for_a_reshape() {
    let mut cluster = three_nodes::<Sum>(quick()).await;
    let id = cluster.node(1).status().cluster.id;
    let order = Order { cluster: id, turn: 1, sender: 1, stage: Stage::Retired };
    cluster.network.certify("shop", Caller::new(CallerRole::Client, "shop"));
    let answer =
        calls::drain(&*cluster.network.transport("shop").endpoint(&cluster.address(1)), 0, order).await;
    assert!(matches!(answer, Err(TransportError::Denied(_))), "{answer:?}");
    cluster.client().propose(1).await.unwrap();

    // The order survives the loss of its leader.
    assert_eq!(cluster.operator().order_drain(order).await.unwrap(), order);
    let leader = cluster.leader().await;
    cluster.kill(leader).await;
    cluster.restart(leader).await;
    cluster.leader().await;
    let error = cluster.client().propose(1).await.unwrap_err().to_string();
    assert!(error.contains("a reshape has replaced this cluster"), "{error}");
}
