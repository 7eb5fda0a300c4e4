//! The one budget of all faults that destroy data: an intact copy of each record remains. It follows from the real
//! state of the cluster, so no fault needs to know of another one.

use std::sync::atomic::Ordering;

use lovebird_core::ports::transport::Health;
use tokio::sync::MutexGuard;

use super::Cluster;
use super::members::VOTERS_MIN;

/// The right to destroy data. While it exists, no other fault does that, and no member is removed.
pub(crate) type Claim<'a> = MutexGuard<'a, ()>;

impl Cluster {
    /// Returns the members if all of them are ready, and no group has stopped or moves. Otherwise says what is missing.
    pub(crate) fn whole_members(&self) -> Result<Vec<u64>, String> {
        let members = self.stable_members()?;
        for id in &members {
            let node = self.node(*id)?;
            if let Some(stopped) =
                node.groups_report().replicas.iter().find(|it| it.activity.failure().is_some())
            {
                return Err(format!(
                    "group {} has stopped on node {id}: {:?}",
                    stopped.group, stopped.activity
                ));
            }
            if node.health() != Health::Ready {
                return Err(format!("node {id} is not ready: {}", node.health()));
            }
        }
        if self.env.groups.is_some() {
            self.settled_directory().map_err(|(group, lack)| format!("in group {group}, {lack}"))?;
        }
        Ok(members)
    }

    /// Waits until no other fault destroys data.
    pub(crate) async fn claim(&self) -> Claim<'_> {
        self.budget.lock().await
    }

    pub(crate) fn try_claim(&self) -> Option<Claim<'_>> {
        self.budget.try_lock().ok()
    }

    /// The voters, if the cluster is whole, has at least three of them, and none is about to leave.
    pub(crate) fn steady_voters(&self) -> Option<Vec<u64>> {
        let members = self.whole_members().ok()?;
        let voters = self.leader_status()?.voters();
        let may_leave = members.iter().any(|id| self.machines[id].removal_requested.load(Ordering::Relaxed));
        (voters.len() >= VOTERS_MIN && !may_leave).then(|| voters.into_iter().collect())
    }

    /// Like [`Cluster::steady_voters`], if no node has had any damage.
    pub(crate) fn intact_voters(&self) -> Option<Vec<u64>> {
        self.steady_voters().filter(|_| self.undamaged() == self.ids())
    }

    /// Like [`Cluster::steady_voters`], if each further group has three voters, too.
    pub(crate) fn redundant_voters(&self) -> Option<Vec<u64>> {
        let mut placements =
            self.directory().into_iter().flat_map(|directory| directory.placements.into_values());
        self.steady_voters().filter(|_| placements.all(|placement| placement.voters.len() >= VOTERS_MIN))
    }

    /// The voters of which any one may lose all its data. Damage can stay unnoticed for long, so a node that has had
    /// any does not count as a copy.
    pub(crate) fn spare_voters(&self) -> Option<Vec<u64>> {
        let mut voters = self.redundant_voters()?;
        voters.retain(|id| self.are_others_intact(*id));
        Some(voters).filter(|voters| !voters.is_empty())
    }

    /// Whether a step of the plan may take away this node or its disk.
    pub(super) fn may_give_up(&self, node: u64) -> bool {
        !self.env.has_script || (self.try_claim().is_some() && self.are_others_intact(node))
    }

    fn are_others_intact(&self, node: u64) -> bool {
        self.machines.values().all(|machine| machine.id == node || !machine.is_damaged())
    }
}
