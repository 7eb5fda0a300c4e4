//! Implements openraft's network on top of any [`Endpoint`], and adds the timeouts that openraft leaves to us.
//!
//! A lost reply must never block replication for ever. So every call and every stream in this module has a timeout. openraft sets the
//! timeout of each call. A stream fails if a message is in flight and no reply arrives within `stall`. All these timeouts grow
//! with the link's [pace](crate::peers::pace). openraft itself would use the heartbeat interval as the timeout for appends, and streams
//! would often break. A large message gets more time while its link is congested, and after it has timed out.
//!
//! # A leader that can send but not receive
//!
//! If no quorum answers a leader, the leader stops its heartbeats. Without heartbeats, the followers can elect another leader. But
//! with our settings, openraft still sends unacknowledged entries. These entries reach the followers and prevent an election. So after an
//! append to a peer has failed, the leader first sends the peer a [`Hello`](crate::ports::transport::Hello). This message does not delay an
//! election. The leader sends no more entries to this peer until the peer has answered the `Hello`. The test
//! `a_leader_that_can_send_but_not_receive_steps_down` in `tests/processes/one_way_links.rs` covers this case.
//!
//! # A follower that was started with an old copy of its data directory
//!
//! openraft assumes that a follower keeps every entry that it has acknowledged. If a follower lacks such an entry, openraft sends the same
//! entries again and again. In debug builds, openraft panics instead. So at the start of each append stream, the leader tells the follower
//! which entry the follower has acknowledged last. If the follower lacks this entry, the follower stops. A follower that runs an older
//! release may report a conflict instead of stopping. This module refuses such a reply, so openraft never sees it.

mod appends;
mod commits;
mod heartbeats;
mod loan;
mod snapshots;
mod spare;

use std::future::Future;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;

use futures_util::future::{BoxFuture, Either, select};
use futures_util::stream::{self, BoxStream};
use futures_util::{FutureExt, Stream, StreamExt};
use openraft::alias::{SnapshotOf, VoteOf};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::RPCOption;

use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest as RaftVoteRequest, VoteResponse,
};
use openraft::{OptionalSend, RPCTypes, RaftNetworkFactory, RaftNetworkV2};

use appends::{AppendStream, SentAppends, to_append_request};
use commits::{Requests, hold_back};
use loan::lend;
use spare::{Race, Runner, rest_if_spare};

use super::consensus::ConsensusConfig;
use super::leadership::followers::{Follower, Followers};
use super::leadership::promise::Succession;
use super::leadership::vouching::Vouching;
use super::log::LastDurable;
use super::machine::{MachineAdapter, SnapshotHandle};
use super::patient_runtime::stream_on_clock;
use super::terms;
use super::types::{MemberNode, Types, from_log_id, from_raft_vote, to_log_id, to_raft_vote};
use crate::format::identity::RaftId;
use crate::peers::Peers;
use crate::peers::pace::LinkPace;
use crate::peers::shortage::Shortage;
use crate::planted::{self, Bug};
use crate::ports::log_store::Vote;
use crate::ports::runtime;
use crate::ports::transport::{
    AppendReply, AppendRequest, Endpoint, Replies, TransferRequest, TransportError, VoteReply, VoteRequest,
};
use crate::raft::log_time::LogClock;

/// In a node's further groups, the leader pauses this long while the pulses say that the peer is down.
const DOWN_PAUSE: Duration = Duration::from_secs(5);

/// On a congested link, a message gets the time that it needs at this rate. Many streams may share the link.
const CONGESTED_BYTES_PER_SECOND: usize = 2 << 10;

/// Creates connections to peers.
pub(crate) struct Network {
    peers: Arc<Peers>,
    machine: MachineAdapter,
    clock: Arc<LogClock>,
    durable: LastDurable,
    config: ConsensusConfig,
    followers: Followers,
    succession: Arc<Succession>,
    race: Arc<Mutex<Race>>,
}

impl Network {
    pub(crate) fn new(
        peers: Arc<Peers>,
        machine: MachineAdapter,
        clock: Arc<LogClock>,
        durable: LastDurable,
        config: ConsensusConfig,
        followers: Followers,
        succession: Arc<Succession>,
    ) -> Self {
        Network { peers, machine, clock, durable, config, followers, succession, race: Arc::default() }
    }
}

