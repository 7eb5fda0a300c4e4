//! The nodes that a client knows, and the one that it prefers.

mod discovery;
mod hedging;
pub(super) mod open_timeout;

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use futures_util::future::BoxFuture;

use super::ClientOptions;
use crate::format::identity::{ClusterName, GroupId};
use crate::monitoring::troubles::Troubles;
use crate::ports::runtime::{Patience, lock};
use crate::ports::transport::{Endpoint, TransportError, TransportResult};

pub(super) use discovery::discover;

/// The address of a node, and the proxy for it.
pub(crate) type KnownNode = (String, Arc<dyn Endpoint>);

/// What a node's own clients learn from their node.
#[derive(Clone)]
pub(crate) struct Home {
    /// They are as patient as their node.
    pub(crate) patience: Arc<Patience>,
    /// The troubles of the node's replica of a group.
    pub(crate) troubles: Arc<dyn Fn(GroupId) -> Troubles + Send + Sync>,
    /// Set when the node shuts down, and takes no new commands.
    pub(crate) is_draining: Arc<AtomicBool>,
}

/// The nodes that a client knows.
pub(crate) struct Nodes {
    pub(crate) cluster: ClusterName,
    pub(crate) group: GroupId,
    ring: Mutex<Ring>,
    slow: hedging::SlowNodes,
    pub(super) open_timeout: open_timeout::OpenTimeout,
    /// Set for a node's own client.
    pub(crate) home: OnceLock<Home>,
    /// Counts the calls of [`Nodes::redirect`].
    redirects: AtomicUsize,
    /// The reason why no node will ever answer again. Not set while a node may still answer.
    end: OnceLock<String>,
    /// Set for a group of a name. It lives as long as a client or a subscription uses these nodes.
    name: OnceLock<Arc<dyn NameCheck>>,
}

/// Knows for which name a client uses its group id.
pub(super) trait NameCheck: Send + Sync {
    /// Fails unless this node means the same group by that id.
    fn check<'a>(&'a self, node: &'a dyn Endpoint) -> BoxFuture<'a, TransportResult<()>>;
}

struct Ring {
    /// The preferred node comes first. Never empty.
    nodes: VecDeque<KnownNode>,
    /// Grows by one whenever the client switches to another node.
    turn: usize,
    /// The members' addresses, if the client has asked for them.
    members: Vec<String>,
}

impl Nodes {
    pub(crate) fn new(nodes: Vec<KnownNode>, options: &ClientOptions) -> Self {
        assert!(!nodes.is_empty(), "a client needs the address of at least one node");
        let ring = Mutex::new(Ring { nodes: nodes.into(), turn: 0, members: Vec::new() });
        Nodes {
            cluster: options.cluster,
            group: options.group,
            ring,
            slow: Default::default(),
            open_timeout: Default::default(),
            home: OnceLock::new(),
            redirects: AtomicUsize::new(0),
            end: OnceLock::new(),
            name: OnceLock::new(),
        }
    }

    pub(super) fn belong_to(&self, name: Arc<dyn NameCheck>) {
        self.name.get_or_init(|| name);
    }

    /// Returns the result of `call` only if `node` has taken it for the right group. A stream stays with the process that has opened it.
    /// So check after its opening, and before its first request.
    pub(super) async fn checked<T>(
        &self,
        node: &dyn Endpoint,
        call: impl Future<Output = TransportResult<T>>,
    ) -> TransportResult<T> {
        let result = call.await?;
        if let Some(name) = self.name.get() {
            name.check(node).await?;
        }
        Ok(result)
    }

    /// Stores the reason why no node will ever answer again. Keeps the first reason if this is called twice.
    pub(super) fn end(&self, reason: &str) {
        self.end.get_or_init(|| reason.to_owned());
    }

    /// The reason why no node will ever answer again. `None` while a node may still answer.
    pub(crate) fn ended(&self) -> Option<&str> {
        self.end.get().map(String::as_str)
    }

