//! A network inside the process, for tests and the simulator.
//!
//! Every message is encoded and decoded, as on a real network. By default every message arrives at once and in order. After
//! [`MemoryNetwork::cut`], messages over the cut link are lost without an error. A call over this link then waits until its caller gives
//! up, and a stream delivers nothing more. A real connection that has failed in one direction behaves in the same way.
//!
//! A network created with [`MemoryNetwork::with_conditions`] asks its [`Conditions`] for the [`Delivery`] of every message. This includes
//! replies, and the opening and the end of each stream. Conditions can do only what TCP and HTTP/2 allow. A stream keeps its order, and
//! loses no message while its connection works. Calls may overtake one another. A message on an abandoned connection may be handled much
//! later.
//!
//! Replies have windows, as with gRPC: a stream that nobody reads stops, and holds its share of the connection.
//!
//! Streams never skip a message. So a stream that has lost a message does not continue, even after its link is healed. There is one
//! difference from a real network: if a caller gives up, this network cancels the handler at once, even if the link is cut. On a real
//! network, the server would notice only later that the caller has given up.

mod conditions;
mod channel;
mod tasks;
mod carrier;
mod window;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use crate::lanes::Lanes;
use crate::sync::lock;
use futures_util::FutureExt;
use futures_util::future::{Map, Shared};
use lovebird_core::format::identity::NodeId;
use lovebird_core::ports::access::{Action, Caller};
use lovebird_core::ports::transport::{Endpoint, Transport, TransportError, TransportResult};
use tokio::sync::oneshot;

use carrier::MemoryCarrier;
use conditions::TaskSpawner;
pub use conditions::{Conditions, Delivery, Envelope, Host};
use window::Window;

/// A network of nodes. Clones share the same network.
#[derive(Clone, Default)]
pub struct MemoryNetwork(Arc<Network>);

#[derive(Default)]
struct Network {
    topology: Mutex<Topology>,
    /// Decides the delivery of messages. With `None`, all messages arrive at once.
    conditions: Option<Arc<dyn Conditions>>,
}

#[derive(Default)]
struct Topology {
    nodes: BTreeMap<Arc<str>, Node>,
    /// The owner of the certificate at each address.
    certificates: BTreeMap<Arc<str>, Caller>,
    /// Cut links, as pairs of sender and receiver.
    cuts: BTreeSet<(Arc<str>, Arc<str>)>,
}

struct Node {
    handle: NodeHandle,
    /// When this sender is dropped, the node's [`Removal`] resolves.
    _registered: oneshot::Sender<()>,
}

/// A node that the network has found by its address.
#[derive(Clone)]
struct NodeHandle {
    endpoint: Arc<dyn Endpoint>,
    host: Arc<dyn Host>,
    removal: Removal,
}

/// Resolves when the node is removed from the network.
type Removal = Shared<Map<oneshot::Receiver<()>, fn(Result<(), oneshot::error::RecvError>)>>;

impl MemoryNetwork {
    /// Creates an empty network on which every message arrives at once.
    pub fn new() -> Self {
        MemoryNetwork::default()
    }

    /// Creates an empty network with these conditions.
    pub fn with_conditions(conditions: Arc<dyn Conditions>) -> Self {
        MemoryNetwork(Arc::new(Network { conditions: Some(conditions), ..Network::default() }))
    }

    /// Adds a node. The node's handlers run on the same runtime as the callers. If another node already has this address, the new node
    /// takes its place, and the connections of the old node break.
    pub fn register(&self, address: &str, endpoint: Arc<dyn Endpoint>) {
        self.register_on(address, endpoint, Arc::new(TaskSpawner));
    }

    /// Same as [`MemoryNetwork::register`], but the node's handlers run in tasks of `host`.
    pub fn register_on(&self, address: &str, endpoint: Arc<dyn Endpoint>, host: Arc<dyn Host>) {
        let (registered, removed) = oneshot::channel();
        let removal = removed.map(drop as fn(_)).shared();
        let node = Node { handle: NodeHandle { endpoint, host, removal }, _registered: registered };
        let previous = self.lock().nodes.insert(address.into(), node);
        // Dropping the old node wakes tasks, and these tasks may need the lock. So the lock is released first.
        drop(previous);
    }

    /// Acts as if the process at `address` had a certificate for `owner`. Nodes then check its calls as they would with TLS. Callers
    /// at all other addresses are anonymous.
    pub fn certify(&self, address: &str, owner: Caller) {
        self.lock().certificates.insert(address.into(), owner);
    }