/// A connection to one peer. Each of openraft's tasks has its own connection.
pub(crate) struct Connection {
    peers: Arc<Peers>,
    machine: MachineAdapter,
    clock: Arc<LogClock>,
    durable: LastDurable,
    target: RaftId,
    /// The peer's address in the membership at the time when this connection was created.
    recorded: String,
    stall: Duration,
    heartbeat: Duration,
    election: Duration,
    follower: Arc<Follower>,
    succession: Arc<Succession>,
    vouching: Arc<Vouching>,
    runner: Arc<Runner>,
    link: Arc<LinkPace>,
    is_for_heartbeats: bool,
    /// Whether the last stream could not be opened.
    is_unopened: bool,
    /// When this connection last offered entries to the follower although its disk was full.
    offered_at: Option<runtime::Instant>,
    idle: Mutex<Option<heartbeats::IdleStream>>,
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Connection;

    async fn new_heartbeat_client(&mut self, target: RaftId, recorded: &MemberNode) -> Connection {
        Connection { is_for_heartbeats: true, ..self.new_client(target, recorded).await }
    }

    async fn new_client(&mut self, target: RaftId, recorded: &MemberNode) -> Connection {
        Connection {
            peers: self.peers.clone(),
            machine: self.machine.clone(),
            clock: self.clock.clone(),
            durable: self.durable.clone(),
            target,
            recorded: recorded.address.to_string(),
            stall: self.config.stall(),
            heartbeat: self.config.heartbeat,
            election: self.config.election,
            follower: self.followers.get(target),
            succession: self.succession.clone(),
            vouching: self.followers.vouching.clone(),
            runner: Runner::join(&self.race, target, self.config.heartbeat),
            link: self.peers.pace.link(target.node),
            is_for_heartbeats: false,
            is_unopened: false,
            offered_at: None,
            idle: Mutex::default(),
        }
    }
}

impl Connection {
    /// Returns the endpoint for the peer's current address.
    fn endpoint(&self) -> Arc<dyn Endpoint> {
        self.peers.endpoint_at(self.target.node, &self.peers.address(self.target, &self.recorded))
    }

    fn error(&self, error: TransportError) -> RPCError<Types> {
        if let TransportError::Denied(reason) = &error {
            crate::throttled!(warn, "cannot talk to node {}: {reason}", self.target.node);
        }
        match error {
            TransportError::Broken { .. } => RPCError::Network(NetworkError::new(&error)),
            // A peer that refuses will probably refuse again, so openraft should pause before a retry.
            _ => RPCError::Unreachable(Unreachable::new(&error)),
        }
    }

    /// Refuses a reply if no honest node can have the reply's term. Otherwise openraft would adopt this term. `own` is this node's term.
    /// Returns the vote for openraft.
    fn check_term(&self, own: u64, vote: Vote) -> Result<Vote, RPCError<Types>> {
        terms::check_reply(own, vote).map_err(|reason| {
            crate::throttled!(warn, node = self.target.node, reason, "refused a reply");
            self.error(TransportError::refusal(reason))
        })?;
        // After a false request in this node's name, the peer has a later vote for this node. openraft would adopt that vote, but would
        // not step down. So it gets only the term.
        let names_this_node = vote.term > own && vote.node == self.peers.local();
        Ok(if names_this_node { Vote { node: self.target, committed: false, ..vote } } else { vote })
    }

    fn to_vote_request(&self, request: RaftVoteRequest<Types>) -> VoteRequest {
        VoteRequest {
            vote: from_raft_vote(&request.vote),
            last: request.last_log_id.map(from_log_id),
            leadership_transfer: request.leadership_transfer_from.is_some(),
            runs: self.peers.runs(),
        }
    }

    /// Holds back a pre-vote while this node still owes time to its leader, or to that leader's successor.
    async fn check_not_premature(&self, asked: Vote) -> Result<(), RPCError<Types>> {
        match self.succession.is_premature(asked.term.saturating_sub(1), self.peers.patience().now()).await {
            true => Err(self.error(TransportError::refusal("the leader may only have paused"))),
            false => Ok(()),
        }
    }

