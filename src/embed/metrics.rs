//! The route `/metrics`.

use std::time::Duration;

use axum::Router;
use axum::http::header;
use axum::routing::get;
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};

/// Upper ends of the histograms' buckets, in seconds.
const BUCKETS: [f64; 16] =
    [0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0, 60.0, 300.0];

/// Interval at which the exporter sorts new samples into the buckets. Until then, each sample takes memory.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);

/// Collects the metrics of the whole process for Prometheus. It needs the feature `probes`.
///
/// A program that has its own recorder for the crate `metrics` does not need this: that recorder gets the node's metrics, too.
#[derive(Clone, Debug)]
pub struct Metrics(PrometheusHandle);

impl Metrics {
    /// Installs the process's recorder. Call this once, within a tokio runtime, **before the node starts**. If there is a recorder
    /// already, this warns, and the route stays empty.
    pub fn install() -> Self {
        let exporter = || PrometheusBuilder::new().set_buckets(&BUCKETS).expect("there are buckets");
        let metrics = exporter().install_recorder().unwrap_or_else(|_| {
            tracing::warn!("the program has its own recorder for metrics, so /metrics stays empty");
            exporter().build_recorder().handle()
        });
        let kept = metrics.clone();
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(UPKEEP_INTERVAL).await;
                kept.run_upkeep();
            }
        });
        Metrics(metrics)
    }

    /// `GET /metrics`, for axum's `Router::merge`. It does not check its callers.
    pub fn route<T: Clone + Send + Sync + 'static>(&self) -> Router<T> {
        let metrics = self.0.clone();
        let answer =
            move || async move { ([(header::CONTENT_TYPE, "text/plain; version=0.0.4")], metrics.render()) };
        Router::new().route("/metrics", get(answer))
    }
}
