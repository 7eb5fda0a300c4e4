//! Decides when this replica stands for election, and answers the other candidates.

use openraft::async_runtime::WatchReceiver;
use openraft::raft::{VoteRequest as RaftVoteRequest, VoteResponse};

use crate::ports::runtime::lock;
use crate::ports::transport::{TransportResult, VoteReply, VoteRequest};
use crate::raft::consensus::{Consensus, stopped};
use crate::raft::types::{Types, from_log_id, from_raft_vote, to_log_id, to_raft_vote};

/// The conditions of the election timer.
#[derive(Debug, Default)]
pub(crate) struct Timer {
    takes_part: bool,
    /// Matters only in a group that may sleep.
    campaigns: bool,
}

impl Consensus {
    /// Allows this replica to stand for election.
    pub(crate) fn enable_elections(&self) {
        self.change_timer(|timer| timer.takes_part = true);
    }

    /// Starts or stops the election timer of a group that may sleep.
    pub(crate) fn set_campaigning(&self, campaigns: bool) {
        self.change_timer(|timer| timer.campaigns = campaigns);
    }

    fn change_timer(&self, change: impl FnOnce(&mut Timer)) {
        let mut timer = lock(&self.election_timer);
        change(&mut timer);
        self.raft().runtime_config().elect(timer.takes_part && (timer.campaigns || self.on_demand.is_none()));
    }

    pub(crate) async fn vote(&self, request: VoteRequest) -> TransportResult<VoteReply> {
        let mut converted = to_raft_request(&request);
        // openraft wants the vote of the leader that hands over, but our message has only a flag. That is enough, because a term has one
        // leader, and its successor stands in the next term. A node that follows a newer leader refuses that term.
        converted.leadership_transfer_from =
            request.leadership_transfer.then(|| self.raft().server_metrics().borrow_watched().vote);
        let reply = self.raft().vote(converted).await.map(to_reply).map_err(stopped)?;
        crate::sometimes!(!reply.granted, "a vote is refused");
        crate::sometimes!(reply.granted, "a vote is granted");
        Ok(reply)
    }

    pub(crate) async fn pre_vote(&self, request: VoteRequest) -> TransportResult<VoteReply> {
        let mut reply =
            self.raft().pre_vote(to_raft_request(&request)).await.map(to_reply).map_err(stopped)?;
        // A leader that stands again no longer uses its lease, so it need not wait after a restart. openraft knows this only in the real vote.
        let (own, asked) = (reply.vote, request.vote);
        reply.granted |= own.node == asked.node && own.term < asked.term && reply.last <= request.last;
        crate::sometimes!(!reply.granted, "a pre-vote is refused");
        Ok(reply)
    }
}

fn to_raft_request(request: &VoteRequest) -> RaftVoteRequest<Types> {
    RaftVoteRequest::new(to_raft_vote(request.vote), request.last.map(to_log_id))
}

fn to_reply(response: VoteResponse<Types>) -> VoteReply {
    VoteReply {
        vote: from_raft_vote(&response.vote),
        granted: response.vote_granted,
        last: response.last_log_id.map(from_log_id),
        runs: Vec::new(),
    }
}
