//! Serves operators: changes the cluster's nodes together with their groups, and changes the directory.
//!
//! A node's groups leave before the node does:
//!
//! 1. If another node replaces it, that node joins the first group as a learner.
//! 2. The directory marks the node as leaving. The steward moves its groups away, a few at a time.
//! 3. The first group makes the change.
//!
//! The groups of a new node follow after the first group has added it. In both cases, the reply comes when all groups have moved.
//!
//! If the operator gives up, the mark stays, and the groups still move. The same request continues the change. A request to add or promote
//! the leaving node removes the mark.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::Groups;
use super::directory::{Command, Move, NO_GROUP, changed};
use super::leading::{catch_up, wanted};
use super::planner::{Planner, groups};
use crate::format::directory::{Arrangement, DIRECTORY_GROUP, Directory, Intent, check_name, is_on_disk};
use crate::format::identity::{GroupId, Membership, NodeId};
use crate::members::changer::to_reply;
use crate::ports::runtime::{self, Instant};
use crate::ports::transport::{
    ArrangeReply, Change, ChangeReply, ChangeRequest, FollowerProgress, GroupsRequest, MembershipVersion,
    Replies, Standing, TransportResult,
};
use crate::raft::Refusal;

/// Timeout for the answer of another node, and for catching up with a leader.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// Interval for checking how many groups must still move, and for reporting it.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

type Progress = mpsc::Sender<TransportResult<ChangeReply>>;

impl Groups {
    /// Changes the members of the first group, and moves the further groups accordingly.
    pub(super) fn change_nodes(self: &Arc<Self>, request: ChangeRequest) -> Replies<ChangeReply> {
        let (progress, replies) = mpsc::channel(16);
        let groups = self.clone();
        self.spawn(async move {
            let last = tokio::select! {
                biased;
                () = progress.closed() => return,
                done = groups.change_with_groups(request, &progress) => done.map_or_else(to_reply, |version| ChangeReply::Done { version }),
            };
            // An error means that the caller has disconnected.
            let _ = progress.send(Ok(last)).await;
        });
        ReceiverStream::new(replies).boxed()
    }

    async fn change_with_groups(
        &self,
        mut request: ChangeRequest,
        progress: &Progress,
    ) -> Result<MembershipVersion, Refusal> {
        // A moved node may be needed for the majority, so a move cannot wait for a leader.
        if matches!(request.change, Change::Move { .. }) || !self.has_directory_anywhere() {
            return self.change_first_group(request, progress).await;
        }
        if let Change::Add { node, address, .. } | Change::Replace { node, address, .. } = &request.change {
            self.check_machines(*node, address).await?;
        }
        catch_up(self.first(), REPLY_TIMEOUT)
            .await
            .map_err(|reason| Refusal::temporary(format!("the members cannot change now: {reason}")))?;
        let (version, membership) = self.first().consensus.membership_and_version();
        let intents = intents(&request.change, &membership);
        let is_expected = request.expected.is_none_or(|expected| Some(expected) == version);
        let leaving =
            intents.iter().find(|(_, intent)| **intent == Some(Intent::Leave)).map(|(node, _)| *node);
        let Some((leaving, mut version)) = leaving.zip(version).filter(|_| is_expected) else {
            let version = self.change_first_group(request, progress).await?;
            return self.follow_change(&intents, version, progress).await.map(|()| version);
        };
        if let Change::Replace { node, address, .. } = &request.change
            && membership.find(*node).is_none()
        {
            let change = Change::Add { node: *node, address: address.clone(), standing: Standing::Learner };
            version = self.change_first_group(ChangeRequest { change, ..request.clone() }, progress).await?;
            request.expected = request.expected.map(|_| version);
        }
        // The new learner has changed the version of the membership. So the caller could not repeat a request that expects a version.
        retry(|| self.intend(&intents, version)).await?;
        self.wait_for_groups(leaving, &intents, progress).await;
        retry(|| self.change_first_group(request.clone(), progress)).await
    }