    /// Returns the current turn and the preferred node. Pass the turn to [`Nodes::try_next`] if the node fails.
    pub(crate) fn preferred(&self) -> (usize, Arc<dyn Endpoint>) {
        let ring = lock(&self.ring);
        (ring.turn, ring.nodes[0].1.clone())
    }

    /// All nodes, the preferred one first.
    pub(super) fn all(&self) -> Vec<KnownNode> {
        lock(&self.ring).nodes.iter().cloned().collect()
    }

    /// One address for each member. A given address may be a second name of a member, or belong to a former member. If the client cannot
    /// use the addresses of most members, returns all nodes.
    pub(super) fn distinct(&self) -> Vec<KnownNode> {
        let ring = lock(&self.ring);
        let members: Vec<_> =
            ring.nodes.iter().filter(|(address, _)| ring.members.contains(address)).cloned().collect();
        if 2 * members.len() > ring.members.len() { members } else { ring.nodes.iter().cloned().collect() }
    }

    /// Whether the client knows only one node.
    pub(crate) fn is_single(&self) -> bool {
        lock(&self.ring).nodes.len() == 1
    }

    /// Makes the next node the preferred node. Does nothing if another task has already changed the turn. Without this check, two tasks
    /// could report the same failed node, and the client would skip a node.
    pub(crate) fn try_next(&self, turn: usize) {
        let mut ring = lock(&self.ring);
        if ring.turn == turn {
            ring.nodes.rotate_left(1);
            ring.turn = turn.wrapping_add(1);
        }
    }

    /// Replaces the nodes, and prefers the first one. Streams to another node end after their requests in flight.
    pub(super) fn redirect(&self, nodes: Vec<KnownNode>) {
        let mut ring = lock(&self.ring);
        (ring.nodes, ring.turn) = (nodes.into(), ring.turn.wrapping_add(1));
        self.redirects.fetch_add(1, Ordering::Relaxed);
    }

    /// Changes with each call of [`Nodes::redirect`].
    pub(super) fn redirects(&self) -> usize {
        self.redirects.load(Ordering::Relaxed)
    }

    /// Replaces the nodes, but keeps the preferred one if it is among them.
    pub(super) fn replace(&self, nodes: Vec<KnownNode>) {
        let mut ring = lock(&self.ring);
        let preferred = nodes.iter().position(|(address, _)| *address == ring.nodes[0].0);
        ring.nodes = nodes.into();
        match preferred {
            Some(place) => ring.nodes.rotate_left(place),
            None => ring.turn = ring.turn.wrapping_add(1),
        }
    }

    /// Adds nodes, and forgets the addresses that `keep` refuses. `keep` must accept at least one known address.
    fn update(
        &self,
        members: Vec<String>,
        new: impl Iterator<Item = KnownNode>,
        keep: impl Fn(&String) -> bool,
    ) {
        let mut ring = lock(&self.ring);
        if !keep(&ring.nodes[0].0) {
            ring.turn = ring.turn.wrapping_add(1);
        }
        ring.nodes.retain(|(address, _)| keep(address));
        ring.nodes.extend(new);
        ring.members = members;
    }
}

/// The nodes that have denied access since a stream was last opened. One such node may only have a wrong clock or an old list of CAs. So
/// the client gives up only if most nodes deny access.
#[derive(Default)]
pub(super) struct Denials(Vec<Arc<dyn Endpoint>>);

impl Denials {
    /// Records a failed attempt to open a stream. Returns whether the client should give up.
    pub(super) fn are_final(
        &mut self,
        nodes: &Nodes,
        node: &Arc<dyn Endpoint>,
        error: &TransportError,
    ) -> bool {
        self.0.retain(|other| !Arc::ptr_eq(other, node));
        let TransportError::Denied(reason) = error else { return false };
        crate::throttled!(warn, "a client was denied access: {reason}");
        self.0.push(node.clone());
        let all = nodes.distinct();
        let has_denied = |(_, known): &&KnownNode| self.0.iter().any(|other| Arc::ptr_eq(other, known));
        let is_final = 2 * all.iter().filter(has_denied).count() > all.len();
        if is_final {
            self.clear();
        }
        is_final
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }
}
