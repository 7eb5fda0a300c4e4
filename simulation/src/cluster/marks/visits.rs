//! Notes when the nodes reach each mark, so that a second run of the same plan can inject a fault there.
//!
//! Like the counts of the marks, these notes belong to the process. A sweep has one process for each run.

use std::collections::BTreeMap;
use std::sync::Mutex;

use crate::lock;
use crate::workload::mix;

static VISITS: Mutex<BTreeMap<&'static str, Visits>> = Mutex::new(BTreeMap::new());

#[derive(Default)]
struct Visits {
    count: u64,
    sample_ms: u64,
}

/// Records a visit. All visits of a mark have the same chance to be its sample (reservoir sampling).
pub(super) fn record(mark: &'static str, at_ms: u64, seed: u64) {
    let mut all = lock(&VISITS);
    let visits = all.entry(mark).or_default();
    visits.count += 1;
    if mix(seed, visits.count).is_multiple_of(visits.count) {
        visits.sample_ms = at_ms;
    }
}

/// Each mark at which a fault was possible, with the time of one visit.
pub(crate) fn samples() -> BTreeMap<String, u64> {
    lock(&VISITS).iter().map(|(mark, visits)| ((*mark).to_owned(), visits.sample_ms)).collect()
}
