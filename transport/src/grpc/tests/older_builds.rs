//! Refusals on the wire, and a node of release 0.2.0, which has no named calls. These tests play the other side with plain gRPC.

use std::convert::Infallible;
use std::future::{Ready, ready};
use std::task::{Context, Poll};

use lovebird_core::ports::transport::refusal::{Code, Refusal};
use lovebird_core::ports::transport::{Outcome, ProposeReply};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{Service, http};

use super::*;
use crate::wire::Wire;

#[derive(Clone)]
struct OlderNode;

impl Service<http::Request<Body>> for OlderNode {
    type Error = Infallible;
    type Future = Ready<Result<Self::Response, Infallible>>;
    type Response = http::Response<Body>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: http::Request<Body>) -> Self::Future {
        ready(Ok(Status::unimplemented("unknown method").into_http()))
    }
}

#[tokio::test]
async fn a_call_that_an_older_node_lacks_names_the_way_on() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let proxy = GrpcTransport::new().endpoint(&listener.local_addr().unwrap().to_string());
    let connections = tonic::transport::server::TcpIncoming::from(listener);
    tokio::spawn(tonic::transport::Server::builder().serve_with_incoming(OlderNode, connections));
    let named = in_time(proxy.call("any".to_owned(), Default::default())).await.err().unwrap();
    assert!(
        matches!(&named, TransportError::Refused(refusal) if refusal.code == Code::UnknownCall),
        "{named}"
    );
    for error in [named, in_time(proxy.report(0)).await.unwrap_err()] {
        assert!(error.to_string().contains("or go through release 0.2.4 first"), "{error}");
    }
}

#[tokio::test]
async fn the_text_on_the_wire_has_no_tag_and_the_code_travels_beside_it() {
    for text in ["no replay is free", "all replays are busy"] {
        let mut sockets = Sockets::new();
        let refusal = TransportError::Refused(Refusal::temporary(text).with_code(Code::NoReplayFree));
        let address = sockets.start(ScriptedNode::new(Behavior::Fail(refusal)).0).await;
        let channel =
            tonic::transport::Endpoint::from_shared(format!("http://{address}")).unwrap().connect_lazy();
        let request = iter([0_u32.into_message()]).boxed();
        let status = in_time(start_call(channel, "Clients/Status", request)).await.unwrap_err();
        assert_eq!((status.code(), status.message()), (tonic::Code::FailedPrecondition, text));
        assert_eq!(status.metadata().get("lovebird-refusal").unwrap(), "no-replay-free");
    }
}

#[test]
fn an_outcome_is_read_by_its_code() {
    let limit = "seats has reached its limit of 5 commands a second";
    for (text, sent, code) in
        [(limit, "other", Code::Other), ("too many seats", "limit-reached", Code::LimitReached)]
    {
        let on_wire = |code: &str| {
            let refusal =
                proto::NotCommitted { reason: text.to_owned(), retry: false, code: code.to_owned() };
            proto::ProposeReply { id: 1, outcome: Some(proto::propose_reply::Outcome::NotCommitted(refusal)) }
        };
        let reply = ProposeReply::from_proto(on_wire(sent)).unwrap();
        assert!(
            matches!(&reply.outcome, Outcome::NotCommitted(refusal) if refusal.code == code),
            "{reply:?}"
        );
        // A follower passes the outcome on.
        assert_eq!(reply.into_proto(), on_wire(sent));
    }
}
