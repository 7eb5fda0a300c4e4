//! `--metrics`: serves the state of the archive in the text format of Prometheus.

use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

use axum::Router;
use axum::routing::get;
use lovebird_backup::Event;
use lovebird_core::ports::runtime::Instant;
use tokio::net::TcpListener;
use tokio::sync::watch;

use crate::failure::Failure;
use crate::online::web_pages;

pub(super) struct Metrics {
    /// When the archive was last found to be up to date, or else when the tool started.
    updated: Instant,
    /// The age of the last point at that moment.
    age_then: Duration,
    pause: Duration,
    points: u64,
    failures: u64,
}

impl Metrics {
    pub(super) fn new(covered_until: SystemTime) -> Metrics {
        let age_then = covered_until.elapsed().unwrap_or_default();
        Metrics { updated: Instant::now(), age_then, pause: Duration::ZERO, points: 0, failures: 0 }
    }

    pub(super) fn record(&mut self, event: &Event) {
        if let Event::Point { time, pause, .. } | Event::Unchanged { time, pause } = event {
            // The cluster's clock may differ from ours. But this cut was made after the last update.
            self.age_then = time.elapsed().unwrap_or_default().min(self.updated.until(Instant::now()));
            self.updated = Instant::now();
            self.pause = *pause;
        }
        self.points += u64::from(matches!(event, Event::Point { .. }));
        self.failures += u64::from(matches!(event, Event::Failed(_)));
    }

    fn age(&self) -> Duration {
        self.age_then + self.updated.until(Instant::now())
    }

    fn render(&self) -> String {
        let age = self.age().as_secs_f64();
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
    tokio::spawn(axum::serve(listener, web_pages::keep_out(router, address)).into_future());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_clock_neither_hides_nor_invents_an_outage() {
        let skew = Duration::from_hours(1);
        let wait = Duration::from_millis(2);
        for time in [SystemTime::now() + skew, SystemTime::now() - skew] {
            let mut metrics = Metrics::new(time);
            metrics.record(&Event::Unchanged { time, pause: Duration::ZERO });
            std::thread::sleep(wait);
            assert!((wait..skew).contains(&metrics.age()));
        }
    }
}
