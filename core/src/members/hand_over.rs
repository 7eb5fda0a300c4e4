//! A leader hands over to another node, and no client sees an error.
//!
//! When a transfer begins, openraft refuses every proposal until there is a new leader. openraft begins the transfer even if the successor
//! lacks most of the log. So the leader prepares the transfer:
//!
//! 1. The leader asks the voters, and takes the best one that is not about to stop. It waits until this successor keeps up: the successor
//!    holds and has applied all entries but those of about the last round trip. A new leader cannot serve clients before it has applied
//!    everything. If the successor does not get there, the leader takes the next one.
//! 2. The leader pauses its proposals until the successor holds all entries that were already proposed. New commands stay in the queue.
//! 3. The leader begins the transfer, and the successor stands for election at once. After the transfer, the old leader is a follower. Like
//!    every follower, it forwards its waiting commands to the new leader (Ongaro's thesis, section 3.10).

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::future::pending;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join;
use futures_util::stream::FuturesUnordered;
use tokio::sync::Notify;

use super::catch_up::{LearnerProgress, Rounds};
use super::requests::{forward, other_leader};
use crate::format::identity::{NodeId, RaftId};
use crate::peers::Peers;
use crate::peers::preference::Preference;
use crate::peers::shortage::Shortage;
use crate::ports::log_store::LogStore;
use crate::ports::runtime::{self, Instant, lock};
use crate::ports::transport::refusal::{Code, Refusal};
use crate::ports::transport::{
    Confirm, HandOverReply, HandOverRequest, Role, Standing, TransportError, calls,
};
use crate::raft::{Consensus, STOPPED};

/// Interval for checking how much of the log the successor holds.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Interval for asking the successor how far it has applied the log.
const ASK_INTERVAL: Duration = Duration::from_millis(10);

/// Once a voter that could lead has answered, the others get only this part of an election timeout. So a far or dead one delays nothing.
const STRAGGLER_DIVISOR: u32 = 10;

/// Timeout for a request that is forwarded to the leader.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(30);

/// Pauses the proposer as long as there is a [`PauseGuard`] value.
#[derive(Debug, Default)]
pub(crate) struct ProposalPause {
    holders: AtomicU64,
    released: Notify,
}

/// Keeps the proposer paused until this value is dropped.
struct PauseGuard<'a>(&'a ProposalPause);

impl ProposalPause {
    fn pause(&self) -> PauseGuard<'_> {
        self.holders.fetch_add(1, Ordering::SeqCst);
        PauseGuard(self)
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.holders.load(Ordering::SeqCst) > 0
    }

    /// Waits for the end of the pause. If there is no pause now, this future never completes.
    pub(crate) async fn released(&self) {
        if !self.is_paused() {
            return pending().await;
        }
        while self.is_paused() {
            self.released.notified().await;
        }
    }
}

impl Drop for PauseGuard<'_> {
    fn drop(&mut self) {
        self.0.holders.fetch_sub(1, Ordering::SeqCst);
        // `notify_one` also reaches a task that has seen the pause but has not begun to wait yet. Such a task then does not wait at all.
        self.0.released.notify_one();
    }
}

/// Hands over leadership, on the leader.
pub(crate) struct HandOver {
    pub(crate) consensus: Consensus,
    pub(crate) peers: Arc<Peers>,
    pub(crate) log: Arc<dyn LogStore>,
    pub(crate) pause: Arc<ProposalPause>,
    pub(crate) election: Duration,
    /// The node's preference for a zone. Always `None` in a further group, whose leader the directory names.
    pub(crate) preference: Option<Arc<Preference>>,
    /// Until this time, the group should not return to this node.
    pub(crate) declines_until: Mutex<Option<Instant>>,
    /// The term of the last handover that this node has begun by itself, and why it failed.
    pub(crate) last_failure: Mutex<Option<(u64, String)>>,
}

/// Who wants a handover.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Initiator {
    /// An operator's choice outranks the preference for a zone.
    Operator,
    Node,
}

