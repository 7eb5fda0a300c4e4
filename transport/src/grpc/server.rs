//! Serves a node's endpoint on a listening socket.

use std::future::Future;
use std::io;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::{Either, select};
use futures_util::stream;
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::Endpoint;
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tonic::transport::Server;

use super::accept::{Acceptor, CloseSignal};
use super::router::Router;
use crate::limits::{
    CONNECTION_WINDOW_BYTES, FRAME_BYTES_MAX, KEEPALIVE_INTERVAL, KEEPALIVE_TIMEOUT, RESETS_MAX,
    SHUTDOWN_GRACE, STREAM_WINDOW_BYTES, STREAMS_MAX,
};
use crate::tls::Security;

/// Serves `endpoint` to all callers until `shutdown` resolves.
///
/// The server keeps at most `connections_max` connections of clients and anonymous callers. This limit is never higher than half
/// of the process's limit for open files. The log and the snapshots need files, too.
///
/// After `shutdown`, the server accepts no connections and no calls. Open calls and streams get [`SHUTDOWN_GRACE`] to finish;
/// then their connections are closed. Dropping the future closes all connections at once.
///
/// # Errors
/// Fails if the listener is not usable.
pub async fn serve(
    listener: TcpListener,
    endpoint: Arc<dyn Endpoint>,
    security: Security,
    connections_max: usize,
    shutdown: impl Future<Output = ()> + Send,
) -> io::Result<()> {
    let (close_all, closing) = oneshot::channel();
    let close_signal: CloseSignal = closing.map(drop as fn(_)).shared();
    let (shutdown_begun, shutdown_begins) = oneshot::channel::<()>();
    let shutdown = async move {
        shutdown.await;
        // Sending fails only if the server has already ended.
        let _ = shutdown_begun.send(());
    };
    let acceptor = Acceptor::new(listener, endpoint, security, connections_max, close_signal);
    let connections = stream::unfold(acceptor, async |mut acceptor| {
        Some((io::Result::Ok(acceptor.next().await), acceptor))
    });
    let server = tuned_server().serve_with_incoming_shutdown(Router, connections, shutdown);
    let grace = async move {
        if shutdown_begins.await.is_ok() {
            runtime::sleep(SHUTDOWN_GRACE).await;
        }
        drop(close_all);
    };
    let (server, grace) = (std::pin::pin!(server), std::pin::pin!(grace));
    let ended = match select(server, grace).await {
        Either::Left((ended, _)) => ended,
        Either::Right(((), server)) => server.await,
    };
    ended.map_err(io::Error::other)
}

/// A server with the settings of HTTP/2 that a node's traffic needs.
pub(super) fn tuned_server() -> Server {
    Server::builder()
        .max_frame_size(FRAME_BYTES_MAX)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_concurrent_streams(STREAMS_MAX)
        .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
        .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
        .http2_max_pending_accept_reset_streams(Some(RESETS_MAX))
        .http2_max_local_error_reset_streams(Some(RESETS_MAX))
}