    /// Passes a change to the first group, and its progress to the caller.
    async fn change_first_group(
        &self,
        request: ChangeRequest,
        progress: &Progress,
    ) -> Result<MembershipVersion, Refusal> {
        let mut replies = self.first().changer.serve(request).await;
        loop {
            match replies.next().await {
                Some(Ok(ChangeReply::Done { version })) => return Ok(version),
                Some(Ok(ChangeReply::Refused { reason, retry })) => {
                    return Err(Refusal { reason, retry, in_doubt: false });
                }
                Some(Ok(ChangeReply::Unknown { reason })) => return Err(Refusal::unknown(reason)),
                // If the caller reads too slowly, some reports are dropped.
                Some(Ok(report)) => _ = progress.try_send(Ok(report)),
                Some(Err(error)) => return Err(Refusal::unknown(error.to_string())),
                None => return Err(Refusal::unknown("the leader ended the call without an answer")),
            }
        }
    }

    /// Refuses a node whose program lacks a state machine that the cluster uses.
    async fn check_machines(&self, node: NodeId, address: &str) -> Result<(), Refusal> {
        let request = GroupsRequest { newer_than: u64::MAX, ..GroupsRequest::default() };
        let endpoint = self.transport.endpoint_of(node, address);
        let machines = match runtime::timeout(REPLY_TIMEOUT, endpoint.groups(request)).await {
            Ok(Ok(report)) => report.machines,
            // An older build answers this call, but not the one above.
            Ok(Err(_)) if matches!(runtime::timeout(REPLY_TIMEOUT, endpoint.status(0)).await, Ok(Ok(_))) => {
                match runtime::timeout(REPLY_TIMEOUT, endpoint.groups(request)).await {
                    Ok(Ok(report)) => report.machines,
                    _ => Vec::new(),
                }
            }
            // The first group refuses a node that does not answer, and says why.
            _ => return Ok(()),
        };
        let directory = self.local.get();
        let mut needed = directory
            .names
            .values()
            .map(|name| &name.machine)
            .chain(self.definitions.keys().filter(|_| machines.is_empty()));
        match needed.find(|machine| !machines.contains(machine)) {
            Some(machine) => Err(Refusal::permanent(format!(
                "the program of node {node} does not define the groups of {machine:?}: start it with `NodeBuilder::groups`"
            ))),
            None => Ok(()),
        }
    }

    /// Waits until the directory shows this membership of the first group, or a later one.
    async fn directory_with(&self, version: MembershipVersion) -> Result<Arc<Directory>, Refusal> {
        let shows = || {
            self.directory()
                .filter(|directory| directory.members_version >= Some((version.term, version.raft_index)))
        };
        let shown = runtime::timeout(REPLY_TIMEOUT, self.local.changes.until(shows)).await;
        shown.map_err(|_| Refusal::temporary("the directory does not show the latest members yet"))
    }

    /// Writes the intents to the directory, unless no majority of the future voters would answer.
    async fn intend(
        &self,
        intents: &BTreeMap<NodeId, Option<Intent>>,
        version: MembershipVersion,
    ) -> Result<(), Refusal> {
        let directory = self.directory_with(version).await?;
        let members_version = directory.members_version.unwrap_or_default();
        let command = Command::Intend { members_version, intents: intents.clone() };
        let after = changed(&directory, command.clone()).map_err(Refusal::permanent)?;
        let (voters, up) = (after.nodes.iter().filter(|(_, node)| node.should_vote()), self.nodes_up(&after));
        let voters: Vec<NodeId> = voters.map(|(id, _)| *id).collect();
        let absent: Vec<NodeId> = voters.iter().copied().filter(|id| !up.contains(id)).collect();
        if absent.len() >= voters.len().div_ceil(2) {
            return Err(Refusal::temporary(format!(
                "the new voters would be {voters:?}, but the nodes {absent:?} do not answer: the cluster would stop. \
                 Start these nodes, or remove or replace one of them first"
            )));
        }
        let index = self.propose(command).await.map_err(|refusal| Refusal::temporary(refusal.reason))?;
        let is_applied = self.local.changes.until(|| (self.local.get().index >= index).then_some(()));
        runtime::timeout(REPLY_TIMEOUT, is_applied)
            .await
            .map_err(|_| Refusal::temporary("this node's directory is behind"))
    }