/// A voter that has answered the leader.
#[derive(Clone, Copy)]
struct Candidate {
    id: RaftId,
    /// False if its node is about to stop.
    stays: bool,
    has_room: bool,
    /// The last log index that it has applied.
    applied: u64,
    /// How long its answer took.
    round_trip: Duration,
}

impl HandOver {
    /// Asks the other nodes not to return the group to this node for some time.
    pub(crate) fn decline_for(&self, time: Duration) {
        *lock(&self.declines_until) = Some(Instant::now() + time);
    }

    pub(crate) fn declines(&self) -> bool {
        lock(&self.declines_until).is_some_and(|until| Instant::now() < until)
    }

    /// The present election timeout.
    fn election(&self) -> Duration {
        self.peers.patience().stretch(self.election)
    }

    fn has_room(&self, id: RaftId) -> bool {
        let shortages = &self.peers.shortages;
        if id == self.peers.local() { shortages.own() == Shortage::None } else { shortages.may_lead(id.node) }
    }

    /// If this node leads, hands over leadership. Otherwise forwards the request to the leader.
    pub(crate) async fn serve(&self, request: HandOverRequest) -> HandOverReply {
        match self.try_serve(request).await {
            Ok(leader) => HandOverReply::Done { leader },
            Err(Refusal { reason, retry, .. }) => HandOverReply::Refused { reason, retry },
        }
    }

    /// Asks a majority whether this node still leads. A leader that was cut off may have been replaced without knowing it.
    pub(super) async fn confirm_leadership(&self) -> Result<(), Refusal> {
        match self
            .peers
            .patience()
            .timeout(self.election * 2, self.consensus.read_index(Confirm::Quorum))
            .await
        {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(Refusal::temporary("no majority of the voters answers the leader")),
        }
    }

    async fn try_serve(&self, request: HandOverRequest) -> Result<NodeId, Refusal> {
        self.consensus.wake();
        let now = self.consensus.leadership();
        if now.role == Role::Leader {
            return match request.to {
                Some(to) if to == self.peers.local().node => {
                    self.tell_choice(self.peers.local(), now.term).await?;
                    self.confirm_leadership().await.map(|()| to)
                }
                to => {
                    self.run_for(Initiator::Operator, self.voter(to)?).await.map(|successor| successor.node)
                }
            };
        }
        if request.forwarded {
            return Err(Refusal::temporary("the node that was asked to hand over does not lead"));
        }
        let (leader, node) = other_leader(&self.consensus, &self.peers)?
            .ok_or_else(|| Refusal::temporary("no leader is known"))?;
        let asking =
            node.hand_over(HandOverRequest { forwarded: true, incarnation: leader.incarnation, ..request });
        match forward(&self.peers, leader, FORWARD_TIMEOUT, asking).await? {
            HandOverReply::Done { leader } => Ok(leader),
            HandOverReply::Refused { reason, retry } => Err(Refusal::new(reason, retry)),
        }
    }

    /// Tells a voter that an operator wants it to lead in `term`. Without this, it would hand over to the preferred zone.
    async fn tell_choice(&self, chosen: RaftId, term: u64) -> Result<(), Refusal> {
        let Some(preference) = &self.preference else { return Ok(()) };
        let membership = self.consensus.membership();
        Box::pin(preference.tell_choice(&self.peers, &membership, chosen, 0, term))
            .await
            .map_err(Refusal::temporary)
    }

    /// The voter with the node id `to`.
    fn voter(&self, to: Option<NodeId>) -> Result<Option<BTreeSet<RaftId>>, Refusal> {
        let Some(to) = to else { return Ok(None) };
        let membership = self.consensus.membership();
        let incarnations: Vec<RaftId> =
            membership.members.keys().copied().filter(|id| id.node == to).collect();
        match incarnations.iter().find(|id| membership.standing(**id) == Standing::Voter) {
            Some(successor) => Ok(Some(BTreeSet::from([*successor]))),
            None if incarnations.is_empty() => Err(Refusal::permanent(format!("node {to} is no member"))),
            None => Err(Refusal::permanent(format!(
                "node {to} does not vote, and so cannot lead: promote it first"
            ))),
        }
    }

