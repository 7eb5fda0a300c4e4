//! `--metrics`: serves the state of the archive in the text format of Prometheus.

use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

use axum::Router;
use axum::routing::get;
use lovebird_backup::Event;
use tokio::net::TcpListener;
use tokio::sync::watch;

use crate::failure::Failure;

pub(super) struct Metrics {
    /// The last instant whose state the archive is known to have. It advances in an idle cluster, too.
    covered_until: SystemTime,
    pause: Duration,
    points: u64,
    failures: u64,
}

impl Metrics {
    pub(super) fn new(covered_until: SystemTime) -> Metrics {
        Metrics { covered_until, pause: Duration::ZERO, points: 0, failures: 0 }
    }

    pub(super) fn record(&mut self, event: &Event) {
        if let Event::Point { time, pause, .. } | Event::Unchanged { time, pause } = event {
            self.covered_until = *time;
            self.pause = *pause;
        }
        self.points += u64::from(matches!(event, Event::Point { .. }));
        self.failures += u64::from(matches!(event, Event::Failed(_)));
    }

    fn render(&self) -> String {
        let age = self.covered_until.elapsed().unwrap_or_default().as_secs_f64();
        let metrics = [
            ("restore_point_age_seconds", "gauge", "Time since the archive was last up to date.", age),
            (
                "pause_seconds",
                "gauge",
                "Time for which the last cut delayed writes.",
                self.pause.as_secs_f64(),
            ),
            ("restore_points_total", "counter", "Restore points that were added.", self.points as f64),
            ("failures_total", "counter", "Attempts that failed.", self.failures as f64),
        ];
        let lines = metrics.map(|(name, kind, help, value)| {
            let name = format!("lovebird_archive_{name}");
            format!("# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}\n")
        });
        lines.concat()
    }
}

/// Starts a server, which ends with the runtime.
pub(super) async fn serve(address: SocketAddr, metrics: watch::Receiver<Metrics>) -> Result<(), Failure> {
    let failure =
        |error| Failure::File(format!("cannot listen on {address}: {error}; choose another --metrics"));
    let listener = TcpListener::bind(address).await.map_err(failure)?;
    let router = Router::new().route("/metrics", get(|| async move { metrics.borrow().render() }));
    tokio::spawn(axum::serve(listener, router).into_future());
    Ok(())
}
