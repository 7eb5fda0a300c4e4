//! Forms a cluster exactly once, and keeps out nodes that must not take part in it.
//!
//! Nodes with the same cluster name and the same initial members form a cluster by themselves. They may start in any order. At every start,
//! a node introduces itself to all others ([`Hello`]). Each answer says whether the other node belongs to the same cluster, and whether
//! that cluster is formed. The answer also says under which incarnation the cluster knows this node.
//!
//! - **Founding.** The *founder* is the initial member with the lowest id. It writes the first membership, with the incarnation of each
//!   member. Before that, every other initial member must answer, have an empty log, and promise to follow only this founder. The module
//!   `claims` explains why two founders cannot both get followers. Beyond loopback, the host starts an empty founder only after `init`.
//! - **A lost disk.** Assume that a node has an empty log. A peer says that the cluster is already formed, and that the cluster knows this
//!   node under another incarnation. Then the node has lost its votes and entries, and does not start. If the operator confirms that the
//!   disk is lost ([`IfEmpty::Replace`]), the node takes part under its new incarnation. A change of the members then replaces the old
//!   incarnation with the new one.
//! - **An older copy.** A node that runs on an older copy of its data directory does not start either; see `old_copies`.
//! - **Joining.** A node with [`IfEmpty::Wait`] does not form a cluster. It waits until an operator adds it. Then the leader
//!   sends it the log.
//! - **Removal.** A node may have missed later memberships. If such a later membership does not contain the node, the node was removed.
//!   Such a node does not start, because no leader would send it anything.

mod claims;
mod old_copies;
mod founding;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::ready;
use futures_util::stream::FuturesUnordered;
use futures_util::{Stream, StreamExt};
use tokio::sync::RwLock;

use crate::collections::SmallMap;
use crate::error::StartError;
use crate::format::entry::EntryId;
use crate::format::identity::{Identity, NodeId, RaftId};
use crate::format::versions::Versions;
use crate::peers::Peers;
use crate::peers::cluster::Cluster;
use crate::peers::metadata::NodeMetadata;
use crate::planted::{self, Bug};
use crate::ports::log_store::LogStore;
use crate::ports::runtime::{lock, watch};
use crate::ports::transport::{Hello, HelloReply, MembershipVersion, TransportError, TransportResult};
use crate::raft::{Consensus, STOPPED};
use crate::replica::stop::Stop;

pub use crate::members::loopback::is_loopback;
pub(crate) use founding::{FirstEntryGuard, listen_time};
use old_copies::Leaders;

/// Timeout for the answer of one node.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// The action of a node that starts with an empty log. It has no effect if the log is not empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, Hash)]
pub enum IfEmpty {
    /// The node forms the cluster with the other initial members. If the cluster is already formed, the node has lost its disk
    /// and does not start.
    #[default]
    Form,
    /// The node waits until an operator adds it to a cluster.
    Wait,
    /// The node has lost its disk and replaces its former incarnation in the cluster.
    Replace,
}

/// Forms the cluster together with the other nodes, and checks their answers.
pub(crate) struct Formation {
    identity: Identity,
    cluster: Cluster,
    log: Arc<dyn LogStore>,
    metadata: Arc<NodeMetadata>,
    if_empty: IfEmpty,
    /// Whether this is one of the node's further groups. The directory founds them, and the first group keeps the claims and the runs.
    is_further: bool,
    /// The versions that this build supports.
    versions: Versions,
    /// The number of this node's next claim. Only the founder uses it.
    next_claim: AtomicU64,
    /// A node that is already a member of the cluster. It contacted this node while this node's log was empty.
    existing_member: Mutex<Option<RaftId>>,
    /// The initial members that have not answered the last attempt to form the cluster, with their addresses.
    absent: Mutex<Vec<(NodeId, String)>>,
    /// A founder listens this long for members of a former cluster.
    listen_time: Duration,
    /// Whether this node may vote and stand for election.
    takes_part: watch::Sender<bool>,
    /// The last entries that leaders have reported as durable.
    leaders: Leaders,
    /// Whether an operator has asked for a repair of this directory.
    pub(crate) is_repair_requested: AtomicBool,
    /// Guards the empty log. A request that may write the first entry holds the read lock. While a claim holds the write lock, the log
    /// stays empty.
    entering: Arc<RwLock<()>>,
}

