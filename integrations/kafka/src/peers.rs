//! Knows the ports of the other nodes.
//!
//! A request asks each member whose last answer is old. The questions run in the background, so the request waits only for the answers
//! that it needs. A far or silent member is then listed as it has last answered, but no client is sent to it.

use std::collections::BTreeMap;
use std::time::Duration;

use lovebird_core::format::identity::NodeId;
use lovebird_core::node::access::NodeAccess;
use lovebird_core::ports::runtime;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// Time in which the other nodes must name their ports.
const PEER_TIMEOUT: Duration = Duration::from_millis(500);

/// Their answers count for this time.
pub(crate) const PEERS_AGE_MAX: Duration = Duration::from_millis(100);

/// Once a majority has answered, the others get this time.
const STRAGGLER_TIME: Duration = Duration::from_millis(50);

/// The members whose answers a request needs.
#[derive(Clone, Copy)]
pub(crate) enum Awaited {
    /// Also those that this port asks for the first time, because it could not list them otherwise.
    Majority,
    Node(NodeId),
    All,
}

/// The members that have had a port, even if they are silent now.
#[derive(Default)]
pub(crate) struct Peers {
    pub(crate) addresses: BTreeMap<NodeId, (String, u16)>,
    /// Those that have named a port when they were last asked.
    pub(crate) answering: Vec<NodeId>,
    /// Those that have just answered, and have a leader, in ascending order.
    pub(crate) serving: Vec<NodeId>,
    /// Whether no call has timed out. Only then does a missing answer mean that the node has no port, or does not run.
    pub(crate) were_prompt: bool,
    members: usize,
}

impl Peers {
    pub(crate) fn are_all_members(&self) -> bool {
        self.answering.len() == self.members
    }

    /// The brokers that clients should know. kafka-python fails if two in a row refuse its connection, so silent ones are left out.
    /// But clients forget those, and only a majority is sure to include a node of each later majority.
    pub(crate) fn listed(&self) -> Vec<(&NodeId, &(String, u16))> {
        let is_majority = 2 * self.answering.len() > self.members;
        self.addresses.iter().filter(|(id, _)| !is_majority || self.answering.contains(id)).collect()
    }

    /// Adds this node. One that shuts down counts as silent.
    pub(crate) fn add_own(&mut self, id: NodeId, address: (String, u16), is_open: bool, has_leader: bool) {
        self.members += 1;
        self.addresses.insert(id, address);
        self.answering.extend(is_open.then_some(id));
        self.serving.extend((is_open && has_leader).then_some(id));
        self.serving.sort();
    }
}

/// What this node has last heard from the other members.
#[derive(Clone)]
pub(crate) struct KnownPeers {
    node: NodeAccess,
    members: watch::Sender<BTreeMap<NodeId, Member>>,
}

#[derive(Default)]
struct Member {
    /// The last port that it has named.
    address: Option<(String, u16)>,
    /// Whether a question is on its way.
    is_asked: bool,
    /// When the last question has ended. The further fields are its outcome.
    heard: Option<Instant>,
    has_port: bool,
    has_leader: bool,
    was_prompt: bool,
}

impl Member {
    /// Whether its last outcome counts for a request that has begun at this time.
    fn is_fresh(&self, begun: Instant) -> bool {
        self.heard.is_some_and(|heard| begun < heard + PEERS_AGE_MAX)
    }
}

impl Awaited {
    fn is_met(self, others: &BTreeMap<NodeId, Member>, begun: Instant) -> bool {
        let fresh = others.values().filter(|member| member.is_fresh(begun)).count();
        match self {
            Awaited::Majority => {
                2 * (fresh + 1) > others.len() + 1 && others.values().all(|member| member.heard.is_some())
            }
            Awaited::Node(id) => others.get(&id).is_none_or(|member| member.is_fresh(begun)),
            Awaited::All => fresh == others.len(),
        }
    }
}

impl KnownPeers {
    pub(crate) fn new(node: NodeAccess) -> KnownPeers {
        KnownPeers { node, members: watch::Sender::new(BTreeMap::new()) }
    }

    /// The other members, once the awaited ones have answered or timed out.
    pub(crate) async fn others(&self, awaited: Awaited) -> Peers {
        let begun = Instant::now();
        self.ask_again(begun);
        self.until(awaited, begun).await;
        if matches!(awaited, Awaited::Majority) {
            let _ = timeout(STRAGGLER_TIME, self.until(Awaited::All, begun)).await;
        }
        self.summarize(begun)
    }

    /// Asks each member whose last outcome is old, unless a question is on its way.
    fn ask_again(&self, begun: Instant) {
        let others = self.node.other_members();
        let mut due = Vec::new();
        self.members.send_modify(|members| {
            members.retain(|id, _| others.contains(id));
            for id in &others {
                let member = members.entry(*id).or_default();
                if !member.is_asked && !member.is_fresh(begun) {
                    member.is_asked = true;
                    due.push(*id);
                }
            }
        });
        for id in due {
            self.node.attach(runtime::spawn(self.clone().ask(id)));
        }
    }

    async fn ask(self, id: NodeId) {
        let begun = Instant::now();
        let answer = self.node.gateway_of(id, PEER_TIMEOUT).await;
        self.members.send_modify(|members| {
            let Some(member) = members.get_mut(&id) else { return };
            member.is_asked = false;
            member.heard = Some(Instant::now());
            member.was_prompt = begun.elapsed() < PEER_TIMEOUT;
            member.has_port = answer.is_some();
            member.has_leader = answer.as_ref().is_some_and(|(_, _, has_leader)| *has_leader);
            if let Some((host, port, _)) = answer {
                member.address = Some((host, port));
            }
        });
    }

    async fn until(&self, awaited: Awaited, begun: Instant) {
        let mut changes = self.members.subscribe();
        // This value holds the sender, so the wait cannot fail.
        let _ = changes.wait_for(move |members| awaited.is_met(members, begun)).await;
    }

    fn summarize(&self, begun: Instant) -> Peers {
        let members = self.members.borrow();
        let mut peers = Peers { were_prompt: true, members: members.len(), ..Peers::default() };
        for (&id, member) in &*members {
            peers.addresses.extend(member.address.clone().map(|address| (id, address)));
            peers.answering.extend(member.has_port.then_some(id));
            peers.serving.extend((member.has_leader && member.is_fresh(begun)).then_some(id));
            peers.were_prompt &= member.was_prompt;
        }
        peers
    }
}
