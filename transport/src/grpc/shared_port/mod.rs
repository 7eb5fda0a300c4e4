//! A node as a service in somebody else's server, the *host*.
//!
//! The host owns the sockets, and hands over single requests. `connection_info` says on which connection a request has come.
//! `callers` checks that connection's certificate, and gives it an account of memory. The request then takes the same way as on a
//! node's own port. Where that port would close a connection, `breakable` breaks the connection's calls. `web_server` is a host of
//! our own, for a program that has only a router.

mod connection_info;
mod callers;
mod breakable;
pub(crate) mod web_server;

use std::fmt;
use std::sync::{Arc, Mutex};

use axum::extract::Request;
use axum::http::{Response, Version};
use futures_util::FutureExt;
use lovebird_core::ports::transport::Endpoint;
use tokio::sync::oneshot;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::service::Routes;

use super::accept::CloseSignal;
use super::codec::PACKAGE;
use super::router::Router;
use super::server::tuned_server;
use super::status::absent;
use crate::sync::lock;
use crate::tls::{Security, Tls, TlsError};
use breakable::{breakable, broken};
use callers::{Admitted, Callers};
pub use connection_info::ConnectionInfo;

/// The services of `lovebird.proto`. `grpc.health` is left to the host.
const SERVICES: [&str; 3] = ["Peers", "Clients", "Operators"];

/// The calls of a node, as routes for your own tonic or axum server. Give it to `NodeBuilder::shared_port`. All clones
/// refer to the same port.
///
/// Let your server run while the node starts, because the node must answer its peers then. While no node runs, its calls
/// get `UNAVAILABLE`. After a node has shut down, another one can take the port.
///
/// Your server makes the TLS handshakes. It must show the node's certificate, and ask its callers for theirs. It may trust
/// further CAs, and accept callers without a certificate: the node verifies each certificate against its own CAs, and
/// never trusts a header. When a certificate expires, or a [reload](crate::Tls::reload) removes its CA, its open calls end.
/// That reload does not change what your server shows or accepts in a handshake.
///
/// If your server allows few streams on a connection, as `axum::serve` does, the node's callers open further connections.
///
/// The node's roles, tenants and limits on memory apply as on its own port. Limits on connections are up to your server.
#[derive(Clone, Default)]
pub struct SharedPort(Arc<Mutex<State>>);

#[derive(Clone, Default)]
enum State {
    #[default]
    Free,
    Reserved,
    Serving(Arc<Callers>),
}

impl SharedPort {
    /// Creates a port that has no node yet.
    pub fn new() -> Self {
        SharedPort::default()
    }

    /// Like tonic's `Server::builder`, with the settings of a node's own port: large windows, many streams, and pings that find
    /// dead connections.
    pub fn tonic_server() -> tonic::transport::Server {
        tuned_server()
    }

    /// A [`SharedPort::tonic_server`] that has the node's services and its certificate. Add your own services to it. Their callers need
    /// no certificate. For other settings or a layer, build the server yourself, with [`SharedPort::routes`].
    ///
    /// # Errors
    /// If the files of `tls` cannot be read again, or if tonic refuses them.
    pub fn tls_server(&self, tls: &Tls) -> Result<tonic::transport::server::Router, TlsError> {
        Ok(tls.secure(tuned_server())?.add_routes(self.routes()))
    }

    /// The node's services, for tonic's `Server::add_routes`. Add your own services after them.
    pub fn routes(&self) -> Routes {
        Routes::default().into_axum_router().merge(self.router()).into()
    }

    /// The node's services, for axum's `Router::merge`. All their paths begin with `/lovebird.v1.`. The server must speak
    /// HTTP/2, and should give each request its [`ConnectionInfo`].
    pub fn router<T: Clone + Send + Sync + 'static>(&self) -> axum::Router<T> {
        let port = self.clone();
        let handler = axum::routing::post(move |request| {
            port.answer(request).map(|answer| answer.unwrap_or_else(Status::into_http))
        });
        SERVICES.iter().fold(axum::Router::new(), |router, service| {
            router.route(&format!("{PACKAGE}{service}/{{*method}}"), handler.clone())
        })
    }

    /// Returns `None` if another node has the port.
    #[doc(hidden)]
    pub fn reserve(&self) -> Option<PortReservation> {
        let mut state = lock(&self.0);
        let State::Free = *state else { return None };
        *state = State::Reserved;
        let (_close, closed) = close_signal();
        Some(PortReservation { port: self.clone(), _close, closed })
    }

    async fn answer(self, request: Request) -> Result<Response<Body>, Status> {
        // Any web page can make a browser post to a port without TLS, but only with HTTP/1.
        if request.version() != Version::HTTP_2 {
            return Err(Status::permission_denied("a node's calls need HTTP/2"));
        }
        let State::Serving(callers) = lock(&self.0).clone() else { return Err(absent()) };
        let Admitted { remote, closed } =
            callers.admit(ConnectionInfo::of(request.extensions())).map_err(Status::permission_denied)?;

        let mut request = request.map(|body| breakable(Body::new(body), closed.clone()));
        request.extensions_mut().insert(remote);
        let answering = Router.call(request);
        tokio::select! {
            biased;
            () = closed.clone() => Err(broken()),
            Ok(response) = answering => Ok(response.map(|body| breakable(body, closed))),
        }
    }
}

impl fmt::Debug for SharedPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedPort").finish_non_exhaustive()
    }
}

/// One node's right to a port. Dropping it frees the port, and ends all calls.
#[doc(hidden)]
pub struct PortReservation {
    port: SharedPort,
    _close: oneshot::Sender<()>,
    closed: CloseSignal,
}

impl PortReservation {
    /// Passes the port's calls to `endpoint` from now on.
    pub fn serve(&self, endpoint: Arc<dyn Endpoint>, security: Security) {
        *lock(&self.port.0) = State::Serving(Callers::new(endpoint, security, self.closed.clone()));
    }
}

impl Drop for PortReservation {
    fn drop(&mut self) {
        *lock(&self.port.0) = State::Free;
    }
}

/// The signal resolves when the sender is dropped.
fn close_signal() -> (oneshot::Sender<()>, CloseSignal) {
    let (close, closed) = oneshot::channel();
    (close, closed.map(drop as fn(_)).shared())
}
