//! Checks that the caller may make a call, and that the node has memory for it. Then routes the call to its gRPC service.

use std::convert::Infallible;
use std::future::ready;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::TryFutureExt;
use lovebird_core::ports::access::{Action, Rejection};
use lovebird_core::ports::transport::{Endpoint, TransportError, TransportResult};
use tonic::Code;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::codegen::{BoxFuture, Service};
use tonic::server::NamedService;

use super::connection_limit::{Call, Remote};
use super::counted_body::CountedBody;
use super::handler::Handler;
use super::status::to_status;
use super::unsent_body::UnsentBody;
use crate::limits::{MESSAGE_BYTES_MAX, OPERATOR_MESSAGE_BYTES_MAX};
use crate::proto::clients_server::ClientsServer;
use crate::proto::operators_server::OperatorsServer;
use crate::proto::peers_server::PeersServer;

/// The gRPC services for one connection.
#[derive(Clone)]
pub(super) struct Services {
    peers: PeersServer<Handler>,
    clients: ClientsServer<Handler>,
    operators: OperatorsServer<Handler>,
}

impl Services {
    pub(super) fn new(endpoint: Arc<dyn Endpoint>) -> Self {
        let handler = Handler::new(endpoint);
        let peers = PeersServer::new(handler.clone())
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        let clients = ClientsServer::new(handler.clone())
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        let operators = OperatorsServer::new(handler)
            .max_decoding_message_size(OPERATOR_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        Services { peers, clients, operators }
    }
}

/// Passes each call to the services of its connection. The body of a refused call is never read.
#[derive(Clone, Copy)]
pub(super) struct Router;

impl Service<Request<Body>> for Router {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Response<Body>, Infallible>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        // The generated services are always ready.
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let remote =
            request.extensions_mut().remove::<Arc<Remote>>().expect("each connection has its caller");
        let admitted = match action_of(request.uri().path()) {
            Some(action) => admit(&remote, action).map_err(to_status),
            None => {
                remote.endpoint.count_rejection(Rejection::Malformed, "it has called an unknown method");
                Err(tonic::Status::unimplemented("unknown method"))
            }
        };
        let call = match admitted {
            Ok(call) => call,
            Err(refusal) => return Box::pin(ready(Ok(refusal.into_http()))),
        };
        let request = request.map(|body| Body::new(CountedBody::new(body, &remote.account)));
        let response = remote.services.clone().call(request);
        Box::pin(response.map_ok(move |response| {
            if blames_the_request(&response) {
                remote
                    .endpoint
                    .count_rejection(Rejection::Malformed, "its request is too large or cannot be decoded");
            }
            UnsentBody::wrap(response, remote.account.clone(), call)
        }))
    }
}

/// Whether a call has failed because its request is malformed.
fn blames_the_request(response: &Response<Body>) -> bool {
    let Some(status) = tonic::Status::from_header_map(response.headers()) else { return false };
    // tonic gives this error if a caller gives up before it has sent its request. Honest callers do that on a busy machine.
    let was_cancelled = status.message() == "Missing request message.";
    matches!(status.code(), Code::InvalidArgument | Code::OutOfRange | Code::Internal) && !was_cancelled
}

fn admit(remote: &Arc<Remote>, action: Action) -> TransportResult<Arc<Call>> {
    if let Some(reason) = &remote.refusal {
        return Err(TransportError::Denied(reason.clone()));
    }
    remote.endpoint.authorize(action)?;
    remote.call().ok_or_else(|| TransportError::Refused(remote.account.refuse()))
}

/// The permission that a method needs. Nobody can call a method that is missing here.
fn action_of(path: &str) -> Option<Action> {
    Some(match path.strip_prefix("/lovebird.v1.")?.split_once('/')? {
        ("Peers", _) => Action::Replicate,
        // The node checks each question about the history again, because they need different permissions.
        ("Clients", "Status" | "Groups" | "History") => Action::Status,
        ("Clients", "Propose") => Action::Propose,
        ("Clients", "Queries") => Action::Query,
        ("Clients", "Subscribe") => Action::Subscribe,
        ("Operators", "Report") => Action::Monitor,
        ("Operators", "Change" | "Arrange") => Action::ChangeMembers,
        ("Operators", "HandOver") => Action::HandOver,
        ("Operators", "TakeSnapshot") => Action::TakeSnapshot,
        ("Operators", "Export") => Action::Export,
        _ => return None,
    })
}

impl Services {
    fn call(&mut self, request: Request<Body>) -> BoxFuture<Response<Body>, Infallible> {
        let service = request.uri().path().split('/').nth(1);
        if service == Some(PeersServer::<Handler>::NAME) {
            self.peers.call(request)
        } else if service == Some(OperatorsServer::<Handler>::NAME) {
            self.operators.call(request)
        } else {
            self.clients.call(request)
        }
    }
}

#[cfg(test)]
mod tests {
    use lovebird_core::ports::access::{Caller, CallerRole};
    use lovebird_core::ports::budget::Budget;

    use super::*;
    use crate::conformance::{Behavior, ScriptedNode};
    use crate::grpc::connection_limit::Registry;

    #[tokio::test]
    async fn a_cancelled_call_is_not_malformed() {
        let mut services = Services::new(ScriptedNode::new(Behavior::Answer).0);
        for (body, is_malformed) in [("", false), ("\0\0\0\0\u{1}\u{7}", true)] {
            let request =
                Request::post("/lovebird.v1.Clients/Status").body(Body::new(body.to_owned())).unwrap();
            assert_eq!(blames_the_request(&services.call(request).await.unwrap()), is_malformed);
        }
    }

    /// If the caller's window is closed, the HTTP/2 library never asks for the body.
    #[tokio::test]
    async fn a_single_reply_counts_before_anybody_asks_for_it() {
        let node = ScriptedNode::new(Behavior::Answer).0 as Arc<dyn Endpoint>;
        let registration =
            Registry::new(1).register(&node, Ok(Caller::new(CallerRole::Client, "a"))).unwrap();
        let (call, account) = (registration.remote.call().unwrap(), Budget::new(1 << 20).account());
        let request = Request::post("/lovebird.v1.Clients/Status").body(Body::new("\0".repeat(5))).unwrap();
        let response = Services::new(node).call(request).await.unwrap();
        let response = UnsentBody::wrap(response, account.clone(), call);
        assert!(account.held() > 0);
        drop(response);
        assert_eq!(account.held(), 0);
    }
}
