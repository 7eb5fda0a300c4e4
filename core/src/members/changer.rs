//! Carries out changes of the members, on the leader.

use std::collections::BTreeSet;
use std::future::Future;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::activation::FurtherGroup;
use super::catch_up::{LearnerProgress, Rounds, remaining};
use super::goal::{Goal, Step, goal, next};
use super::hand_over::HandOver;
use super::loopback::check_growth;
use super::requests::forward;
use super::version_upgrade::{UPGRADE_DESCRIPTION, VersionChange, VersionUpgrade};
use crate::format::drain::Stage;
use crate::format::identity::{Membership, NodeId, RaftId};
use crate::peers::Peers;
use crate::planted::{self, Bug};
use crate::ports::log_store::LogStore;
use crate::ports::runtime::lock;
use crate::ports::runtime::{self, Instant};
use crate::ports::transport::calls;
use crate::ports::transport::refusal::Refusal;
use crate::ports::transport::{
    Change, ChangeReply, ChangeRequest, FollowerProgress, MembershipVersion, Replies, Role, Standing,
    TransportError, TransportResult,
};
use crate::raft::{Consensus, MembershipFailure, STOPPED};
use crate::replica::Replica;
use crate::replica::migration::Migrations;
use crate::service::Model;

/// Interval for checking a learner that catches up.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Interval for reporting progress to the caller.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// Timeout for the reply of another node.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout for a majority to agree on a membership.
const AGREEMENT_TIMEOUT: Duration = Duration::from_secs(20);

/// Pause between attempts while this leader waits for its first entry to be committed, or for a new node to listen.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);

const FINISH_DESCRIPTION: &str = "finish the change of an earlier leader";

/// Changes the membership.
pub(crate) struct Changer {
    pub(crate) model: Model,
    pub(crate) initial_members: BTreeSet<NodeId>,
    pub(crate) consensus: Consensus,
    pub(crate) peers: Arc<Peers>,
    pub(crate) log: Arc<dyn LogStore>,
    pub(crate) replica: Arc<Replica>,
    pub(crate) hand_over: Arc<HandOver>,
    pub(crate) version_upgrade: Arc<VersionUpgrade>,
    pub(crate) migrations: Arc<Migrations>,
    /// `None` in the first group.
    pub(crate) further: Option<Arc<FurtherGroup>>,
    /// The election timeout. If the leader has not heard from a member for two election timeouts, the member counts as absent.
    pub(crate) election: Duration,
    /// The change in progress, as text.
    pub(crate) current_change: Mutex<Option<String>>,
}

/// Permission to carry out one change. Until this value is dropped, no other change can begin.
pub(super) struct ChangePermit<'a>(&'a Changer);

impl Drop for ChangePermit<'_> {
    fn drop(&mut self) {
        *lock(&self.0.current_change) = None;
    }
}

/// Receives the progress of a change.
type ProgressSender = mpsc::Sender<TransportResult<ChangeReply>>;

impl Changer {
    /// The present election timeout.
    pub(super) fn election(&self) -> Duration {
        self.peers.patience().stretch(self.election)
    }

    /// If this node leads, carries out the change. Otherwise forwards the request to the leader.
    pub(crate) async fn serve(self: &Arc<Self>, request: ChangeRequest) -> Replies<ChangeReply> {
        let refused = |refusal| stream::iter([Ok(to_reply(refusal))]).boxed();
        if let Change::Move { node, address } = request.change.clone() {
            // Without the moved node, this attempt may find no leader or no majority. The caller's retry then uses the new address.
            let (peers, membership, timeout) =
                (self.peers.clone(), self.consensus.membership(), self.election * 2);
            runtime::spawn(async move { peers.look_for(node, &address, &membership, timeout).await });
        }
        self.consensus.wake();
        let now = self.consensus.leadership();
        if now.role == Role::Leader {
            return self.begin(request);
        }
        if request.forwarded {
            return refused(Refusal::temporary(
                "the node that was asked to change the members does not lead",
            ));
        }
        let Ok(Some((leader, node))) = self.other_leader() else {
            return refused(Refusal::temporary("no leader is known: the members cannot change now"));
        };
        crate::sometimes!("a change of the members is passed on to the leader");
        let asking =
            node.change(ChangeRequest { forwarded: true, incarnation: leader.incarnation, ..request });
        forward(&self.peers, leader, REPLY_TIMEOUT, asking).await.unwrap_or_else(refused)
    }

