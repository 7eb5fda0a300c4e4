//! Finds the input that a version has missed, or may have read twice.
//!
//! The catalog knows where the version began, and the registry knows each skip and each reset. So a flaw needs
//! no record of its own, and lasts through restarts and restores.

use std::time::Duration;

use lovebird_core::ports::runtime;

use super::catalog::Catalog;
use super::host::{Host, label};
use super::metrics;
use super::version::Declared;
use crate::delivery::registry::Registry;

const PUBLISH_INTERVAL: Duration = Duration::from_secs(1);

/// Why the state of a version is not that of its whole input.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Flaws {
    pub(super) missed_records: u64,
    pub(super) reset_inputs: u64,
    /// Describes one of the flaws.
    example: Option<String>,
}

impl Flaws {
    pub(super) fn of(declared: &Declared, catalog: &Catalog, registry: &Registry) -> Flaws {
        let mut flaws = Flaws::default();
        let Some(version) = catalog.version(&declared.id) else { return flaws };
        for (id @ (source, group), first) in &version.lanes {
            // A table begins with its rows, which stand for all its earlier records.
            if !first.is_table && first.passed() > 0 && !declared.allows_partial_input {
                flaws.missed_records += first.passed();
                flaws.example.get_or_insert_with(|| {
                    format!(
                        "it began when {} had deleted all before record {}",
                        label(id),
                        first.passed() + 1
                    )
                });
            }
            let Some(feed) = registry.feeds.get(&declared.id.feed_from(source)) else { continue };
            let lane = feed.lane(*group);
            if let Some(record) = lane.skips.keys().next() {
                flaws.missed_records += lane.skips.len() as u64;
                flaws.example = Some(format!("an operator has skipped record {record} of {}", label(id)));
            }
            if lane.epoch > 0 {
                flaws.reset_inputs += 1;
                flaws.example = Some(format!(
                    "its input from {} was reset, which leaves out or repeats records",
                    label(id)
                ));
            }
        }
        flaws
    }

    pub(super) fn warning(&self) -> Option<String> {
        let example = self.example.as_ref()?;
        Some(format!(
            "its results may be wrong: {example}; only a new version that reads the whole input corrects them"
        ))
    }
}

/// Keeps the metrics of all versions up to date, and logs each new flaw.
pub(super) async fn publish(host: &Host) {
    let Some(node) = host.place.node() else { return };
    let mut known = vec![Flaws::default(); host.declared.len()];
    loop {
        for (declared, known) in host.declared.iter().zip(&mut known) {
            let flaws = Flaws::of(declared, &host.known_catalog(), &host.board.registry());
            metrics::publish_flaws(node, &declared.id.to_string(), flaws.missed_records, flaws.reset_inputs);
            if flaws != *known
                && let Some(warning) = flaws.warning()
            {
                tracing::warn!("the job {} goes on, but {warning}", declared.id);
            }
            *known = flaws;
        }
        runtime::sleep(PUBLISH_INTERVAL).await;
    }
}
