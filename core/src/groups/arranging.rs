//! Changes the directory for an operator.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::Groups;
use super::directory::{Command, Move, NO_GROUP, no_such_name};
use super::operating::REPLY_TIMEOUT;
use super::planner::Planner;
use crate::client::Client;
use crate::format::directory::{
    Arrangement, Directory, GroupLimits, LimitChange, Placement, check_name, deleted_reason, is_on_disk,
};
use crate::format::identity::{GroupId, NodeId, RaftId, Standing};
use crate::ports::runtime::join_all;
use crate::ports::transport::refusal::Refusal;
use crate::ports::transport::{ArrangeReply, Status, calls};

impl Groups {
    /// Changes the directory for an operator.
    pub(crate) async fn arrange(&self, arrangement: Arrangement) -> ArrangeReply {
        match self.try_to_arrange(arrangement).await {
            Ok(index) => ArrangeReply::Done { index },
            Err(Refusal { reason, retry, .. }) => ArrangeReply::Refused { reason, retry },
        }
    }

    /// Changes some limits of a name, and keeps the others. A record of the directory replaces all of them. So these
    /// changes meet on the directory's leader, which makes one at a time.
    pub(crate) async fn change_limits(&self, name: String, change: LimitChange) -> Result<u64, Refusal> {
        let instance = &self.replicas.directory.instance;
        let Some((leader, node)) = instance.changer.other_leader()? else {
            return self.write_limits(name, change).await;
        };
        instance
            .changer
            .ask_leader(leader, calls::write_limits(&*node, instance.peers.route(leader), name, change))
            .await
    }

    /// The leader's part of [`Groups::change_limits`]. A later leader must not take this command, because it may have
    /// changed the limits meanwhile. So the command is fenced.
    pub(crate) async fn write_limits(&self, name: String, change: LimitChange) -> Result<u64, Refusal> {
        let _changing = self.changing_limits.lock().await;
        let servers = self.replicas.directory.life.servers.clone();
        let term = Arc::new(servers.instance.consensus.leadership().term);
        let command = self.command_for_limits(name, change).await?;
        let fenced = Client::of((self.connect)(servers, Some(Arc::downgrade(&term))));
        Groups::propose_with(&fenced, command).await
    }

    async fn command_for_limits(&self, name: String, change: LimitChange) -> Result<Command, Refusal> {
        let directory = self.fresh_directory().await?;
        let before = directory.names.get(&name).map(|found| found.limits);
        limit(&directory, name, change.applied_to(before.unwrap_or_default()))
    }

    /// The directory with all changes that were acknowledged before this call.
    pub(super) async fn fresh_directory(&self) -> Result<Arc<Directory>, Refusal> {
        let unavailable =
            |reason: &str| Refusal::temporary(format!("the directory is unavailable: {reason}"));
        self.replicas
            .directory
            .instance
            .catch_up(REPLY_TIMEOUT)
            .await
            .map_err(|reason| unavailable(&reason))?;
        self.directory().ok_or_else(|| unavailable("it is still empty"))
    }

    async fn try_to_arrange(&self, arrangement: Arrangement) -> Result<u64, Refusal> {
        let directory = self.fresh_directory().await?;
        let command = match arrangement {
            Arrangement::Create { name, .. } if directory.is_deleted(&name) => {
                return Err(Refusal::permanent(deleted_reason(&name)));
            }
            Arrangement::Create { name, machine, count, replicas, limits } => {
                check_name(&name, count, replicas)
                    .and(check_name(&machine, 1, None))
                    .map_err(Refusal::permanent)?;
                return self.create(&directory, &name, &machine, count, replicas, limits).await;
            }
            Arrangement::Limit { name, limits } => limit(&directory, name, limits)?,
            Arrangement::Rebalance { at_once } => Command::Rebalance { at_once },
            Arrangement::Lead { group, node } => {
                self.tell_choice(&directory, group, node).await?;
                Command::Lead { group, node }
            }
            Arrangement::Recreate { group } => match self.recreation(&directory, group).await? {
                Some(recreation) => Command::Recreate(recreation),
                None => return Ok(directory.index),
            },
        };
        self.propose(command).await
    }

