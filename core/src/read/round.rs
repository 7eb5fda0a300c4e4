//! The messages of one read round ([`super::read_index`]). They travel on streams that stay open.
//!
//! A leader's commit index is up to date if no later leader was elected before the round began. An election needs the votes of a majority.
//! So it is enough that a majority of the voters reports the leader's term after the round has begun. No clock is involved.
//!
//! - The leader asks the voters that answered first in the last round. It asks the others only after [`HEAD_START`].
//! - A follower sends its own term with its question. Among three voters, the follower and the leader are a majority, so the leader
//!   answers at once. Otherwise the question joins the leader's next round.
//!
//! A stream carries one question at a time. So rounds that overlap use several streams, and no answer can count for the wrong round.
//!
//! If this fails, the round falls back to the slower method of release 0.1: the leader sends heartbeats, and a follower calls
//! `Endpoint::read_index`.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::{BoxStream, FuturesUnordered};
use tokio::sync::mpsc;

use super::read_index::ReadRounds;
use crate::collections::SmallMap;
use crate::format::identity::{Membership, RaftId};
use crate::peers::Peers;
use crate::ports::runtime::{self, Instant, lock};
use crate::ports::transport::request_stream::{no_answer, outgoing};
use crate::ports::transport::{
    Confirm, Replies, Role, RoundReply, RoundRequest, TransportError, TransportResult,
};
use crate::raft::Consensus;

/// The leader waits this long for the voters that answered first last time, before it asks all voters.
const HEAD_START: Duration = Duration::from_millis(2);

/// Number of idle streams that are kept for one member. Overlapping rounds take them again at once, so a few are enough.
const IDLE_MAX: usize = 4;

/// Returns the term of this node's latest vote, even if the vote is not durable yet. Returns `None` if this node may have forgotten a vote.
pub(crate) type OwnTerm = Box<dyn Fn() -> Option<u64> + Send + Sync>;

/// A stream on which no question is in flight.
type IdleStream = (mpsc::UnboundedSender<RoundRequest>, Replies<RoundReply>);

/// The idle streams to each member that has answered its latest question. Quorum rounds and lease rounds each have their own.
type IdleStreams = Mutex<SmallMap<(RaftId, Confirm), Vec<IdleStream>>>;

/// A question in flight. If it gets no answer, the member's idle streams close, too. They would most likely fail in the same way.
struct Question<'a> {
    streams: &'a IdleStreams,
    to: (RaftId, Confirm),
    answered_on: Option<IdleStream>,
}

impl Drop for Question<'_> {
    fn drop(&mut self) {
        let mut streams = lock(self.streams);
        let Some(stream) = self.answered_on.take() else { return drop(streams.remove(&self.to)) };
        let idle = streams.entry(self.to).or_default();
        if idle.len() < IDLE_MAX {
            idle.push(stream);
        }
    }
}

/// The leader's view at the beginning of a round. No other voter has confirmed it yet.
struct Unconfirmed {
    term: u64,
    raft_index: u64,
    membership: Membership,
}

/// Runs the rounds of this node, and answers the questions of other nodes.
pub(crate) struct RoundRunner {
    consensus: Consensus,
    peers: Arc<Peers>,
    own_term: OwnTerm,
    /// Timeout for opening a stream. It must end before the round does. Otherwise this node would never try a member's other address.
    open_timeout: Duration,
    streams: IdleStreams,
}

impl RoundRunner {
    pub(crate) fn new(
        consensus: Consensus,
        peers: Arc<Peers>,
        own_term: OwnTerm,
        open_timeout: Duration,
    ) -> Self {
        RoundRunner { consensus, peers, own_term, open_timeout, streams: Mutex::default() }
    }

    /// Runs one round, and returns the read index.
    pub(crate) async fn run(&self, confirm: Confirm) -> Result<u64, String> {
        self.consensus.wake();
        let now = self.consensus.leadership();
        if now.role != Role::Leader {
            let leader = now.leader.filter(|leader| *leader != self.peers.local());
            return self.ask_leader(leader.ok_or("no leader is known")?, confirm).await;
        }
        if confirm == Confirm::Quorum
            && let Some(unconfirmed) = self.unconfirmed().await
        {
            return self.ask_voters(unconfirmed).await;
        }
        self.consensus.read_index(confirm).await
    }

    /// Answers a question of the node `from`. `reads` are this node's own linearizable reads.
    pub(crate) async fn answer(&self, from: RaftId, request: RoundRequest, reads: &ReadRounds) -> RoundReply {
        let reply = match request {
            RoundRequest::Term => (self.own_term)()
                .map(RoundReply::Term)
                .ok_or_else(|| "this node does not vote now".to_owned()),
            RoundRequest::ReadIndex { confirm, term } => {
                self.read_index_for(from, confirm, term, reads).await.map(RoundReply::ReadIndex)
            }
        };
        reply.unwrap_or_else(RoundReply::Refused)
    }

