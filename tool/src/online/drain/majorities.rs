//! Decides whether every group keeps a majority that serves if some nodes stop.

use std::collections::{BTreeMap, BTreeSet};

use lovebird::NodeId;
use lovebird::operations::Standing;
use lovebird::shards::GroupId;
use lovebird::status::Member;

use crate::online::groups::GroupMap;

/// Each reason against a stop, with the labels of the groups for which it holds.
pub(super) type Obstacles = BTreeMap<String, Vec<String>>;

/// One look at the cluster.
pub(super) struct Survey {
    /// The members of group 0, as its leader knows them.
    pub(super) members: Vec<Member>,
    /// The nodes that have answered, and where.
    pub(super) addresses: BTreeMap<NodeId, String>,
    /// Those of them on which no group can count, each with the reason.
    pub(super) unfit: BTreeMap<NodeId, &'static str>,
    /// `None` if the cluster has only one group.
    pub(super) map: Option<GroupMap>,
}

impl Survey {
    /// What speaks against a stop of `stopping`. A replica must have applied all that any replica of its group had in `earlier`.
    pub(super) fn obstacles(&self, earlier: &Survey, stopping: &BTreeSet<NodeId>) -> Obstacles {
        let mut obstacles = Obstacles::new();
        if let Some(reason) = self.obstacle_of_first_group(stopping) {
            obstacles.insert(reason, vec!["0".to_owned()]);
        }
        let Some(map) = &self.map else { return obstacles };
        for group in map.further_groups() {
            let applied = earlier.map.as_ref().and_then(|earlier| earlier.row(group).applied);
            if let Some(reason) = self.obstacle_of(map, group, applied.unwrap_or(0), stopping) {
                obstacles.entry(reason).or_default().push(map.directory.label(group));
            }
        }
        obstacles
    }

    /// While the voters change, the group needs a majority of the old ones and a majority of the new ones.
    fn obstacle_of_first_group(&self, stopping: &BTreeSet<NodeId>) -> Option<String> {
        [Standing::Leaving, Standing::Joining].into_iter().find_map(|side| {
            let voting =
                self.members.iter().filter(|member| [Standing::Voter, side].contains(&member.standing));
            let voters: Vec<NodeId> = voting.map(|member| member.id).collect();
            shortfall(&voters, stopping, |node| self.fault_of_node(node))
        })
    }

    fn obstacle_of(
        &self,
        map: &GroupMap,
        group: GroupId,
        applied: u64,
        stopping: &BTreeSet<NodeId>,
    ) -> Option<String> {
        // The directory names the voters that a group should have. It has exactly those only once it has settled.
        let is_moving = map.directory.placements.get(&group).is_some_and(|placement| !placement.is_settled);
        if is_moving && !map.holders(group).is_disjoint(stopping) {
            return Some("the replicas are moving".to_owned());
        }
        let fault = |node: NodeId| {
            let replica = map.nodes.get(&node).and_then(|node| node.replicas.get(&group));
            let running = replica.filter(|replica| replica.activity.why_not_running().is_none());
            self.fault_of_node(node).or(match running {
                None => Some("does not run its replica"),
                Some(replica) if replica.leader.is_none() => Some("knows no leader"),
                Some(replica) if replica.applied < applied => Some("is behind"),
                Some(_) => None,
            })
        };
        shortfall(&Vec::from_iter(map.row(group).voters), stopping, fault)
    }

    fn fault_of_node(&self, node: NodeId) -> Option<&'static str> {
        if self.addresses.contains_key(&node) {
            self.unfit.get(&node).copied()
        } else {
            Some("does not answer")
        }
    }
}

