//! Measures the bytes that the outside system retains for a source.
//!
//! The figure changes all the time, so it enters no log. The node that runs the sources measures at intervals, whatever
//! its workers do. Any node also measures when an operator asks it.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use lovebird_core::node::access::NodeAccess;
use lovebird_core::ports::runtime::{self, Instant};
use lovebird_core::ports::transport::Read;

use super::staging::{self, Query};
use super::{SourceError, SourceFeed};
use crate::delivery::isolation::Isolation;
use crate::delivery::place::Place;
use crate::lock;

const MEASURE_INTERVAL: Duration = Duration::from_secs(10);
const MEASURE_TIMEOUT: Duration = Duration::from_secs(30);

/// However often operators ask a node, it measures for them only once in this time.
const ASKED_INTERVAL: Duration = Duration::from_secs(1);

/// Takes an encoded position.
pub(super) type Measure = Arc<dyn Fn(Bytes) -> BoxFuture<'static, Result<u64, SourceError>> + Send + Sync>;

pub(super) struct Meter {
    measure: Measure,
    /// It is not that of the connector, whose thread may be blocked.
    isolation: Isolation,
    asked_at: Mutex<Option<Instant>>,
    last: Mutex<Option<Measurement>>,
}

#[derive(Clone, Copy)]
struct Measurement {
    bytes: u64,
    at: Instant,
}

impl Meter {
    pub(super) fn new(measure: Measure) -> Meter {
        let isolation = Isolation::of_connector(MEASURE_TIMEOUT);
        Meter { measure, isolation, asked_at: Mutex::default(), last: Mutex::default() }
    }

    /// The node that runs the sources keeps its last figure while it cannot measure. Otherwise the alert would end
    /// just when a full disk stops the outside system. The figure of any other node soon becomes outdated.
    pub(super) fn bytes(&self, runs_sources: bool) -> u64 {
        let is_valid = |last: &Measurement| runs_sources || last.at.until(Instant::now()) < MEASURE_INTERVAL;
        lock(&self.last).filter(is_valid).map_or(0, |last| last.bytes)
    }

    pub(super) async fn measure_for_operator(&self, source: &str, position: Bytes) {
        let now = Instant::now();
        {
            let mut asked_at = lock(&self.asked_at);
            if asked_at.is_some_and(|at| at.until(now) < ASKED_INTERVAL) {
                return;
            }
            *asked_at = Some(now);
        }
        self.measure(source, position).await;
    }

    async fn measure(&self, source: &str, position: Bytes) {
        let measure = self.measure.clone();
        let measured = self.isolation.run(async move { Ok(measure(position).await) }.boxed()).await;
        match measured.unwrap_or_else(|_| Err("the call has panicked, or takes too long".into())) {
            Ok(bytes) => *lock(&self.last) = Some(Measurement { bytes, at: Instant::now() }),
            Err(error) => tracing::warn!(source, "cannot measure what the outside system retains: {error}"),
        }
    }
}

/// Wakes no group.
pub(super) async fn measure_at_intervals(source: &SourceFeed, node: &NodeAccess, place: &Place) {
    let Some(meter) = &source.meter else { return };
    loop {
        runtime::sleep(MEASURE_INTERVAL).await;
        if node.leading_term().is_none() || node.is_trial() {
            continue;
        }
        let mut entries = staging::ask(place, Query::Summaries, Read::Stale).await.unwrap_or_default();
        if let Some(position) = entries.remove(&source.name).and_then(|entry| entry.position) {
            meter.measure(&source.name, position).await;
        }
    }
}
