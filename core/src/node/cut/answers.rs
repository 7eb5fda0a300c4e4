//! The answers to one round of a cut, and what follows from them.

use crate::collections::{SharedSort, SmallMap};
use crate::format::directory::DIRECTORY_GROUP;
use crate::format::identity::{GroupId, NodeId, RaftId};
use crate::ports::transport::backups::{NeededPast, NodeEnds, ReplicaEnd};

#[derive(Clone, Default)]
pub(super) struct Answers {
    /// The nodes that have answered.
    pub(super) nodes: Vec<RaftId>,
    pub(super) knows_directory: bool,
    groups: SmallMap<GroupId, Vec<ReplicaEnd>>,
}

impl Answers {
    pub(super) fn add(&mut self, node: RaftId, ends: NodeEnds) {
        self.nodes.push(node);
        self.knows_directory |= ends.knows_directory;
        for end in ends.replicas {
            self.groups.entry(end.group).or_default().push(end);
        }
    }

    fn replicas(&self, group: GroupId) -> &[ReplicaEnd] {
        self.groups.get(&group).map_or(&[], Vec::as_slice)
    }

    /// The replica that has applied most.
    pub(super) fn end_of(&self, group: GroupId) -> Option<&ReplicaEnd> {
        self.replicas(group).iter().max_by_key(|end| (end.applied.term, end.applied.raft_index))
    }

    /// Whether a majority of the voters at `end` have given an answer that `agrees`.
    fn is_majority(&self, end: &ReplicaEnd, agrees: impl Fn(&ReplicaEnd) -> bool) -> bool {
        let answers = self.replicas(end.group);
        end.voters.is_majority(|voter| answers.iter().any(|answer| answer.replica == voter && agrees(answer)))
    }

    pub(super) fn has_majority(&self, group: GroupId) -> bool {
        self.end_of(group).is_some_and(|end| self.is_majority(end, |_| true))
    }

    /// Whether the group had committed nothing after its end in the `earlier` round when this round began.
    pub(super) fn confirms(&self, earlier: &Answers, group: GroupId) -> bool {
        let Some(end) = earlier.end_of(group) else { return false };
        self.is_majority(end, |answer| answer.last <= end.applied.raft_index)
    }

    /// Whether the group is at rest, or will be soon after its leader has stopped proposing.
    pub(super) fn can_settle(&self, group: GroupId) -> bool {
        let has_leader = self.replicas(group).iter().any(|end| end.is_working_leader);
        self.confirms(self, group) || (has_leader && self.has_majority(group))
    }

    /// Whether a round of the pause can end with these answers. They must confirm the `earlier` round, or else be fit to take its place.
    ///
    /// While no log has grown, a further answer may still confirm the earlier round, and a new round would only repeat this one.
    pub(super) fn suffice(&self, earlier: &Answers, groups: &[GroupId]) -> bool {
        let end = |round: &Answers, group: GroupId| round.end_of(group).map(|end| end.applied.raft_index);
        let has_grown = groups.iter().any(|group| end(self, *group) > end(earlier, *group));
        if has_grown {
            groups.iter().all(|group| self.can_settle(*group))
        } else {
            groups.iter().all(|group| self.confirms(earlier, *group))
        }
    }

    /// The directory does not count, because no caller writes to it.
    pub(super) fn groups_led_by(&self, node: NodeId) -> usize {
        let led = self.groups.values().flatten().filter(|end| end.is_working_leader);
        led.filter(|end| end.replica.node == node && end.group != DIRECTORY_GROUP).count()
    }

    /// The node that leads most groups. `None` if no node leads any.
    pub(super) fn busiest_leader(&self) -> Option<RaftId> {
        let busiest = self.nodes.iter().copied().max_by_key(|disk| self.groups_led_by(disk.node))?;
        (self.groups_led_by(busiest.node) > 0).then_some(busiest)
    }

    /// The longest history that any replica has, and the longest that any replica needs.
    pub(super) fn past_of(&self, group: GroupId) -> Option<NeededPast> {
        self.replicas(group).iter().filter_map(|end| end.past).reduce(|one, other| NeededPast {
            kept_after: one.kept_after.min(other.kept_after),
            needed_after: one.needed_after.min(other.needed_after),
            retained_after: one.retained_after.into_iter().chain(other.retained_after).min(),
        })
    }