    /// Checks a peer's reply to a request for a vote, and converts it for openraft.
    fn check_vote(
        &self,
        asked: Vote,
        reply: Result<VoteReply, RPCError<Types>>,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let reply = match reply {
            Err(_) if planted::is(Bug::CountSilentVotes) => {
                VoteReply { vote: asked, granted: true, last: None, runs: Vec::new() }
            }
            reply => reply?,
        };
        let reply = VoteReply { vote: self.check_term(asked.term, reply.vote)?, ..reply };
        self.peers.check_runs(self.target, &reply.runs).map_err(|reason| {
            crate::throttled!(error, reason, "did not count a vote");
            self.error(TransportError::refusal(reason))
        })?;
        Ok(to_vote_response(reply))
    }

    fn timeout(&self, action: RPCTypes, timeout: Duration) -> RPCError<Types> {
        RPCError::Timeout(Timeout { action, id: self.peers.local(), target: self.target, timeout })
    }

    /// Waits for the reply to a message of this size on a stream.
    async fn reply_to<T>(&self, bytes: usize, reply: impl Future<Output = T>) -> Result<T, runtime::Elapsed> {
        let (begun, mut arriving) = (runtime::Instant::now(), pin!(reply));
        let latest = begun + Duration::from_secs((bytes / CONGESTED_BYTES_PER_SECOND) as u64);
        let reply = loop {
            let timeout = self.follower.reply_timeout(self.stall, bytes);
            match self.link.patience.timeout(timeout, &mut arriving).await {
                Err(_) if self.link.is_congested() && runtime::Instant::now() < latest => {}
                reply => break reply,
            }
        };
        let waited = reply.is_ok().then(|| begun.until(runtime::Instant::now()));
        self.follower.adapt_timeout(self.stall, bytes, waited);
        reply
    }

    /// Adds a timeout to a call.
    async fn call<T>(
        &self,
        action: RPCTypes,
        ttl: Duration,
        call: impl Future<Output = Result<T, TransportError>>,
    ) -> Result<T, RPCError<Types>> {
        match self.link.patience.timeout(ttl, call).await {
            Ok(Ok(value)) => Ok(value),
            Ok(Err(error)) => {
                self.peers.report_failure(self.target);
                Err(self.error(error))
            }
            Err(_) => {
                self.peers.report_failure(self.target);
                Err(self.timeout(action, ttl))
            }
        }
    }

    /// Checks that the peer answers, if earlier messages have failed.
    async fn greet_if_suspect(&self) -> Result<(), RPCError<Types>> {
        if self.follower.is_suspect() {
            crate::sometimes!("a leader greets a follower after a failed append");
            let endpoint = self.endpoint();
            let hello = endpoint.hello(self.peers.hello());
            self.call(RPCTypes::AppendEntries, self.stall, hello).await?;
            self.follower.suspect(false);
        }
        Ok(())
    }

    /// A full follower still takes changes of the members, so it is offered its entries from time to time. But each offer makes this node
    /// read and send a whole batch, and consensus would repeat that several times a second.
    fn spare_full_follower(&mut self) -> Result<(), RPCError<Types>> {
        if !self.follower.has_stalled() || self.peers.shortages.of(self.target.node) != Shortage::Full {
            return Ok(());
        }
        let now = runtime::Instant::now();
        if self.offered_at.is_some_and(|at| at.until(now) < self.stall) {
            return Err(self.error(TransportError::refusal(format!("node {} has no room", self.target.node))));
        }
        self.offered_at = Some(now);
        Ok(())
    }

    /// Opens an append stream.
    async fn open(
        &self,
        requests: BoxStream<'static, AppendRequest>,
    ) -> Result<Replies<AppendReply>, RPCError<Types>> {
        self.greet_if_suspect().await?;
        let endpoint = self.endpoint();
        let opening = endpoint.append(self.peers.route(self.target), requests);
        let opened = self.call(RPCTypes::AppendEntries, self.stall, opening).await;
        if opened.is_err() {
            self.follower.suspect(true);
        }
        opened
    }

