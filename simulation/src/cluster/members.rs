//! Membership changes: new nodes, requests of operators, and members that lose their disks.
//!
//! The library's promises hold only if a majority of the voters knows every acknowledged command. So there are always at least three
//! voters, and only one voter at a time may have lost its disk. If a request of the plan would break these rules, the simulator skips the
//! request.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use lovebird_core::client::operator::{Operator, OperatorError};
use lovebird_core::format::identity::GroupId;
use lovebird_core::node::formation::IfEmpty;
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::{Change, Member, MembershipVersion, Standing, Status};
use madsim::runtime::Handle;

use super::{Cluster, Crash, NodeState, address};
use crate::lock;
use crate::plan::{Fault, Request};
use crate::service::Build;

/// The operators' address on the network.
pub(crate) const OPERATOR: u64 = 99;

/// Minimum number of voters. The simulator skips each request that would leave fewer voters than this.
pub(super) const VOTERS_MIN: usize = 3;

/// Timeout for setting or releasing a hold.
const HOLD_TIMEOUT_MS: u64 = 5000;

/// A request in the format of the operator API.
enum Action {
    Change(Change, Option<MembershipVersion>),
    HandOver(Option<u64>),
}

impl Cluster {
    /// Returns the status of the leader of group 0.
    pub(crate) fn leader_status(&self) -> Option<Status> {
        self.leader_of(0)
    }

    /// Returns `true` if a majority of the voters has the same membership version as this leader. In the middle of a membership change,
    /// returns `false`.
    pub(super) fn is_agreed(&self, status: &Status) -> bool {
        let voters = status.voters();
        let agrees = |id: &u64| self.replica(*id).is_some_and(|r| r.node.status().version == status.version);
        !status.is_joint() && 2 * voters.iter().filter(|id| agrees(id)).count() > voters.len()
    }

    /// Returns the members, if all of them run and follow the leader, and no membership change is half done. Otherwise, returns an error
    /// that says what is missing.
    pub(crate) fn stable_members(&self) -> Result<Vec<u64>, String> {
        let status = self.leader_status().ok_or("no node leads")?;
        if status.is_joint() {
            return Err(format!("a change of the members is half done.\n{:?}", status.members));
        }
        for Member { id, incarnation, .. } in &status.members {
            let disk_incarnation =
                self.machines.get(id).map_or(0, |machine| machine.incarnation.load(Ordering::Relaxed));
            if disk_incarnation != *incarnation {
                return Err(format!(
                    "node {id} is a member with incarnation {incarnation:x}, but its disk has {disk_incarnation:x}"
                ));
            }
            let version = self.replica(*id).and_then(|replica| replica.node.status().version);
            if version != status.version {
                return Err(format!(
                    "node {id} has membership {version:?}, but the leader has {:?}",
                    status.version
                ));
            }
        }
        Ok(status.members.iter().map(|member| member.id).collect())
    }

    /// An outdated node may tell a member that this member was removed. Then the member stops. This function starts such members again. In
    /// production, a supervisor would restart such members. Also starts a node that has become a member after [`Cluster::end_others`].
    pub(crate) fn start_missing_members(&self) {
        let Some(status) = self.leader_status() else { return };
        for Member { id, incarnation, .. } in &status.members {
            let is_refused = |state: &NodeState| {
                [&state.ended, &state.removed].iter().all(|flag| flag.load(Ordering::Relaxed))
                    && state.incarnation.load(Ordering::Relaxed) == *incarnation
            };
            if self.machines.get(id).is_some_and(|machine| is_refused(machine)) {
                lovebird_core::sometimes!("a member that stopped on an outdated removal is restarted");
                self.restart(*id);
            } else if self.machines.get(id).is_some_and(|it| it.is_dismissed.load(Ordering::Relaxed)) {
                self.restart(*id);
            }
        }
    }

    /// Stops a node and marks it as removed. This simulates a node that was told about its removal.
    #[cfg(test)]
    pub(crate) fn mark_removed(&self, node: u64) {
        self.kill(node, Crash::Process);
        let state = &self.machines[&node];
        [&state.ended, &state.removed].iter().for_each(|flag| flag.store(true, Ordering::Relaxed));
    }