    /// Hands over to the best of `successors`. If `successors` is `None`, chooses among all voters. Waits until the new leader leads.
    pub(crate) async fn run(&self, successors: Option<BTreeSet<RaftId>>) -> Result<RaftId, Refusal> {
        let term = self.consensus.leadership().term;
        let outcome = self.run_for(Initiator::Node, successors).await;
        *lock(&self.last_failure) = outcome.as_ref().err().map(|refusal| (term, refusal.reason.clone()));
        outcome
    }

    /// Why the last [`HandOver::run`] failed, if it began in `term`.
    pub(crate) fn failure_in(&self, term: u64) -> Option<String> {
        lock(&self.last_failure).clone().filter(|(begun, _)| *begun == term).map(|(_, reason)| reason)
    }

    async fn run_for(
        &self,
        initiator: Initiator,
        successors: Option<BTreeSet<RaftId>>,
    ) -> Result<RaftId, Refusal> {
        // Such a successor would refuse all commands until it had handed the leadership back.
        if let Some(named) = &successors
            && let Some(first) = named.first()
            && !named.iter().any(|id| self.has_room(*id))
            && self.consensus.membership().is_majority(|id| self.has_room(id))
        {
            return Err(Refusal::permanent(format!(
                "node {} has no room on its disk, and so cannot lead",
                first.node
            )));
        }
        self.run_within(initiator, successors, self.election() * 4).await
    }

    /// Like [`HandOver::run`], but with shorter timeouts. Used when a node shuts down. They grow less than others, because
    /// the process will soon be killed.
    pub(crate) async fn run_briefly(&self) -> Result<RaftId, Refusal> {
        let attempt = || self.run_within(Initiator::Node, None, self.election().min(self.election * 8));
        let term = self.consensus.leadership().term;
        match attempt().await {
            // The successor has stopped just after its last answer, and this node has won the election.
            Err(_) if matches!(self.consensus.leadership(), now if now.role == Role::Leader && now.term > term) => {
                Box::pin(attempt()).await
            }
            outcome => outcome,
        }
    }

    async fn run_within(
        &self,
        initiator: Initiator,
        successors: Option<BTreeSet<RaftId>>,
        timeout: Duration,
    ) -> Result<RaftId, Refusal> {
        let begun = self.consensus.leadership();
        if begun.role != Role::Leader {
            return Err(Refusal::temporary("this node does not lead"));
        }
        let _heartbeats = self.consensus.keep_heartbeats().await;
        let candidate = self.find_successor(initiator, successors.as_ref(), timeout).await?;
        let successor = candidate.id;
        if initiator == Initiator::Operator {
            self.tell_choice(successor, begun.term + 1).await?;
        }
        let holding = self.pause.pause();
        // If the successor has not caught up in time, the transfer begins anyway. openraft then waits a little longer for the successor.
        self.wait_for(successor, self.lag_max(candidate), |seen| seen.matched >= seen.last).await;
        // Only an election ends a transfer. If the successor was removed meanwhile, a sleeping group may have no voter to start one. A removal
        // takes two steps, and no step begins during the pause. So a node that passes this check still votes when the transfer begins.
        let (_, membership) = self.consensus.membership_now().await.map_err(Refusal::permanent)?;
        if membership.standing(successor) != Standing::Voter {
            return Err(Refusal::temporary(format!("node {} is no longer a voter", successor.node)));
        }
        if let Some(preference) = &self.preference {
            preference.note_hand_over();
        }
        let mut watch = self.consensus.watch();
        if !self.consensus.transfer_to(successor).await {
            return Err(Refusal::permanent(STOPPED));
        }
        let taken_over = async {
            loop {
                let now = watch.now();
                if now.term > begun.term
                    && let Some(leader) = now.leader
                {
                    return (leader, now.term);
                }
                if !watch.changed().await {
                    return pending().await;
                }
            }
        };
        let leader = runtime::timeout(timeout, taken_over).await;
        drop(holding);
        match leader {
            Ok((leader, term)) if leader == successor => {
                crate::sometimes!("a leader hands over");
                // The successor may have needed more than one election.
                if initiator == Initiator::Operator && term > begun.term + 1 {
                    self.tell_choice(successor, term).await?;
                }
                Ok(leader)
            }
            Ok((other, _)) => Err(Refusal::permanent(format!(
                "node {} did not take over; node {} leads now",
                successor.node, other.node
            ))),
            Err(_) => Err(Refusal::temporary(format!(
                "node {} did not take over, and nobody leads yet",
                successor.node
            ))),
        }
    }

