//! Forms the cluster by the rules of [`super::claims`]. The founder sends claims and writes the first membership. The other
//! members accept a claim.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::OwnedRwLockReadGuard;

use super::claims::{bind, next_number};
use super::{Formation, IfEmpty};
use crate::collections::SmallMap;
use crate::error::Stopped;
use crate::format::identity::{Identity, Membership, NodeId, RaftId};
use crate::peers::Peers;
use crate::planted::{self, Bug};
use crate::ports::metadata_store::Claim;
use crate::ports::runtime::{self, Instant, lock};
use crate::ports::transport::{Hello, HelloReply, Route, TransportError, TransportResult};
use crate::raft::{Consensus, STOPPED};

/// While the cluster is not formed, this node waits this long before it asks the other nodes again.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// A node that does not form a cluster itself waits this long before it asks the other nodes again.
const SLOW_RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Before a founder forms a cluster, it listens this many election timeouts for messages from a former cluster. Within this time, the
/// members of that cluster begin an election and contact every voter.
const LISTEN_ELECTION_TIMEOUTS: u32 = 3;

/// A founder without other initial members listens at least this long.
const LISTEN_TIME_MIN: Duration = Duration::from_secs(1);

/// A founder with other initial members listens at most this long, because they rarely all lose their disks.
const LISTEN_TIME_MAX: Duration = Duration::from_secs(3);

/// When founders outbid each other, their claim numbers stay below this limit.
const OUTBIDDING_MAX: u64 = 1 << 32;

/// Timeout for contacting the founder at its own address. Must be shorter than [`super::REPLY_TIMEOUT`], because the founder meanwhile
/// waits for this node's answer.
const VERIFY_TIMEOUT: Duration = Duration::from_millis(500);

/// Marks a leader's request that may write the first entry of the log. This value is created when the request is checked. It is dropped
/// when consensus has taken the request.
pub(crate) struct FirstEntryGuard(
    #[expect(dead_code, reason = "held for what dropping it does")] Option<OwnedRwLockReadGuard<()>>,
);

pub(crate) fn listen_time(identity: &Identity, election: Duration, listens: bool) -> Duration {
    let time = election * LISTEN_ELECTION_TIMEOUTS;
    match identity.initial_members.len() {
        // The other members need a moment before they may vote.
        _ if !listens => RETRY_INTERVAL,
        1 => time.max(LISTEN_TIME_MIN),
        _ => time.min(LISTEN_TIME_MAX),
    }
}

impl Formation {
    fn founder(&self) -> Option<NodeId> {
        self.identity.initial_members.first().copied().filter(|_| !self.is_further)
    }

    // ----- the other members -----

    /// If this node's log is empty, accepts a founder's claim, unless this node has already accepted a higher one. Returns the accepted
    /// claim.
    ///
    /// If a claim has a very high number, no other founder can outbid it. So if this node knows the founder's address, it checks such a
    /// claim: the founder must answer at that address. Without this check, the claim could come from a node of an earlier cluster that
    /// still runs elsewhere.
    pub(super) async fn bind(
        &self,
        consensus: &Consensus,
        peers: &Peers,
        hello: &Hello,
    ) -> TransportResult<Option<Claim>> {
        // A founder whose disk was replaced may look like an outbid one. Only the real founder has a follower.
        let is_settled =
            hello.claim == Claim::SETTLED && self.is_outbid(consensus, hello.from, hello.cluster_key);
        let takes_claim = || is_settled || !self.is_formed();
        if hello.claim == 0 || Some(hello.from.node) != self.founder() || !takes_claim() {
            return Ok(None);
        }
        if self.if_empty != IfEmpty::Form && hello.claim != Claim::SETTLED {
            crate::throttled!(
                warn,
                "node {} wants to form a new cluster, but this node expects an existing one. If that node has lost its disk \
                 too, start it with --replace. If the cluster was never formed, start this node without --replace and --join \
                 (`NodeBuilder::replace`, `NodeBuilder::join`)",
                hello.from.node
            );
            return Ok(Some(Claim { number: 0, incarnation: 0 }));
        }
        let asked = Claim { number: hello.claim, incarnation: hello.from.incarnation };
        let held = self.metadata.get().claim;
        if asked.number > OUTBIDDING_MAX
            && held.is_none_or(|held| held.incarnation != asked.incarnation)
            && peers.configured().contains_key(&hello.from.node)
            && peers.greet(hello.from, &Membership::default(), VERIFY_TIMEOUT).await.is_none()
        {
            crate::sometimes!("a founder does not answer at its address");
            return Ok(Some(held.unwrap_or(Claim { number: 0, incarnation: 0 })));
        }
        let _nothing_enters = self.entering.write().await;
        // Once consensus has answered this call, the log contains the entries of all requests that were admitted earlier.
        consensus.membership_now().await.map_err(|error| TransportError::refused(STOPPED, &error))?;
        if !takes_claim() {
            return Ok(None);
        }
        let bound = self.metadata.change(move |metadata| {
            let before = metadata.claim;
            crate::sometimes!(
                before.is_some_and(|before| before.incarnation != asked.incarnation),
                "two founders want to form a cluster"
            );
            *metadata.claim.insert(bind(before, asked))
        });
        let bound = bound.await;
        bound
            .map(Some)
            .map_err(|error| TransportError::refused("the founder's claim cannot be saved", &error))
    }

