//! Lets a group that has lost its majority for good continue from its best replica. The directory is such a group, too.
//!
//! 1. A replica is *gone* if an operator has given up its disk, and its node does not answer.
//! 2. All other nodes show their replicas. The best has the highest last entry, as in an election.
//! 3. If the gone replicas leave that replica's membership no majority, their nodes are removed from the cluster, so that they cannot
//!    return with their own log. Then the replica makes itself the only member.
//! 4. As the leader, it adds the other members that the directory names, as after any move.
//!
//! If the gone replicas were no majority either, such as one of two, the best replica has all acknowledged records. Only then does the
//! cluster do this by itself. Otherwise the nodes ask for an operator.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;

use super::Groups;
use super::directory::{Command, Move, NO_GROUP};
use super::operating::REPLY_TIMEOUT;
use super::planner::{Planner, groups};
use crate::format::directory::{DIRECTORY_GROUP, is_on_disk};
use crate::format::identity::{GroupId, NodeId, RaftId};
use crate::format::position::TERMS_PER_LIFE;
use crate::instance::Instance;
use crate::monitoring::journal::Severity;
use crate::monitoring::troubles::Trouble;
use crate::ports::runtime::{self, join_all};
use crate::ports::transport::calls::{self, LogEnd};
use crate::ports::transport::{Change, ChangeReply, ChangeRequest};

/// The new term lies this far after all known terms, because the gone replicas may have had later ones.
const TERMS_SKIPPED: u64 = 1 << 20;

/// The leader of the first group looks for such groups once in this many election timeouts.
const PAUSE_ELECTIONS: u32 = 4;

const ALARM: &str = "groups without a majority";

/// The alarm names at most so many groups.
const NAMED_MAX: usize = 8;

/// Whether a majority of these voters is on none of these disks. It may then have acknowledged records that nobody else has.
fn is_majority_gone(voters: &BTreeSet<RaftId>, disks: &BTreeSet<RaftId>) -> bool {
    let gone = voters.iter().filter(|id| !disks.iter().any(|disk| is_on_disk(**id, *disk)));
    2 * gone.count() > voters.len()
}

/// A revival that is about to happen.
struct Plan {
    /// The best replica, and its disk.
    best: LogEnd,
    disk: RaftId,
    /// One of the gone voters.
    gone: RaftId,
    term: u64,
    may_lose: bool,
}

impl Groups {
    /// Runs until the node stops.
    pub(super) async fn revive_without_loss(self: Arc<Self>) {
        loop {
            runtime::sleep(self.parts.config.election * PAUSE_ELECTIONS).await;
            self.report_lost_majorities();
            let Some(directory) = self.directory().filter(|_| self.first().leads()) else { continue };
            let disks = self.remaining_disks(&BTreeSet::new());
            let is_gone = |id: RaftId| !disks.iter().any(|disk| is_on_disk(id, *disk));
            let members = self.replicas.directory.instance.consensus.membership().members;
            let named = directory
                .placements
                .iter()
                .filter(|(_, placement)| placement.replicas().any(is_gone))
                .map(|(group, _)| *group);
            let groups: Vec<GroupId> = members
                .into_keys()
                .any(is_gone)
                .then_some(DIRECTORY_GROUP)
                .into_iter()
                .chain(named)
                .collect();
            for group in groups {
                if !self.replicas.servers_of(group).is_ok_and(|own| own.instance.seems_available())
                    && let Ok(plan @ Plan { may_lose: false, .. }) = self.plan(group, &BTreeSet::new()).await
                    && let Err(reason) = self.carry_out(group, &plan).await
                {
                    tracing::debug!(group, reason, "cannot revive a group yet");
                }
            }
        }
    }