    /// Tries the voters among `successors`, the best one first, until one is ready to lead. If none is, returns the best one's obstacle.
    async fn find_successor(
        &self,
        initiator: Initiator,
        successors: Option<&BTreeSet<RaftId>>,
        timeout: Duration,
    ) -> Result<Candidate, Refusal> {
        let mut tried = BTreeSet::new();
        let mut obstacle = None;
        loop {
            let candidate = match self.best(successors, &tried, timeout / 2).await {
                Ok(candidate) => candidate,
                Err(refusal) => return Err(obstacle.unwrap_or(refusal)),
            };
            match self.prepare(initiator, candidate, timeout).await {
                Ok(()) => return Ok(candidate),
                Err(refusal) if self.consensus.leadership().role != Role::Leader => return Err(refusal),
                Err(refusal) => obstacle = obstacle.or(Some(refusal)),
            }
            tried.insert(candidate.id);
        }
    }

    /// Returns the best voter among `successors` that answers, and is not in `tried`. A new leader has not heard from the other voters yet,
    /// so it keeps looking until the timeout.
    async fn best(
        &self,
        successors: Option<&BTreeSet<RaftId>>,
        tried: &BTreeSet<RaftId>,
        timeout: Duration,
    ) -> Result<Candidate, Refusal> {
        let begun = Instant::now();
        loop {
            let mut voters = self.other_voters(successors);
            voters.retain(|id| !tried.contains(id));
            let answers = self.ask_all(&voters).await;
            // Among equal nodes, take the next higher id, or else the lowest. So two stuck nodes do not hand over to each other for ever.
            let best = answers.into_iter().max_by_key(|it| {
                let is_higher = it.id > self.peers.local();
                (it.stays, it.has_room, it.applied, self.matched(it.id), is_higher, Reverse(it.id))
            });
            if let Some(best) = best {
                return Ok(best);
            }
            if voters.is_empty() || begun.until(Instant::now()) > timeout {
                let nodes: Vec<NodeId> = voters.iter().map(|id| id.node).collect();
                return Err(match nodes.is_empty() {
                    true => Refusal::permanent("there is no other voter that could lead"),
                    false => {
                        Refusal::temporary(format!("none of the nodes {nodes:?} answers, so none can lead"))
                    }
                });
            }
            runtime::sleep(POLL_INTERVAL).await;
        }
    }

    /// The voters among `successors`, without this node.
    fn other_voters(&self, successors: Option<&BTreeSet<RaftId>>) -> Vec<RaftId> {
        let membership = self.consensus.membership();
        let own = self.peers.local();
        let may_lead = |id: &RaftId| {
            *id != own
                && membership.standing(*id) == Standing::Voter
                && successors.is_none_or(|successors| successors.contains(id))
        };
        membership.members.keys().copied().filter(may_lead).collect()
    }

    /// Asks those of `voters` that this leader has heard from lately.
    async fn ask_all(&self, voters: &[RaftId]) -> Vec<Candidate> {
        let mut asked = FuturesUnordered::new();
        for id in voters {
            let silent_ms = self.consensus.replication(*id).and_then(|replication| replication.silent_ms);
            if silent_ms.is_some_and(|silent_ms| Duration::from_millis(silent_ms) < self.election()) {
                asked.push(self.ask(*id));
            }
        }
        let mut answers: Vec<Candidate> = Vec::new();
        while let Some(answer) = asked.next().await {
            answers.extend(answer);
            if answer.is_some_and(|it| it.stays && it.has_room) {
                break;
            }
        }
        let stragglers = async {
            while let Some(answer) = asked.next().await {
                answers.extend(answer);
            }
        };
        let _ = runtime::timeout(self.election / STRAGGLER_DIVISOR, stragglers).await;
        answers
    }