    /// Tells a node that an operator wants it to lead a group. This must come before the change of the directory, which the steward would
    /// otherwise undo for the preferred zone.
    async fn tell_choice(&self, directory: &Directory, group: GroupId, node: NodeId) -> Result<(), Refusal> {
        let Some(preference) = self.preference() else { return Ok(()) };
        // The directory refuses any other node, and says why.
        let votes = directory.placements.get(&group).is_some_and(|at| at.voting_nodes().contains(&node));
        let Some(chosen) = directory.nodes.get(&node).filter(|_| votes) else { return Ok(()) };
        let (peers, membership) = (&self.first().peers, self.first().consensus.membership());
        preference.tell_choice(peers, &membership, chosen.disk, group, 0).await.map_err(Refusal::temporary)
    }

    /// Chooses new nodes for a group that cannot recover. `None` if the group is being founded already.
    async fn recreation(&self, directory: &Directory, group: GroupId) -> Result<Option<Move>, Refusal> {
        let found = directory.name_of(group).zip(directory.placements.get(&group));
        let ((_, name), placement) = found.ok_or_else(|| Refusal::permanent(NO_GROUP))?;
        // A node that does not answer may only be cut off from this node. So the operator must have given it up.
        let up = self.availability(directory);
        let remains = |id: &RaftId| {
            directory.nodes.get(&id.node).is_some_and(|node| {
                is_on_disk(*id, node.disk) && (up.nodes.contains(&id.node) || !node.is_leaving())
            })
        };
        let remaining: BTreeSet<RaftId> = placement.replicas().filter(remains).collect();
        if !placement.founders.is_empty() && placement.founders.is_subset(&remaining) {
            return Ok(None);
        }
        if self.may_have_majority(group, placement, &remaining).await {
            return Err(Refusal::permanent(
                "the group may still have a majority. If its nodes are lost for good, first ask to remove or replace them",
            ));
        }
        let to = Planner::new(directory, &up).place(name.first, 1, name.replicas).remove(0);
        Ok(Some(Move { group, version: placement.version, to }))
    }

    /// Whether the `remaining` replicas may be a majority. During a move, only the replicas know the real members. If the remaining
    /// replicas are a majority of a committed membership, one of them knows that membership.
    async fn may_have_majority(
        &self,
        group: GroupId,
        placement: &Placement,
        remaining: &BTreeSet<RaftId>,
    ) -> bool {
        let is_majority =
            |voters: &BTreeSet<RaftId>| 2 * voters.intersection(remaining).count() > voters.len();
        if placement.is_settled {
            return is_majority(&placement.voters);
        }
        let statuses = join_all(remaining.iter().map(|id| self.status_of(*id, group))).await;
        let is_enough = |status: &Status| {
            let without = |other: Standing| {
                let voters = status
                    .members
                    .iter()
                    .filter(|member| ![Standing::Learner, other].contains(&member.standing));
                voters.map(|member| RaftId::new(member.id, member.incarnation)).collect()
            };
            is_majority(&without(Standing::Joining)) && is_majority(&without(Standing::Leaving))
        };
        is_majority(&placement.founders)
            || statuses.iter().any(|status| status.as_ref().is_none_or(is_enough))
    }

    async fn status_of(&self, replica: RaftId, group: GroupId) -> Option<Status> {
        if replica.node == self.disk().node {
            return Some(self.replicas.get(group).ok()?.instance.status_now());
        }
        let endpoint = self.replicas.directory.instance.peers.endpoint_of(replica, &Default::default());
        let status =
            self.first().peers.patience().timeout(REPLY_TIMEOUT, endpoint.status(group)).await.ok()?.ok()?;
        (status.id == replica.node).then_some(status)
    }
}

fn limit(directory: &Directory, name: String, limits: GroupLimits) -> Result<Command, Refusal> {
    if directory.is_deleted(&name) {
        return Err(Refusal::permanent(deleted_reason(&name)));
    }
    if !directory.live_names().any(|(text, _)| *text == name) {
        return Err(Refusal::permanent(no_such_name(directory)));
    }
    Ok(Command::Limit { name, limits })
}
