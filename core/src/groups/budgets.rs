//! Keeps the named groups of a node within budgets for all of them together. If they exceed one, the largest give up most of their part.

use std::cmp::Reverse;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Groups;
use crate::collections::SharedSort;
use crate::instance::{Config, Instance};
use crate::peers::shortage::Shortage;
use crate::ports::runtime;

/// The groups may exceed a budget by what they add in this time.
const INTERVAL: Duration = Duration::from_secs(1);

/// The log's segments take up to three times this. That needs 100 open files, or 300 with the entries for slow followers.
const LOG_BYTES: u64 = 2 << 30;

/// Memory for the recent replies and events that the audit shows when replicas differ.
const EVIDENCE_BYTES: u64 = 16 << 20;

/// A program that asks for a longer log than usual gets it, unless it also sets a budget.
pub(super) fn default_log_bytes(config: &Config) -> u64 {
    let limits = |of: &Config| [of.snapshot_records, of.snapshot_bytes, of.keep_records, of.keep_bytes];
    let asks_for_more =
        limits(config).into_iter().zip(limits(&Config::default())).any(|(own, usual)| own > usual);
    if asks_for_more { u64::MAX } else { LOG_BYTES }
}

impl Groups {
    /// Runs until the node stops. The log usually keeps purged entries until they take two thirds of its files. So on a nearly full
    /// disk, a retention would free no room while other groups have a third of the log.
    pub(super) async fn compact_when_tight(self: Arc<Self>) {
        let mut compacted = None;
        loop {
            let replicas = self.replicas.started().into_iter();
            let retaining = replicas.filter(|hosted| hosted.instance.history.keeper.retains());
            let purged =
                retaining.map(|hosted| hosted.instance.log.state().first_index).reduce(u64::wrapping_add);
            // Meanwhile the log writes those purges.
            runtime::sleep(INTERVAL).await;
            let shortages = &self.first().peers.shortages;
            // The request itself writes to the log.
            let due = purged.filter(|_| shortages.is_tight() && shortages.as_follower() < Shortage::Full);
            if std::mem::replace(&mut compacted, due) != due && due.is_some() {
                self.parts.stores.compact();
            }
        }
    }

    /// Runs until the node stops.
    pub(super) async fn keep_budgets(self: Arc<Self>) {
        let (log_bytes, mut checked) = (self.parts.log_bytes, 0);
        loop {
            runtime::sleep(INTERVAL).await;
            let replicas = self.replicas.started();
            let all: Vec<&Instance> = replicas.iter().map(|hosted| &*hosted.instance).collect();
            let applied = all.iter().map(|one| one.replica.applied_index()).fold(0, u64::wrapping_add);
            if std::mem::replace(&mut checked, applied) == applied {
                continue;
            }
            let holds = all.iter().map(|one| &one.snapshots.holds);
            let sizes: Vec<_> = holds.clone().map(|holds| (holds, holds.budgeted_bytes())).collect();
            let used_bytes: u64 = sizes.iter().map(|(_, bytes)| bytes).sum();
            share_for_absent(&all, log_bytes.saturating_sub(used_bytes));
            let is_crowded = used_bytes > log_bytes / 4 * 3;
            self.first().history.node.is_log_crowded.store(is_crowded, Ordering::Relaxed);
            for (holds, bytes) in cuts(sizes.into_iter(), log_bytes) {
                holds.shrink(bytes);
            }
            let with_followers = log_bytes.saturating_add(self.parts.config.catch_up_bytes);
            for (holds, bytes) in
                cuts(holds.map(|holds| (holds, holds.bytes_for_followers())), with_followers)
            {
                holds.shrink_for_followers(bytes);
            }
            let audited = all.iter().filter_map(|one| one.replica.digests());
            for (digests, bytes) in
                cuts(audited.map(|digests| (digests, digests.evidence_bytes())), EVIDENCE_BYTES)
            {
                digests.shrink_evidence(bytes);
            }
        }
    }
}

/// Divides the unused part of the budget by the sizes of the states, because a long log pays only for a large state.
fn share_for_absent(all: &[&Instance], spare_bytes: u64) {
    let sizes: Vec<u64> = all.iter().map(|one| one.history.past.state_bytes()).collect();
    let sum = sizes.iter().sum::<u64>().max(1);
    for (one, size) in all.iter().zip(sizes) {
        one.snapshots
            .holds
            .allow_for_absent((u128::from(spare_bytes) * u128::from(size.max(1)) / u128::from(sum)) as u64);
    }
}

/// The parts that must shrink, with their new sizes. A cut may cost a snapshot, so there are few deep ones.
fn cuts<T>(sizes: impl Iterator<Item = (T, u64)>, budget: u64) -> Vec<(T, u64)> {
    let mut sizes: Vec<_> = sizes.collect();
    let mut sum: u64 = sizes.iter().map(|(_, size)| size).sum();
    let divisor = sum.div_ceil(budget.max(1)).max(4);
    sizes.shared_sort_by_key(|(_, size)| Reverse(*size));
    let cut = |(part, size): (T, u64)| {
        (sum > budget).then(|| {
            sum -= size - size / divisor;
            (part, size / divisor)
        })
    };
    sizes.into_iter().map_while(cut).collect()
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    #[test]
    fn the_largest_parts_shrink_until_all_fit() {
        let within = |budget| cuts([40, 800, 160].into_iter().enumerate(), budget);
        assert_eq!(within(1000), []);
        assert_eq!(within(999), [(1, 200)]);
        assert_eq!(within(100), [(1, 80), (2, 16), (0, 4)]);
    }

    #[test]
    fn a_program_that_keeps_more_records_has_no_budget_by_default() {
        let keeping = |keep_records| default_log_bytes(&Config { keep_records, ..Config::default() });
        assert_eq!([0, 10_000, 10_001].map(keeping), [LOG_BYTES, LOG_BYTES, u64::MAX]);
    }
}
