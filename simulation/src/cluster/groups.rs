//! The further groups of a simulated cluster: looks at them, and sends operators' requests about them.
//!
//! Looking at a group sends no message, so it does not wake the group.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt;
use lovebird_core::client::operator::Operator;
use lovebird_core::client::{Client, ClientOptions, GroupClient};
use lovebird_core::error::GroupsError;
use lovebird_core::format::directory::{Arrangement, DIRECTORY_GROUP, Directory, Placement, is_on_disk};
use lovebird_core::format::identity::{GroupId, RaftId};
use lovebird_core::ports::group_stores::GroupStores;
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::{Member, ReplicaActivity, Role, Standing, Status};
use lovebird_core::service::Service;
use lovebird_transport::MemoryTransport;

use super::members::OPERATOR;
use super::{Cluster, Replica, address};
use crate::check::Invariant;
use crate::lock;
use crate::plan::{FIRST_NAMED_GROUP, Fault, UnsyncedData};
use crate::service::Build;

pub(crate) use crate::world::SHARDS as NAME;

/// Timeout for a change of the directory.
const ARRANGE_TIMEOUT: Duration = Duration::from_secs(3);

/// A new cluster without faults founds all its groups within this time.
const FOUNDING_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns a client that follows the directory to the group in `options`. Waits until the cluster has created its groups.
pub(crate) async fn connect<S: Service>(
    transport: MemoryTransport,
    addresses: Vec<String>,
    options: ClientOptions,
) -> Result<(GroupClient<S>, Client<S>), GroupsError> {
    let all = GroupClient::connect(Arc::new(transport), addresses, NAME, options).await?;
    let one = all.group(options.group - FIRST_NAMED_GROUP);
    Ok((all, one))
}

impl Replica {
    /// The status of this replica. `None` if its node does not hold the group now.
    pub(crate) fn status(&self) -> Option<Status> {
        match self.group {
            0 => Some(self.node.status()),
            group => self.node.endpoint().status(group).now_or_never().expect("a status needs no wait").ok(),
        }
    }

    /// The same node's replica of another group.
    pub(super) fn of_group(self, group: GroupId) -> Option<Replica> {
        if group == 0 {
            return Some(self);
        }
        let replica = Replica { group, ..self };
        replica.status()?;
        Some(Replica { log: replica.shared_log.group(group), ..replica })
    }
}

impl Cluster {
    /// The replicas of a group on the running nodes.
    pub(crate) fn replicas_of(&self, group: GroupId) -> Vec<(u64, Replica)> {
        self.replicas().into_iter().filter_map(|(id, replica)| Some((id, replica.of_group(group)?))).collect()
    }

    /// The statuses of a group's replicas.
    pub(crate) fn statuses_of(&self, group: GroupId) -> Vec<Status> {
        self.replicas_of(group).iter().filter_map(|(_, replica)| replica.status()).collect()
    }

    /// Returns the status of a group's leader. If several nodes claim to lead, returns the status of the node with the highest term.
    pub(crate) fn leader_of(&self, group: GroupId) -> Option<Status> {
        let leaders = self.statuses_of(group).into_iter().filter(|status| status.role == Role::Leader);
        leaders.max_by_key(|status| (status.term, status.id))
    }

    /// The newest directory on any running node.
    pub(crate) fn directory(&self) -> Option<Directory> {
        let directories = self.replicas().into_iter().filter_map(|(_, it)| it.node.groups_report().directory);
        directories.max_by_key(|directory| directory.index)
    }

    /// Whether a group may have left a node. The group can then begin a version that this node does not support.
    fn has_moved_away(&self, group: GroupId, node: u64) -> bool {
        self.leader_of(group).is_none_or(|leader| leader.members.iter().all(|member| member.id != node))
    }

