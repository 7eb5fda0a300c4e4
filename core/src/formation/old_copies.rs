//! Detects nodes that run on an older copy of their data directory.
//!
//! Two facts reveal an older copy. Nodes exchange these facts in each [`Hello`] and in the reply to it:
//!
//! - The node's list of runs lacks the run that a peer saw last ([`crate::ports::metadata_store`]).
//! - The node's log lacks an entry that it once held. This fact also reveals a copy that was made during the last run. The first fact
//!   cannot reveal such a copy, because the list in the copy contains that run. The leader knows which entry each follower has
//!   acknowledged. The followers know which entry the leader has reported as durable ([`Leaders`]). A node forgets this knowledge when it
//!   stops. A leader also forgets it when another node becomes the leader.
//!
//! A starting node first asks all other nodes for these facts. If some of them do not answer, it continues after one or two seconds. It
//! then asks the other nodes to remember its current run. Before these two steps are done, it neither votes nor stands for election, and
//! accepts nothing from a leader. If a node did not answer, the starting node asks it again later.
//!
//! There are two more checks. First, the leader tells each follower which entry the follower has acknowledged last. It does so at the
//! beginning of each stream of appends. The follower then checks that its log holds this entry. Second, vote requests and their replies
//! list the sender's runs. So a node can refuse the vote requests and the votes of a node on an older copy ([`Peers::check_runs`]).
//!
//! Without TLS, anybody can send a message in a member's name. But only the real member answers at the member's address. So before a node
//! believes such a message, it contacts the member at that address. If it cannot reach a leader, the leader's certificate is proof enough.
//!
//! If no reachable node knows about the newer data, these checks cannot detect a copy. So never start a node on a copy.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::StreamExt;

use super::{Formation, REPLY_TIMEOUT};
use crate::error::{StartError, Stopped};
use crate::format::entry::EntryId;
use crate::format::identity::{Membership, RaftId};
use crate::peers::Peers;
use crate::planted::{self, Bug};
use crate::ports::access::CallerRole;
use crate::ports::log_store::Vote;
use crate::ports::runtime::lock;
use crate::ports::runtime::watch::WatchSender;
use crate::ports::runtime::{self, Instant, join_all};
use crate::ports::transport::{Acknowledged, AppendRequest, Hello, HelloReply};
use crate::raft::Consensus;
use crate::replica::stop::Stop;

/// Pause before a starting node asks the silent nodes again.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Shortest and longest pause between two attempts to introduce this run to members that do not remember it yet.
const BACKOFF_MIN: Duration = Duration::from_millis(500);
const BACKOFF_MAX: Duration = Duration::from_secs(30);

/// Timeout for contacting a member to verify a message. Shorter than [`super::REPLY_TIMEOUT`], because another node waits for the result.
const VERIFY_TIMEOUT: Duration = Duration::from_millis(500);

/// Number of former leaders that a node remembers.
const LEADERS_KEPT: usize = 16;

/// The last durable entry of each recent leader, by term. The leaders themselves have reported it.
#[derive(Debug, Default)]
pub(super) struct Leaders(Mutex<BTreeMap<u64, (RaftId, EntryId)>>);

impl Leaders {
    /// Records that the leader with this vote has reported the entry `held` as durable.
    fn remember(&self, vote: Vote, held: EntryId) {
        let mut leaders = lock(&self.0);
        // Messages on different streams may arrive out of order.
        let known = leaders.entry(vote.term).or_insert((vote.node, held));
        known.1 = known.1.max(held);
        if leaders.len() > LEADERS_KEPT {
            leaders.pop_first();
        }
    }

    /// Returns the last entry that `node` held in its latest term as leader.
    pub(super) fn held_by(&self, node: RaftId) -> Option<Acknowledged> {
        let leaders = lock(&self.0);
        let (term, (_, last)) = leaders.iter().rfind(|(_, (leader, _))| *leader == node)?;
        Some(Acknowledged { term: *term, last: *last })
    }
}

impl Formation {
    /// Checks the runs that a member lists. If the member already takes part in the cluster, this node remembers the member's current run.
    /// Writes the results to `answer`.
    pub(super) async fn check_sender_runs(
        &self,
        hello: &Hello,
        membership: Membership,
        peers: &Peers,
        answer: &mut HelloReply,
    ) {
        let peer = hello.from;
        let Some(last) = hello.runs.last().copied() else { return };
        if !membership.members.contains_key(&peer) {
            return;
        }
        answer.remembers_run = self.metadata.get().peers.get(&peer) == Some(&last);
        answer.is_old_copy = self.metadata.is_older_copy(peer, &hello.runs);
        if answer.remembers_run || answer.is_old_copy || !hello.takes_part {
            return;
        }
        let Some(asked) = ask_identity(peer, &membership, peers).await else { return };
        if asked.run != Some(last) {
            answer.has_double = asked.run.is_some();
            return;
        }
        let runs = hello.runs.clone();
        let remembered = self.metadata.change(move |metadata| {
            // Another message may have changed the remembered run meanwhile.
            if metadata.is_older_copy(peer, &runs) {
                return false;
            }
            metadata.peers.retain(|id, _| membership.members.contains_key(id));
            metadata.peers.insert(peer, last);
            true
        });
        match remembered.await {
            Ok(remembers) => answer.remembers_run = remembers,
            Err(error) => {
                crate::throttled!(error, %error, node = peer.node, "cannot save the last run of a member")
            }
        }
    }