    /// Removes a node. Its connections break, as if its process had been killed.
    pub fn unregister(&self, address: &str) {
        let previous = self.lock().nodes.remove(address);
        drop(previous);
    }

    /// Cuts the link from one address to another. Messages over it are lost until the link is healed.
    pub fn cut(&self, from: &str, to: &str) {
        self.lock().cuts.insert((from.into(), to.into()));
    }

    /// Whether the link from one address to another is cut.
    pub fn is_cut(&self, from: &str, to: &str) -> bool {
        self.lock().cuts.contains(&(from.into(), to.into()))
    }

    /// Restores a link that was cut.
    pub fn heal(&self, from: &str, to: &str) {
        self.lock().cuts.remove(&(from.into(), to.into()));
    }

    /// Creates the transport for the node or client at `own_address`. This address does not have to belong to a registered node.
    pub fn transport(&self, own_address: &str) -> MemoryTransport {
        MemoryTransport { network: self.clone(), own_address: own_address.into(), lanes: Arc::default() }
    }

    fn lock(&self) -> MutexGuard<'_, Topology> {
        lock(&self.0.topology)
    }

    /// Finds the node at the end of a link. Checks that it is the expected node, and that the caller may do the action.
    fn connect(&self, link: &Link, expected: Option<NodeId>, action: Action) -> TransportResult<NodeHandle> {
        let address = &*link.to;
        let topology = self.lock();
        let node = topology.nodes.get(address).ok_or_else(|| TransportError::Unreachable {
            address: address.to_owned(),
            reason: "no node is registered at this address".to_owned(),
        })?;
        let mut handle = node.handle.clone();
        if let (Some(expected), Some(owner)) = (expected, topology.certificates.get(address))
            && owner.node() != Some(expected)
        {
            return Err(TransportError::Denied(format!("{owner} answers at {address}, not node {expected}")));
        }
        let caller = topology.certificates.get(&link.from).cloned().unwrap_or_default();
        drop(topology);
        // To the node, each call and each stream looks like a separate connection.
        if let Some((endpoint, _)) = handle.endpoint.connected(caller) {
            handle.endpoint = endpoint;
        }
        handle.endpoint.authorize(action)?;
        Ok(handle)
    }
}

/// Link from one address to another.
#[derive(Clone)]
struct Link {
    network: MemoryNetwork,
    from: Arc<str>,
    to: Arc<str>,
}

impl Link {
    /// Decides the delivery of a message that is sent now.
    fn delivery(&self, kind: &'static str, bytes: usize, earliest: Duration, repeatable: bool) -> Delivery {
        if self.is_cut() {
            return Delivery::Lost;
        }
        let (from, to) = (&*self.from, &*self.to);
        match &self.network.0.conditions {
            Some(conditions) => {
                conditions.delivery(&Envelope { from, to, kind, bytes, earliest, repeatable })
            }
            None => Delivery::Arrives { at: Duration::ZERO, again: None },
        }
    }

    /// Waits until the arrival time of a message.
    async fn until(&self, at: Duration) {
        if let Some(conditions) = &self.network.0.conditions
            && !at.is_zero()
        {
            conditions.until(at).await;
        }
    }

    fn is_cut(&self) -> bool {
        let topology = self.network.lock();
        !topology.cuts.is_empty() && topology.cuts.contains(&(self.from.clone(), self.to.clone()))
    }
}

/// The connections to each address that has a proxy.
type Connections = BTreeMap<String, Weak<Lanes<Window>>>;

/// Transport that reaches the nodes of a [`MemoryNetwork`] from one address.
#[derive(Clone)]
pub struct MemoryTransport {
    network: MemoryNetwork,
    own_address: Arc<str>,
    lanes: Arc<Mutex<Connections>>,
}

impl MemoryTransport {
    fn proxy(&self, address: &str, expected: Option<NodeId>) -> Arc<dyn Endpoint> {
        let mut known = lock(&self.lanes);
        let lanes = known.get(address).and_then(Weak::upgrade).unwrap_or_default();
        known.insert(address.to_owned(), Arc::downgrade(&lanes));
        Arc::new(MemoryCarrier::proxy(
            self.network.clone(),
            self.own_address.clone(),
            address.into(),
            expected,
            lanes,
        ))
    }
}

impl Transport for MemoryTransport {
    fn endpoint(&self, address: &str) -> Arc<dyn Endpoint> {
        self.proxy(address, None)
    }

    fn endpoint_of(&self, node: NodeId, address: &str) -> Arc<dyn Endpoint> {
        self.proxy(address, Some(node))
    }
}