    /// Reports each node's directory to the checker. Checks that no group has stopped by itself.
    pub(crate) fn observe_groups(&self) {
        for (id, replica) in self.replicas().into_iter().filter(|_| self.env.groups.is_some()) {
            let (report, state) = (replica.node.groups_report(), &self.machines[&id]);
            report.directory.into_iter().for_each(|directory| self.env.checker.on_directory(id, directory));
            let is_outdated = state.was_newer.load(Ordering::Relaxed) && *lock(&state.build) == Build::Older;
            let may_park = state.changed_build_id().is_some();
            if state.may_stop() || is_outdated || may_park || replica.node.stopped().now_or_never().is_some()
            {
                continue;
            }
            for status in report.replicas {
                if let Some(reason) = status.activity.failure()
                    && !(reason.contains("needs an upgrade") && self.has_moved_away(status.group, id))
                {
                    let message = format!(
                        "group {}: the replica on node {id} stopped by itself: {reason}",
                        status.group
                    );
                    self.env.checker.violation(Invariant::NoUnexpectedStop, message);
                }
            }
        }
    }

    /// Fails if a replica of a further group is awake.
    pub(crate) fn all_asleep(&self) -> Result<(), (GroupId, String)> {
        for (id, replica) in self.replicas() {
            let statuses = replica.node.groups_report().replicas;
            if let Some(awake) = statuses.iter().find(|status| status.activity != ReplicaActivity::Asleep) {
                return Err((awake.group, format!("the replica on node {id} does not sleep.\n{awake:?}")));
            }
        }
        Ok(())
    }

    /// Returns the directory if it shows the present nodes and disks, and all groups have reached their placements. Otherwise, returns a
    /// group and what it lacks.
    pub(crate) fn settled_directory(&self) -> Result<Directory, (GroupId, String)> {
        let lacks = |text: String| Err((DIRECTORY_GROUP, text));
        let Some((directory, groups)) = self.directory().zip(self.env.groups) else {
            return lacks("no node has a directory".to_owned());
        };
        let members = self.stable_members().map_err(|missing| (0, missing))?;
        let disk = |id: u64| RaftId::new(id, self.machines[&id].incarnation.load(Ordering::Relaxed));
        if !directory.nodes.values().map(|node| node.disk).eq(members.iter().copied().map(disk)) {
            return lacks(format!(
                "the members are {members:?}, but the directory has {:?}",
                directory.nodes
            ));
        }
        let disks = |votes| {
            directory.nodes.values().filter(move |node| node.should_vote() == votes).map(|node| node.disk)
        };
        let own = Placement {
            voters: disks(true).collect(),
            learners: disks(false).collect(),
            ..Placement::default()
        };
        self.has_members(DIRECTORY_GROUP, &own).map_err(|text| (DIRECTORY_GROUP, text))?;
        // A reshape gives a user's shards new ids.
        let has_fixed_ids = self.env.has_diaries || !self.env.has_all_incidents;
        let mut expected: BTreeSet<GroupId> = groups.ids().filter(|_| has_fixed_ids).collect();
        expected.extend(self.env.feeds.iter().flat_map(|feeds| feeds.ids.clone()));
        expected.extend(directory.placements.keys().filter(|_| self.env.has_all_incidents));
        for group in expected {
            let replicas = match has_fixed_ids {
                true => groups.replicas.filter(|_| groups.ids().contains(&group)),
                false => directory
                    .names
                    .values()
                    .find(|it| it.groups().contains(&group))
                    .and_then(|it| it.replicas),
            };
            let wanted = own.voters.len().min(replicas.map_or(usize::MAX, |replicas| replicas as usize));
            let Some(placement) = directory.placements.get(&group) else {
                return lacks("the cluster has not created its groups".to_owned());
            };
            let may_vote = |id: &RaftId| own.voters.iter().any(|disk| is_on_disk(*id, *disk));
            if !placement.is_settled
                || placement.voters.len() != wanted
                || !placement.voters.iter().all(may_vote)
            {
                let progress =
                    |it: &Status| format!("\nnode {} has applied {} of {}", it.id, it.applied, it.last);
                let progress: String = self.statuses_of(group).iter().map(progress).collect();
                return Err((group, format!("the placement is not final.\n{placement:?}{progress}")));
            }
            self.has_members(group, placement).map_err(|text| (group, text))?;
        }
        Ok(directory)
    }