    /// Returns an error if a peer's answer shows that this node runs on an older copy.
    pub(super) async fn check_copy(
        &self,
        consensus: &Consensus,
        answer: &HelloReply,
    ) -> Result<(), StartError> {
        if self.cluster.excludes(answer.cluster, answer.cluster_key) {
            return Ok(());
        }
        if answer.is_old_copy {
            return Err(self
                .old_copy(format!("node {} has seen a later run of this node", answer.id.node))
                .await);
        }
        if answer.has_double {
            crate::sometimes!("a node finds out that its original still runs");
            let reason = format!(
                "node {} finds another process with the same identity at this node's address. One of the two runs on a copy: stop \
                 that one",
                answer.id.node
            );
            return Err(StartError::OldCopy { node: self.identity.id.node, reason });
        }
        let lacks = |last: EntryId| {
            format!("it lacks the entry {last}, which it held before, says node {}", answer.id.node)
        };
        if let Some(Acknowledged { last, .. }) = self.missing(consensus, answer.acknowledged).await {
            return Err(self.old_copy(lacks(last)).await);
        }
        if let Some(Acknowledged { last, .. }) = self.missing(consensus, answer.held).await {
            // A different process may have reported this entry in this node's name. So do not mark the directory permanently as an older
            // copy, unless an operator has given it up. A repair needs the mark.
            if self.is_repair_requested.load(Ordering::Relaxed) {
                return Err(self.old_copy(lacks(last)).await);
            }
            return Err(StartError::OldCopy { node: self.identity.id.node, reason: lacks(last) });
        }
        Ok(())
    }

    /// If this node's log lacks the entry `held` now, returns this entry.
    async fn missing(&self, consensus: &Consensus, held: Option<Acknowledged>) -> Option<Acknowledged> {
        let held = held?;
        let vote = Vote { term: held.term, node: self.identity.id, committed: true };
        consensus.check_terms(vote, [held.last]).ok()?;
        (!self.holds(consensus, held).await).then_some(held)
    }

    /// Remembers the last entry that the leader reports as durable. If this node's own log ends earlier, remembers the last entry of that
    /// log instead. So a false message in the leader's name cannot name an entry beyond the end of this node's log.
    pub(crate) fn remember_leader(&self, leader: &AppendRequest) {
        if let (Some(held), Some(last)) = (leader.held, self.log.state().last) {
            self.leaders.remember(leader.vote, held.min(last));
        }
    }

    async fn holds(&self, consensus: &Consensus, acknowledged: Acknowledged) -> bool {
        self.log.state().last >= Some(acknowledged.last)
            || planted::is(Bug::TrustOlderCopies)
            || !consensus.has_lost(acknowledged).await
    }

    /// Checks whether this node still holds an entry. A message in the name of `leader` says that this node has acknowledged the entry. If
    /// the entry is missing, this function asks the leader itself. If the leader confirms the acknowledgement, returns an error.
    /// Also returns an error if this node cannot ask the leader, but the message came with the leader's certificate.
    pub(crate) async fn follows(
        &self,
        consensus: &Consensus,
        peers: &Peers,
        leader: RaftId,
        caller: CallerRole,
        acknowledged: Acknowledged,
    ) -> Result<bool, StartError> {
        if self.holds(consensus, acknowledged).await {
            return Ok(true);
        }
        if let Some(answer) = ask_identity(leader, &consensus.membership(), peers).await {
            self.check_copy(consensus, &answer).await?;
            return Ok(false);
        }
        // If the leader joined after the copy was made, this node does not know the leader's address.
        let reason = format!(
            "it lacks the entry {}, which it held before, says node {}",
            acknowledged.last, leader.node
        );
        if caller == CallerRole::Node {
            return Err(self.old_copy(reason).await);
        }
        crate::throttled!(
            error,
            "this data directory seems to be an older copy: {reason}. That node cannot be asked, so this node only ignores it. If the \
             directory is a copy, start this node on its real directory, or else run `lovebird repair --data` on this one"
        );
        Ok(false)
    }

