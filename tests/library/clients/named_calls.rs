//! The checks that a node makes before it answers a named call.

use bytes::Bytes;
use lovebird::security::{Caller, CallerRole};
use lovebird_core::format::identity::{ClusterId, RaftId};
use lovebird_core::ports::log_store::Vote;
use lovebird_core::ports::transport::refusal::Code;
use lovebird_core::ports::transport::{Hello, Route, Transport, TransportError, VoteRequest, calls};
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
    // The candidate's log is empty, so the node answers, but grants nothing.
    let vote = Vote { term: 1, node: from, committed: false };
    let hello = Hello { cluster: route.cluster, from: to, ..Hello::default() };
    let node_2 = cluster.network.transport("anybody").endpoint(&cluster.address(2));
    let runs = node_2.hello(hello).await.unwrap().run.into_iter().collect();
    let request = VoteRequest { vote, last: None, leadership_transfer: true, runs };
    let former = Vote { term: 0, node: to, committed: true };
    let named = calls::vote_after_transfer(&*member, route, request.clone(), former).await;
    assert_eq!(named.map(|reply| reply.granted), Ok(false));

    for (name, role) in
        [("3", CallerRole::Node), ("shop", CallerRole::Client), ("root", CallerRole::Operator)]
    {
        let answer =
            calls::vote_after_transfer(&*node_1_for(name, role), route, request.clone(), former).await;
        assert!(matches!(answer, Err(TransportError::Denied(_))), "{name}: {answer:?}");
    }
    for wrong in
        [Route { cluster: ClusterId(1), ..route }, Route { group: 5, ..route }, Route { to: from, ..route }]
    {
        let answer = calls::vote_after_transfer(&*member, wrong, request.clone(), former).await;
        assert_eq!(answer.unwrap_err(), member.vote(wrong, request.clone()).await.unwrap_err());
    }

    let error = member.call("vote_after_transfer".to_owned(), Bytes::from_static(b"?")).await.err();
    assert!(matches!(error, Some(TransportError::Malformed(_))), "{error:?}");
    let error = member.call("of_a_later_version".to_owned(), Bytes::new()).await.err();
    assert!(
        matches!(&error, Some(TransportError::Refused(reason)) if Code::of(reason) == Code::UnknownCall),
        "{error:?}"
    );
}
