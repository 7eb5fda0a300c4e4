//! Logs, metrics and health checks.
//!
//! | request | reply |
//! |---|---|
//! | `GET /metrics` | 200: the node's metrics as Prometheus text |
//! | `GET /health` | 200 while the node runs; otherwise 503 |
//! | `GET /ready` | 200 if the node has a leader and is caught up; otherwise 503 |

use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::Response;
use axum::routing::get;
use lovebird::{Health, Node, Service};
use metrics_exporter_prometheus::{BuildError, PrometheusBuilder, PrometheusHandle};
use serde_json::json;
use tracing::Level;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::format::FmtSpan;
use tracing_subscriber::prelude::*;

use crate::http::reply;

/// Upper ends of the histograms' buckets, in seconds.
const BUCKETS: [f64; 16] =
    [0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0, 60.0, 300.0];

/// Interval at which the exporter sorts new samples into the buckets. Until then, each sample takes memory.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);

/// Logs to the standard error, at the level `info` or as `RUST_LOG` says. The lines of openraft appear only at the level `debug`.
pub fn start_logging() {
    let asked = std::env::var("RUST_LOG").ok().and_then(|filter| filter.parse::<Targets>().ok());
    let mut filter = asked.unwrap_or_else(|| Targets::new().with_default(Level::INFO));
    if !filter.would_enable("openraft", &Level::DEBUG) {
        filter = filter.with_target("openraft", LevelFilter::OFF);
    }
    let output = tracing_subscriber::fmt::layer().with_span_events(FmtSpan::CLOSE).with_target(false);
    tracing_subscriber::registry().with(output.with_writer(std::io::stderr)).with(filter).init();
}

/// Installs the metrics exporter. Call this before the node starts.
pub fn start_metrics() -> Result<PrometheusHandle, BuildError> {
    let metrics = PrometheusBuilder::new().set_buckets(&BUCKETS)?.install_recorder()?;
    let kept = metrics.clone();
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(UPKEEP_INTERVAL).await;
            kept.run_upkeep();
        }
    });
    Ok(metrics)
}

pub fn routes<S: Service>(metrics: PrometheusHandle) -> Router<Node<S>> {
    let content_type = [(header::CONTENT_TYPE, "text/plain; version=0.0.4")];
    Router::new()
        .route("/metrics", get(|| async move { (content_type, metrics.render()) }))
        .route("/health", get(|node| check::<S>(node, |health| health != Health::Stopped)))
        .route("/ready", get(|node| check::<S>(node, |health| health == Health::Ready)))
}

async fn check<S: Service>(State(node): State<Node<S>>, is_good: fn(Health) -> bool) -> Response {
    let health = node.health();
    let status = if is_good(health) { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    reply(status, json!({ "health": health.to_string() }))
}