impl Formation {
    pub(crate) fn new(
        identity: Identity,
        cluster: Cluster,
        log: Arc<dyn LogStore>,
        metadata: Arc<NodeMetadata>,
        if_empty: IfEmpty,
        versions: Versions,
        listen_time: Duration,
    ) -> Self {
        let (next_claim, entering, leaders) = (AtomicU64::new(1), Arc::default(), Leaders::default());
        Formation {
            identity,
            cluster,
            log,
            metadata,
            if_empty,
            is_further: false,
            versions,
            next_claim,
            existing_member: Mutex::default(),
            absent: Mutex::default(),
            listen_time,
            takes_part: watch::Sender::new(planted::is(Bug::ForgetLease)),
            leaders,
            is_repair_requested: AtomicBool::new(false),
            entering,
        }
    }

    /// Turns this into the formation of one of the node's further groups.
    pub(crate) fn further(self) -> Self {
        Formation { is_further: true, ..self }
    }

    /// Whether this node should replace its former incarnation, whose disk is lost.
    pub(crate) fn replaces(&self) -> bool {
        self.if_empty == IfEmpty::Replace
    }

    /// Whether this node's log has an entry. If so, the cluster is formed.
    pub(crate) fn is_formed(&self) -> bool {
        self.log.state().last.is_some()
    }

    /// Answers a node that introduces itself. The caller must then set [`HelloReply::removed`] and [`HelloReply::leads`].
    pub(crate) async fn answer(
        &self,
        consensus: &Consensus,
        peers: &Peers,
        hello: &Hello,
    ) -> TransportResult<HelloReply> {
        let Identity { cluster, cluster_name, id, model, .. } = self.identity.clone();
        let (cluster_key, versions) = (self.cluster.key(), self.versions);
        let group = hello.group;
        let mut answer = HelloReply {
            cluster,
            cluster_key,
            cluster_name,
            id,
            model,
            versions,
            group,
            ..HelloReply::default()
        };
        if self.cluster.excludes(hello.cluster, hello.cluster_key) {
            answer.formed = self.is_formed();
            return Ok(answer);
        }
        answer.claim = self.bind(consensus, peers, hello).await?;
        if hello.members_at.is_some() && !self.is_formed() {
            *lock(&self.existing_member) = Some(hello.from);
        }
        // Read `formed` before the membership. In the other order, the cluster could be formed between the two reads, and the answer would
        // contradict itself.
        answer.formed = self.is_formed();
        let (_, membership) =
            consensus.membership_now().await.map_err(|error| TransportError::refused(STOPPED, &error))?;
        answer.known_as = match answer.formed {
            true => membership.find_incarnation(hello.from),
            false => Some(self.followed(hello.from)),
        };
        answer.acknowledged = consensus.acknowledged(hello.from);
        answer.held = self.leaders.held_by(hello.from);
        answer.run = self.metadata.get().runs.last().copied();
        if !self.is_further {
            self.check_sender_runs(hello, membership, peers, &mut answer).await;
        }
        Ok(answer)
    }

    /// Sends one question to every other node that may know the cluster. Returns their answers, or an error if this node must not start.
    ///
    /// This function looks only at the committed membership to decide whether this node was removed. An uncommitted membership may have
    /// been dropped. If only such a dropped membership contained this node, the node was never a member. It still waits to be added.
    /// `was_member` says that this node was a member earlier.
    pub(crate) async fn ask(
        &self,
        consensus: &Consensus,
        peers: &Peers,
        was_member: bool,
    ) -> Result<Vec<HelloReply>, StartError> {
        let own = self.identity.id.node;
        // After a start, only consensus knows the current membership.
        let (effective, membership) = consensus.membership_now().await.map_err(StartError::Internal)?;
        let id = |version: MembershipVersion| EntryId::new(version.term, version.raft_index);
        // After a start, consensus learns the commit index only by applying entries. So read the commit index from the log. A voter in an
        // uncommitted membership was already a learner in the committed membership. So a voter stays a member even if the uncommitted
        // membership is dropped.
        let is_certain =
            self.log.state().committed >= effective.map(id) || membership.is_voter(self.identity.id);
        let (version, committed) = match is_certain {
            true => (effective, membership.clone()),
            false => consensus.membership_committed().await.map_err(StartError::Internal)?,
        };
        let is_member = committed.members.contains_key(&self.identity.id);
        // The address of a former member may belong to a different node now.
        let is_expected = |node: NodeId| {
            node != own && (!self.is_formed() || membership.members.keys().any(|member| member.node == node))
        };
        let given = peers.configured().iter().filter(|(node, _)| is_expected(**node));
        let given: SmallMap<&String, NodeId> = given.map(|(node, address)| (address, *node)).collect();
        let members_at = version.filter(|_| is_member || was_member).map(id);
        let others = peers.others(&membership);
        let mut round = self.send_hellos(
            &others,
            Hello { members_at, claim: self.claim_number(), ..peers.hello() },
            peers,
        );
        let mut answers = Vec::new();
        // Check each answer at once. If this node must not take part, it should find out without waiting for silent nodes.
        while let Some((address, answer)) = round.next().await {
            self.check_copy(consensus, &answer).await?;
            self.check_hello_reply(address, given.get(address).copied(), &answer, is_member)?;
            answers.push(answer);
        }
        Ok(answers)
    }

