//! Finds the records that a restore would apply, although the cluster has skipped them after they were archived.
//!
//! Each section carries all skips at a risk that its group had by then. So the later points of a timeline tell on the earlier ones.

use std::collections::BTreeMap;

use lovebird_core::format::entry::Entry;
use lovebird_core::format::identity::GroupId;
use lovebird_core::format::skip::Verdicts;

#[derive(Default)]
pub(super) struct LateSkips {
    known: BTreeMap<GroupId, Verdicts>,
    /// For each group, the log index of the first such record.
    pub(super) found: BTreeMap<GroupId, u64>,
}

impl LateSkips {
    /// Looks at the entries that a restore takes from one section, and at that section's verdicts.
    pub(super) fn note(&mut self, group: GroupId, entries: &[Entry], verdicts: &Verdicts) {
        let known = self.known.entry(group).or_default();
        for record in known.keys().filter(|record| !verdicts.contains_key(record)) {
            if let Some(index) = entries.iter().find_map(|entry| record.index_in(&entry.header)) {
                self.found.entry(group).or_insert(index);
            }
        }
        known.extend(verdicts.clone().into_iter().filter(|(_, verdict)| verdict.is_risky()));
    }
}