    /// Returns the incarnation of `peer` from which this node accepts messages while its own log is empty. For the founder, this is the
    /// incarnation in the accepted claim. For any other node, it is `peer` itself.
    pub(super) fn followed(&self, peer: RaftId) -> RaftId {
        match self.metadata.get().claim {
            Some(claim) if Some(peer.node) == self.founder() => RaftId::new(peer.node, claim.incarnation),
            _ => peer,
        }
    }

    /// Whether `peer` is a founder that has lost against another founder. Such a founder has committed nothing, so it has no cluster key.
    fn is_outbid(&self, consensus: &Consensus, peer: RaftId, cluster_key: u64) -> bool {
        let is_unknown = || cluster_key == 0 && !consensus.membership().members.contains_key(&peer);
        // This runs for each append, so the copy of the membership comes last.
        self.followed(peer) != peer && (!self.is_formed() || is_unknown())
    }

    /// Refuses a peer's message if it is not meant for this node, or comes from the wrong cluster or founder.
    pub(crate) fn check_route(&self, consensus: &Consensus, route: &Route) -> Result<(), String> {
        if planted::is(Bug::AdmitAnyLife) {
            return Ok(());
        }
        let Identity { cluster, id, .. } = &self.identity;
        if self.cluster.excludes(route.cluster, route.cluster_key) {
            return Err(format!(
                "the message is for the cluster {}, but this node belongs to another cluster, {cluster}",
                route.cluster
            ));
        }
        if route.to != *id {
            crate::sometimes!("a message for another incarnation of its receiver is refused");
            if route.to.node == id.node && !self.is_formed() {
                *lock(&self.existing_member) = Some(route.from);
            }
            return Err(format!("the message is for {}, but this node is {id}", route.to));
        }
        if self.is_outbid(consensus, route.from, route.cluster_key) {
            crate::sometimes!("a message from an outbid founder is refused");
            return Err(format!(
                "this node has accepted the founder {}, not {}",
                self.followed(route.from),
                route.from
            ));
        }
        Ok(())
    }

    /// Like [`Formation::check_route`], but for a request that may write the first entry of the log.
    pub(crate) async fn enter(
        &self,
        consensus: &Consensus,
        route: &Route,
    ) -> Result<FirstEntryGuard, String> {
        if self.is_formed() {
            return self.check_route(consensus, route).map(|()| FirstEntryGuard(None));
        }
        let entering = self.entering.clone().read_owned().await;
        self.check_route(consensus, route).map(|()| FirstEntryGuard(Some(entering)))
    }

    // ----- the founder -----

    /// The number of this node's current claim; 0 if it makes no claim.
    pub(super) fn claim_number(&self) -> u64 {
        let founds = self.if_empty == IfEmpty::Form && Some(self.identity.id.node) == self.founder();
        if founds && !self.is_formed() { self.next_claim.load(Ordering::Relaxed) } else { 0 }
    }

    /// The claim number that this node sends when its log is not empty. A founder with a follower uses [`Claim::SETTLED`], so that all
    /// members follow this founder.
    pub(super) fn settled_claim(&self, consensus: &Consensus) -> u64 {
        let is_founder = Some(self.identity.id.node) == self.founder();
        if is_founder && consensus.has_follower() { Claim::SETTLED } else { 0 }
    }

