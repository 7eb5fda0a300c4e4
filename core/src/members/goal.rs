//! Computes the final membership of a change, and the steps to reach it. Pure functions.

use std::collections::{BTreeMap, BTreeSet};

use crate::collections::CollectMap;
use crate::format::identity::{Membership, NodeId, RaftId};
use crate::ports::transport::refusal::Refusal;
use crate::ports::transport::{Change, Standing};

/// The final membership of a change: one set of voters, and all members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Goal {
    pub(crate) voters: BTreeSet<RaftId>,
    pub(crate) members: BTreeMap<RaftId, String>,
    /// See [`Membership::replaces`].
    pub(crate) replaces: BTreeMap<RaftId, BTreeSet<RaftId>>,
    /// A learner that does not become a voter. It must still catch up before the change is complete. So when the change is complete, the
    /// operator knows that the learner can serve reads.
    pub(crate) learner: Option<RaftId>,
}

/// The next step of a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// The goal is reached.
    Done,
    /// Wait until this learner holds the log.
    CatchUp(RaftId),
    /// Agree on this membership.
    Agree(Membership),
}

/// Computes the goal of `change`. `now` is the current membership, which must not be joint. `candidate` is the incarnation of the node at
/// the address in the change.
pub(crate) fn goal(change: &Change, now: &Membership, candidate: Option<RaftId>) -> Result<Goal, Refusal> {
    let voters = now.voters.last().cloned().unwrap_or_default();
    let mut goal =
        Goal { voters, members: now.members.clone(), replaces: now.replaces.clone(), learner: None };
    match change {
        Change::Add { node, address, standing } => {
            let id = candidate.unwrap_or_default();
            if let Some(other) = incarnations(now, *node).find(|other| *other != id) {
                return Err(Refusal::permanent(format!(
                    "node {node} is already a member, as {other}, but at {address} it has another disk, {id}: replace the \
                     node instead of adding it"
                )));
            }
            if *standing == Standing::Learner && goal.voters.contains(&id) {
                return Err(Refusal::permanent(format!(
                    "node {node} is already a voter: to make it a learner, remove it, and add it again with an empty directory"
                )));
            }
            goal.members.entry(id).or_insert_with(|| address.clone());
            match standing {
                Standing::Learner => goal.learner = Some(id),
                Standing::Voter | Standing::Joining | Standing::Leaving => {
                    goal.voters.insert(id);
                }
            }
        }
        Change::Promote { node } => {
            goal.voters.insert(only_incarnation(now, *node)?);
        }
        Change::Remove { node } => {
            for id in incarnations(now, *node) {
                goal.remove(id);
            }
        }
        Change::Replace { old, node, address } => {
            goal.replace(now, *old, *node, address, candidate.unwrap_or_default())?;
        }
        Change::Move { node, address } => {
            goal.members.insert(only_incarnation(now, *node)?, address.clone());
        }
        Change::Hold { .. } | Change::Release => {}
        Change::Voters { nodes } => {
            let voters =
                nodes.iter().map(|node| only_incarnation(now, *node)).collect::<Result<BTreeSet<_>, _>>()?;
            for old in goal.voters.difference(&voters).copied().collect::<Vec<_>>() {
                goal.remove(old);
            }
            goal.voters = voters;
        }
    }
    if goal.voters.is_empty() {
        return Err(Refusal::permanent("a group without a voter cannot work: add another voter first"));
    }
    Ok(goal)
}