    /// Fails unless a group has a leader and exactly these members, and all of them follow that leader.
    fn has_members(&self, group: GroupId, placement: &Placement) -> Result<(), String> {
        let leader = self.leader_of(group).ok_or("no node leads")?;
        let members = |standing| -> BTreeSet<RaftId> {
            let members = leader.members.iter().filter(|member| member.standing == standing);
            members.map(|Member { id, incarnation, .. }| RaftId::new(*id, *incarnation)).collect()
        };
        if leader.is_joint()
            || members(Standing::Voter) != placement.voters
            || members(Standing::Learner) != placement.learners
        {
            return Err(format!("the members do not match {placement:?}"));
        }
        let statuses = self.statuses_of(group);
        let follows = |node: u64| {
            let own = statuses.iter().find(|status| status.id == node);
            own.is_some_and(|own| {
                (own.leader, own.term, own.version) == (Some(leader.id), leader.term, leader.version)
            })
        };
        match placement.replicas().find(|replica| !follows(replica.node)) {
            Some(replica) => Err(format!("node {} does not follow the leader", replica.node)),
            None => Ok(()),
        }
    }

    /// Fails if a node still has data of a group that has moved away.
    pub(crate) fn has_no_leftovers(&self, directory: &Directory) -> Result<(), (GroupId, String)> {
        for (id, replica) in self.replicas().into_iter().filter(|(id, _)| directory.nodes.contains_key(id)) {
            let stored = replica
                .stores
                .stored()
                .map_err(|error| (0, format!("node {id} cannot list its groups: {error}")))?;
            let has_left = |group: &GroupId| {
                directory
                    .placements
                    .get(group)
                    .is_some_and(|placement| placement.replicas().all(|it| it.node != id))
            };
            if let Some(group) = stored.into_iter().find(has_left) {
                return Err((group, format!("node {id} has not erased its replica")));
            }
        }
        Ok(())
    }

    /// Whether all further groups have a majority without any one disk.
    pub(super) fn groups_survive_a_loss(&self) -> bool {
        let has_lost =
            |machine: &Arc<super::NodeState>| machine.previous_incarnation.load(Ordering::Relaxed) != 0;
        self.env.groups.is_none_or(|groups| {
            groups.survive_a_loss()
                && (!self.machines.values().any(has_lost) || self.settled_directory().is_ok())
        })
    }

    /// See [`Fault::FounderFails`]. Does nothing if the group is not founded soon.
    pub(crate) async fn fail_founder(&self, group: GroupId, after: Duration, loses_disk: bool) {
        let founded = async {
            loop {
                match self.statuses_of(group).iter().find(|status| !status.members.is_empty()) {
                    Some(status) => return status.id,
                    None => runtime::sleep(Duration::from_millis(1)).await,
                }
            }
        };
        let Ok(node) = runtime::timeout(FOUNDING_TIMEOUT, founded).await else { return };
        runtime::sleep(after).await;
        if loses_disk {
            self.inject(&Fault::ReplaceDisk { node });
        }
        self.inject(&Fault::PowerLoss { nodes: vec![node], unsynced: UnsyncedData::Nothing });
    }

    /// An operator changes the directory.
    pub(super) fn arrange(&self, kind: &'static str, arrangement: Arrangement) {
        let Some(host) = &self.operator else { return };
        let (checker, transport) = (self.env.checker.clone(), self.env.world.transport(OPERATOR));
        let mut addresses: Vec<String> = self.ids().into_iter().map(address).collect();
        host.spawn(async move {
            let first = runtime::random_u64() as usize % addresses.len();
            addresses.rotate_left(first);
            let operator = Operator::over(&transport, addresses).with_timeout(ARRANGE_TIMEOUT);
            checker.on_operator_result(kind, None, operator.arrange(arrangement).await.map(|_| None));
        });
    }
}
