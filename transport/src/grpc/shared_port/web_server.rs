//! A host for programs that have only an axum router: HTTP/1.1 and HTTP/2 on one socket, with the node's TLS and the settings that
//! its traffic needs.

use std::io;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::extract::ConnectInfo;
use axum::http::header::{CONNECTION, CONTENT_TYPE};
use axum::http::{Request, StatusCode, Version};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, OptionFuture, Shared};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use lovebird_core::ports::access::Rejection;
use lovebird_core::ports::runtime;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tonic::codegen::Service;

use super::{ConnectionInfo, SharedPort};
use crate::admission::{Admission, Audience, Greeted, Limits, NewConnection, Port, WhenFull};
use crate::gathering::Gathering;
use crate::grpc::accept::files_max;
use crate::grpc::codec::PACKAGE;
use crate::limits::{
    CONNECTION_WINDOW_BYTES, FRAME_BYTES_MAX, HANDSHAKE_TIMEOUT, KEEPALIVE_INTERVAL, KEEPALIVE_TIMEOUT,
    NEW_CONNECTIONS_MAX, RESETS_MAX, STREAM_WINDOW_BYTES, STREAMS_MAX,
};
use crate::sync::lock;
use crate::tls::Security;
use crate::web_pages::{InvalidOrigin, WebPages};

/// A connection that has brought no request for this long since it opened is closed.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Serves a router, and the node of a [`SharedPort`].
#[derive(Debug)]
pub struct WebServer {
    listener: TcpListener,
    routes: axum::Router,
    port: SharedPort,
    security: Security,
    trusted_origins: Vec<String>,
}

/// What all connections of a server share.
struct Site {
    routes: axum::Router,
    node: axum::Router,
    security: Security,
    pages: WebPages,
    http: Builder<TokioExecutor>,
    /// One permit for each connection, which keeps files free for the log and the snapshots. A node may connect even if none is left.
    places: Arc<Semaphore>,
    /// Each connection of the program has a clone. `None` once the server closes.
    program_requests: Mutex<Option<mpsc::Sender<()>>>,
    /// Resolves when the program's connections must close.
    closing: Shared<BoxFuture<'static, ()>>,
    /// Resolves when the node's connections must close, too.
    ending: Shared<BoxFuture<'static, ()>>,
}

impl WebServer {
    /// Creates the server. If the node listens on a port of its own, `port` has no node. `security` and `trusted_origins` are the node's.
    pub fn new(
        listener: TcpListener,
        routes: axum::Router,
        port: SharedPort,
        security: Security,
        trusted_origins: Vec<String>,
    ) -> Self {
        WebServer { listener, routes, port, security, trusted_origins }
    }

    /// Serves until `closing` resolves. From then on, the program's open requests finish, and new ones are turned away. The node's
    /// calls go on until `node_has_left` resolves, too. The server then ends with its last open request. Dropping the future closes
    /// all connections.
    ///
    /// `program_requests` is dropped once only the node's own calls can still be open.
    pub fn run(
        self,
        closing: BoxFuture<'static, ()>,
        node_has_left: BoxFuture<'static, ()>,
        program_requests: mpsc::Sender<()>,
    ) -> BoxFuture<'static, io::Result<()>> {
        let WebServer { listener, routes, port, security, trusted_origins } = self;
        let pages = match web_pages(&listener, &trusted_origins) {
            Ok(pages) => pages,
            Err(error) => return Box::pin(std::future::ready(Err(error))),
        };
        let closing = closing.shared();
        let site = Arc::new(Site {
            // Without this call, axum would build the layers anew for each request, and a limit among them would count nothing.
            routes: routes.with_state(()),
            node: port.router().with_state(()),
            security,
            pages,
            http: http(),
            places: Arc::new(Semaphore::new((files_max() / 2).min(Semaphore::MAX_PERMITS))),
            program_requests: Mutex::new(Some(program_requests)),
            ending: closing.clone().then(|()| node_has_left).boxed().shared(),
            closing,
        });
        Box::pin(async move {
            let mut connections = JoinSet::new();
            let close = async {
                site.closing.clone().await;
                *lock(&site.program_requests) = None;
                site.ending.clone().await;
            };
            tokio::select! {
                biased;
                () = close => {}
                Some(()) = OptionFuture::from(site.security.tls().map(|tls| tls.follow_files())) => {}
                () = site.accept(listener, &mut connections) => {}
            }
            while connections.join_next().await.is_some() {}
            Ok(())
        })
    }
}

fn web_pages(listener: &TcpListener, trusted: &[String]) -> io::Result<WebPages> {
    let trusted = trusted.iter().map(|origin| origin.parse()).collect::<Result<_, InvalidOrigin>>();
    Ok(WebPages::new(listener.local_addr()?.ip(), trusted.map_err(io::Error::other)?))
}

