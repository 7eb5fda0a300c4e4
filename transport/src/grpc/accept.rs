//! Accepts the connections of a node's own port, and enters each into the [`Registry`] for its caller's role. Each role has its own limit.

use std::io;
use std::sync::Arc;

use futures_util::future::{Map, OptionFuture, Shared};
use lovebird_core::ports::access::{CallerRole, Rejection};
use lovebird_core::ports::transport::Endpoint;
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;

use super::connection_limit::{Registry, Remote};
use crate::admission::{Admission, Audience, Greeted, Limits, NewConnection, Port, WhenFull};
use crate::connection::Connection;
use crate::gathering::Gathering;
use crate::limits::{
    HANDSHAKE_TIMEOUT, NEW_CONNECTIONS_MAX, OPERATOR_CONNECTIONS_MAX, STRANGER_BYTES_MAX,
    STRANGER_CONNECTIONS_MAX,
};
use crate::tls::{PeerCertificate, Security};

const TLS_REQUIRED: &str = "this node requires TLS: connect with a certificate of its cluster";

/// Resolves when all connections must close. To close them, the server drops the matching `oneshot` sender.
pub(super) type CloseSignal = Shared<Map<oneshot::Receiver<()>, fn(Result<(), oneshot::error::RecvError>)>>;

/// Accepts the connections of a server. Dropping it closes the new connections.
pub(super) struct Acceptor {
    admission: Admission<GrpcPort>,
    port: Arc<GrpcPort>,
    close_signal: CloseSignal,
    /// The connections of clients and of anonymous callers. Nodes are here too, but do not count.
    clients: Arc<Registry>,
    operators: Arc<Registry>,
    strangers: Arc<Registry>,
}

struct GrpcPort {
    endpoint: Arc<dyn Endpoint>,
    security: Security,
}

impl Port for GrpcPort {
    type Arrival = Greeted;

    fn configure(stream: &TcpStream) -> io::Result<()> {
        crate::dial::configure(stream)
    }

    async fn identify(&self, new: NewConnection) -> io::Result<Greeted> {
        new.greet(self.security.tls(), Audience::Grpc).await
    }

    fn reject(&self, reason: Rejection, text: &str) {
        self.endpoint.count_rejection(reason, text);
    }
}

impl Acceptor {
    pub(super) fn new(
        listener: TcpListener,
        endpoint: Arc<dyn Endpoint>,
        security: Security,
        connections_max: usize,
        close_signal: CloseSignal,
    ) -> Self {
        let files = files_max();
        let limits = Limits {
            new_max: NEW_CONNECTIONS_MAX.min(files / 8),
            timeout: HANDSHAKE_TIMEOUT,
            when_full: WhenFull::CloseInLargestGroup,
        };
        let port = Arc::new(GrpcPort { endpoint, security });
        Acceptor {
            admission: Admission::new(listener, port.clone(), limits),
            port,
            close_signal,
            clients: Registry::new(connections_max.min(files / 2)),
            operators: Registry::new(OPERATOR_CONNECTIONS_MAX.min(files / 32)),
            strangers: Registry::new(STRANGER_CONNECTIONS_MAX.min(files / 32)),
        }
    }

    /// Waits for the next connection that the server should serve.
    pub(super) async fn next(&mut self) -> Connection<Arc<Remote>> {
        loop {
            let greeted = self.admission.next(0).await;
            if let Some(connection) = self.register(greeted) {
                return connection;
            }
        }
    }

    /// Returns `None` if the caller's role has too many connections.
    fn register(&self, greeted: Greeted) -> Option<Connection<Arc<Remote>>> {
        let caller = greeted.caller(matches!(self.port.security, Security::Tls(_)).then_some(TLS_REQUIRED));
        let Greeted { mut socket, address, certificate, .. } = greeted;
        let registry = match &caller {
            Ok(caller) if caller.role == CallerRole::Operator => &self.operators,
            Ok(_) => &self.clients,
            // A stranger stays only to get the reason for its refusal.
            Err(reason) => {
                self.port.reject(Rejection::Certificate, &format!("{reason} ({address})"));
                let (reader, writer) = tokio::io::split(socket);
                socket = Box::new(tokio::io::join(reader.take(STRANGER_BYTES_MAX), writer));
                &self.strangers
            }
        };
        let registration = registry.register(&self.port.endpoint, caller)?;
        let shutdown = self.close_signal.clone();
        Some(Connection::new(Box::new(Gathering::new(socket)), registration.remote.clone(), async move {
            tokio::select! {
                biased;
                () = shutdown => {}
                () = registration.remote.clone().closed() => {}
                Some(()) = OptionFuture::from(certificate.map(PeerCertificate::distrusted)) => {}
            }
            drop(registration);
        }))
    }
}

/// Number of files that this process may open, sockets included.
pub fn files_max() -> usize {
    #[cfg(not(unix))]
    let limit: Option<u64> = None;
    #[cfg(unix)]
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    limit.and_then(|files| usize::try_from(files).ok()).unwrap_or(usize::MAX)
}

/// Raises [`files_max`] as far as the hard limit allows. Only a program may call this, because the limit belongs to the whole process.
pub fn raise_files_max() {
    #[cfg(unix)]
    {
        use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

        // A hard limit may be infinite, but the systems have bounds of their own. These are the usual ones of Linux and of macOS.
        const BOUNDS: [u64; 2] = [1 << 20, 10_240];

        let limit = getrlimit(Resource::Nofile);
        for bound in BOUNDS {
            let wanted = limit.maximum.map_or(bound, |hard| hard.min(bound));
            let is_enough = limit.current.is_none_or(|soft| soft >= wanted);
            if is_enough
                || setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum: limit.maximum })
                    .is_ok()
            {
                break;
            }
        }
    }
}
