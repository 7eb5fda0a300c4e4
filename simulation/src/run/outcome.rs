//! The result of a run.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::check::layout::wrap;
use crate::check::{Invariant, Stats};
use crate::trace::Event;

/// Maximum number of printed violations. The first violations usually explain the others.
const PRINTED_MAX: usize = 3;

/// The result of a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome {
    /// The scenario.
    pub scenario: String,
    /// The seed.
    pub seed: u64,
    /// Simulated time that passed.
    pub simulated: Duration,
    /// Counts and violations.
    pub stats: Stats,
    /// All events, if the run stored them.
    pub events: Vec<Event>,
}

impl Outcome {
    /// The first invariant that was broken.
    pub fn broken(&self) -> Option<Invariant> {
        self.stats.violations.first().map(|violation| violation.invariant)
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Outcome { scenario, seed, simulated, stats, .. } = self;
        let Stats { trace, acknowledged, repeated, unknown, not_committed, expired, .. } = stats;
        let Stats { reads, reads_failed, subscriber_records, subscriber_states, purged, .. } = stats;
        let Stats { executed, wakes, terms, restores, stops, faults, changes, violations, .. } = stats;
        let reads: u64 = reads.values().sum();
        let counts = format!(
            "seed {seed}: {scenario}, {:.1} s, trace {trace:016x}, {acknowledged} acknowledged, {repeated} again, {unknown} \
             unknown, {not_committed} not committed, {expired} expired, {reads} reads, {reads_failed} failed, {subscriber_records} \
             records and {subscriber_states} states followed, {purged} purged, {executed} executed, {wakes} wakes, \
             {terms} leaders, {restores} restores, {stops} stops, {faults:?}, {changes:?}",
            simulated.as_secs_f64()
        );
        f.write_str(&wrap(&counts))?;
        for violation in violations.iter().take(PRINTED_MAX) {
            write!(f, "\n  VIOLATION {violation}")?;
        }
        if violations.len() > PRINTED_MAX {
            write!(f, "\n  and {} more", violations.len() - PRINTED_MAX)?;
        }
        Ok(())
    }
}
