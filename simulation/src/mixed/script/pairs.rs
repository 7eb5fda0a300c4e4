//! Counts which features and faults have met in one run.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::{FEATURES, FURTHER_FEATURES};
use crate::check::Stats;
use crate::mixed::faults::{KINDS, OF_DIARIES};
use crate::plan::Plan;

/// The timed faults that count, by their names in a run's statistics.
const STEPS: [&str; 16] = [
    "kill",
    "power loss of one",
    "power loss of all",
    "crash in a disk operation",
    "restart within the process",
    "pause",
    "cut",
    "weather",
    "drift",
    "leap",
    "slow disk",
    "failing sync",
    "full disk",
    "upgrade",
    "add a voter",
    "remove",
];

const SHARDS: &str = "Shards";
const ZONES: &str = "Zones";

/// A report lists the pairs that have not met only if they are at most so many.
const LISTED_MAX: usize = 200;

/// The features of a run, and the faults that have happened in it. An incident that the budget has refused is left out.
pub(crate) fn topics_of(plan: &Plan, stats: &Stats) -> BTreeSet<String> {
    let Some(script) = plan.script.clone().filter(|_| plan.has_diaries()) else { return BTreeSet::new() };
    let mut topics: BTreeSet<String> = script.features.iter().map(|feature| format!("{feature:?}")).collect();
    topics.extend(plan.groups.filter(|groups| groups.count > 0).map(|_| SHARDS.to_owned()));
    topics.extend(plan.zones.first().map(|_| ZONES.to_owned()));
    topics.extend(stats.faults.keys().cloned());
    &topics & &all_topics()
}

fn all_topics() -> BTreeSet<String> {
    let incidents = KINDS.iter().chain(OF_DIARIES).map(|kind| kind.name);
    let faults = incidents.chain(STEPS).chain([SHARDS, ZONES]).map(str::to_owned);
    FEATURES
        .iter()
        .chain(&FURTHER_FEATURES)
        .map(|(feature, _)| format!("{feature:?}"))
        .chain(faults)
        .collect()
}

fn pairs_of(topics: &BTreeSet<String>) -> impl Iterator<Item = (String, String)> {
    topics.iter().flat_map(|one| {
        topics.iter().filter(move |other| one < *other).map(move |other| (one.clone(), other.clone()))
    })
}

/// The pairs that have met in a sweep.
#[derive(Default)]
pub(crate) struct Pairs(BTreeSet<(String, String)>);

impl Pairs {
    pub(crate) fn add(&mut self, topics: &BTreeSet<String>) {
        self.0.extend(pairs_of(topics));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn missing(&self) -> Vec<(String, String)> {
        pairs_of(&all_topics()).filter(|pair| !self.0.contains(pair)).collect()
    }
}

impl fmt::Display for Pairs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let missing = self.missing();
        write!(
            f,
            "{} of {} pairs of features and faults have met",
            self.0.len(),
            self.0.len() + missing.len()
        )?;
        let mut lines = BTreeMap::<&str, Vec<&str>>::new();
        for (one, other) in missing.iter().filter(|_| missing.len() <= LISTED_MAX) {
            lines.entry(one).or_default().push(other);
        }
        lines.iter().try_for_each(|(one, others)| write!(f, "\n  {one} has not met: {}", others.join(", ")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topics_meet_only_within_one_run() {
        let mut pairs = Pairs::default();
        for absent in ["kill", "OnDisk"] {
            pairs.add(&all_topics().into_iter().filter(|topic| topic != absent).collect());
        }
        assert_eq!(pairs.missing(), [("OnDisk".to_owned(), "kill".to_owned())]);
        assert!(pairs.to_string().ends_with("OnDisk has not met: kill"));
    }
}