    /// Opens an append stream for openraft's requests.
    async fn stream(&self, input: Requests) -> Result<AppendStream, RPCError<Types>> {
        let sent = Arc::new(SentAppends::default());
        let (counter, last, follower) = (sent.clone(), sent.clone(), self.follower.clone());
        let (clock, durable) = (self.clock.clone(), self.durable.clone());
        // After the last request, this node waits until the peer ends the reply stream. This wait needs a timeout, too. So the end of the
        // request stream is counted as one more request.
        let end = stream::poll_fn(move |_| {
            if !planted::is(Bug::ForgetLostEnd) {
                last.count();
            }
            Poll::Ready(None)
        });
        let requests = input
            .map(move |request| {
                let asks_for_lease = follower.is_asked_for_lease(from_raft_vote(&request.vote).term);
                counter.begin(&request, asks_for_lease);
                let mut request = to_append_request(request, &clock, &durable, asks_for_lease);
                if counter.count() == 0 {
                    counter.term.store(request.vote.term, Ordering::Relaxed);
                    request.acknowledged = follower.acknowledged(request.vote.term);
                }
                request
            })
            .chain(end)
            .boxed();
        let replies = self.open(requests).await?;
        Ok(AppendStream::new(replies, sent))
    }
}

impl RaftNetworkV2<Types> for Connection {
    type SnapshotData = SnapshotHandle;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _option: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        self.exchange(request).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Result<AppendResult<Types>, RPCError<Types>>>, RPCError<Types>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        let connection = self;
        async move {
            if connection.is_for_heartbeats {
                let connection = &*connection;
                return Ok(input
                    .then(move |heartbeat| connection.heartbeat(heartbeat, option.hard_ttl()))
                    .boxed());
            }
            connection.spare_full_follower()?;
            if connection.is_unopened {
                crate::sometimes!(
                    "a stream of appends that could not be opened is tried again after a while"
                );
                connection.peers.wait_while_down(connection.target, DOWN_PAUSE).await;
            }
            let groups = connection.peers.shares().busy_groups.clone();
            let input = stream_on_clock(connection.peers.patience().clone(), input);
            let input = rest_if_spare(input.boxed(), connection.runner.clone(), connection.follower.clone());
            let input = hold_back(input, connection.follower.clone(), groups, connection.heartbeat);
            let (input, loan) = lend(input);
            let opened = connection.stream(input).await;
            connection.is_unopened = opened.is_err();
            Ok(opened?.into_replies(connection).map(move |reply| (&loan, reply).1).boxed())
        }
        .boxed()
    }

    async fn vote(
        &mut self,
        request: RaftVoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let route = self.peers.route(self.target);
        let asked = from_raft_vote(&request.vote);
        let endpoint = self.endpoint();
        let call = endpoint.vote(route, self.to_vote_request(request));
        let reply = self.call(RPCTypes::Vote, option.hard_ttl(), call).await;
        self.check_vote(asked, reply)
    }

    async fn pre_vote(
        &mut self,
        request: RaftVoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let route = self.peers.route(self.target);
        let asked = from_raft_vote(&request.vote);
        self.check_not_premature(asked).await?;
        let endpoint = self.endpoint();
        let call = endpoint.pre_vote(route, self.to_vote_request(request));
        let reply = self.call(RPCTypes::Vote, option.hard_ttl(), call).await;
        // The leader may have returned meanwhile. openraft would count a late reply for its next pre-vote in the same term.
        self.check_not_premature(asked).await?;
        self.check_vote(asked, reply)
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: SnapshotOf<Types, SnapshotHandle>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let sending = pin!(self.send_snapshot(vote, snapshot.snapshot));
        let cancel = pin!(cancel);
        let sent = select(cancel, sending).await;
        self.peers.set_snapshot_progress(self.target, None);
        match sent {
            Either::Left((closed, _)) => {
                crate::sometimes!("a leader is deposed while it sends a snapshot");
                Err(StreamingError::Closed(closed))
            }
            Either::Right((sent, _)) => sent.map_err(StreamingError::from),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        let route = self.peers.route(self.target);
        let request = TransferRequest {
            from_leader: from_raft_vote(request.from_leader()),
            to: *request.to_node_id(),
            last: request.last_log_id().copied().map(from_log_id),
        };
        let endpoint = self.endpoint();
        self.call(RPCTypes::TransferLeader, option.hard_ttl(), endpoint.transfer(route, request)).await?;
        Ok(Ok(()))
    }
}

fn to_vote_response(reply: VoteReply) -> VoteResponse<Types> {
    VoteResponse::new(to_raft_vote(reply.vote), reply.last.map(to_log_id), reply.granted)
}
