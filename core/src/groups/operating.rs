//! Changes the cluster's nodes together with their groups.
//!
//! A node's groups leave before the node does:
//!
//! 1. If another node replaces it, that node joins the first group as a learner. This step also checks its address.
//! 2. The directory marks the node as leaving. The steward moves its groups away, a few at a time.
//! 3. The directory marks the node as drained. From then on, the node gets no group any more.
//! 4. The first group makes the change. Its leader removes only drained nodes, whichever node has asked.
//!
//! The groups of a new node follow after the first group has added it. In both cases, the reply comes when all groups have moved.
//!
//! If the operator gives up, the marks stay, and the groups still move. The same request continues the change. Before step 3, a request to
//! add or promote the leaving node cancels the change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::Groups;
use super::directory::{CANCELLED, Command, changed};
use super::leading::wanted;
use super::planner::{Planner, groups};
use crate::collections::CollectMap;
use crate::format::directory::{DIRECTORY_GROUP, Directory, Intent, Placement};
use crate::format::identity::{GroupId, Membership, NodeId, RaftId};
use crate::members::changer::to_reply;
use crate::ports::runtime::{self, Instant, lock};
use crate::ports::transport::refusal::Refusal;
use crate::ports::transport::{
    Change, ChangeReply, ChangeRequest, FollowerProgress, GroupsRequest, MembershipVersion, Replies, Role,
    Standing, TransportResult,
};

/// Timeout for the answer of another node, and for catching up with a leader.
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// Interval for checking how many groups must still move, and for reporting it.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// The nodes that a change affects, each with the intent that it needs.
type Intents = BTreeMap<NodeId, Option<Intent>>;

type Progress = mpsc::Sender<TransportResult<ChangeReply>>;

impl Groups {
    /// Changes the members of the first group, and moves the further groups accordingly.
    pub(crate) fn change_nodes(self: &Arc<Self>, request: ChangeRequest) -> Replies<ChangeReply> {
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
        if request.forwarded
            || matches!(request.change, Change::Move { .. })
            || !self.has_directory_anywhere()
        {
            return self.change_first_group(request, progress).await;
        }
        self.first()
            .catch_up(REPLY_TIMEOUT)
            .await
            .map_err(|reason| Refusal::temporary(format!("the members cannot change now: {reason}")))?;
        let (version, membership) = self.first().consensus.membership_and_version();
        let intents = intents(&request.change, &membership);
        let is_expected = request.expected.is_none_or(|expected| Some(expected) == version);
        let leaving = leaving(&intents);
        let Some((first_leaving, mut version)) =
            leaving.first().copied().zip(version).filter(|_| is_expected)
        else {
            let cancels = matches!(request.change, Change::Add { .. } | Change::Promote { .. });
            let after = self.change_first_group(request, progress).await?;
            if cancels && Some(after) == version {
                // With an old copy of the directory, this node could miss the mark that it must remove.
                self.replicas.directory.instance.catch_up(REPLY_TIMEOUT).await.map_err(|reason| {
                    Refusal::temporary(format!("the directory is unavailable: {reason}"))
                })?;
            }
            return self.follow_change(&intents, cancels, after, progress).await.map(|()| after);
        };
        if let Change::Replace { node, address, .. } = &request.change {
            let votes = membership.find(*node).is_some_and(|id| membership.is_voter(id));
            let standing = if votes { Standing::Voter } else { Standing::Learner };
            let change = Change::Add { node: *node, address: address.clone(), standing };
            version = self.change_first_group(ChangeRequest { change, ..request.clone() }, progress).await?;
            request.expected = request.expected.map(|_| version);
        }
        // The new learner has changed the version of the membership. So the caller could not repeat a request that expects a version.
        retry(self.first().peers.patience(), || self.intend(&intents, request.expected.is_some(), version))
            .await?;
        self.wait_for_groups(first_leaving, &intents, progress).await?;
        self.propose(Command::Drained(leaving)).await?;
        retry(self.first().peers.patience(), || self.change_first_group(request.clone(), progress))
            .await
            .map_err(|refusal| {
                let reason = format!(
                    "node {first_leaving} has given up its groups for good, but is still a member: {}",
                    refusal.reason
                );
                Refusal { reason, ..refusal }
            })
    }

