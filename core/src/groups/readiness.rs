//! Decides when a node that has started is ready. A rolling restart stops the next node then, so no group may still need this one to
//! catch up.
//!
//! A group that has no majority anyway does not count, because it would keep the rolling restart from repairing it. But this excuse lasts
//! only as long as its reason. A node whose groups have all caught up stays ready.
//!
//! In a new cluster, a server also waits until the groups are founded, and have their first version entries.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::Groups;
use super::hosted::Hosted;
use crate::format::directory::{DIRECTORY_GROUP, Directory, Placement, is_on_disk};
use crate::format::identity::{GroupId, RaftId};
use crate::format::versions::Versions;
use crate::instance::Instance;
use crate::ports::runtime::{Instant, lock};
use crate::ports::transport::Role;

/// A replica has caught up if it lacks at most this many entries. Under load, some are always in flight.
const LAG_MAX: u64 = 16;

/// Longest wait for new groups.
const FOUNDING_WAIT_MAX: Duration = Duration::from_secs(30);

/// How far a server has waited for the groups of a new cluster.
#[derive(Clone, Copy)]
pub(super) enum FoundingWait {
    NotBegun,
    Until(Instant),
    /// Also for a node that has started with replicas on its disk.
    Over,
}

#[derive(Default)]
pub(super) struct Readiness {
    pub(super) is_ready: bool,
    /// Whether the node was ready without an excuse.
    is_final: bool,
    /// The groups that have caught up since the node's start.
    caught_up: BTreeSet<GroupId>,
}

impl Groups {
    /// Whether the cluster has created this name, and its groups take all kinds of commands, as far as waiting can help.
    pub(crate) fn has_founded(&self, name: &str) -> bool {
        if !self.has_had(name) {
            return false;
        }
        let (mut wait, now) = (lock(&self.founding_wait), Instant::now());
        let end = match *wait {
            FoundingWait::NotBegun => now + FOUNDING_WAIT_MAX,
            FoundingWait::Until(end) => end,
            FoundingWait::Over => return true,
        };
        // A group whose members are not all up is founded more slowly, if at all.
        let is_awaited = |placement: &Placement| {
            (!placement.founders.is_empty() || placement.versions == Versions::default())
                && !placement.voters.is_empty()
                && placement.replicas().all(|replica| self.parts.liveness.is_node_up(replica))
        };
        let directory = self.local.get();
        let is_over = now >= end || (directory.index > 0 && !directory.placements.values().any(is_awaited));
        *wait = if is_over { FoundingWait::Over } else { FoundingWait::Until(end) };
        is_over
    }

    /// Whether the cluster has a directory. Before its first commit, a node that is down does not count. That node may have founded the
    /// directory and lost its disk at once. The cluster must then be able to remove it without a directory.
    pub(super) fn has_directory_anywhere(&self) -> bool {
        let has_one = |disk: &_| self.parts.liveness.is_node_up(*disk) && self.had_directory(*disk);
        self.replicas.directory.instance.formation.is_formed()
            || self.knows_directory()
            || self.first().consensus.membership().members.keys().any(has_one)
    }

    /// Whether the last pulse of a node showed a directory.
    fn had_directory(&self, disk: RaftId) -> bool {
        self.parts.liveness.with_pulse(disk, |pulse| pulse.has_directory) == Some(true)
    }

    /// Whether the cluster has no directory yet. A node with a new disk must not conclude that from silence: it would report ready without
    /// its groups, and an operator would replace the next disk. So it needs an attempt with each member, and answers from a majority.
    pub(super) fn knows_of_no_directory(&self) -> bool {
        let (own, membership) = (self.disk(), self.first().consensus.membership());
        let has_answered = |disk: RaftId| match disk.node == own.node {
            true => Some(disk == own),
            false => self
                .parts
                .liveness
                .with_pulse(disk, |_| true)
                .or_else(|| lock(&self.silent).get(&disk).copied()),
        };
        membership.members.contains_key(&own)
            && membership.members.keys().all(|disk| has_answered(*disk).is_some())
            && membership.is_majority(|disk| has_answered(disk) == Some(true))
            && !self.has_directory_anywhere()
            && !membership.members.keys().any(|disk| self.had_directory(*disk))
    }

