//! Decides on which nodes the groups should be, and which node should lead each. Pure functions.
//!
//! - A *repair* is necessary if a group has a replica on a lost disk or on a node that leaves, or if it has too few replicas.
//!   It is also necessary if its replicas could be spread over the zones more evenly.
//! - A *rebalance* is optional. It moves groups, and then leaders, from the nodes that have most to those that have least.
//! - If the nodes [prefer a zone](crate::peers::preference), each group that has a voter there gets its leader there, unless an operator
//!   has chosen another one. No replica moves for that.
//!
//! Each name is spread by itself, because the names may have very different loads. The total of all names breaks ties.

#[cfg(all(test, not(madsim)))]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use super::directory::{Choice, Move};
use crate::collections::{SharedSort, SmallMap};
use crate::format::directory::{Directory, MOVES_AT_ONCE, Name, Placement, is_on_disk, replica_id};
use crate::format::identity::{GroupId, NodeId, RaftId};
use crate::peers::preference::PreferredZone;

/// Counts replicas or leaders on each node.
#[derive(Clone, Debug, Default)]
struct Counts {
    /// By the first group of each name, and by node.
    of_name: SmallMap<(GroupId, NodeId), i64>,
    total: SmallMap<NodeId, i64>,
}

impl Counts {
    fn add(&mut self, name: GroupId, node: NodeId, amount: i64) {
        *self.of_name.entry((name, node)).or_default() += amount;
        *self.total.entry(node).or_default() += amount;
    }

    fn get(&self, name: GroupId, node: NodeId) -> (i64, i64) {
        (self.of_name.get(&(name, node)).copied().unwrap_or(0), self.total.get(&node).copied().unwrap_or(0))
    }

    /// Whether the spread becomes more even if one moves between these nodes. Only finitely many such moves can follow each other.
    fn improves(&self, name: GroupId, from: NodeId, to: NodeId) -> bool {
        let (from, to) = (self.get(name, from), self.get(name, to));
        from.0 - to.0 >= 2 || (from.0 - to.0 == 1 && from.1 - to.1 >= 2)
    }
}

/// The nodes that answer, and the replicas that do not run on them.
#[derive(Clone, Debug, Default)]
pub(super) struct Availability {
    pub(super) nodes: BTreeSet<NodeId>,
    pub(super) stopped: BTreeSet<(NodeId, GroupId)>,
    /// A node that is missing here counts as a zone of its own.
    pub(super) zones: BTreeMap<NodeId, String>,
    pub(super) leaders: Leaders,
}

/// Where the leaders should be.
#[derive(Clone, Debug, Default)]
pub(super) enum Leaders {
    #[default]
    Anywhere,
    /// The nodes' preferences differ, as in a rolling change. The leaders stay where they are, because any move might soon be undone.
    Undecided,
    In(PreferredZone),
}

/// Plans changes of one directory.
pub(super) struct Planner<'a> {
    directory: &'a Directory,
    up: &'a Availability,
    /// The nodes that should vote.
    voters: Vec<NodeId>,
    replicas: Counts,
    leaders: Counts,
}

impl<'a> Planner<'a> {
    pub(super) fn new(directory: &'a Directory, up: &'a Availability) -> Self {
        let voters =
            directory.nodes.iter().filter(|(_, node)| node.should_vote()).map(|(id, _)| *id).collect();
        let mut planner =
            Planner { directory, up, voters, replicas: Counts::default(), leaders: Counts::default() };
        for (name, _, placement) in groups(directory) {
            planner.count(name.first, &choice_of(placement), 1);
        }
        planner
    }

    fn count(&mut self, name: GroupId, choice: &Choice, amount: i64) {
        choice.voters.iter().for_each(|node| self.replicas.add(name, *node, amount));
        self.leaders.add(name, choice.leader, amount);
    }

    /// Chooses the nodes of new groups. `name` is the first group of their name.
    pub(super) fn place(mut self, name: GroupId, count: u32, replicas: Option<u32>) -> Vec<Choice> {
        let place_one = |_| {
            let choice = self.completed(name, replicas, &Choice::default());
            self.count(name, &choice, 1);
            choice
        };
        (0..count).map(place_one).collect()
    }