    /// Returns a read index for a follower that has reported the term `its_term`.
    pub(crate) async fn read_index_for(
        &self,
        follower: RaftId,
        confirm: Confirm,
        its_term: u64,
        reads: &ReadRounds,
    ) -> Result<u64, String> {
        self.consensus.expedite_commits(follower);
        if confirm == Confirm::Lease {
            return self.consensus.read_index(confirm).await;
        }
        match self.unconfirmed().await {
            Some(Unconfirmed { term, raft_index, membership })
                if its_term == term && self.is_majority(&membership, &[follower].into()) =>
            {
                crate::sometimes!("a follower confirms the leader for its own reads");
                Ok(raft_index)
            }
            Some(_) => reads.read_index(Instant::now()).await,
            None => self.consensus.read_index(confirm).await,
        }
    }

    /// Returns this leader's term, its read index and its members. This node has confirmed the term; no other voter has.
    async fn unconfirmed(&self) -> Option<Unconfirmed> {
        let (term, raft_index) = self.consensus.unconfirmed_read_index().await?;
        let membership = self.consensus.membership();
        // These checks come last. So the members are those of this term, and not those of a later leader.
        let still_leads = self.consensus.leadership().term == term && (self.own_term)() == Some(term);
        still_leads.then_some(Unconfirmed { term, raft_index, membership })
    }

    /// Whether this node and `others` are a majority of each set of voters.
    fn is_majority(&self, membership: &Membership, others: &BTreeSet<RaftId>) -> bool {
        membership.is_majority(|id| id == self.peers.local() || others.contains(&id))
    }

    async fn ask_voters(
        &self,
        Unconfirmed { term, raft_index, membership }: Unconfirmed,
    ) -> Result<u64, String> {
        let membership = &membership;
        let voters = membership
            .members
            .keys()
            .copied()
            .filter(|id| *id != self.peers.local() && membership.is_voter(*id));
        let ask = |voter| async move {
            if !lock(&self.streams).contains_key(&(voter, Confirm::Quorum)) {
                runtime::sleep(HEAD_START).await;
            }
            let reply = self.ask(voter, Confirm::Quorum, RoundRequest::Term, membership).await;
            if matches!(reply, Err(TransportError::Unreachable { .. })) {
                self.peers.report_failure(voter);
            }
            (reply == Ok(RoundReply::Term(term))).then_some(voter)
        };
        let mut answers: FuturesUnordered<_> = voters.map(ask).collect();
        let mut confirmed = BTreeSet::new();
        let mut by_heartbeats = pin!(self.consensus.read_index(Confirm::Quorum));
        let mut has_failure = false;
        while !self.is_majority(membership, &confirmed) {
            tokio::select! {
                biased;
                answer = answers.next(), if !answers.is_empty() => match answer.flatten() {
                    Some(voter) => _ = confirmed.insert(voter),
                    None => has_failure = true,
                },
                found = &mut by_heartbeats, if has_failure || answers.is_empty() => return found,
            }
        }
        Ok(raft_index)
    }

    async fn ask_leader(&self, leader: RaftId, confirm: Confirm) -> Result<u64, String> {
        let membership = self.consensus.membership();
        if !membership.members.contains_key(&leader) {
            return Err("this node does not know the address of the leader yet".to_owned());
        }
        let request = RoundRequest::ReadIndex { confirm, term: (self.own_term)().unwrap_or(0) };
        let found = match self.ask(leader, confirm, request, &membership).await {
            Ok(RoundReply::ReadIndex(raft_index)) => Ok(raft_index),
            Ok(RoundReply::Refused(reason)) => return Err(reason),
            Err(error @ TransportError::Unreachable { .. }) => Err(error),
            Ok(RoundReply::Term(_)) | Err(_) => {
                let endpoint = self.peers.endpoint_of(leader, &membership);
                endpoint.read_index(self.peers.route(leader), confirm).await.map(|answer| answer.raft_index)
            }
        };
        found.map_err(|error| {
            self.peers.report_failure(leader);
            error.to_string()
        })
    }

    /// Asks a member one question. Dropping the future closes the stream, so a late reply never counts for a later round.
    async fn ask(
        &self,
        id: RaftId,
        kind: Confirm,
        request: RoundRequest,
        membership: &Membership,
    ) -> TransportResult<RoundReply> {
        let mut question = Question { streams: &self.streams, to: (id, kind), answered_on: None };
        let idle = lock(&self.streams).get_mut(&question.to).and_then(Vec::pop);
        let (requests, mut replies) = match idle {
            Some((requests, replies)) if requests.send(request).is_ok() => (requests, replies),
            _ => {
                lock(&self.streams).retain(|(id, _), _| membership.members.contains_key(id));
                let (requests, outgoing) = outgoing();
                requests.send(request).map_err(|_| no_answer())?;
                (requests, self.open(id, membership, outgoing).await?)
            }
        };
        let reply = replies.next().await.ok_or_else(no_answer)??;
        question.answered_on = Some((requests, replies));
        Ok(reply)
    }

    async fn open(
        &self,
        id: RaftId,
        membership: &Membership,
        requests: BoxStream<'static, RoundRequest>,
    ) -> TransportResult<Replies<RoundReply>> {
        let endpoint = self.peers.endpoint_of(id, membership);
        let opening = endpoint.read_rounds(self.peers.route(id), requests);
        self.peers.patience().timeout(self.open_timeout, opening).await.unwrap_or_else(|_| {
            let (address, reason) = (format!("node {}", id.node), "it does not answer".to_owned());
            Err(TransportError::Unreachable { address, reason })
        })
    }
}
