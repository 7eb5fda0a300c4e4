//! The route `/metrics`.

use std::time::Duration;

use axum::Router;
use axum::http::header;
use axum::routing::get;
use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle, PrometheusRecorder};
use metrics_util::MetricKindMask;

/// Upper ends of the histograms' buckets, in seconds.
const BUCKETS: [f64; 16] =
    [0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0, 60.0, 300.0];

/// Interval at which the exporter sorts new samples into the buckets. Until then, each sample takes memory.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);

/// How the metrics begin that have series for each sharded service. A node sets these every second, until the service is deleted.
const EXPIRING_PREFIXES: [&str; 3] = ["lovebird_group", "lovebird_key", "lovebird_limited_commands"];

/// A series of those metrics goes after it was not set for this time.
const IDLE_MAX: Duration = Duration::from_secs(300);

/// Collects the metrics of the whole process for Prometheus. It needs the feature `probes`.
///
/// A program that has its own recorder for the crate `metrics` does not need this: that recorder gets the node's metrics, too.
#[derive(Clone, Debug)]
pub struct Metrics {
    lasting: PrometheusHandle,
    expiring: PrometheusHandle,
}

impl Metrics {
    /// Installs the process's recorder. Call this once, within a tokio runtime, **before the node starts**. If there is a recorder
    /// already, this warns, and the route stays empty.
    pub fn install() -> Self {
        let recorders = Recorders::new(IDLE_MAX);
        let metrics = recorders.metrics();
        if metrics::set_global_recorder(recorders).is_err() {
            tracing::warn!("the program has its own recorder for metrics, so /metrics stays empty");
        }
        let kept = metrics.clone();
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(UPKEEP_INTERVAL).await;
                kept.lasting.run_upkeep();
                // The exporter drops idle series only while it renders, and nobody may ask for that.
                drop(kept.expiring.render());
            }
        });
        metrics
    }

    /// `GET /metrics`, for axum's `Router::merge`. It does not check its callers.
    pub fn route<T: Clone + Send + Sync + 'static>(&self) -> Router<T> {
        let metrics = self.clone();
        let answer =
            move || async move { ([(header::CONTENT_TYPE, "text/plain; version=0.0.4")], metrics.render()) };
        Router::new().route("/metrics", get(answer))
    }

    fn render(&self) -> String {
        self.lasting.render() + &self.expiring.render()
    }
}

/// An exporter drops all idle series, or none. But a counter of errors must stay however rare they are. So there are two exporters.
struct Recorders {
    lasting: PrometheusRecorder,
    expiring: PrometheusRecorder,
}

impl Recorders {
    fn new(idle_max: Duration) -> Self {
        let exporter = || PrometheusBuilder::new().set_buckets(&BUCKETS).expect("there are buckets");
        Recorders {
            lasting: exporter().build_recorder(),
            expiring: exporter().idle_timeout(MetricKindMask::ALL, Some(idle_max)).build_recorder(),
        }
    }

    fn metrics(&self) -> Metrics {
        Metrics { lasting: self.lasting.handle(), expiring: self.expiring.handle() }
    }

    fn of(&self, metric: &str) -> &PrometheusRecorder {
        let expires = EXPIRING_PREFIXES.iter().any(|prefix| metric.starts_with(*prefix));
        if expires { &self.expiring } else { &self.lasting }
    }
}

impl Recorder for Recorders {
    fn describe_counter(&self, name: KeyName, unit: Option<Unit>, description: SharedString) {
        let recorder = self.of(name.as_str());
        recorder.describe_counter(name, unit, description);
    }

    fn describe_gauge(&self, name: KeyName, unit: Option<Unit>, description: SharedString) {
        let recorder = self.of(name.as_str());
        recorder.describe_gauge(name, unit, description);
    }

    fn describe_histogram(&self, name: KeyName, unit: Option<Unit>, description: SharedString) {
        let recorder = self.of(name.as_str());
        recorder.describe_histogram(name, unit, description);
    }

    fn register_counter(&self, key: &Key, metadata: &Metadata<'_>) -> Counter {
        self.of(key.name()).register_counter(key, metadata)
    }

    fn register_gauge(&self, key: &Key, metadata: &Metadata<'_>) -> Gauge {
        self.of(key.name()).register_gauge(key, metadata)
    }

    fn register_histogram(&self, key: &Key, metadata: &Metadata<'_>) -> Histogram {
        self.of(key.name()).register_histogram(key, metadata)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_series_of_a_deleted_name_go() {
        let recorders = Recorders::new(Duration::ZERO);
        let set = |name: &'static str| {
            metrics::with_local_recorder(&recorders, || {
                metrics::gauge!("lovebird_groups_defined", "name" => name).set(1.0);
                metrics::gauge!("lovebird_keys", "name" => name).set(1.0);
                metrics::counter!("lovebird_limited_commands_total", "name" => name).increment(0);
            });
        };
        metrics::with_local_recorder(&recorders, || {
            metrics::counter!("lovebird_elections_total").increment(1)
        });
        let render = || {
            set("live");
            recorders.metrics().render()
        };
        set("deleted");
        assert_eq!(render().matches("deleted").count(), 3);

        // The exporter's clock must tick.
        std::thread::sleep(Duration::from_millis(20));
        let text = render();
        assert_eq!([text.matches("deleted").count(), text.matches("live").count()], [0, 3], "{text}");
        assert!(text.contains("lovebird_elections_total 1"), "{text}");
    }
}