    /// Starts a node that is not a member, on an empty disk.
    pub(super) fn join(&self, node: u64) {
        let Some(machine) = self.machines.get(&node) else { return };
        let state = machine;
        if state.removed.load(Ordering::Relaxed) {
            // This node was removed, but an operator may have added it again.
            let gone = self.leader_status().is_some_and(|status| {
                self.is_agreed(&status) && status.members.iter().all(|member| member.id != node)
            });
            if !gone {
                return;
            }
            self.kill(node, Crash::Process);
            state.take_new_disk(IfEmpty::Wait);
            // The cluster may already use a version that only the newer build supports. So the node gets the newer build.
            state.deploy(Build::Newer);
        }
        state.exists.store(true, Ordering::Relaxed);
        self.restart(node);
    }

    /// Replaces a member's disk by an empty disk. Does nothing if another member has lost its disk and has not rejoined yet.
    pub(super) fn replace_disk(&self, node: u64) {
        let Some((machine, status)) = self.machines.get(&node).zip(self.leader_status()) else { return };
        let is_member = status.members.iter().any(|member| member.id == node);
        let has_disk = |state: &NodeState| {
            let disk_incarnation = state.incarnation.load(Ordering::Relaxed);
            let mut entries = status.members.iter().filter(|member| member.id == state.id);
            entries.all(|member| member.incarnation == disk_incarnation)
        };
        let all_have_disks = self.machines.values().all(|machine| has_disk(machine));
        if !is_member || !all_have_disks || !self.is_agreed(&status) || status.voters().len() < VOTERS_MIN {
            return;
        }
        let state = machine;
        let formed = state.running().as_ref().is_some_and(|r| r.log.state().committed.is_some());
        if formed && !state.may_stop() && self.groups_survive_a_loss() && self.may_give_up(node) {
            self.kill(node, Crash::Process);
            state.take_new_disk(IfEmpty::Replace);
        }
    }

    /// Gives each node with damaged data an empty disk, if the cluster has many groups. Otherwise its groups could not reach their
    /// placements.
    pub(crate) fn replace_damaged_disks(&self) {
        for (id, machine) in self.machines.iter().filter(|_| self.env.groups.is_some()) {
            if machine.data_lost.swap(false, Ordering::Relaxed) {
                self.kill(*id, Crash::Process);
                machine.take_new_disk(IfEmpty::Replace);
            }
        }
    }

    /// An operator sends a request, with a timeout.
    pub(super) fn send_request(&self, request: Request, timeout_ms: u64) {
        if let Some(action) = self.action(request) {
            self.send(request.kind(), action, timeout_ms);
        }
    }

    /// An operator sets or releases a hold.
    pub(super) fn send_hold(&self, kind: &'static str, change: Change) {
        self.env.checker.on_operator_request(&change);
        self.send(kind, Action::Change(change, None), HOLD_TIMEOUT_MS);
    }

    /// Releases a hold from the calling task, because the operators' machine has stopped when the faults were healed.
    pub(crate) async fn release_hold(&self) {
        self.release_hold_of(0).await;
    }

    /// Releases the groups that were created during a hold, and so began with one.
    pub(crate) async fn release_inherited_holds(&self) {
        for group in self.directory().into_iter().flat_map(|directory| directory.placements.into_keys()) {
            if group != 0 && self.statuses_of(group).iter().any(|status| status.hold.is_some()) {
                self.release_hold_of(group).await;
            }
        }
    }

    async fn release_hold_of(&self, group: GroupId) {
        self.env.checker.on_operator_request(&Change::Release);
        let addresses: Vec<String> = self.ids().into_iter().map(address).collect();
        let operator = Operator::over(&self.env.world.transport(OPERATOR), addresses);
        let result = operator
            .for_group(group)
            .with_timeout(Duration::from_millis(HOLD_TIMEOUT_MS))
            .change(Change::Release, None, |_| {})
            .await;
        self.env.checker.on_operator_result(Fault::Release.kind(), Some(Change::Release), result.map(Some));
    }

