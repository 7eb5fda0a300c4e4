//! Follows the logs of all named groups, for the rate and the lags of the live views.

use std::collections::BTreeMap;

use lovebird::NodeId;
use lovebird::shards::GroupId;
use lovebird_core::ports::runtime::Instant;

use crate::online::groups::GroupMap;

#[derive(Default)]
pub(super) struct GroupProgress {
    /// The time of the last map, and the end of each group that had a leader.
    ends: Option<(Instant, BTreeMap<GroupId, u64>)>,
    /// Records a second between the last two maps.
    pub(super) rate: u64,
    /// The records that each node has not applied in its groups.
    pub(super) lags: BTreeMap<NodeId, u64>,
}

impl GroupProgress {
    pub(super) fn after(&self, map: &GroupMap, now: Instant) -> GroupProgress {
        let ends: BTreeMap<GroupId, u64> =
            map.further_groups().filter_map(|group| Some((group, map.leader(group)?.1.applied))).collect();
        let mut lags = BTreeMap::new();
        for (group, end) in &ends {
            for (node, replica) in map.replicas(*group) {
                *lags.entry(node).or_default() += end.saturating_sub(replica.applied);
            }
        }
        // A group that has just come back must not look like a burst of commands.
        let rate = self.ends.as_ref().map_or(0, |(at, before)| {
            let grown = ends.iter().filter_map(|(group, end)| Some(end.saturating_sub(*before.get(group)?)));
            (grown.sum::<u64>() as f64 / at.until(now).as_secs_f64()).round() as u64
        });
        GroupProgress { ends: Some((now, ends)), rate, lags }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::online::groups::map::tests::{quiet_map, replica};

    #[test]
    fn the_rate_and_the_lags_count_all_groups() {
        let (mut map, now) = (quiet_map(2), Instant::now());
        let first = GroupProgress::default().after(&map, now);
        for (node, group) in [(1, 2), (2, 2), (1, 3), (2, 3), (3, 3)] {
            replica(&mut map, node, group).applied += 10;
        }
        let second = first.after(&map, now + Duration::from_secs(2));
        assert_eq!((first.rate, second.rate, second.lags), (0, 10, [(1, 0), (2, 0), (3, 10)].into()));
    }
}