    /// Asks the other nodes until the cluster is formed. If this node is the founder, it forms the cluster.
    pub(super) async fn form(&self, consensus: &Consensus, peers: &Peers) -> Result<(), Stopped> {
        // The time counts from the first answers of all initial members. Before that, this node's network may not work yet.
        let mut reached_all = None;
        while !self.is_formed() {
            let number = self.claim_number();
            let answers = self.ask(consensus, peers, false).await;
            let answers = answers.map_err(|error| Stopped::Refused(error.to_string()))?;
            self.note_absent(&answers, peers);
            if number > 0
                && let Some(members) = self.found(number, &answers, peers)
                && reached_all.get_or_insert_with(Instant::now).until(Instant::now()) >= self.listen_time
            {
                self.check_no_former_cluster()?;
                tracing::info!("forming the cluster {}", self.identity.cluster_name);
                return match consensus.initialize(members).await {
                    Err(error) if !self.is_formed() => {
                        Err(Stopped::Internal(format!("the cluster cannot be formed: {error}")))
                    }
                    Ok(()) | Err(_) => Ok(()),
                };
            }
            if self.is_formed() {
                break;
            }
            runtime::sleep(if self.if_empty == IfEmpty::Form { RETRY_INTERVAL } else { SLOW_RETRY_INTERVAL })
                .await;
        }
        Ok(())
    }

    fn note_absent(&self, answers: &[HelloReply], peers: &Peers) {
        let is_forming = self.if_empty == IfEmpty::Form && answers.iter().all(|answer| !answer.formed);
        let is_absent = |node: &&NodeId| {
            is_forming
                && **node != self.identity.id.node
                && answers.iter().all(|answer| answer.id.node != **node)
        };
        let absent = self.identity.initial_members.iter().filter(is_absent);
        *lock(&self.absent) =
            absent.filter_map(|node| Some((*node, peers.configured().get(node)?.clone()))).collect();
    }

    /// The initial members without which the cluster cannot form, with their addresses.
    pub(crate) fn absent_members(&self) -> Vec<(NodeId, String)> {
        if self.is_formed() { Vec::new() } else { lock(&self.absent).clone() }
    }

    /// Detects that all initial members have lost their disks. They know no other node that they could ask. But if their cluster has grown,
    /// the other members still send messages to the founder. So the founder waits a moment for such messages. It cannot notice members
    /// that start later.
    fn check_no_former_cluster(&self) -> Result<(), Stopped> {
        let Some(member) = *lock(&self.existing_member) else { return Ok(()) };
        crate::sometimes!("a founder hears from the cluster that it has founded before");
        let Identity { cluster_name, id, .. } = &self.identity;
        Err(Stopped::Refused(format!(
            "node {} has an empty data directory, but its cluster {cluster_name:?} was formed already: node {} of that cluster sends \
             messages to it. If this is the wrong directory, correct it. If the disk is lost, start the node with --replace and --join \
             (`NodeBuilder::replace`, `NodeBuilder::join`)",
            id.node, member.node
        )))
    }

    /// If every other initial member has an empty log and has accepted the claim with this number, returns the first membership.
    fn found(&self, number: u64, answers: &[HelloReply], peers: &Peers) -> Option<BTreeMap<RaftId, String>> {
        let Identity { id, initial_members, .. } = &self.identity;
        let own = Claim { number, incarnation: id.incarnation };
        let is_bound = |answer: &HelloReply| match answer.claim {
            Some(claim) => claim == own,
            // Older builds do not know claims. They answer with the incarnation that introduced itself last.
            None => answer.known_as == Some(*id),
        };
        let next = next_number(own, answers.iter().filter_map(|answer| answer.claim));
        self.next_claim.store(next, Ordering::Relaxed);
        let bound = answers.iter().filter(|answer| !answer.formed && is_bound(answer));
        let mut members: SmallMap<NodeId, RaftId> = bound.map(|answer| (answer.id.node, answer.id)).collect();
        members.insert(id.node, *id);
        initial_members
            .iter()
            .map(|node| Some((*members.get(node)?, peers.configured().get(node)?.clone())))
            .collect()
    }
}