    /// Shows the groups that only an operator can revive.
    fn report_lost_majorities(&self) {
        let telemetry = self.first().replica.telemetry();
        let labels = self.lost_majorities();
        if labels.is_empty() {
            return telemetry.end_alarm(ALARM);
        }
        let text = format!(
            "groups have lost their majority, because most of their voters' disks were replaced or removed ({} in all). \
             `lovebird groups revive {}` lets them continue from their best remaining replica, without the records that \
             only those disks had",
            labels.len(),
            labels[..labels.len().min(NAMED_MAX)].join(" ")
        );
        telemetry.raise(Trouble::LeaderlessGroups, ALARM, text, Duration::MAX);
    }

    /// The labels of those groups, as far as this node can tell without asking another one.
    fn lost_majorities(&self) -> Vec<String> {
        // Without a leader, this node may not know the present disks.
        let Some(directory) = self.directory().filter(|_| self.first().seems_available()) else {
            return Vec::new();
        };
        let disks = self.remaining_disks(&BTreeSet::new());
        let has_lost = |group: &GroupId| match directory.placements.get(group) {
            Some(placement) if placement.is_settled => is_majority_gone(&placement.voters, &disks),
            // Only a replica knows the voters of the directory, or of a group that moves.
            _ => self.replicas.servers_of(*group).is_ok_and(|own| {
                let Instance { consensus, peers, .. } = &*own.instance;
                // A replica that catches up passes through old memberships, but has a leader.
                !consensus
                    .leadership()
                    .leader
                    .is_some_and(|leader| leader != own.instance.identity.id && peers.seems_up(leader))
                    && consensus.membership().voters.iter().any(|voters| is_majority_gone(voters, &disks))
            }),
        };
        let groups = [DIRECTORY_GROUP].into_iter().chain(directory.placements.keys().copied());
        groups.filter(has_lost).map(|group| directory.label(group)).collect()
    }

    /// Revives a group for an operator, who has given up the nodes `lost`. Both results are sentences.
    pub(crate) async fn revive(&self, group: GroupId, lost: &BTreeSet<NodeId>) -> Result<String, String> {
        // A node that is cut off takes all others for silent.
        self.first().catch_up(REPLY_TIMEOUT).await.map_err(|reason| {
            format!("group 0 must have a majority, or else use `lovebird rescue`: {reason}")
        })?;
        let (consensus, peers) = (&self.first().consensus, &self.first().peers);
        if let Some(leader) = consensus.leadership().leader.filter(|leader| *leader != self.disk()) {
            let endpoint = peers.endpoint_of(leader, &consensus.membership());
            let revived = calls::revive(&*endpoint, 0, group, lost.iter().copied().collect()).await;
            return revived.map_err(|error| format!("the leader of group 0 does not answer: {error}"))?;
        }
        let mut plan = self.plan(group, lost).await?;
        for disk in &self.remaining_disks(&BTreeSet::new()) - &self.remaining_disks(lost) {
            self.remove_at_once(disk.node).await?;
        }
        let outcome = async {
            plan = self.plan(group, &BTreeSet::new()).await?;
            self.carry_out(group, &plan).await
        }
        .await;
        // Without the lost nodes, the cluster's own revival can overtake this one. And a reply can be lost.
        if outcome.is_err() && !self.has_happened(group, &plan).await {
            outcome?;
        }
        let loss = if plan.may_lose {
            "Later records that only the lost nodes had are gone"
        } else {
            "No acknowledged record is lost"
        };
        Ok(format!(
            "the group continues from node {}, with all records up to log index {}. {loss}",
            plan.disk.node, plan.best.last_index
        ))
    }

    /// Whether anybody has revived the plan's replica. Gives a revival that is under way a moment to write its entry.
    async fn has_happened(&self, group: GroupId, plan: &Plan) -> bool {
        for _ in 0..PAUSE_ELECTIONS {
            let Ok(Some((_, end))) = self.ask_for_end(plan.disk, group).await else { return false };
            // Only a revival skips so many terms.
            if end.replica == plan.best.replica
                && end.last.0.saturating_sub(plan.best.last.0) >= TERMS_SKIPPED
            {
                return true;
            }
            runtime::sleep(self.parts.config.election).await;
        }
        false
    }