    /// Marks this directory as an older copy, and returns the error.
    async fn old_copy(&self, reason: String) -> StartError {
        crate::sometimes!("a node finds out that it runs on an older copy of its data directory");
        if let Err(error) = self.metadata.change(|metadata| metadata.is_old_copy = true).await {
            tracing::error!(%error, "cannot save that this data directory is an older copy");
        }
        StartError::OldCopy { node: self.identity.id.node, reason }
    }

    /// Asks the other nodes until every member has answered. Starts no new round after the timeout [`REPLY_TIMEOUT`]. Several rounds are
    /// useful because some nodes start a little later than others after a power cut.
    async fn ask_all(&self, consensus: &Consensus, peers: &Peers) -> Result<Vec<HelloReply>, StartError> {
        let until = Instant::now() + REPLY_TIMEOUT;
        loop {
            let answers = self.ask(consensus, peers, false).await?;
            let members = consensus.membership().members;
            let has_answered =
                |id: &RaftId| *id == self.identity.id || answers.iter().any(|answer| answer.id == *id);
            if Instant::now() >= until || members.keys().all(has_answered) {
                return Ok(answers);
            }
            runtime::sleep(RETRY_INTERVAL).await;
        }
    }

    /// If no other node objects, lets this node vote, stand for election and follow a leader. First introduces this run to the nodes that
    /// have answered, so that they remember it.
    pub(crate) async fn take_part(&self, consensus: &Consensus, peers: &Peers) -> Result<(), StartError> {
        if self.is_further {
            return self.take_part_in_further_group(consensus, peers).await;
        }
        let answers = self.ask_all(consensus, peers).await?;
        if self.is_formed() {
            let members = consensus.membership().members;
            let has_answered = |id: &RaftId| answers.iter().any(|answer| answer.id == *id);
            let others = members.iter().filter(|(id, _)| has_answered(id));
            let others = others.map(|(id, recorded)| peers.address(*id, recorded)).collect();
            let mut round = self.send_hellos(&others, Hello { takes_part: true, ..peers.hello() }, peers);
            while let Some((_, answer)) = round.next().await {
                self.check_copy(consensus, &answer).await?;
            }
        }
        self.takes_part.send_replace(true);
        Ok(())
    }

    /// Like [`Formation::take_part`], for one of the node's further groups. The first group has already compared the runs. But a copy from
    /// the last run shows only in the groups that have written since then. So each group asks its members once.
    async fn take_part_in_further_group(
        &self,
        consensus: &Consensus,
        peers: &Peers,
    ) -> Result<(), StartError> {
        let (_, membership) = consensus.membership_now().await.map_err(StartError::Internal)?;
        let others = membership.members.keys().filter(|id| **id != peers.local() && peers.seems_up(**id));
        let answers = join_all(others.map(|id| peers.greet(*id, &membership, REPLY_TIMEOUT))).await;
        for answer in answers.into_iter().flatten() {
            self.check_copy(consensus, &answer).await?;
        }
        self.takes_part.send_replace(true);
        Ok(())
    }

    /// Whether this node may vote, stand for election and follow a leader.
    pub(crate) fn takes_part(&self) -> bool {
        *self.takes_part.borrow()
    }

    pub(crate) async fn wait_to_take_part(&self) {
        // This cannot fail: the channel stays open, because `self` owns the sender.
        let _ = self.takes_part.subscribe().wait_for(|takes_part| *takes_part).await;
    }

    /// Introduces this run to every member that does not remember it yet, including members that are added later. If a member
    /// knows a later run, stops the node.
    pub(super) async fn introduce(&self, consensus: &Consensus, peers: &Peers, stop: &Stop) {
        let mut informed = BTreeSet::from([peers.local()]);
        let mut pause = BACKOFF_MIN;
        while consensus.fatal().is_none() {
            runtime::sleep(pause).await;
            pause = (pause * 2).min(BACKOFF_MAX);
            let membership = consensus.membership();
            if membership.members.keys().all(|id| informed.contains(id)) {
                pause = BACKOFF_MIN;
                continue;
            }
            let others = peers.others(&membership);
            let hello = Hello { claim: self.settled_claim(consensus), takes_part: true, ..peers.hello() };
            let mut round = self.send_hellos(&others, hello, peers);
            while let Some((_, answer)) = round.next().await {
                if let Err(copy) = self.check_copy(consensus, &answer).await {
                    return stop.set(Stopped::Refused(copy.to_string()));
                }
                if answer.remembers_run {
                    informed.insert(answer.id);
                }
            }
        }
    }
}

/// Asks a member at its own address who it is.
async fn ask_identity(peer: RaftId, membership: &Membership, peers: &Peers) -> Option<HelloReply> {
    let answer = peers.greet(peer, membership, VERIFY_TIMEOUT).await;
    if answer.is_none() {
        peers.report_failure(peer);
    }
    answer
}