/// Says why too few of these voters would remain. `None` if enough remain, or if none of them stops.
fn shortfall(
    voters: &[NodeId],
    stopping: &BTreeSet<NodeId>,
    fault: impl Fn(NodeId) -> Option<&'static str>,
) -> Option<String> {
    let others: Vec<NodeId> = voters.iter().copied().filter(|node| !stopping.contains(node)).collect();
    let faults: Vec<String> =
        others.iter().filter_map(|node| fault(*node).map(|text| format!("node {node} {text}"))).collect();
    let left = others.len() - faults.len();
    if others.len() == voters.len() || 2 * left > voters.len() {
        return None;
    }
    let because =
        if faults.is_empty() { String::new() } else { format!(", because {}", faults.join(" and ")) };
    Some(format!("only {left} of {} voters would serve{because}", voters.len()))
}

#[cfg(test)]
mod tests {
    use lovebird::status::ReplicaActivity;

    use super::*;
    use crate::online::groups::map::tests::{quiet_map, replica};

    /// Three voters with the shards `orders/0` and `orders/1`, and the learner 4.
    fn healthy() -> Survey {
        Survey {
            members: crate::online::members::tests::leader().members,
            addresses: (1..=4).map(|node| (node, format!("n:{node}"))).collect(),
            unfit: BTreeMap::new(),
            map: Some(quiet_map(2)),
        }
    }

    /// The obstacles in a healthy cluster after `harm`.
    fn obstacles(stopping: &[NodeId], harm: fn(&mut Survey)) -> String {
        let mut survey = healthy();
        harm(&mut survey);
        let found = survey.obstacles(&healthy(), &stopping.iter().copied().collect());
        found
            .iter()
            .map(|(reason, groups)| format!("{}: {reason}", groups.join(" ")))
            .collect::<Vec<_>>()
            .join("; ")
    }

    fn map(survey: &mut Survey) -> &mut GroupMap {
        survey.map.as_mut().unwrap()
    }

    #[test]
    fn a_minority_may_stop() {
        assert_eq!(obstacles(&[1], |_| {}), "");
        assert_eq!(obstacles(&[1, 4], |_| {}), "");
        assert_eq!(
            obstacles(&[1, 2], |_| {}),
            "0 directory orders/0 orders/1: only 1 of 3 voters would serve"
        );
    }

    #[test]
    fn a_voter_that_cannot_serve_does_not_count() {
        const ALL: &str = "0 directory orders/0 orders/1";
        type Case = (fn(&mut Survey), &'static str, &'static str);
        let cases: [Case; 5] = [
            (|survey| _ = survey.addresses.remove(&2), ALL, "does not answer"),
            (|survey| _ = survey.unfit.insert(2, "is not ready"), ALL, "is not ready"),
            (|survey| replica(map(survey), 2, 3).applied = 4, "orders/1", "is behind"),
            (|survey| replica(map(survey), 2, 3).leader = None, "orders/1", "knows no leader"),
            (
                |survey| replica(map(survey), 2, 1).activity = ReplicaActivity::Starting,
                "directory",
                "does not run its replica",
            ),
        ];
        for (harm, groups, fault) in cases {
            let expected = format!("{groups}: only 1 of 3 voters would serve, because node 2 {fault}");
            assert_eq!(obstacles(&[1], harm), expected);
            // The faulty node itself may stop, and so may a learner.
            assert_eq!(obstacles(&[2], harm), "");
            assert_eq!(obstacles(&[4], harm), "");
        }
    }

    #[test]
    fn a_change_of_the_voters_needs_both_majorities() {
        let replace_third: fn(&mut Survey) = |survey| {
            survey.map = None;
            survey.members[2].standing = Standing::Leaving;
            survey.members[3].standing = Standing::Joining;
        };
        assert_eq!(obstacles(&[1], replace_third), "");
        for stopping in [[1, 3], [1, 4]] {
            assert_eq!(obstacles(&stopping, replace_third), "0: only 1 of 3 voters would serve");
        }

        let moving: fn(&mut Survey) =
            |survey| map(survey).directory.placements.get_mut(&2).unwrap().is_settled = false;
        assert_eq!(obstacles(&[1], moving), "orders/0: the replicas are moving");
        assert_eq!(obstacles(&[4], moving), "");
    }
}