    /// Waits until the groups have followed a change that the first group has made.
    async fn follow_change(
        &self,
        intents: &BTreeMap<NodeId, Option<Intent>>,
        version: MembershipVersion,
        progress: &Progress,
    ) -> Result<(), Refusal> {
        let Some(node) = intents.keys().next().copied() else { return Ok(()) };
        let in_doubt = |refusal: Refusal| {
            Refusal::unknown(format!(
                "the members have changed, but their groups have not: {}",
                refusal.reason
            ))
        };
        let directory = self.directory_with(version).await.map_err(in_doubt)?;
        if intents.keys().any(|id| directory.nodes.get(id).is_some_and(|node| node.intent.is_some())) {
            let cleared = intents.keys().map(|id| (*id, None)).collect();
            self.intend(&cleared, version).await.map_err(in_doubt)?;
        }
        self.wait_for_groups(node, intents, progress).await;
        Ok(())
    }

    /// Waits until no group must move to or from these nodes any more. The caller decides how long it waits.
    async fn wait_for_groups(
        &self,
        node: NodeId,
        nodes: &BTreeMap<NodeId, Option<Intent>>,
        progress: &Progress,
    ) {
        let begun = Instant::now();
        let (mut moved_at, mut reported_at, mut least) = (begun, begun, u32::MAX);
        loop {
            let (groups_left, now) =
                (self.groups_left(&self.local.get(), &nodes.keys().copied().collect()), Instant::now());
            if groups_left == 0 {
                return;
            }
            if groups_left < least {
                (least, moved_at) = (groups_left, now);
            }
            if reported_at.until(now) >= PROGRESS_INTERVAL {
                let following = FollowerProgress {
                    held: 0,
                    silent_ms: Some(moved_at.until(now).as_millis() as u64),
                    snapshot: None,
                };
                // If the caller reads too slowly, some reports are dropped.
                let _ = progress.try_send(Ok(ChangeReply::CatchingUp {
                    node,
                    following,
                    last: 0,
                    remaining_ms: None,
                    groups_left,
                }));
                reported_at = now;
            }
            runtime::sleep(POLL_INTERVAL).await;
        }
    }

    /// Number of groups that must still move to or from these nodes, including the directory itself.
    fn groups_left(&self, directory: &Directory, nodes: &BTreeSet<NodeId>) -> u32 {
        let up = self.nodes_up(directory);
        let planner = Planner::new(directory, &up);
        let must_move = groups(directory).filter(|(name, _, placement)| {
            let repair = planner.repair_of(name, placement);
            let gains = repair
                .iter()
                .flat_map(|to| to.voters.iter().chain(&to.learners))
                .any(|node| nodes.contains(node));
            gains
                || ((repair.is_some() || !placement.is_settled)
                    && placement.replicas().any(|id| nodes.contains(&id.node)))
        });
        let members = self.directory_replica.handler.replica.position().membership;
        let has_followed =
            wanted(directory, DIRECTORY_GROUP).is_some_and(|(wanted, _)| wanted.matches(&members));
        must_move.count() as u32 + u32::from(!has_followed)
    }

    /// Changes the directory for an operator.
    pub(super) async fn arrange(&self, arrangement: Arrangement) -> ArrangeReply {
        match self.try_to_arrange(arrangement).await {
            Ok(index) => ArrangeReply::Done { index },
            Err(Refusal { reason, retry, .. }) => ArrangeReply::Refused { reason, retry },
        }
    }

    async fn try_to_arrange(&self, arrangement: Arrangement) -> Result<u64, Refusal> {
        let unavailable =
            |reason: &str| Refusal::temporary(format!("the directory is unavailable: {reason}"));
        catch_up(&self.directory_replica.handler, REPLY_TIMEOUT)
            .await
            .map_err(|reason| unavailable(&reason))?;
        let directory = self.directory().ok_or_else(|| unavailable("it is still empty"))?;
        let command = match arrangement {
            Arrangement::Create { name, machine, count, replicas, limits } => {
                check_name(&name, count, replicas)
                    .and(check_name(&machine, 1, None))
                    .map_err(Refusal::permanent)?;
                return self.create(&directory, &name, &machine, count, replicas, limits).await;
            }
            Arrangement::Limit { name, .. } if !directory.names.contains_key(&name) => {
                let known: Vec<&String> = directory.names.keys().collect();
                return Err(Refusal::permanent(format!(
                    "the cluster has no such name; its names are {known:?}"
                )));
            }
            Arrangement::Limit { name, limits } => Command::Limit { name, limits },
            Arrangement::Rebalance { at_once } => Command::Rebalance { at_once },
            Arrangement::Lead { group, node } => Command::Lead { group, node },
            Arrangement::Recreate { group } => match self.recreation(&directory, group)? {
                Some(recreation) => Command::Recreate(recreation),
                None => return Ok(directory.index),
            },
        };
        self.propose(command).await
    }