    /// The checks of the first group's leader. They also cover requests that came through a node without groups.
    async fn check_on_leader(&self, request: &ChangeRequest) -> Result<(), Refusal> {
        if let Change::Add { node, address, .. } | Change::Replace { node, address, .. } = &request.change {
            self.check_machines(*node, address).await?;
        }
        let (version, membership) = self.first().consensus.membership_and_version();
        if let Change::Replace { old, node, .. } = request.change
            && old == node
        {
            self.check_disk_is_spare(node)?;
        }
        let leaving = leaving(&intents(&request.change, &membership));
        if request.expected.is_some_and(|expected| Some(expected) != version) {
            // The first group refuses this request, and says why.
            return Ok(());
        }
        let is_drained = |directory: &Directory, id| {
            directory.nodes.get(id).is_some_and(|node| node.intent == Some(Intent::Drained))
        };
        let are_drained = || leaving.iter().all(|id| is_drained(&self.local.get(), id)).then_some(());
        let drained =
            runtime::timeout(self.parts.config.election, self.local.changes.until(are_drained)).await;
        drained.map_err(|_| {
            Refusal::temporary(format!(
                "the nodes {leaving:?} may still hold groups: ask a node that has groups"
            ))
        })
    }

    /// Refuses to remove a running node while another node is down and the cluster has no directory yet. The node that is down may have
    /// founded the directory just before it failed. After its restart, it needs a majority of the directory's first members.
    fn check_no_founder_is_down(&self, change: &Change) -> Result<(), Refusal> {
        let membership = self.first().consensus.membership();
        let leaving = leaving(&intents(change, &membership));
        let is_up = |disk: &RaftId| *disk == self.disk() || self.parts.liveness.is_node_up(*disk);
        let has_no_groups = |disk: &RaftId| lock(&self.silent).get(disk) == Some(&true);
        let down = membership.members.keys().find(|disk| !is_up(disk) && !has_no_groups(disk));
        match down
            .filter(|_| membership.members.keys().any(|disk| leaving.contains(&disk.node) && is_up(disk)))
        {
            Some(down) => Err(Refusal::temporary(format!(
                "cannot remove a running node while node {} is down and the groups are not created yet: start or remove that node first",
                down.node
            ))),
            None => Ok(()),
        }
    }

    /// Refuses to replace the disk of a node that still runs, if a group needs that disk for its majority. The old process would stop, and
    /// its groups cannot move first: the directory knows only one disk for each node.
    fn check_disk_is_spare(&self, node: NodeId) -> Result<(), Refusal> {
        let (directory, liveness) = (self.local.get(), &self.parts.liveness);
        let needs_disk = |(group, placement): &(&GroupId, &Placement)| {
            let running = || placement.voters.iter().filter(|voter| liveness.is_up(**voter, **group));
            let others = running().filter(|voter| voter.node != node).count();
            others < running().count() && 2 * others <= placement.voters.len()
        };
        let is_new = |disk: &RaftId| {
            disk.node == node && directory.nodes.get(&node).is_some_and(|known| known.disk != *disk)
        };
        let is_done = self.first().consensus.membership().voters.iter().flatten().any(is_new);
        match directory.placements.iter().find(needs_disk).filter(|_| !is_done) {
            Some((group, _)) => Err(Refusal::permanent(format!(
                "node {node} still runs on its old disk, and the group {} needs it: give the new node another id",
                directory.label(*group)
            ))),
            None => Ok(()),
        }
    }