impl Goal {
    /// Replaces the node `old` by `node`. The new member has the incarnation `id` and the address `address`. `old` and `node` may be the
    /// same node.
    fn replace(
        &mut self,
        now: &Membership,
        old: NodeId,
        node: NodeId,
        address: &str,
        id: RaftId,
    ) -> Result<(), Refusal> {
        if let Some(by) = now.replacement(id) {
            crate::sometimes!("a node that was replaced asks for its place again, and is refused");
            return Err(Refusal::permanent(format!(
                "{id} was replaced: node {node} was started on another disk since, as {by}"
            )));
        }
        let olds: Vec<RaftId> = incarnations(now, old).filter(|other| *other != id).collect();
        if olds.is_empty() && !now.members.contains_key(&id) {
            return Err(Refusal::permanent(format!("node {old} is no member: add node {node} instead")));
        }
        if let Some(other) = incarnations(now, node).find(|other| *other != id && !olds.contains(other)) {
            return Err(Refusal::permanent(format!("node {node} is already a member, as {other}")));
        }
        self.members.entry(id).or_insert_with(|| address.to_owned());
        if olds.iter().any(|old| self.voters.contains(old)) {
            self.voters.insert(id);
        }
        if old == node && !now.members.contains_key(&id) {
            let before = olds.iter().filter_map(|old| now.replaces.get(old)).flatten();
            let replaced: BTreeSet<RaftId> = before.chain(&olds).copied().collect();
            self.replaces.insert(id, replaced);
        }
        for old in olds {
            self.remove(old);
        }
        Ok(())
    }

    fn remove(&mut self, id: RaftId) {
        self.voters.remove(&id);
        self.members.remove(&id);
    }

    /// The goal of a half-done change, computed from its joint membership. The second set of voters becomes the only set of voters. Members
    /// that are in neither set stay learners, unless they were replaced.
    pub(crate) fn of_joint(now: &Membership) -> Goal {
        let voters = now.voters.last().cloned().unwrap_or_default();
        let stays =
            |id: &RaftId| voters.contains(id) || (!now.is_voter(*id) && now.replacement(*id).is_none());
        let members =
            now.members.iter().filter(|(id, _)| stays(id)).map(|(id, a)| (*id, a.clone())).collect_map();
        Goal { voters, members, replaces: now.replaces.clone(), learner: None }
    }
}

/// The next step from `now` to `goal`. `ready` contains the learners that hold the log. Returns `None` if the goal cannot be reached,
/// because another change has changed the members.
pub(crate) fn next(now: &Membership, goal: &Goal, ready: &BTreeSet<RaftId>) -> Option<Step> {
    let (first, last) = (now.voters.first()?, now.voters.last()?);
    let membership = |voters, members| Membership { voters, members, replaces: goal.replaces.clone() };
    let arrived = || membership(vec![goal.voters.clone()], goal.members.clone());
    if now.is_joint() {
        return (*last == goal.voters).then(|| Step::Agree(arrived()));
    }
    let mut members = now.members.clone();
    for (id, address) in &goal.members {
        members.entry(*id).or_insert_with(|| address.clone());
    }
    if members != now.members {
        return Some(Step::Agree(membership(now.voters.clone(), members)));
    }
    let mut awaited = goal.voters.iter().chain(&goal.learner);
    if let Some(late) = awaited.find(|id| !first.contains(id) && !ready.contains(id)) {
        return Some(Step::CatchUp(*late));
    }
    Some(if *first != goal.voters {
        Step::Agree(membership(vec![first.clone(), goal.voters.clone()], members))
    } else if members == goal.members {
        Step::Done
    } else {
        Step::Agree(arrived())
    })
}

fn incarnations(now: &Membership, node: NodeId) -> impl Iterator<Item = RaftId> {
    now.members.keys().copied().filter(move |id| id.node == node)
}