    /// Chooses new nodes for a group that cannot recover. `None` if the group is being founded already.
    fn recreation(&self, directory: &Directory, group: GroupId) -> Result<Option<Move>, Refusal> {
        let found = directory.name_of(group).zip(directory.placements.get(&group));
        let ((_, name), placement) = found.ok_or_else(|| Refusal::permanent(NO_GROUP))?;
        // A node that does not answer may only be cut off from this node. So the operator must have given it up.
        let mut remaining = self.nodes_up(directory);
        remaining.extend(
            directory.nodes.iter().filter(|(_, node)| node.intent != Some(Intent::Leave)).map(|(id, _)| *id),
        );
        let is_left = |id: &_| {
            directory.nodes.iter().any(|(node, at)| remaining.contains(node) && is_on_disk(*id, at.disk))
        };
        let (left, gone): (Vec<_>, Vec<_>) =
            placement.voters.iter().chain(&placement.leaving).copied().partition(is_left);
        match () {
            () if !placement.founders.is_empty() && gone.is_empty() => Ok(None),
            () if !placement.is_lost()
                && 2 * gone.len()
                    < name.replicas.map_or(left.len() + gone.len(), |replicas| replicas as usize) =>
            {
                Err(Refusal::permanent(
                    "the group may still have a majority. If its nodes are lost for good, first ask to remove or replace them",
                ))
            }
            () => {
                let to = Planner::new(directory, &self.nodes_up(directory))
                    .place(name.first, 1, name.replicas)
                    .remove(0);
                Ok(Some(Move { group, version: placement.version, to }))
            }
        }
    }
}

/// Repeats a step while it is refused for the moment, for example because the leader that leaves has handed over.
async fn retry<T, F: Future<Output = Result<T, Refusal>>>(step: impl Fn() -> F) -> Result<T, Refusal> {
    let deadline = Instant::now() + REPLY_TIMEOUT;
    loop {
        match step().await {
            Err(Refusal { retry: true, in_doubt: false, .. }) if Instant::now() < deadline => {
                runtime::sleep(POLL_INTERVAL).await
            }
            outcome => return outcome,
        }
    }
}

/// The nodes that a change affects, each with the intent that it needs. Empty if the first group will refuse the change anyway.
fn intents(change: &Change, now: &Membership) -> BTreeMap<NodeId, Option<Intent>> {
    let voters: BTreeSet<NodeId> = now.voters.iter().flatten().map(|id| id.node).collect();
    let is_member = |node: &NodeId| now.find(*node).is_some();
    match change {
        Change::Remove { node } if is_member(node) && voters != BTreeSet::from([*node]) => {
            [(*node, Some(Intent::Leave))].into()
        }
        Change::Replace { old, node, .. } if old != node && is_member(old) => {
            let takes_vote = voters.contains(old) && !voters.contains(node);
            [(*old, Some(Intent::Leave)), (*node, takes_vote.then_some(Intent::Vote))].into()
        }
        Change::Voters { nodes } if !nodes.is_empty() && nodes.iter().all(is_member) => {
            let joining = nodes.iter().map(|node| (*node, (!voters.contains(node)).then_some(Intent::Vote)));
            joining.chain(voters.difference(nodes).map(|node| (*node, Some(Intent::Leave)))).collect()
        }
        Change::Add { node, .. } | Change::Promote { node } | Change::Replace { node, .. } => {
            [(*node, None)].into()
        }
        _ => BTreeMap::new(),
    }
}