    /// Passes a change to the first group, and its progress to the caller.
    async fn change_first_group(
        &self,
        request: ChangeRequest,
        progress: &Progress,
    ) -> Result<MembershipVersion, Refusal> {
        let leads = self.first().consensus.leadership().role == Role::Leader;
        if leads && self.has_directory_anywhere() {
            self.check_on_leader(&request).await?;
        } else if leads {
            self.check_no_founder_is_down(&request.change)?;
        }
        let mut replies = self.first().changer.serve(request).await;
        loop {
            match replies.next().await {
                Some(Ok(ChangeReply::Done { version })) => return Ok(version),
                Some(Ok(ChangeReply::Refused { reason, retry })) => {
                    return Err(Refusal::new(reason, retry));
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
        let peers = &self.first().peers;
        let machines = match peers.patience().timeout(REPLY_TIMEOUT, endpoint.groups(request)).await {
            Ok(Ok(report)) => report.machines,
            // The first group would accept a node that answers other calls, without this check.
            Ok(Err(error))
                if matches!(peers.patience().timeout(REPLY_TIMEOUT, endpoint.status(0)).await, Ok(Ok(_))) =>
            {
                return Err(Refusal::temporary(format!("node {node} has not named its groups: {error}")));
            }
            // The first group refuses a node that does not answer, and says why.
            _ => return Ok(()),
        };
        let directory = self.local.get();
        // Even if all names are deleted, a new node needs a replica of the directory. It gets one only with a definition.
        let mut needed = directory
            .live_names()
            .chain(directory.names.iter().filter(|_| machines.is_empty()))
            .map(|(_, name)| &name.machine)
            .chain(
                self.definitions
                    .values()
                    .filter(|own| machines.is_empty() && (!own.is_optional() || directory.index > 0))
                    .map(|own| &own.name),
            );
        let Some(missing) = needed.find(|machine| !machines.contains(machine)) else { return Ok(()) };
        Err(Refusal::permanent(match self.definitions.get(missing).and_then(|own| own.library) {
            Some(library) => (library.missing_on)(node),
            None => format!(
                "the program of node {node} does not define the groups of {missing:?}: start it with `NodeBuilder::groups`"
            ),
        }))
    }

    /// Waits until the directory shows this membership of the first group, or a later one.
    async fn directory_with(&self, version: MembershipVersion) -> Result<Arc<Directory>, Refusal> {
        let shows = || {
            self.directory()
                .filter(|directory| directory.members_version >= Some((version.term, version.raft_index)))
        };
        let shown =
            self.first().peers.patience().timeout(REPLY_TIMEOUT, self.local.changes.until(shows)).await;
        shown.map_err(|_| Refusal::temporary("the directory does not show the latest members yet"))
    }

    /// Writes the intents to the directory, unless no majority of the future voters would answer.
    async fn intend(
        &self,
        intents: &Intents,
        is_exclusive: bool,
        version: MembershipVersion,
    ) -> Result<(), Refusal> {
        let directory = self.directory_with(version).await?;
        let members_version = directory.members_version.unwrap_or_default();
        let command = Command::Intend { members_version, intents: intents.clone(), is_exclusive };
        let after = changed(&directory, command.clone()).map_err(Refusal::permanent)?;
        let (voters, up) =
            (after.nodes.iter().filter(|(_, node)| node.should_vote()), self.availability(&after));
        let voters: Vec<NodeId> = voters.map(|(id, _)| *id).collect();
        let absent: Vec<NodeId> = voters.iter().copied().filter(|id| !up.nodes.contains(id)).collect();
        if absent.len() >= voters.len().div_ceil(2) {
            return Err(Refusal::temporary(format!(
                "the new voters would be {voters:?}, but the nodes {absent:?} do not answer: the cluster would stop. \
                 Start these nodes, or remove or replace one of them first"
            )));
        }
        let index = self.propose(command).await.map_err(|refusal| Refusal::temporary(refusal.reason))?;
        let is_applied = self.local.changes.until(|| (self.local.get().index >= index).then_some(()));
        self.first()
            .peers
            .patience()
            .timeout(REPLY_TIMEOUT, is_applied)
            .await
            .map_err(|_| Refusal::temporary("this node's directory is behind"))
    }

    /// Waits until the groups have followed a change that the first group has made. If it `cancels`, its nodes no longer leave.
    async fn follow_change(
        &self,
        intents: &Intents,
        cancels: bool,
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
        if cancels && directory.nodes.get(&node).is_some_and(|node| node.intent.is_some()) {
            let cancelled = self.intend(intents, false, version).await;
            cancelled.map_err(|refusal| if refusal.retry { in_doubt(refusal) } else { refusal })?;
        }
        self.wait_for_groups(node, &intents.keys().map(|id| (*id, None)).collect_map(), progress).await
    }

    /// Waits until no group must move to or from these nodes any more. The caller decides how long it waits.
    async fn wait_for_groups(
        &self,
        node: NodeId,
        intents: &Intents,
        progress: &Progress,
    ) -> Result<(), Refusal> {
        let begun = Instant::now();
        let (mut moved_at, mut reported_at, mut least) = (begun, begun, u32::MAX);
        loop {
            let (directory, now) = (self.local.get(), Instant::now());
            let holds = |(id, intent): (&NodeId, &Option<Intent>)| match (directory.nodes.get(id), intent) {
                (Some(node), Some(Intent::Leave)) => node.is_leaving(),
                (Some(node), Some(Intent::Vote)) => node.should_vote(),
                _ => true,
            };
            if !intents.iter().all(holds) {
                return Err(Refusal::permanent(CANCELLED));
            }
            let groups_left = self.groups_left(&directory, &intents.keys().copied().collect());
            if groups_left == 0 {
                return Ok(());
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
        let up = self.availability(directory);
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
        let members = self.replicas.directory.instance.replica.position().membership;
        // A node that leaves need not become a learner first. It may never have answered.
        let has_followed = wanted(directory, DIRECTORY_GROUP)
            .is_some_and(|(wanted, _)| members.voters == [wanted.voters])
            && nodes
                .iter()
                .filter_map(|id| directory.nodes.get(id))
                .all(|node| node.is_leaving() || members.members.contains_key(&node.disk));
        must_move.count() as u32 + u32::from(!has_followed)
    }
}

/// Repeats a step while it is refused for the moment, for example because the leader that leaves has handed over.
async fn retry<T, F: Future<Output = Result<T, Refusal>>>(
    patience: &runtime::Patience,
    step: impl Fn() -> F,
) -> Result<T, Refusal> {
    let deadline = Instant::now() + patience.stretch(REPLY_TIMEOUT);
    loop {
        match step().await {
            Err(Refusal { retry: true, in_doubt: false, .. }) if Instant::now() < deadline => {
                runtime::sleep(POLL_INTERVAL).await
            }
            outcome => return outcome,
        }
    }
}

fn leaving(intents: &Intents) -> BTreeSet<NodeId> {
    intents.iter().filter(|(_, intent)| **intent == Some(Intent::Leave)).map(|(node, _)| *node).collect()
}

/// The intents of a change. Empty if the first group will refuse the change anyway.
fn intents(change: &Change, now: &Membership) -> Intents {
    let voters: BTreeSet<NodeId> = now.voters.iter().flatten().map(|id| id.node).collect();
    let is_member = |node: &NodeId| now.find(*node).is_some();
    let intents: Intents = match change {
        Change::Remove { node } if is_member(node) => [(*node, Some(Intent::Leave))].into(),
        Change::Replace { old, node, .. } if old != node && is_member(old) => {
            let takes_vote = voters.contains(old) && !voters.contains(node);
            [(*old, Some(Intent::Leave)), (*node, takes_vote.then_some(Intent::Vote))].into()
        }
        Change::Voters { nodes } if nodes.iter().all(is_member) => {
            let joining = nodes.iter().map(|node| (*node, (!voters.contains(node)).then_some(Intent::Vote)));
            joining.chain(voters.difference(nodes).map(|node| (*node, Some(Intent::Leave)))).collect_map()
        }
        Change::Add { node, .. } | Change::Promote { node } | Change::Replace { node, .. } => {
            [(*node, None)].into()
        }
        _ => Intents::new(),
    };
    // The leader hands over before it leaves, so one of the present voters must stay.
    if voters.is_subset(&leaving(&intents)) { Intents::new() } else { intents }
}