    fn send(&self, kind: &'static str, action: Action, timeout_ms: u64) {
        let Some(host) = &self.operator else { return };
        let (checker, network) = (self.env.checker.clone(), self.env.world.network.clone());
        let mut addresses: Vec<String> = self.ids().into_iter().map(address).collect();
        // The timeout also selects the node that the operator contacts first.
        let first = timeout_ms as usize % addresses.len();
        addresses.rotate_left(first);
        let timeout = Duration::from_millis(timeout_ms);
        host.spawn(async move {
            let operator = Operator::over(&network.transport(&address(OPERATOR)), addresses);
            let operator = operator.with_timeout(timeout);
            let call = async {
                match &action {
                    Action::Change(change, expected) => {
                        operator.change(change.clone(), *expected, |_| {}).await.map(Some)
                    }
                    Action::HandOver(to) => operator.hand_over(*to).await.map(|_| None),
                }
            };
            let result = runtime::timeout(timeout, call).await;
            let result = result.unwrap_or_else(|_| Err(OperatorError::Unavailable("no answer".to_owned())));
            let change = match action {
                Action::Change(change, _) => Some(change),
                Action::HandOver(_) => None,
            };
            checker.on_operator_result(kind, change, result);
        });
    }

    /// Translates a request of the plan into a call of the operator API. The result depends on the current state of the cluster. Returns
    /// `None` if the request must be skipped.
    fn action(&self, request: Request) -> Option<Action> {
        let add = |node, standing| Change::Add { node, address: address(node), standing };
        let (change, gone, added) = match request {
            Request::AddVoter { node } => return Some(Action::Change(add(node, Standing::Voter), None)),
            Request::AddLearner { node } => return Some(Action::Change(add(node, Standing::Learner), None)),
            Request::Promote { node } => return Some(Action::Change(Change::Promote { node }, None)),
            Request::HandOver { to } => return Some(Action::HandOver(to)),
            Request::Remove { target } => {
                let node = self.resolve(target)?;
                (Change::Remove { node }, node, None)
            }
            Request::Replace { old, node } => {
                let old = self.resolve(old).filter(|old| *old != node)?;
                (Change::Replace { old, node, address: address(node) }, old, Some(node))
            }
        };
        let status = self.leader_status().filter(|_| self.may_give_up(gone))?;
        let mut voters: BTreeSet<u64> = status.voters();
        if voters.remove(&gone) {
            voters.extend(added);
            if voters.len() < VOTERS_MIN {
                return None;
            }
        }
        // The further groups leave a node even if its removal never ends.
        voters.retain(|id| {
            self.machines.get(id).is_some_and(|it| !it.removal_requested.load(Ordering::Relaxed))
        });
        if self.env.groups.is_some() && voters.len() < VOTERS_MIN {
            return None;
        }
        let machine = self.machines.get(&gone)?;
        machine.removal_requested.store(true, Ordering::Relaxed);
        Some(Action::Change(change, Some(status.version?)))
    }

    /// Stops all operators, even if they wait for an answer.
    pub(super) fn stop_operators(&self) {
        if let Some(host) = &self.operator {
            Handle::current().kill(host.id());
        }
    }
}

impl NodeState {
    /// Gives the node an empty disk, and resets the state that belonged to the old disk. The node's process must have ended before this
    /// call.
    pub(crate) fn take_new_disk(&self, if_empty: IfEmpty) {
        self.machine.replace_disk();
        self.data_lost.store(false, Ordering::Relaxed);
        self.forget_cluster(if_empty);
    }

    /// Resets the state that belonged to the node's place in its cluster.
    pub(super) fn forget_cluster(&self, if_empty: IfEmpty) {
        self.has_lost_writes.store(true, Ordering::Relaxed);
        *lock(&self.if_empty) = if_empty;
        self.risks_loss.store(false, Ordering::Relaxed);
        self.term.store(0, Ordering::Relaxed);
        self.removed.store(false, Ordering::Relaxed);
        self.removal_requested.store(false, Ordering::Relaxed);
    }
}
