//! Checks that the node has memory for each call, and routes the call to its gRPC service.

use std::convert::Infallible;
use std::future::ready;
use std::sync::Arc;
use std::task::{Context, Poll};

use lovebird_core::ports::budget::BUSY;
use lovebird_core::ports::transport::{Endpoint, TransportError};
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::codegen::{BoxFuture, Service};
use tonic::server::NamedService;

use super::connection_limit::Caller;
use super::counted_body::CountedBody;
use super::handler::Handler;
use super::status::to_status;
use crate::limits::MESSAGE_BYTES_MAX;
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
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        Services { peers, clients, operators }
    }
}

/// Passes each call to the services of its connection. Refuses the call if the node already holds too much memory for this caller.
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
        let caller =
            request.extensions_mut().remove::<Arc<Caller>>().expect("each connection has its caller");
        let Some(call) = caller.call() else {
            let refusal = to_status(TransportError::Refused(BUSY.to_owned()));
            return Box::pin(ready(Ok(refusal.into_http())));
        };
        let mut request = request.map(|body| Body::new(CountedBody::new(body, &caller.account)));
        request.extensions_mut().insert(call);
        caller.services.clone().call(request)
    }
}

impl Services {
    fn call(&mut self, request: Request<Body>) -> BoxFuture<Response<Body>, Infallible> {
        let service = request.uri().path().split('/').nth(1);
        if service == Some(PeersServer::<Handler>::NAME) {
            self.peers.call(request)
        } else if service == Some(OperatorsServer::<Handler>::NAME) {
            self.operators.call(request)
        } else {
            // This service also gets the calls to unknown paths, and answers them with `UNIMPLEMENTED`.
            self.clients.call(request)
        }
    }
}
