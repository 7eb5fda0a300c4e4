//! Serves the program's axum router together with its node.

use futures_util::FutureExt;
use lovebird_transport::WebServer;
use tokio::net::TcpListener;
use tokio::sync::mpsc;

use super::run::end_of_node;
use super::{NodeHandle, RunError};

impl<S> NodeHandle<S> {
    /// Serves `routes` on `listener` until `stop` resolves, and then stops as [`NodeHandle::run`] does. A node with a
    /// [`SharedPort`](super::SharedPort) gets its calls from the same socket. They pass none of the layers of `routes`. This needs the
    /// feature `axum`.
    ///
    /// The server speaks HTTP/1.1 and HTTP/2. With [`NodeBuilder::tls`](crate::NodeBuilder::tls), it requires TLS 1.3, and shows the
    /// node's certificate. Your callers need no certificate, so protecting your routes is up to you. The server reloads the three files
    /// within a few seconds after they have changed. Handlers can extract `ConnectInfo<SocketAddr>`.
    ///
    /// Without TLS on loopback, the server refuses a request for a foreign host name, and a write of another site's web page, with the
    /// status 403. [`NodeBuilder::trusted_origins`](crate::NodeBuilder::trusted_origins) names your own sites.
    ///
    /// During a stop, the other nodes still reach this one. A new request of your own callers gets the status 503.
    ///
    /// Connections may take half of the files that the process can open. Beyond that, only nodes with a certificate get one.
    ///
    /// # Errors
    /// If the node or the server has failed.
    pub async fn serve(
        &self,
        listener: TcpListener,
        routes: axum::Router,
        stop: impl Future + Send,
    ) -> Result<(), RunError> {
        let port = self.start.port.clone().unwrap_or_default();
        let server = WebServer::new(
            listener,
            routes.layer(axum::Extension(self.interruptions())),
            port,
            self.start.security.clone(),
            self.start.trusted_origins.clone(),
        );
        let (program_requests, mut open) = mpsc::channel(1);
        let finished = async move { _ = open.recv().await };
        let start = self.start.clone();
        let node_has_left = async move {
            if start.shares_port {
                let _ = end_of_node(&start).await;
            }
        };
        let run = |closing| server.run(closing, node_has_left.boxed(), program_requests);
        self.run_until(stop, Some(finished.boxed()), run).await
    }
}