    fn begin(self: &Arc<Self>, request: ChangeRequest) -> Replies<ChangeReply> {
        let (progress, replies) = mpsc::channel(16);
        let this = self.clone();
        // The change runs in a separate task. So a step that has begun is completed even if the caller disconnects.
        runtime::spawn(async move {
            let last = match this.execute(request, &progress).await {
                Ok(version) => ChangeReply::Done { version },
                Err(refusal) => to_reply(refusal),
            };
            // An error means that the caller has disconnected.
            let _ = progress.send(Ok(last)).await;
        });
        ReceiverStream::new(replies).boxed()
    }

    pub(super) fn acquire_permit(&self, change: &str) -> Result<ChangePermit<'_>, Refusal> {
        let mut current_change = lock(&self.current_change);
        if let Some(other) = &*current_change {
            crate::sometimes!("a second change of the members is refused");
            // A retry may find that its own first attempt still runs.
            if [UPGRADE_DESCRIPTION, FINISH_DESCRIPTION, change].contains(&other.as_str()) {
                return Err(Refusal::temporary(format!("the leader is busy ({other})")));
            }
            return Err(Refusal::permanent(format!(
                "another change is in progress ({other}): wait for it, or cancel the command that asked for it"
            )));
        }
        *current_change = Some(change.to_owned());
        Ok(ChangePermit(self))
    }

    /// Whether no change is in progress on this node.
    pub(crate) fn is_idle(&self) -> bool {
        lock(&self.current_change).is_none()
    }

    async fn execute(
        &self,
        request: ChangeRequest,
        progress: &ProgressSender,
    ) -> Result<MembershipVersion, Refusal> {
        let ChangeRequest { change, expected, .. } = request;
        // A replaced leader would use an old membership, and could report a change as done that nobody has made.
        self.hand_over.confirm_leadership().await?;
        if let Change::Hold { .. } | Change::Release = change {
            // A hold needs no permit, because the proposer puts all version entries in order. So it never waits for a slow learner.
            let hold = if let Change::Hold { version } = change { Some(version) } else { None };
            self.write_version_entry(VersionChange::Hold(hold)).await?;
            return Ok(self.latest_membership().await?.0);
        }
        let _turn = self.acquire_permit(&change.to_string())?;
        let (mut version, mut now) = self.latest_membership().await?;
        if self
            .consensus
            .membership_committed()
            .await
            .map_or(true, |(committed, _)| committed != Some(version))
        {
            return Err(Refusal::temporary("an earlier change is not committed yet"));
        }
        if let Some(expected) = expected.filter(|expected| *expected != version) {
            return Err(Refusal::permanent(format!(
                "the change is based on membership {expected}, and the present one is {version}: look at the members \
                 again, and decide anew"
            )));
        }
        if now.is_joint() {
            return Err(Refusal::temporary("a change of an earlier leader is still in progress"));
        }
        if let Change::Add { node: 0, .. } | Change::Replace { node: 0, .. } = change {
            return Err(Refusal::permanent("invalid node id 0: ids begin at 1"));
        }
        if matches!(change, Change::Add { .. } | Change::Replace { .. })
            && self.replica.stage() == Stage::Retired
        {
            // The node is meant for the new cluster. Here, it would take the place of a disk with the old data.
            return Err(Refusal::permanent(
                "a reshape has retired this cluster, so it admits no node: stop all its nodes, and start the new ones",
            ));
        }
        let candidate = self.candidate(&change).await?;
        if self.further.is_none() {
            check_growth(&change, &now, &self.initial_members)?;
        }
        if let Some(id) = candidate
            && let Change::Add { address, .. } | Change::Replace { address, .. } = &change
            && now.members.get(&id).is_some_and(|recorded| recorded != address)
        {
            crate::sometimes!("a member is added again with a new address");
            self.commit_membership(|| self.consensus.set_address(id, address.clone(), version)).await?;
            (version, now) = self.latest_membership().await?;
        }
        let mut goal = goal(&change, &now, candidate)?;
        if !self.replica.version_entry().versions.record_replacements() {
            goal.replaces.clone_from(&now.replaces);
        }
        if let Change::Move { node, address } = change {
            let moved = now.members.keys().find(|id| id.node == node).copied().unwrap_or_default();
            if now.members.get(&moved) == Some(&address) {
                return Ok(version);
            }
            self.check_move(moved, &address, &now).await?;
            return self
                .commit_membership(|| self.consensus.set_address(moved, address.clone(), version))
                .await;
        }
        self.hand_over_if_removed(&now, &goal).await?;
        self.check_quorum_is_reachable(&now, &goal, &BTreeSet::new()).await?;
        self.take_steps(version, now, goal, progress).await
    }

    /// Proposes one membership after the other to the group, until the goal is reached.
    pub(super) async fn take_steps(
        &self,
        mut version: MembershipVersion,
        mut now: Membership,
        goal: Goal,
        progress: &ProgressSender,
    ) -> Result<MembershipVersion, Refusal> {
        let mut ready = BTreeSet::new();
        loop {
            match next(&now, &goal, &ready) {
                Some(Step::Done) => return Ok(version),
                Some(Step::CatchUp(learner)) => {
                    self.catch_up(learner, progress).await?;
                    ready.insert(learner);
                    self.check_quorum_is_reachable(&now, &goal, &ready).await?;
                }
                Some(Step::Agree(membership)) => {
                    crate::sometimes!(membership.is_joint(), "voters change by joint consensus");
                    version = self
                        .commit_membership(|| self.consensus.change_membership(&membership, version))
                        .await?;
                    now = membership;
                }
                None => {
                    return Err(Refusal::permanent(
                        "the members have changed in the meantime: look at them again",
                    ));
                }
            }
        }
    }

    /// The last membership in the log, committed or not.
    pub(super) async fn latest_membership(&self) -> Result<(MembershipVersion, Membership), Refusal> {
        let (version, now) =
            self.consensus.membership_now().await.map_err(|_| Refusal::temporary(STOPPED))?;
        Ok((version.ok_or_else(|| Refusal::temporary("the cluster is not formed yet"))?, now))
    }

    /// Proposes a membership by calling `attempt`, and waits until a majority has agreed. Retries while consensus is not ready.
    async fn commit_membership<F, A>(&self, attempt: A) -> Result<MembershipVersion, Refusal>
    where
        A: Fn() -> F,
        F: Future<Output = Result<MembershipVersion, MembershipFailure>>,
    {
        let begun = Instant::now();
        loop {
            // During a handover, the successor must remain a voter.
            while self.hand_over.pause.is_paused() {
                runtime::sleep(RETRY_INTERVAL).await;
            }
            let left = AGREEMENT_TIMEOUT.saturating_sub(begun.until(Instant::now()));
            match runtime::timeout(left, attempt()).await {
                Ok(Ok(version)) => return Ok(version),
                Ok(Err(MembershipFailure::NotYet(reason))) if left.is_zero() => {
                    return Err(Refusal::unknown(reason));
                }
                Ok(Err(MembershipFailure::NotYet(_))) => runtime::sleep(RETRY_INTERVAL).await,
                Ok(Err(MembershipFailure::Refused(refusal))) => {
                    return Err(Refusal { in_doubt: refusal.retry, ..refusal });
                }
                Err(_) => {
                    return Err(Refusal::unknown(
                        "no majority has agreed in time. The change may still take effect, or the next leader may drop it: \
                         look at the members",
                    ));
                }
            }
        }
    }

    /// Returns the incarnation of the node at the address in the change. Refuses a node that cannot become a member.
    async fn candidate(&self, change: &Change) -> Result<Option<RaftId>, Refusal> {
        let (node, address) = match change {
            Change::Add { node, address, .. } | Change::Replace { node, address, .. } => (*node, address),
            _ => return Ok(None),
        };
        let endpoint = self.peers.endpoint_at(node, address);
        let mut unreachable = None;
        let asked = async {
            loop {
                match endpoint.hello(self.peers.hello()).await {
                    // A script adds a node right after it has started the process, which may not listen yet.
                    Err(error @ TransportError::Unreachable { .. }) => unreachable = Some(error),
                    answer => return answer,
                }
                runtime::sleep(RETRY_INTERVAL).await;
            }
        };
        let answer = self.peers.patience().timeout(REPLY_TIMEOUT, asked).await;
        let hello = match answer.or_else(|late| unreachable.map(Err).ok_or(late)) {
            Ok(Ok(hello)) => hello,
            Ok(Err(TransportError::Denied(reason))) => return Err(Refusal::permanent(reason)),
            Ok(Err(error @ TransportError::Unreachable { .. })) => {
                return Err(Refusal::permanent(format!(
                    "node {node} must run before it is added, and at {address} nothing answers: {error}"
                )));
            }
            Ok(Err(error)) => {
                return Err(Refusal::permanent(format!(
                    "node {node} must run before it is added, and {address} must be its port for other nodes: {error}"
                )));
            }
            Err(_) => {
                return Err(Refusal::permanent(format!(
                    "the node at {address} does not answer within {:?}",
                    self.peers.patience().stretch(REPLY_TIMEOUT)
                )));
            }
        };
        let ours = self.peers.cluster();
        if ours.excludes(hello.cluster, hello.cluster_key) {
            let theirs = match hello.cluster == ours.id() {
                true => {
                    format!("another cluster with the name {} and the same first members", hello.cluster_name)
                }
                false => format!(
                    "the cluster {} ({}), not to this one ({})",
                    hello.cluster_name,
                    hello.cluster,
                    ours.id()
                ),
            };
            return Err(Refusal::permanent(format!(
                "the node at {address} belongs to {theirs}: correct the address, or start the node on an empty directory to let it \
                 join this cluster"
            )));
        }
        if hello.model != self.model {
            return Err(Refusal::permanent(format!(
                "the node at {address} runs the service in the {} model, but this cluster uses the {} model",
                hello.model, self.model
            )));
        }
        if hello.id.node != node {
            return Err(Refusal::permanent(format!(
                "at {address} there is node {}, not node {node}",
                hello.id.node
            )));
        }
        if let Ok(checked) =
            self.peers.patience().timeout(REPLY_TIMEOUT, calls::check_release(node, &*endpoint)).await
        {
            checked?;
        }
        self.check_versions(node, hello.versions).await?;
        Ok(Some(hello.id))
    }

    /// If the change removes this leader, hands over leadership first and returns an error. The next leader then makes the change.
    pub(super) async fn hand_over_if_removed(&self, now: &Membership, goal: &Goal) -> Result<(), Refusal> {
        let own = self.peers.local();
        if goal.voters.contains(&own) || !now.is_voter(own) {
            return Ok(());
        }
        crate::sometimes!("a leader that is to be removed hands over first");
        let successors: BTreeSet<RaftId> =
            goal.voters.iter().copied().filter(|id| now.standing(*id) == Standing::Voter).collect();
        if successors.is_empty() {
            return Err(Refusal::permanent(
                "the change removes the leader, but no remaining node is a voter yet: add the new voters first, then remove the leader",
            ));
        }
        let successor = self.hand_over.run(Some(successors)).await?;
        Err(Refusal::temporary(format!(
            "the change removes the leader, which has now handed over to node {}",
            successor.node
        )))
    }

    /// Waits until a learner holds the log.
    async fn catch_up(&self, learner: RaftId, progress: &ProgressSender) -> Result<(), Refusal> {
        let begun = Instant::now();
        let mut rounds = Rounds::new(self.election());
        let (mut reported_at, mut reported_done) = (begun, None);
        loop {
            let now = self.consensus.leadership();
            if now.role != Role::Leader {
                return Err(Refusal::temporary("the leader changed while a node was catching up"));
            }
            if progress.is_closed() {
                crate::sometimes!("the operator disconnects while a node catches up");
                return Err(Refusal::permanent("the caller has cancelled the change"));
            }
            let last = self.log.state().last.map(|last| last.raft_index);
            let matched = self.consensus.replication(learner).and_then(|replication| replication.matched);
            let at = begun.until(Instant::now());
            if rounds.observe(LearnerProgress { at, matched, last }) {
                crate::sometimes!(at > self.election, "a learner takes long to catch up");
                return Ok(());
            }
            if reported_at.until(Instant::now()) >= PROGRESS_INTERVAL {
                let (reply, done) = self.progress(learner, reported_done, reported_at);
                // If the caller reads too slowly, some progress reports are dropped.
                let _ = progress.try_send(Ok(reply));
                (reported_at, reported_done) = (Instant::now(), Some(done));
            }
            runtime::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the progress report for a learner, and the amount of completed work. The amount is a number of records, or of bytes if the
    /// learner receives a snapshot.
    fn progress(&self, learner: RaftId, before: Option<u64>, since: Instant) -> (ChangeReply, u64) {
        let last = self.log.state().last_index;
        let following =
            self.following(learner).unwrap_or(FollowerProgress { held: 0, silent_ms: None, snapshot: None });
        let (done, whole) = match following.snapshot {
            Some(sending) => (sending.sent, sending.length),
            None => (following.held, last),
        };
        let remaining = before.and_then(|before| remaining(before, done, whole, since.until(Instant::now())));
        let remaining_ms = remaining.map(|d| u64::try_from(d.as_millis()).unwrap_or(u64::MAX));
        (ChangeReply::CatchingUp { node: learner.node, following, last, remaining_ms, groups_left: 0 }, done)
    }

    /// If this node leads, returns the progress of another member.
    pub(crate) fn following(&self, id: RaftId) -> Option<FollowerProgress> {
        let replication = self.consensus.replication(id).filter(|_| id != self.peers.local())?;
        let held = replication.matched.and_then(|raft_index| self.log.numbering_at(raft_index));
        Some(FollowerProgress {
            held: held.map_or(0, |numbering| numbering.last_index),
            silent_ms: replication.silent_ms,
            snapshot: self.peers.sending(id),
        })
    }

    /// If an earlier leader has left a change half done, the membership has two sets of voters. This method completes such a change. The
    /// leader calls this regularly.
    pub(crate) async fn finish(&self) {
        if planted::is(Bug::ForgetHalfWay) || !self.is_idle() {
            return;
        }
        let Ok((version, now)) = self.latest_membership().await else { return };
        if !now.is_joint() {
            return;
        }
        let Ok(_turn) = self.acquire_permit(FINISH_DESCRIPTION) else { return };
        crate::sometimes!("a change that was left between two sets of voters is finished");
        let Goal { voters, members, replaces, .. } = Goal::of_joint(&now);
        let membership = Membership { voters: vec![voters], members, replaces };
        match self.commit_membership(|| self.consensus.change_membership(&membership, version)).await {
            Ok(version) => tracing::debug!(%version, "finished a change of the members"),
            Err(refusal) => {
                tracing::debug!(reason = refusal.reason, "cannot finish a change of the members yet")
            }
        }
    }
}

pub(crate) fn to_reply(Refusal { reason, retry, in_doubt, .. }: Refusal) -> ChangeReply {
    if in_doubt { ChangeReply::Unknown { reason } } else { ChangeReply::Refused { reason, retry } }
}