/// Answers each request with this status, and with a body like that of the program's other errors.
fn refusal(status: StatusCode, error: &str) -> axum::Router {
    let body = format!(r#"{{"error":"{error}"}}"#);
    axum::Router::new().fallback((status, [(CONTENT_TYPE, "application/json"), (CONNECTION, "close")], body))
}

fn http() -> Builder<TokioExecutor> {
    let mut http = Builder::new(TokioExecutor::new());
    http.http1().timer(TokioTimer::new()).header_read_timeout(FIRST_REQUEST_TIMEOUT);
    http.http2()
        .timer(TokioTimer::new())
        .enable_connect_protocol()
        .max_frame_size(FRAME_BYTES_MAX)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_concurrent_streams(STREAMS_MAX)
        .keep_alive_interval(KEEPALIVE_INTERVAL)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        .max_pending_accept_reset_streams(RESETS_MAX)
        .max_local_error_reset_streams(RESETS_MAX);
    http
}

impl Port for Site {
    type Arrival = Greeted;

    fn configure(stream: &TcpStream) -> io::Result<()> {
        crate::dial::configure(stream)
    }

    fn admit_at_once(&self, new: NewConnection) -> Result<Greeted, NewConnection> {
        if self.security.tls().is_none() { Ok(new.into_plain()) } else { Err(new) }
    }

    async fn identify(&self, new: NewConnection) -> io::Result<Greeted> {
        new.greet(self.security.tls(), Audience::Anybody).await
    }

    fn reject(&self, reason: Rejection, text: &str) {
        // A probe of the port may stay silent, which is worth no warning.
        if reason != Rejection::Timeout {
            lovebird_core::throttled!(warn, "{text}");
        }
    }
}

impl Site {
    async fn accept(self: &Arc<Self>, listener: TcpListener, connections: &mut JoinSet<()>) {
        let limits = Limits {
            new_max: NEW_CONNECTIONS_MAX.min(files_max() / 8),
            timeout: HANDSHAKE_TIMEOUT,
            when_full: WhenFull::Wait,
        };
        let mut admission = Admission::new(listener, self.clone(), limits);
        loop {
            tokio::select! {
                biased;
                Some(_) = connections.join_next() => {}
                greeted = admission.next(0) => drop(connections.spawn(self.clone().serve(greeted))),
            }
        }
    }

    async fn serve(self: Arc<Self>, greeted: Greeted) {
        let is_node = greeted.caller(None).is_ok_and(|caller| caller.node().is_some());
        // Elsewhere, the program's own layers decide which pages may use its routes.
        let judges_pages = self.pages.are_the_only_guard(greeted.is_plain());
        let Greeted { mut socket, address, certificate, has_chosen_http2, .. } = greeted;
        let is_stranger = certificate.is_none() && matches!(self.security, Security::Tls(_));
        let info = ConnectionInfo::new(address, certificate.map_or_default(|certificate| certificate.chain));
        if has_chosen_http2 {
            socket = Box::new(Gathering::new(socket));
        }
        let place = self.places.clone().try_acquire_owned();
        if place.is_err() && !is_node {
            lovebird_core::throttled!(
                warn,
                "the server has too many connections: raise the limit on open files"
            );
            return;
        }

        let program_requests = lock(&self.program_requests).clone();
        let routes = match program_requests {
            _ if is_stranger => refusal(StatusCode::BAD_REQUEST, "this port requires TLS: use https"),
            None => refusal(StatusCode::SERVICE_UNAVAILABLE, "this node is being shut down: use another one"),
            Some(_) => self.routes.clone(),
        };

        // The node's calls pass none of the program's layers. A connection that brings one brings nothing else.
        let program_requests = Mutex::new(program_requests);
        let has_requested = AtomicBool::new(false);
        let service = service_fn(|mut request: Request<Incoming>| {
            has_requested.store(true, Ordering::Relaxed);
            request.extensions_mut().insert(ConnectInfo(address));
            let is_for_node = request.uri().path().starts_with(PACKAGE);
            // A node calls another by any name that the members have. No browser speaks HTTP/2 without TLS.
            if judges_pages
                && !(is_for_node && request.version() == Version::HTTP_2)
                && let Err(foreign) = self.pages.check(&request, true)
            {
                let error =
                    format!("{foreign}. If that site is yours, pass it to `NodeBuilder::trusted_origins`");
                return refusal(StatusCode::FORBIDDEN, &error).call(request);
            }
            if !is_for_node {
                return routes.clone().call(request);
            }
            *lock(&program_requests) = None;
            request.extensions_mut().insert(info.clone());
            self.node.clone().call(request)
        });
        let mut connection = pin!(self.http.serve_connection_with_upgrades(TokioIo::new(socket), service));

        // A caller without the required TLS stays only to get the reason for its refusal.
        let is_unwanted = async {
            runtime::sleep(if is_stranger { HANDSHAKE_TIMEOUT } else { FIRST_REQUEST_TIMEOUT }).await;
            is_stranger || !has_requested.load(Ordering::Relaxed)
        };
        let must_close = async {
            self.closing.clone().await;
            if lock(&program_requests).is_none() {
                self.ending.clone().await;
            }
        };
        tokio::select! {
            biased;
            _ = connection.as_mut() => return,
            true = is_unwanted => return,
            () = must_close => connection.as_mut().graceful_shutdown(),
        }
        // An error means that the caller has closed the connection.
        let _ = connection.await;
    }
}
