//! The platform of production: the local disk, and gRPC over TCP.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use lovebird_core::error::StartError;
use lovebird_core::ports::access::Authorizer;
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::{Health, Transport};
use lovebird_storage::log::IfMissing;
use lovebird_storage::{Disk, Log, LogOptions, RealDisk};
use lovebird_transport::{GrpcTransport, Security, Tls, serve};
use tokio::net::TcpListener;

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
}

#[derive(Clone)]
pub(super) struct RealPlatform {
    pub(super) config: Config,
    pub(super) access: Access,
}

impl Platform for RealPlatform {
    fn disk(&self) -> Arc<dyn Disk> {
        Arc::new(RealDisk)
    }

    fn open_log(&self, path: &Path, missing: IfMissing) -> io::Result<Log> {
        Log::open(self.disk(), path, &LogOptions { missing, ..LogOptions::default() })
    }

    fn transport(&self) -> Arc<dyn Transport> {
        Arc::new(GrpcTransport::with_security(self.security()))
    }

    fn listen(&self) -> BoxFuture<'_, Result<Listener, StartError>> {
        Box::pin(async move {
            let socket = self.bind().await?;
            let platform = self.clone();
            let listener: Listener = Box::new(move |node| {
                node.attach(runtime::spawn(report_free_space(
                    node.clone(),
                    platform.config.data_dir.clone(),
                )));
                node.attach(runtime::spawn(platform.serve(socket, node.clone())));
            });
            Ok(listener)
        })
    }

    fn open_files_max(&self) -> Option<usize> {
        Some(lovebird_transport::files_max())
    }
}

impl RealPlatform {
    fn security(&self) -> Security {
        match self.access.tls.clone() {
            None => Security::Plaintext,
            Some(tls) if self.access.is_insecure => Security::Mixed(tls),
            Some(tls) => Security::Tls(tls),
        }
    }

    /// Opens the socket. Refuses a certificate of another node, and an unprotected port beyond loopback.
    async fn bind(&self) -> Result<TcpListener, StartError> {
        let Config { cluster, id, listen, .. } = &self.config;
        let socket = TcpListener::bind(listen)
            .await
            .map_err(|source| StartError::Listen { address: listen.clone(), source })?;
        if let Some(tls) = &self.access.tls {
            security::check_owner(tls, cluster, *id)?;
        } else if !self.access.is_insecure {
            security::check_loopback(&socket, listen)?;
        }
        if self.access.is_insecure {
            tracing::warn!(
                node = id,
                "anybody who reaches {listen} can read and change everything, because TLS is not required"
            );
        }
        Ok(socket)
    }

    /// Answers calls until the node stops. If the socket breaks, this stops the node.
    async fn serve(self, socket: TcpListener, node: AnyNode) {
        let security = self.security();
        let endpoint = self.access.rules.map_or_else(|| node.endpoint(), |rules| node.endpoint_with(rules));
        let connections_max = self.config.options.limits.connections;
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
async fn free_disk_bytes(directory: PathBuf) -> Option<u64> {
    let disk = runtime::blocking(move || rustix::fs::statvfs(directory)).await.ok()?;
    Some(disk.f_bavail.saturating_mul(disk.f_frsize))
}
