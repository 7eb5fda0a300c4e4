//! Page 13: metrics, logs, health checks and traces for your service.
//!
//! `lovebird dashboard` and `lovebird top` work with every service, without any code. Everything else needs a few lines.
//! `docs/monitoring.md` in the repository lists all metrics, and the log line for each trouble.
//!
//! # Metrics
//!
//! Lovebird reports to the [`metrics`](https://docs.rs/metrics) crate, version 0.25. Install your exporter **before** you start a node.
//!
//! ```
//! let exporter = metrics_exporter_prometheus::PrometheusBuilder::new();
//! let metrics = exporter.set_buckets(&[0.001, 0.01, 0.1, 1.0, 10.0])?.install_recorder()?;
//! // Start the node. Call `metrics.run_upkeep()` every few seconds, and answer `GET /metrics` with this text:
//! let text = metrics.render();
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Logs
//!
//! Lovebird logs to [`tracing`](https://docs.rs/tracing). Switch the lines of openraft off: it logs each lost message as an error.
//!
//! ```
//! use tracing_subscriber::{filter::Targets, prelude::*};
//!
//! let filter: Targets = "info,openraft=off".parse()?;
//! tracing_subscriber::registry().with(tracing_subscriber::fmt::layer()).with(filter).init();
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Health and changes
//!
//! Answer a readiness probe from [`Node::health`](crate::Node::health). To react to a change, use [`Node::watch`](crate::Node::watch):
//!
//! ```no_run
//! # async fn example<S: lovebird::Service>(node: lovebird::Node<S>) {
//! let mut watch = node.watch();
//! while let Some(state) = watch.next().await {
//!     if state.leads() {
//!         println!("this node leads in term {}", state.term);
//!     }
//! }
//! # }
//! ```
//!
//! # Traces
//!
//! With the filter `lovebird::command=debug`, one command in 1,024 gets spans. With `lovebird::command=trace`, every command does.
//!
//! | span | process | lasts |
//! |---|---|---|
//! | `propose` | the client | from the sending until the outcome. Its parent is the span in which you have called the client |
//! | `replicate` | the node that the client has asked, and the leader | from the arrival until the reply |
//! | `apply` | every node | while your `apply` runs. Your own log lines appear inside it |
//!
//! All spans of a command have the same fields `session` and `sequence`, also after a retry. Search for these fields to join the spans
//! of several processes: Lovebird does not pass on an OpenTelemetry context. Queries, and commands without a session, get no spans.
//!
//! Next: [what happened at 3 a.m.?](super::history)