    /// The number of `others` in the zone of `node`, without that node itself.
    fn neighbours<'n>(&self, node: NodeId, others: impl IntoIterator<Item = &'n NodeId>) -> usize {
        let Some(zone) = self.up.zones.get(&node) else { return 0 };
        others.into_iter().filter(|other| **other != node && self.up.zones.get(other) == Some(zone)).count()
    }

    /// Takes `count` of the `candidates`, each time the first one of a zone that has least. A node that is down never
    /// takes the place of one that runs, so the loss of a zone starts no move.
    fn across_zones(&self, mut candidates: Vec<NodeId>, count: usize, now: &Choice) -> Vec<NodeId> {
        let mut chosen = Vec::new();
        let is_usable = |node: &NodeId| now.voters.contains(node) || self.up.nodes.contains(node);
        while chosen.len() < count {
            let rank = |at: &usize| (!is_usable(&candidates[*at]), self.neighbours(candidates[*at], &chosen));
            let Some(best) = (0..candidates.len()).min_by_key(rank) else { break };
            chosen.push(candidates.remove(best));
        }
        chosen
    }

    /// Keeps the voters of `now` that may stay, and adds the nodes that have least.
    fn completed(&self, name: GroupId, replicas: Option<u32>, now: &Choice) -> Choice {
        let mut best = self.voters.clone();
        best.shared_sort_by_key(|node| {
            (!now.voters.contains(node), !self.up.nodes.contains(node), self.replicas.get(name, *node))
        });
        if let Some(replicas) = replicas {
            best = self.across_zones(best, replicas as usize, now);
        }
        let learns = |id: &&NodeId| {
            replicas.is_none() && !self.voters.contains(id) && !self.directory.nodes[id].is_leaving()
        };
        let leader = best.iter().min_by_key(|node| {
            (**node != now.leader, !self.is_preferred(**node), self.leaders.get(name, **node), **node)
        });
        Choice {
            leader: leader.copied().unwrap_or_default(),
            voters: best.into_iter().collect(),
            learners: self.directory.nodes.keys().filter(learns).copied().collect(),
        }
    }

    fn is_preferred(&self, node: NodeId) -> bool {
        matches!(&self.up.leaders, Leaders::In(zone) if zone.nodes.contains(&node))
    }

    /// Whether a group must keep the leader that it has. Only a rebalance that an operator has asked for undoes an operator's choice.
    fn keeps_leader(&self, group: GroupId, leader: NodeId) -> bool {
        match &self.up.leaders {
            Leaders::Anywhere => false,
            Leaders::Undecided => true,
            Leaders::In(zone) => zone.chosen.contains(&(leader, group)) && self.directory.rebalance.is_none(),
        }
    }

    /// The repair that a group needs, if it needs one.
    pub(super) fn repair_of(&self, name: &Name, placement: &Placement) -> Option<Choice> {
        let now = choice_of(placement);
        let wanted = self.completed(name.first, name.replicas, &now);
        let has_disk = |id: &_| self.directory.nodes.values().any(|node| is_on_disk(*id, node.disk));
        let is_sound = wanted == now && placement.voters.iter().chain(&placement.learners).all(has_disk);
        (!is_sound && !placement.is_lost() && !wanted.voters.is_empty()).then_some(wanted)
    }

    fn runs(&self, group: GroupId, replica: RaftId) -> bool {
        self.directory.nodes.get(&replica.node).is_some_and(|node| is_on_disk(replica, node.disk))
            && self.up.nodes.contains(&replica.node)
            && !self.up.stopped.contains(&(replica.node, group))
    }

    /// Whether a majority of a group's replicas runs. Otherwise the group cannot change its members.
    fn can_move(&self, group: GroupId, placement: &Placement) -> bool {
        let replicas = || placement.voters.iter().chain(&placement.leaving);
        2 * replicas().filter(|replica| self.runs(group, **replica)).count() > replicas().count()
    }

    /// Whether a group is moving, and nothing is known to stop it. A move that cannot end must not hold up the others.
    fn is_moving(&self, group: GroupId, placement: &Placement) -> bool {
        let is_new = |replica: &&RaftId| {
            self.directory
                .nodes
                .get(&replica.node)
                .is_none_or(|node| **replica == replica_id(node.disk, placement.version as u32))
        };
        !placement.is_settled
            && placement.founders.is_empty()
            && self.can_move(group, placement)
            && placement
                .voters
                .iter()
                .chain(&placement.learners)
                .filter(is_new)
                .all(|replica| self.runs(group, *replica))
    }

    /// The moves that should begin now. `rebalance` is the number of groups that may move at the same time in a rebalance.
    pub(super) fn next_moves(mut self, rebalance: Option<u32>) -> Vec<Move> {
        let is_moving = |(_, group, placement): &(_, _, &Placement)| self.is_moving(*group, placement);
        // Each move is listed by the first group of its name.
        let mut moving: Vec<GroupId> =
            groups(self.directory).filter(is_moving).map(|(name, ..)| name.first).collect();
        let repairs_max = rebalance.unwrap_or(0).max(MOVES_AT_ONCE) as usize;
        let mut moves = Vec::new();
        for (name, group, placement) in groups(self.directory) {
            let Some(to) = self.repair_of(name, placement) else { continue };
            let is_ready = self.can_move(group, placement)
                && to.voters.difference(&placement.voting_nodes()).all(|node| self.up.nodes.contains(node));
            // The moves of one name may be stuck in its state machines. So each name can always repair one group.
            let has_room = moving.len() < repairs_max || !moving.contains(&name.first);
            // An unsettled group may wait for a node that is gone. So it gets its new nodes at once.
            if !placement.is_settled || (is_ready && has_room) {
                moving.push(name.first);
                moves.push(self.take(name, group, to));
            }
        }
        if let Some(at_once) = rebalance.filter(|_| moves.is_empty()) {
            moves = self.spread((at_once as usize).saturating_sub(moving.len()), Planner::better_voters);
            if moves.is_empty() && moving.is_empty() {
                moves = self.spread(usize::MAX, Planner::better_leader);
            }
        }
        if moves.is_empty() && matches!(self.up.leaders, Leaders::In(_)) {
            moves = self.spread(usize::MAX, Planner::leader_in_zone);
        }
        moves
    }

    /// Counts a move as made.
    fn take(&mut self, name: &Name, group: GroupId, to: Choice) -> Move {
        let placement = &self.directory.placements[&group];
        self.count(name.first, &choice_of(placement), -1);
        self.count(name.first, &to, 1);
        Move { group, version: placement.version, to }
    }

    /// Moves each settled group at most once, and at most `room` groups.
    fn spread(
        &mut self,
        room: usize,
        better: fn(&Self, &Name, GroupId, Choice) -> Option<Choice>,
    ) -> Vec<Move> {
        let mut moves = Vec::new();
        for (name, group, placement) in groups(self.directory) {
            let is_free = placement.is_settled
                && self.can_move(group, placement)
                && self.repair_of(name, placement).is_none();
            if moves.len() < room
                && is_free
                && let Some(to) = better(self, name, group, choice_of(placement))
            {
                moves.push(self.take(name, group, to));
            }
        }
        moves
    }

    /// Replaces the voter that has most by the node that has least. No other node of its zone may have more than that voter:
    /// this keeps the number of moves low.
    fn better_voters(&self, name: &Name, _: GroupId, mut choice: Choice) -> Option<Choice> {
        let load = |node: &NodeId| self.replicas.get(name.first, *node);
        let available = || self.voters.iter().copied().filter(|node| self.up.nodes.contains(node));
        let mut voters: Vec<NodeId> = available().filter(|node| choice.voters.contains(node)).collect();
        voters.shared_sort_by_key(load);
        // With zones, the voter that has most may be the only node of its zone. The next one must get its turn then.
        let turns = if self.up.zones.is_empty() { 1 } else { voters.len() };
        let (from, to) = voters.into_iter().rev().take(turns).find_map(|from| {
            let staying = || choice.voters.iter().filter(move |node| **node != from);
            let fits = |node: &NodeId| self.neighbours(*node, staying()) <= self.neighbours(from, staying());
            let to =
                available().filter(|node| !choice.voters.contains(node) && fits(node)).min_by_key(load)?;
            let is_rival = |node: &NodeId| self.up.zones.get(node) == self.up.zones.get(&from);
            let has_most = available().filter(is_rival).all(|node| load(&node).0 <= load(&from).0);
            (has_most && self.replicas.improves(name.first, from, to)).then_some((from, to))
        })?;
        choice.voters.remove(&from);
        choice.voters.insert(to);
        Some(Choice { leader: if choice.leader == from { to } else { choice.leader }, ..choice })
    }

    /// Moves the leader to the voter that leads least. If the group has voters in the preferred zone, only those count.
    fn better_leader(&self, name: &Name, group: GroupId, choice: Choice) -> Option<Choice> {
        let has_preferred = choice.voters.iter().any(|node| self.is_preferred(*node));
        let may_lead =
            |node: &NodeId| self.up.nodes.contains(node) && self.is_preferred(*node) == has_preferred;
        let available = choice.voters.iter().copied().filter(may_lead);
        let leader = available.min_by_key(|node| self.leaders.get(name.first, *node))?;
        (self.leaders.improves(name.first, choice.leader, leader) && !self.keeps_leader(group, choice.leader))
            .then_some(Choice { leader, ..choice })
    }

    /// Moves a leader from outside the preferred zone to the voter there that leads least. That node may be down or in trouble: the
    /// group's leader waits with the handover, so the plan need not change with the zone's health.
    fn leader_in_zone(&self, name: &Name, group: GroupId, choice: Choice) -> Option<Choice> {
        if self.is_preferred(choice.leader) || self.keeps_leader(group, choice.leader) {
            return None;
        }
        let preferred = choice.voters.iter().copied().filter(|node| self.is_preferred(*node));
        let leader = preferred.min_by_key(|node| self.leaders.get(name.first, *node))?;
        Some(Choice { leader, ..choice })
    }
}

/// All groups, each with its name and its placement.
pub(super) fn groups(directory: &Directory) -> impl Iterator<Item = (&Name, GroupId, &Placement)> {
    directory.names.values().flat_map(|name| {
        directory.placements.range(name.groups()).map(move |(group, placement)| (name, *group, placement))
    })
}

fn choice_of(placement: &Placement) -> Choice {
    let learners = placement.learners.iter().map(|replica| replica.node).collect();
    Choice { voters: placement.voting_nodes(), learners, leader: placement.leader }
}
