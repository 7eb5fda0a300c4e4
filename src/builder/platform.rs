//! The platform of production: the local disk, and gRPC over TCP.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use lovebird_core::error::StartError;
use lovebird_core::formation::is_loopback;
use lovebird_core::ports::access::Authorizer;
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::{Endpoint, Health, Transport};
use lovebird_storage::log::IfMissing;
use lovebird_storage::{Disk, Log, LogOptions, RealDisk};
use lovebird_transport::{GrpcTransport, Security, Tls, serve};
use tokio::net::TcpListener;

use super::port::Port;
use crate::host::{AnyNode, Config, Listener, Platform};
use crate::security;

/// Interval between two measurements of the free disk space.
const DISK_INTERVAL: Duration = Duration::from_secs(1);

/// Who may connect to a node, and what they may do.
#[derive(Clone, Default)]
pub(super) struct Access {
    pub(super) tls: Option<Tls>,
    pub(super) is_insecure: bool,
    pub(super) rules: Option<Authorizer>,
    /// The sites whose web pages may use the node's HTTP server.
    pub(super) trusted_origins: Vec<String>,
}

impl Access {
    pub(super) fn security(&self) -> Security {
        match self.tls.clone() {
            None => Security::Plaintext,
            Some(tls) if self.is_insecure => Security::Mixed(tls),
            Some(tls) => Security::Tls(tls),
        }
    }
}

#[derive(Clone)]
pub(super) struct RealPlatform {
    pub(super) config: Config,
    pub(super) access: Access,
    pub(super) port: Port,
    /// Lives while somebody waits for the start.
    pub(super) wanted: Weak<()>,
}

impl Platform for RealPlatform {
    fn disk(&self) -> Arc<dyn Disk> {
        Arc::new(RealDisk)
    }

    fn open_log(&self, path: &Path, missing: IfMissing) -> io::Result<Log> {
        Log::open(self.disk(), path, &LogOptions { missing, ..LogOptions::default() })
    }

    fn transport(&self) -> Arc<dyn Transport> {
        Arc::new(GrpcTransport::with_security(self.access.security()))
    }

    fn listen(&self) -> BoxFuture<'_, Result<Listener, StartError>> {
        Box::pin(async move {
            let serve = match &self.port {
                Port::Own => self.own_port(None).await?,
                Port::Given(socket) => self.own_port(socket.duplicate()).await?,
                #[cfg(feature = "shared-port")]
                Port::Shared(port) => self.shared_port(port)?,
            };
            self.check_access()?;
            let directory = self.config.data_dir.clone();
            let listener: Listener = Box::new(move |node| {
                node.attach(runtime::spawn(report_free_space(node.clone(), directory)));
                serve(node);
            });
            Ok(listener)
        })
    }

    fn is_start_wanted(&self) -> bool {
        self.wanted.strong_count() > 0
    }

    fn needs_init(&self) -> bool {
        // A node on a shared port does not know where that listens.
        let listen = Some(&self.config.listen).filter(|listen| !listen.is_empty());
        !self.config.members.values().chain(listen).all(|address| is_loopback(address))
    }

    fn open_files_max(&self) -> Option<usize> {
        Some(lovebird_transport::files_max())
    }
}

impl RealPlatform {
    fn endpoint(&self, node: &AnyNode) -> Arc<dyn Endpoint> {
        self.access.rules.clone().map_or_else(|| node.endpoint(), |rules| node.endpoint_with(rules))
    }

    /// Refuses a certificate of another node, and warns of a port that is open to everybody.
    fn check_access(&self) -> Result<(), StartError> {
        let Config { cluster, id, listen, .. } = &self.config;
        if let Some(tls) = &self.access.tls {
            security::check_owner(tls, cluster, *id)?;
        }
        if self.access.is_insecure {
            let port = if listen.is_empty() { "the shared port" } else { listen };
            tracing::warn!(
                node = id,
                "anybody who reaches {port} can read and change everything, because TLS is not required"
            );
        }
        Ok(())
    }

    /// Opens a socket, unless the program has given one. Refuses an unprotected port beyond loopback.
    async fn own_port(&self, given: Option<io::Result<TcpListener>>) -> Result<Listener, StartError> {
        let listen = &self.config.listen;
        let socket = match given {
            Some(socket) => socket,
            None if listen.is_empty() => Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                "the node has no port: call `NodeBuilder::listen`, `listener` or `shared_port`",
            )),
            None => TcpListener::bind(listen).await,
        };
        let socket = socket.map_err(|source| StartError::Listen { address: listen.clone(), source })?;
        if self.access.tls.is_none() && !self.access.is_insecure {
            security::check_loopback(&socket, listen)?;
        }
        let platform = self.clone();
        Ok(Box::new(move |node| node.attach(runtime::spawn(platform.serve(socket, node.clone())))))
    }

    /// Reserves the port of the program's server. The node cannot see who reaches that port, so loopback is no exception here.
    #[cfg(feature = "shared-port")]
    fn shared_port(&self, port: &lovebird_transport::SharedPort) -> Result<Listener, StartError> {
        let refuse = |reason: &str| Err(StartError::Config(reason.to_owned()));
        if self.access.tls.is_none() && !self.access.is_insecure {
            return refuse(
                "a node on a shared port needs a certificate: call `NodeBuilder::tls`. If you trust everybody who reaches \
                 that port, call `NodeBuilder::insecure`",
            );
        }
        if self.config.listen.is_empty() && !self.config.members.contains_key(&self.config.id) {
            return refuse(
                "the node does not know the address of its shared port: give it with `NodeBuilder::member`",
            );
        }
        let Some(reservation) = port.reserve() else {
            return refuse("another node uses the shared port: shut that node down first");
        };
        let platform = self.clone();
        Ok(Box::new(move |node| {
            reservation.serve(platform.endpoint(node), platform.access.security());
            let watched = node.clone();
            node.attach(runtime::spawn(async move {
                watched.stopped().await;
                runtime::sleep(lovebird_transport::limits::SHUTDOWN_GRACE).await;
                drop(reservation);
            }));
        }))
    }

    /// Answers calls until the node stops. If the socket breaks, this stops the node.
    async fn serve(self, socket: TcpListener, node: AnyNode) {
        let security = self.access.security();
        let endpoint = self.endpoint(&node);
        let connections_max = self.config.limits.connections;
        let stopped = async {
            node.stopped().await;
        };
        if let Err(error) = serve(socket, endpoint, security, connections_max, stopped).await {
            node.fail(format!("it can no longer listen on {}: {error}", self.config.listen));
        }
    }
}

async fn report_free_space(node: AnyNode, directory: PathBuf) {
    while node.health() != Health::Stopped {
        node.set_free_disk_bytes(free_disk_bytes(directory.clone()).await);
        runtime::sleep(DISK_INTERVAL).await;
    }
}

/// Free space on the disk of a directory. `None` if the system does not tell.
#[cfg(unix)]
async fn free_disk_bytes(directory: PathBuf) -> Option<u64> {
    let disk = runtime::blocking(move || rustix::fs::statvfs(directory)).await.ok()?;
    Some(disk.f_bavail.saturating_mul(disk.f_frsize))
}

#[cfg(not(unix))]
async fn free_disk_bytes(_: PathBuf) -> Option<u64> {
    None
}