    pub(super) fn holders_of(&self, group: GroupId, needed: NeededPast) -> Vec<NodeId> {
        let mut replicas: Vec<&ReplicaEnd> = self.replicas(group).iter().collect();
        let usable_after = |past: NeededPast| past.kept_after.max(needed.needed_after);
        replicas.shared_sort_by_key(|end| (end.past.map(usable_after), end.is_working_leader));
        replicas.iter().map(|end| end.replica.node).collect()
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;
    use crate::format::identity::Membership;
    use crate::ports::transport::backups::{End, Life};

    const LEADER: u64 = 1;

    /// Each row has a node, its last applied entry and its last entry.
    fn round(voters: &[&[u64]], rows: &[(u64, u64, u64)]) -> Answers {
        let voters = voters.iter().map(|set| set.iter().copied().map(RaftId::from).collect()).collect();
        let voters = Membership { voters, ..Membership::default() };
        let mut answers = Answers::default();
        for &(node, applied, last) in rows {
            let end = ReplicaEnd {
                group: 0,
                replica: node.into(),
                life: Life::new(Default::default(), 1, 1),
                applied: End { term: 1, raft_index: applied, index: applied },
                time: 0,
                voters: voters.clone(),
                last,
                is_working_leader: node == LEADER,
                past: None,
            };
            answers.add(node.into(), NodeEnds { knows_directory: false, replicas: vec![end] });
        }
        answers
    }

    #[test]
    fn only_a_majority_without_later_entries_confirms_an_end() {
        let voters: &[&[u64]] = &[&[1, 2, 3]];
        let earlier = round(voters, &[(1, 7, 7), (2, 6, 7)]);
        let confirms = |rows| round(voters, rows).confirms(&earlier, 0);
        assert!(confirms(&[(1, 7, 7), (2, 6, 7)]));
        assert!(confirms(&[(1, 7, 8), (2, 7, 7), (3, 2, 2)]));
        assert!(!confirms(&[(1, 7, 7)]), "the other two may have a new leader");
        assert!(!confirms(&[(1, 7, 7), (2, 7, 8)]), "node 3 may have acknowledged entry 8");
        assert!(!confirms(&[(1, 7, 7), (4, 7, 7)]), "node 4 does not vote");
    }

    #[test]
    fn a_round_waits_only_for_a_majority_and_for_the_leader_of_a_busy_group() {
        let voters: &[&[u64]] = &[&[1, 2, 3]];
        let earlier = round(voters, &[(1, 7, 7), (2, 7, 7), (3, 7, 7)]);
        let suffice = |rows| round(voters, rows).suffice(&earlier, &[0]);
        assert!(!suffice(&[]));
        assert!(suffice(&[(1, 7, 7), (2, 6, 7)]));
        assert!(suffice(&[(2, 7, 7), (3, 7, 7)]), "an idle group needs no leader");
        assert!(suffice(&[(1, 9, 9), (2, 8, 9)]), "the next round can confirm entry 9");
        assert!(suffice(&[(1, 9, 10), (2, 8, 10)]), "the next round finds the entry that has slipped");
        assert!(!suffice(&[(1, 9, 9)]), "a leader alone proves nothing");
        assert!(!suffice(&[(2, 8, 9), (3, 8, 9)]), "the leader may still be writing");
        assert!(!suffice(&[(1, 7, 7), (2, 5, 9)]), "node 2 has an old leader's entries, so node 3 decides");
    }

    #[test]
    fn a_change_of_the_members_needs_both_majorities() {
        let joint: &[&[u64]] = &[&[1, 2, 3], &[3, 4, 5]];
        let earlier = round(joint, &[(1, 7, 7)]);
        assert!(!round(joint, &[(1, 7, 7), (2, 7, 7), (3, 7, 7)]).confirms(&earlier, 0));
        assert!(round(joint, &[(1, 7, 7), (3, 7, 7), (4, 7, 7)]).confirms(&earlier, 0));
        assert!(!round(joint, &[(1, 9, 9), (2, 9, 9), (3, 9, 9)]).suffice(&earlier, &[0]));
        assert!(round(joint, &[(1, 9, 9), (3, 9, 9), (4, 9, 9)]).suffice(&earlier, &[0]));
    }
}