    pub(super) fn update_readiness(
        &self,
        readiness: &mut Readiness,
        replicas: &[Arc<Hosted>],
        directory: &Directory,
    ) {
        if readiness.is_final {
            return;
        }
        // A parked replica may have the whole log. But its node must stop the rollout of the build that has parked it.
        let serves =
            |instance: &&Arc<Instance>| instance.stop.get().is_none() && instance.stop.parking().is_none();
        let running = replicas.iter().map(|hosted| &hosted.instance).filter(serves);
        // The directory's next entry may give this node a group, or make it a voter. So the directory must not lag at all.
        let is_current = |instance: &&Arc<Instance>| match instance.group {
            DIRECTORY_GROUP => has_caught_up(instance, 0) && self.local.get().index == directory.index,
            _ => has_caught_up(instance, LAG_MAX),
        };
        readiness.caught_up.extend(running.filter(is_current).map(|instance| instance.group));
        let (stopped, failed) = (self.parts.not_running.list(), self.parts.not_running.failed());
        let mut excuses = 0;
        let is_ready = |(group, placement): (&GroupId, &Placement)| {
            let Some(own) = placement.replica_on(self.disk()) else { return true };
            let voters = || placement.voters.iter().copied().filter(move |voter| *voter != own);
            let has_failed = |voter: &RaftId| self.has_failed(*voter, *group);
            let is_excused = if failed.contains(group) {
                // If the group runs on the other nodes, this node's build or disk is the likely cause.
                let others = voters().filter(has_failed).count();
                others > 0 && 2 * (others + 1) >= placement.voters.len()
            } else if stopped.contains(group) {
                return false;
            } else if readiness.caught_up.contains(group) {
                return true;
            } else {
                let lost = voters()
                    .filter(|voter| has_failed(voter) || !self.parts.liveness.is_node_up(*voter))
                    .count();
                // Nobody relies on a replica that does not vote yet.
                2 * lost >= placement.voters.len()
                    || !placement.voters.contains(&own)
                    || is_joining(placement, replicas, *group)
            };
            excuses += usize::from(is_excused);
            is_excused
        };
        let is_ready = self.has_replaced_lost_disk(directory)
            && readiness.caught_up.contains(&DIRECTORY_GROUP)
            && directory.placements.iter().all(is_ready);
        (readiness.is_ready, readiness.is_final) = (is_ready, is_ready && excuses == 0);
    }

    /// Whether a running node reports that its replica of `group` has failed.
    fn has_failed(&self, replica: RaftId, group: GroupId) -> bool {
        let liveness = &self.parts.liveness;
        liveness.is_node_up(replica)
            && liveness.with_pulse(replica, |pulse| pulse.failed.contains(&group)) == Some(true)
    }

    /// Whether the directory knows this disk, and no group still counts on an earlier disk of this node.
    fn has_replaced_lost_disk(&self, directory: &Directory) -> bool {
        let disk = self.disk();
        let is_on_lost_disk = |id: RaftId| id.node == disk.node && !is_on_disk(id, disk);
        let members = self.replicas.directory.instance.replica.position().membership;
        let node = directory.nodes.get(&disk.node).filter(|node| node.disk == disk);
        node.is_some_and(|node| !node.should_vote() || (members.is_voter(disk) && !members.is_joint()))
            && directory.index >= self.parts.metadata.get().directory_index
            && !directory.placements.values().any(|placement| placement.replicas().any(is_on_lost_disk))
    }
}

/// Whether a group is moving to this node, or is being founded, and its leader has not made this replica a voter yet.
fn is_joining(placement: &Placement, replicas: &[Arc<Hosted>], group: GroupId) -> bool {
    let place = replicas.binary_search_by_key(&group, |hosted| hosted.instance.group);
    !placement.is_settled
        && place.is_ok_and(|place| replicas[place].instance.consensus.leadership().role == Role::Learner)
}

/// Whether a replica lacks at most `lag_max` entries of its leader's log.
fn has_caught_up(instance: &Instance, lag_max: u64) -> bool {
    let leadership = instance.consensus.leadership();
    let applied = instance.replica.position().last.map(|last| last.raft_index);
    let target = instance.leader_contact.latest(leadership.term).map(|followed| followed.last);
    leadership.role == Role::Leader
        || target.zip(applied).is_some_and(|(target, applied)| applied + lag_max >= target.raft_index)
}