    /// Asks a voter whether it stays, and how far it has applied the log. Returns `None` if it does not answer in time.
    async fn ask(&self, id: RaftId) -> Option<Candidate> {
        let begun = Instant::now();
        let membership = self.consensus.membership();
        let node = self.peers.endpoint_of(id, &membership);
        let status = async {
            let status = self.peers.status(id, &membership, self.election).await?;
            Some((status.applied, begun.until(Instant::now())))
        };
        let is_leaving =
            self.peers.in_time(id, self.election, calls::is_leaving(&*node, self.peers.route(id)));
        let (status, is_leaving) = Box::pin(join(status, is_leaving)).await;
        let (applied, round_trip) = status?;
        let stays = match is_leaving.ok()? {
            Ok(is_leaving) => !is_leaving,
            // Release 0.2.4 cannot tell.
            Err(TransportError::Refused(Refusal { code: Code::UnknownCall, .. })) => true,
            Err(_) => return None,
        };
        Some(Candidate { id, stays, has_room: self.has_room(id), applied, round_trip })
    }

    /// How long a successor may need for the entries that it lacks. Under load, those of one round trip are always on their way.
    fn lag_max(&self, candidate: Candidate) -> Duration {
        candidate.round_trip.min(self.election()) + self.election() / 2
    }

    /// Waits until a candidate keeps up with the log, and with applying it. Each of the two waits has this timeout.
    async fn prepare(
        &self,
        initiator: Initiator,
        candidate: Candidate,
        timeout: Duration,
    ) -> Result<(), Refusal> {
        let node = candidate.id.node;
        let leaves = || {
            let reason = format!("node {node} is about to stop or is drained, and so cannot lead");
            Refusal::new(reason, initiator == Initiator::Node)
        };
        if !candidate.stays {
            return Err(leaves());
        }

        let mut holding = Rounds::new(self.lag_max(candidate));
        if !self.wait_for(candidate.id, timeout, |seen| holding.observe(seen)).await {
            return Err(Refusal::permanent(format!(
                "node {node} is too far behind to lead: it did not catch up with the log within {timeout:?}"
            )));
        }

        let begun = Instant::now();
        let mut applying = Rounds::new(self.lag_max(candidate));
        loop {
            let last = Some(self.log.state().last_index);
            let answer = self.ask(candidate.id).await;
            // Nodes that stop together get their signals a moment apart.
            if answer.is_some_and(|it| !it.stays) {
                return Err(leaves());
            }
            let at = begun.until(Instant::now());
            if applying.observe(LearnerProgress { at, matched: answer.map(|it| it.applied), last }) {
                return Ok(());
            }
            if at >= timeout || self.consensus.leadership().role != Role::Leader {
                return Err(Refusal::permanent(format!(
                    "node {node} is too far behind to lead: it holds the log, but has not applied it yet; try again later"
                )));
            }
            runtime::sleep(ASK_INTERVAL).await;
        }
    }

    /// The last entry that a member is known to hold.
    fn matched(&self, id: RaftId) -> Option<u64> {
        self.consensus.replication(id)?.matched
    }

    /// Waits until a member holds enough of this leader's log. Returns `false` after the timeout, or if this node no longer leads.
    async fn wait_for(
        &self,
        id: RaftId,
        timeout: Duration,
        mut is_enough: impl FnMut(LearnerProgress) -> bool + Send,
    ) -> bool {
        let begun = Instant::now();
        loop {
            let last = Some(self.log.state().last.map_or(0, |last| last.raft_index));
            let at = begun.until(Instant::now());
            if is_enough(LearnerProgress { at, matched: self.matched(id), last }) {
                return true;
            }
            if at >= timeout || self.consensus.leadership().role != Role::Leader {
                return false;
            }
            runtime::sleep(POLL_INTERVAL).await;
        }
    }
}
