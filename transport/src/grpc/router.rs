//! Checks that the caller may make a call, and that the node has memory for it. Then passes the call to the handler.

use std::convert::Infallible;
use std::future::ready;
use std::sync::Arc;
use std::task::{Context, Poll};

use lovebird_core::ports::access::{Action, Rejection};
use lovebird_core::ports::transport::calls::Method;
use lovebird_core::ports::transport::{TransportError, TransportResult};
use tonic::Code;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::codegen::{BoxFuture, Service};

use super::codec::PACKAGE;
use super::connection_limit::{Call, Remote};
use super::counted_body::CountedBody;
use super::handler::answer;
use super::status::to_status;
use super::unsent_body::UnsentBody;

/// Passes each call to the endpoint of its connection. The body of a refused call is never read.
#[derive(Clone, Copy)]
pub(super) struct Router;

impl Service<Request<Body>> for Router {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Response<Body>, Infallible>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let remote =
            request.extensions_mut().remove::<Arc<Remote>>().expect("each connection has its caller");
        let admitted = match request.uri().path().strip_prefix(PACKAGE).and_then(Method::at) {
            Some(method) => admit(&remote, method.action).map(|call| (method, call)).map_err(to_status),
            None => {
                remote.endpoint.count_rejection(Rejection::Malformed, "it has called an unknown method");
                Err(tonic::Status::unimplemented("unknown method"))
            }
        };
        let (method, call) = match admitted {
            Ok(admitted) => admitted,
            Err(refusal) => return Box::pin(ready(Ok(refusal.into_http()))),
        };
        let request = request.map(|body| Body::new(CountedBody::new(body, &remote.account)));
        Box::pin(async move {
            let response = answer(remote.endpoint.clone(), method, request).await;
            if blames_the_request(&response) {
                remote
                    .endpoint
                    .count_rejection(Rejection::Malformed, "its request is too large or cannot be decoded");
            }
            Ok(UnsentBody::wrap(response, remote.account.clone(), call))
        })
    }
}

/// Whether a call has failed because its request is malformed.
fn blames_the_request(response: &Response<Body>) -> bool {
    let Some(status) = tonic::Status::from_header_map(response.headers()) else { return false };
    matches!(status.code(), Code::InvalidArgument | Code::OutOfRange | Code::Internal)
}

fn admit(remote: &Arc<Remote>, action: Action) -> TransportResult<Arc<Call>> {
    if let Some(reason) = &remote.refusal {
        return Err(TransportError::Denied(reason.clone()));
    }
    remote.endpoint.authorize(action)?;
    remote.call().ok_or_else(|| TransportError::Refused(remote.account.refuse()))
}

#[cfg(test)]
mod tests {
    use lovebird_core::ports::access::{Caller, CallerRole};
    use lovebird_core::ports::budget::Budget;
    use lovebird_core::ports::transport::Endpoint;

    use super::*;
    use crate::conformance::{Behavior, ScriptedNode};
    use crate::grpc::connection_limit::Registry;

    async fn ask_for_status(node: Arc<dyn Endpoint>, body: &str) -> Response<Body> {
        answer(node, Method::at("Clients/Status").unwrap(), Request::new(Body::new(body.to_owned()))).await
    }

    #[tokio::test]
    async fn a_cancelled_call_is_not_malformed() {
        let (node, _events) = ScriptedNode::new(Behavior::Answer);
        for (body, is_malformed) in [("", false), ("\0\0\0\0\u{1}\u{7}", true)] {
            assert_eq!(blames_the_request(&ask_for_status(node.clone(), body).await), is_malformed);
        }
    }

    /// If the caller's window is closed, the HTTP/2 library never asks for the body.
    #[tokio::test]
    async fn a_single_reply_counts_before_anybody_asks_for_it() {
        let node = ScriptedNode::new(Behavior::Answer).0 as Arc<dyn Endpoint>;
        let registration =
            Registry::new(1).register(&node, Ok(Caller::new(CallerRole::Client, "a"))).unwrap();
        let (call, account) = (registration.remote.call().unwrap(), Budget::new(1 << 20).account());
        let response = ask_for_status(node, "\0\0\0\0\0").await;
        let response = UnsentBody::wrap(response, account.clone(), call);
        assert!(account.held() > 0);
        drop(response);
        assert_eq!(account.held(), 0);
    }
}