    /// Sends `hello` and the list of this node's runs to `addresses`. Returns the answers as they arrive.
    fn send_hellos<'a>(
        &self,
        addresses: &'a BTreeSet<String>,
        hello: Hello,
        peers: &Peers,
    ) -> impl Stream<Item = (&'a String, HelloReply)> + Unpin + use<'a> {
        let hello = Hello { runs: peers.runs(), ..hello };
        let calls = addresses.iter().map(|address| {
            let (endpoint, hello, patience) =
                (peers.endpoint(address), hello.clone(), peers.patience().clone());
            async move {
                match patience.timeout(REPLY_TIMEOUT, endpoint.hello(hello)).await {
                    Ok(Ok(answer)) => return Some((address, answer)),
                    Ok(Err(TransportError::Denied(reason))) => {
                        crate::throttled!(warn, "cannot talk to a peer: {reason}")
                    }
                    Ok(Err(error)) => tracing::debug!(address, %error, "does not answer yet"),
                    Err(_) => tracing::debug!(address, "does not answer yet"),
                }
                None
            }
        });
        calls.collect::<FuturesUnordered<_>>().filter_map(ready)
    }

    /// Checks the answer of the node at `address`. `given` is the node that should be at that address, according to this node's
    /// configuration.
    fn check_hello_reply(
        &self,
        address: &str,
        given: Option<NodeId>,
        answer: &HelloReply,
        is_member: bool,
    ) -> Result<(), StartError> {
        let Identity { cluster, cluster_name, id, .. } = &self.identity;
        let peer = given.unwrap_or(answer.id.node);
        if self.cluster.excludes(answer.cluster, answer.cluster_key) {
            // If only the log contains this address, the address may belong to a different node now.
            let Some(peer) = given else { return Ok(()) };
            if answer.cluster == *cluster {
                crate::sometimes!("a node meets another cluster with the same name and members");
                return Err(StartError::Namesake {
                    peer,
                    address: address.to_owned(),
                    cluster: cluster_name.clone(),
                });
            }
            return Err(StartError::ForeignPeer {
                peer,
                theirs: answer.cluster,
                theirs_name: answer.cluster_name.clone(),
                ours: *cluster,
                ours_name: cluster_name.clone(),
            });
        }
        if answer.model != self.identity.model {
            return Err(StartError::OtherModel { peer, theirs: answer.model, ours: self.identity.model });
        }
        if answer.id.node != peer && !self.is_formed() {
            return Err(StartError::Config(format!(
                "the node at the address of node {peer} is node {}: correct the members' addresses",
                answer.id.node
            )));
        }
        let is_replaced = answer.known_as.is_some();
        let removed = StartError::Removed { node: id.node, peer, cluster: cluster_name.clone(), is_replaced };
        // The other node says that this node was removed. But the other node may know only an older membership, from before this node was
        // added. So if the committed membership on this node does not contain this node, believe only a leader.
        if answer.removed && (is_member || answer.leads) {
            return Err(removed);
        }
        if !self.is_formed()
            && self.if_empty == IfEmpty::Form
            && answer.formed
            && answer.known_as != Some(*id)
        {
            let Some(known) = answer.known_as else { return Err(removed) };
            crate::sometimes!("a node that has lost its disk is kept out");
            return Err(StartError::DiskLost {
                node: id.node,
                peer,
                address: address.to_owned(),
                cluster: cluster_name.clone(),
                known_as: known.to_string(),
            });
        }
        Ok(())
    }

    /// Asks the other nodes whether this node was removed from the cluster. If so, returns an explanation as a sentence.
    pub(crate) async fn removal(
        &self,
        consensus: &Consensus,
        peers: &Peers,
        was_member: bool,
    ) -> Option<String> {
        match self.ask(consensus, peers, was_member).await {
            Err(removed @ StartError::Removed { .. }) => Some(removed.to_string()),
            Ok(_) | Err(_) => None,
        }
    }

    /// Asks the other nodes until the cluster is formed. If this node is the founder, it forms the cluster. Then introduces this run to
    /// every member. Stops this node if it must not take part.
    pub(crate) async fn run(self: Arc<Self>, consensus: Consensus, peers: Arc<Peers>, stop: Arc<Stop>) {
        if let Err(reason) = self.form(&consensus, &peers).await {
            return stop.set(reason);
        }
        self.introduce(&consensus, &peers, &stop).await;
    }
}