/// Returns the incarnation of `node` that is a member. Refuses if no incarnation of `node` is a member, or if two incarnations of `node`
/// are members.
fn only_incarnation(now: &Membership, node: NodeId) -> Result<RaftId, Refusal> {
    let mut incarnations = incarnations(now, node);
    match (incarnations.next(), incarnations.next()) {
        (Some(id), None) => Ok(id),
        (None, _) => Err(Refusal::permanent(format!("node {node} is no member: add it first"))),
        (Some(_), Some(_)) => Err(Refusal::permanent(format!(
            "node {node} is being replaced by itself with a new disk: wait until that is done"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::btree_set;
    use proptest::prelude::*;

    use super::*;

    fn id(node: u64) -> RaftId {
        RaftId::new(node, 100 + node)
    }

    fn members(nodes: &[u64]) -> BTreeMap<RaftId, String> {
        nodes.iter().map(|node| (id(*node), format!("node-{node}"))).collect()
    }

    fn membership(voters: &[u64], learners: &[u64]) -> Membership {
        let set = voters.iter().map(|node| id(*node)).collect();
        let members = members(&[voters, learners].concat());
        Membership { voters: vec![set], members, ..Membership::default() }
    }

    fn add(node: u64, standing: Standing) -> Change {
        Change::Add { node, address: format!("node-{node}"), standing }
    }

    /// Returns all memberships on the way to the goal, including the first one. Also returns the learners that had to catch up.
    fn way(now: Membership, goal: &Goal) -> (Vec<Membership>, Vec<RaftId>) {
        let (mut way, mut ready) = (vec![now], Vec::new());
        loop {
            let now = way.last().unwrap();
            match next(now, goal, &ready.iter().copied().collect()).expect("it is on the way") {
                Step::Done => return (way, ready),
                Step::CatchUp(learner) => {
                    assert!(now.members.contains_key(&learner) && !now.is_voter(learner));
                    ready.push(learner);
                }
                Step::Agree(next) => way.push(next),
            }
            assert!(way.len() < 9, "the change never ends: {way:?}");
        }
    }

    #[test]
    fn next_leader_removes_a_replaced_learner_too() {
        let (second, third) = (RaftId::new(3, 700), RaftId::new(3, 800));
        let mut now = membership(&[1, 2, 3], &[]);
        now.members.insert(second, "node-3".to_owned());
        now.replaces.insert(second, [id(3)].into());
        let change = Change::Replace { old: 3, node: 3, address: "node-3".to_owned() };
        let goal = goal(&change, &now, Some(third)).unwrap();
        let joint = way(now, &goal).0.into_iter().find(Membership::is_joint).unwrap();
        assert_eq!(Goal::of_joint(&joint).members, goal.members);
    }

    #[test]
    fn node_becomes_a_learner_and_then_a_voter_by_joint_consensus() {
        let now = membership(&[1, 2, 3], &[]);
        let goal = goal(&add(4, Standing::Voter), &now, Some(id(4))).unwrap();
        let (way, waited) = way(now.clone(), &goal);
        let joint = Membership {
            voters: vec![now.voters[0].clone(), membership(&[1, 2, 3, 4], &[]).voters[0].clone()],
            members: members(&[1, 2, 3, 4]),
            ..Membership::default()
        };
        assert_eq!(way, [now, membership(&[1, 2, 3], &[4]), joint, membership(&[1, 2, 3, 4], &[])]);
        assert_eq!(waited, [id(4)]);
    }

    #[test]
    fn new_disk_takes_the_place_of_the_old_one_in_one_step() {
        let now = membership(&[1, 2, 3], &[]);
        let new = RaftId::new(2, 7);
        let change = Change::Replace { old: 2, node: 2, address: "node-2".to_owned() };
        let goal = goal(&change, &now, Some(new)).unwrap();
        assert_eq!(goal.voters, BTreeSet::from([id(1), new, id(3)]));
        let (way, waited) = way(now, &goal);
        assert_eq!(waited, [new]);
        // During the change, four incarnations of three nodes are members. But each set of voters has exactly three members.
        assert!(way.iter().flat_map(|membership| &membership.voters).all(|set| set.len() == 3));
        // If the caller crashes and asks again, the new node is already a learner. The goal is still the same.
        assert_eq!(super::goal(&change, &way[1], Some(new)).unwrap(), goal);
        // If the caller asks again after the change is done, nothing changes.
        let done = way.last().unwrap();
        assert_eq!(
            next(done, &super::goal(&change, done, Some(new)).unwrap(), &BTreeSet::new()),
            Some(Step::Done)
        );
    }

    #[test]
    fn incarnation_that_was_replaced_does_not_come_back() {
        let now = membership(&[1, 2, 3], &[]);
        let [second, third] = [RaftId::new(2, 7), RaftId::new(2, 8)];
        let change = Change::Replace { old: 2, node: 2, address: "node-2".to_owned() };
        // The second incarnation begins to replace the first one. Before this replacement is complete, the third incarnation asks to
        // replace both.
        let way_of_second = way(now.clone(), &goal(&change, &now, Some(second)).unwrap()).0;
        let begun = &way_of_second[1];
        let way_of_third = way(begun.clone(), &goal(&change, begun, Some(third)).unwrap()).0;
        for now in &way_of_third[1..] {
            assert_eq!(now.replaces[&third], BTreeSet::from([id(2), second]));
            for replaced in [id(2), second] {
                let refusal = goal(&change, now, Some(replaced)).unwrap_err();
                assert!(refusal.reason.contains("on another disk since"), "{refusal:?}");
            }
        }
        assert!(!way_of_third.last().unwrap().members.contains_key(&second));
    }

    #[test]
    fn changes_that_make_no_sense_are_refused() {
        let now = membership(&[1, 2], &[3]);
        let refused = |change: &Change, candidate| goal(change, &now, candidate).unwrap_err();
        let replace = |old, node| Change::Replace { old, node, address: String::new() };
        for (change, candidate, reason) in [
            (add(2, Standing::Voter), Some(RaftId::new(2, 9)), "has another disk"),
            (add(2, Standing::Learner), Some(id(2)), "already a voter"),
            (Change::Promote { node: 4 }, None, "node 4 is no member"),
            (replace(4, 4), Some(id(4)), "node 4 is no member"),
            (replace(1, 2), Some(RaftId::new(2, 9)), "node 2 is already a member"),
            (Change::Voters { nodes: BTreeSet::new() }, None, "without a voter"),
            (Change::Voters { nodes: BTreeSet::from([1, 9]) }, None, "node 9 is no member"),
            (Change::Move { node: 9, address: String::new() }, None, "node 9 is no member"),
        ] {
            let refusal = refused(&change, candidate);
            assert!(refusal.reason.contains(reason) && !refusal.retry, "{change}: {refusal:?}");
        }
        let alone = membership(&[1], &[]);
        assert!(goal(&Change::Remove { node: 1 }, &alone, None).is_err());
    }

    #[test]
    fn learner_is_replaced_by_a_learner() {
        let now = membership(&[1], &[2]);
        let change = Change::Replace { old: 2, node: 3, address: "node-3".to_owned() };
        let goal = goal(&change, &now, Some(id(3))).unwrap();
        assert_eq!(way(now, &goal).0.last().unwrap(), &membership(&[1], &[3]));
    }

    proptest! {
        /// Tests changes from any membership to any other. Two consecutive memberships have a set of voters in common, so their majorities
        /// share a node. Every new voter is a member and has caught up. A leader that does not know the goal can complete a half-done
        /// change.
        #[test]
        fn every_way_is_safe_and_arrives(
            voters in btree_set(1_u64..7, 1..5),
            learners in btree_set(7_u64..10, 0..3),
            target in btree_set(1_u64..10, 1..6),
            kept in btree_set(1_u64..10, 0..9),
        ) {
            let nodes = |set: &BTreeSet<u64>| set.iter().copied().collect::<Vec<_>>();
            let now = membership(&nodes(&voters), &nodes(&learners));
            let mut members = now.members.clone();
            members.retain(|id, _| target.contains(&id.node) || (kept.contains(&id.node) && !now.is_voter(*id)));
            members.extend(target.iter().map(|node| (id(*node), format!("node-{node}"))));
            let voters = target.iter().map(|node| id(*node)).collect();
            let goal = Goal { voters, members, replaces: BTreeMap::new(), learner: None };
            let (way, waited) = way(now, &goal);
            for pair in way.windows(2) {
                let shares = pair[0].voters.iter().any(|set| pair[1].voters.contains(set));
                prop_assert!(shares, "{:?} is followed by {:?}", pair[0], pair[1]);
            }
            for membership in &way {
                prop_assert!(membership.voters.iter().flatten().all(|id| membership.members.contains_key(id)));
            }
            for new in goal.voters.iter().filter(|id| !way[0].is_voter(**id)) {
                prop_assert!(waited.contains(new));
            }
            for joint in way.iter().filter(|membership| membership.is_joint()) {
                prop_assert_eq!(Goal::of_joint(joint).voters, goal.voters.clone());
                let finished = next(joint, &Goal::of_joint(joint), &BTreeSet::new());
                prop_assert!(matches!(finished, Some(Step::Agree(after)) if after.voters == [goal.voters.clone()]));
            }
            let last = way.last().unwrap();
            prop_assert_eq!(&last.members, &goal.members);
            prop_assert_eq!(&last.voters, &vec![goal.voters.clone()]);
        }
    }
}