    /// Removes a node without waiting for its groups to move. Only the leader of the first group can do that.
    async fn remove_at_once(&self, node: NodeId) -> Result<(), String> {
        let request = ChangeRequest {
            group: 0,
            change: Change::Remove { node },
            expected: None,
            forwarded: true,
            incarnation: 0,
        };
        let mut replies = self.first().changer.serve(request).await;
        let reason = loop {
            match replies.next().await {
                Some(Ok(ChangeReply::Done { .. })) => return Ok(()),
                Some(Ok(ChangeReply::Refused { reason, .. } | ChangeReply::Unknown { reason })) => {
                    break reason;
                }
                Some(Ok(_)) => {}
                _ => break "the leader has changed".to_owned(),
            }
        };
        Err(format!("cannot remove node {node}: {reason}"))
    }

    /// The members of the first group, except those of `lost` that do not answer. A replaced disk is no member any more.
    fn remaining_disks(&self, lost: &BTreeSet<NodeId>) -> BTreeSet<RaftId> {
        let members = self.first().replica.position().membership.members.into_keys();
        let members = members.chain(self.first().consensus.membership().members.into_keys());
        members.filter(|disk| !lost.contains(&disk.node) || self.parts.liveness.is_node_up(*disk)).collect()
    }

    async fn plan(&self, group: GroupId, lost: &BTreeSet<NodeId>) -> Result<Plan, String> {
        let (disks, directory) = (self.remaining_disks(lost), self.local.get());
        let asked: Vec<_> = disks.iter().map(|disk| self.ask_for_end(*disk, group)).collect();
        let ends: Vec<Option<(RaftId, LogEnd)>> =
            join_all(asked).await.into_iter().collect::<Result<_, _>>()?;
        // A replica from before a `recreate` has another log.
        let is_placed = |id| {
            directory
                .placements
                .get(&group)
                .is_none_or(|placement| placement.replicas().any(|placed| placed == id))
        };
        let ends: Vec<(RaftId, LogEnd)> =
            ends.into_iter().flatten().filter(|(_, end)| is_placed(end.replica)).collect();
        let term = ends.iter().map(|(_, end)| end.term).max().unwrap_or(0) + TERMS_SKIPPED;
        let best = ends.into_iter().max_by_key(|(_, end)| end.last);
        let (disk, best) = best
            .ok_or("no running node has a replica of this group: restore a backup, or recreate the group")?;
        let remains = |id: RaftId| disks.iter().any(|disk| is_on_disk(id, *disk));
        let gone = best.membership.voters.iter().flatten().copied().find(|id| !remains(*id));
        let gone = gone
            .filter(|_| !best.membership.is_majority(remains))
            .ok_or("the group still has a majority, so it needs no revival")?;
        let may_lose = best.membership.voters.iter().any(|voters| is_majority_gone(voters, &disks));
        let term = if may_lose { term.next_multiple_of(TERMS_PER_LIFE) } else { term };
        Ok(Plan { best, disk, gone, term, may_lose })
    }

    async fn ask_for_end(&self, disk: RaftId, group: GroupId) -> Result<Option<(RaftId, LogEnd)>, String> {
        let (peers, node) = (&self.first().peers, disk.node);
        let end = match disk == self.disk() {
            true => self.log_end(group),
            false => {
                let endpoint = peers.endpoint_of(disk, &self.first().consensus.membership());
                let answer = self
                    .first()
                    .peers
                    .patience()
                    .timeout(REPLY_TIMEOUT, calls::log_end(&*endpoint, peers.route(disk), group))
                    .await;
                answer.ok().and_then(Result::ok).ok_or(format!("node {node} does not answer: start or upgrade it. If it is lost for good, name it as lost"))?
            }
        };
        Ok(end
            .map_err(|reason| format!("node {node} cannot show its replica: {reason}"))?
            .map(|end| (disk, end)))
    }

