//! Run a node inside a program that has a server of its own.
//!
//! | to do this | use | Cargo feature |
//! |---|---|---|
//! | serve while the node starts | [`NodeBuilder::spawn`](crate::NodeBuilder::spawn), [`NodeHandle`] | |
//! | stop the node and the server in good order | [`NodeHandle::run`] | |
//! | put the node on the port of a tonic or axum server | `SharedPort` | `shared-port` |
//! | turn an error into a gRPC status | `status` | `shared-port` |
//! | stop at Ctrl-C or SIGTERM | `stop_signal` | `shared-port` or `probes` |
//! | answer `/health`, `/ready`, `/status` and `/metrics` | `Probes`, `Metrics` | `probes` |
//!
//! ```no_run
//! # #[cfg(all(feature = "shared-port", feature = "probes"))]
//! # async fn example(builder: lovebird::NodeBuilder<lovebird::NoService>, own_routes: axum::Router) -> Result<(), Box<dyn std::error::Error>> {
//! # let ctrl_c = async {};
//! use lovebird::embed::{Metrics, Probes, SharedPort};
//!
//! let socket = tokio::net::TcpListener::bind("127.0.0.1:7001").await?;
//! let metrics = Metrics::install();
//! let port = SharedPort::new();
//! // This server has no TLS, so anybody who reaches it can read and destroy the data.
//! let node = builder.shared_port(&port).insecure().spawn();
//! let routes = own_routes.merge(port.router()).merge(Probes::new(&node).routes()).merge(metrics.route());
//! node.run(ctrl_c, |closing| axum::serve(socket, routes).with_graceful_shutdown(closing)).await?;
//! # Ok(())
//! # }
//! ```

mod handle;
mod arrival;
mod run;
#[cfg(feature = "probes")]
mod probes;
#[cfg(feature = "probes")]
mod metrics;
#[cfg(any(feature = "shared-port", feature = "probes"))]
mod signal;
#[cfg(feature = "shared-port")]
mod status;

pub use handle::{NodeHandle, NotStarted};
#[cfg(feature = "shared-port")]
pub use lovebird_transport::{ConnectionInfo, SharedPort};
#[cfg(feature = "probes")]
pub use metrics::Metrics;
#[cfg(feature = "probes")]
pub use probes::Probes;
pub use run::RunError;
#[cfg(any(feature = "shared-port", feature = "probes"))]
pub use signal::stop_signal;
#[cfg(feature = "shared-port")]
pub use status::status;
