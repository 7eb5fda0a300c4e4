//! Checks that the caller may make a call, and that the node has memory for it. Then passes the call to the handler.

use std::convert::Infallible;
use std::future::ready;
use std::sync::Arc;
use std::task::{Context, Poll};

use lovebird_core::ports::access::{Action, Rejection};
use lovebird_core::ports::transport::calls::Method;
use lovebird_core::ports::transport::{TransportError, TransportResult};
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::codegen::{BoxFuture, Service};
use tonic::{Code, Status};

use super::codec::PACKAGE;
use super::connection_limit::{Call, Remote};
use super::handler::answer;
use super::health;
use super::status::to_status;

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
        if matches!(request.uri().path(), health::CHECK | health::WATCH) {
            let checked = async move {
                health::answer(&remote, admit(&remote, Action::Status).map_err(to_status)?, request).await
            };
            return Box::pin(async { Ok(checked.await.unwrap_or_else(Status::into_http)) });
        }
        let admitted = match request.uri().path().strip_prefix(PACKAGE).and_then(Method::at) {
            Some(method) => admit(&remote, method.action).map(|call| (method, call)).map_err(to_status),
            None => {
                remote.endpoint.count_rejection(Rejection::Malformed, "it has called an unknown method");
                Err(Status::unimplemented("unknown method"))
            }
        };
        let (method, call) = match admitted {
            Ok(admitted) => admitted,
            Err(refusal) => return Box::pin(ready(Ok(refusal.into_http()))),
        };
        Box::pin(async move {
            Ok(answer(&remote, method, call, request).await.unwrap_or_else(|status| {
                if blames_the_request(&status) {
                    remote.endpoint.count_rejection(
                        Rejection::Malformed,
                        "its request is too large or cannot be decoded",
                    );
                }
                status.into_http()
            }))
        })
    }
}

/// Whether a call has failed because its request is malformed. `Internal` says that the request has broken off, which happens to honest
/// callers in each partition.
fn blames_the_request(status: &Status) -> bool {
    matches!(status.code(), Code::InvalidArgument | Code::OutOfRange)
}

fn admit(remote: &Arc<Remote>, action: Action) -> TransportResult<Arc<Call>> {
    if let Some(reason) = &remote.refusal {
        return Err(TransportError::Denied(reason.clone()));
    }
    remote.endpoint.authorize(action)?;
    remote.call().ok_or_else(|| TransportError::refusal(remote.account.refuse()))
}

#[cfg(test)]
mod tests {
    use lovebird_core::ports::transport::Endpoint;

    use super::*;
    use crate::conformance::{Behavior, ScriptedNode};
    use crate::grpc::connection_limit::Registry;

    #[tokio::test]
    async fn a_cancelled_call_is_not_malformed() {
        let node = ScriptedNode::new(Behavior::Answer).0 as Arc<dyn Endpoint>;
        let remote = Registry::new(1).register(&node, Ok(Default::default())).unwrap().remote.clone();
        for (body, is_malformed) in [
            ("", false),
            ("\0\0\0\0\u{1}\u{7}", true),
            ("\0\0\0\0\u{2}\u{7}", false),
            ("\u{1}\0\0\0\0", true),
        ] {
            let (method, request) =
                (Method::at("Clients/Status").unwrap(), Request::new(Body::new(body.to_owned())));
            let status = answer(&remote, method, remote.call().unwrap(), request).await.unwrap_err();
            assert_eq!(blames_the_request(&status), is_malformed, "{body:?}");
        }
    }
}