    /// Lets the directory name other replicas than the gone ones. The steward does that only for groups that have a majority.
    async fn place_anew(&self, group: GroupId) -> Result<(), String> {
        let disks = self.remaining_disks(&BTreeSet::new());
        let current = || {
            self.directory()
                .filter(|directory| directory.nodes.values().all(|node| disks.contains(&node.disk)))
        };
        let directory = self
            .first()
            .peers
            .patience()
            .timeout(REPLY_TIMEOUT, self.local.changes.until(current))
            .await
            .map_err(|_| "the directory is not up to date: try again, or revive `directory` first")?;
        let (name, _, placement) = groups(&directory).find(|(_, id, _)| *id == group).ok_or(NO_GROUP)?;
        let Some(to) = Planner::new(&directory, &self.availability(&directory)).repair_of(name, placement)
        else {
            return Ok(());
        };
        let command = Command::Move(vec![Move { group, version: placement.version, to }]);
        self.propose(command).await.map(drop).map_err(|refusal| refusal.reason)
    }

    async fn carry_out(
        &self,
        group: GroupId,
        Plan { best, disk, gone, term, .. }: &Plan,
    ) -> Result<(), String> {
        if group != DIRECTORY_GROUP {
            self.place_anew(group).await?;
        }
        if *disk == self.disk() {
            return self.continue_alone(group, best.last, *gone, *term).await;
        }
        let peers = &self.first().peers;
        let endpoint = peers.endpoint_of(*disk, &self.first().consensus.membership());
        let calling = calls::continue_alone(&*endpoint, peers.route(*disk), group, best.last, *gone, *term);
        self.first()
            .peers
            .patience()
            .timeout(REPLY_TIMEOUT, calling)
            .await
            .map_err(|_| "the best replica does not answer")?
            .map_err(|error| error.to_string())
    }

    /// Describes this node's replica. `None` if it has none, or an empty one.
    pub(crate) fn log_end(&self, group: GroupId) -> Result<Option<LogEnd>, String> {
        if group != DIRECTORY_GROUP && !self.parts.metadata.get().replicas.contains_key(&group) {
            return Ok(None);
        }
        let servers = self.replicas.servers_of(group)?;
        let Instance { identity, log, consensus, .. } = &*servers.instance;
        let (state, membership) = (log.state(), consensus.membership());
        let (replica, term, last_index) =
            (identity.id, state.vote.map_or(0, |vote| vote.term), state.last_index);
        Ok(state.last.map(|last| LogEnd {
            replica,
            term,
            last: (last.term, last.raft_index),
            last_index,
            membership,
        }))
    }

    /// Makes this node's replica the only member, if its log still ends with `last`.
    pub(crate) async fn continue_alone(
        &self,
        group: GroupId,
        last: (u64, u64),
        gone: RaftId,
        term: u64,
    ) -> Result<(), String> {
        let servers = self.replicas.servers_of(group)?;
        let Instance { identity, log, consensus, replica, peers, .. } = &*servers.instance;
        let is_planned = |end: LogEnd| {
            end.last == last
                && term.checked_sub(end.term).is_some_and(|ahead| ahead > 0 && ahead <= 2 * TERMS_PER_LIFE)
        };
        if !self.log_end(group)?.is_some_and(is_planned)
            || peers.seems_up(gone)
            || consensus.membership().is_majority(|id| peers.seems_up(id))
        {
            return Err("the group has changed meanwhile: look at it again".to_owned());
        }
        consensus.continue_alone(identity.id, gone, term, &**log).await?;
        replica.telemetry().announce(
            Severity::Warning,
            "the group has lost its majority, and continues from this node's replica".to_owned(),
        );
        Ok(())
    }
}
