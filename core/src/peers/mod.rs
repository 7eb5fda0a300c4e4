//! The addresses of the other nodes, and the [`Route`] of messages to them.
//!
//! This node knows another node's address from two sources: its own command line and the log. Usually they agree. One of the two addresses
//! may be out of date, for example after a change of addresses, or after a whole cluster moved while it was stopped. The node cannot know
//! which address is right. So the node first tries the address from its command line, because an operator has set that address for this
//! start. After each failure it tries the other address. A wrong address does no harm. Every message names the incarnation that should
//! receive it, and all other nodes refuse the message.
//!
//! A `move` needs a majority to enter the log, and the majority may need the moved node. So a node uses the address in a `move` at once,
//! if the member answers only there ([`Peers::look_for`]).
//!
//! [`cluster`] checks whether another node belongs to this cluster. [`metadata`] holds the facts that this node stores outside its log.
//! [`liveness`] says which nodes run, and [`pace`] how long to wait for them. [`shortage`] says which lack room, [`key_memory`] which lack memory for keys,
//! [`zones`] where they are, and [`preference`] in which zone they want their leaders. [`departure`] says whether this one is about to stop.
//! [`shares`] and [`pipeline`] hold the limits that the groups of a name have in common.
//!
//! The memberships of a node's further groups contain no addresses. These groups use the addresses and connections of the first group.

pub(crate) mod cluster;
pub(crate) mod departure;
pub(crate) mod key_memory;
pub(crate) mod liveness;
pub(crate) mod metadata;
pub(crate) mod trial;
pub(crate) mod pace;
pub(crate) mod pipeline;
pub(crate) mod preference;
pub(crate) mod shares;
pub(crate) mod shortage;
pub(crate) mod zones;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use crate::collections::SmallMap;
use crate::format::directory::is_on_disk;
use crate::format::identity::{GroupId, Identity, Membership, NodeId, RaftId};
use crate::peers::cluster::Cluster;
use crate::peers::departure::Departure;
use crate::peers::key_memory::KeyMemory;
use crate::peers::liveness::Liveness;
use crate::peers::metadata::NodeMetadata;
use crate::peers::pace::Pace;
use crate::peers::shares::{NodeShares, Shares};
use crate::peers::shortage::Shortages;
use crate::ports::metadata_store::Run;
use crate::ports::room::Room;
use crate::ports::runtime;
use crate::ports::runtime::{Elapsed, Patience, lock};
use crate::ports::transport::{Endpoint, Hello, HelloReply, Route, SnapshotProgress, Status, Transport};
use crate::service::Model;

/// Connects to the other nodes; see the module.
pub(crate) struct Peers {
    transport: Arc<dyn Transport>,
    cluster: Cluster,
    metadata: Arc<NodeMetadata>,
    group: GroupId,
    local: RaftId,
    model: Model,
    given: BTreeMap<NodeId, String>,
    /// Addresses of some nodes of the cluster, for a node that does not know the members yet.
    contacts: Vec<String>,
    book: Mutex<AddressBook>,
    /// The connections to other nodes.
    endpoints: Mutex<Endpoints>,
    /// `None` in the node's first group.
    shared: Option<Shared>,
    shares: Arc<Shares>,
    pub(crate) pace: Arc<Pace>,
    pub(crate) shortages: Arc<Shortages>,
    /// Whether small commands of this group may use the reserve of the disks.
    pub(crate) small_commands_use_reserve: bool,
    pub(crate) key_memory: Arc<KeyMemory>,
    pub(crate) departure: Arc<Departure>,
}

/// The things that a further group shares with the rest of its node.
struct Shared {
    first: Arc<Peers>,
    liveness: Arc<Liveness>,
}

/// Proxies by address, and by the node that must answer there. `None` stands for any node.
type Endpoints = SmallMap<(String, Option<NodeId>), Arc<dyn Endpoint>>;

/// Everything that this node has learned about the others.
#[derive(Debug, Default)]
struct AddressBook {
    /// The members' addresses in the log.
    recorded: BTreeMap<RaftId, String>,
    /// Members whose address on the command line differs from their address in the log. This node now uses the address from the log for
    /// them.
    by_log: BTreeSet<RaftId>,
    /// Addresses from a `move` that is not in the log yet. Each is used until a message to the member fails.
    found: BTreeMap<RaftId, String>,
    /// The snapshot transfers in progress.
    sending: SmallMap<RaftId, SnapshotProgress>,
    /// Members that have received a snapshot and are still catching up, each with the snapshot's last entry.
    restored: BTreeMap<RaftId, u64>,
}

impl Peers {
    pub(crate) fn new(
        transport: Arc<dyn Transport>,
        group: GroupId,
        identity: &Identity,
        cluster: Cluster,
        metadata: Arc<NodeMetadata>,
        given: BTreeMap<NodeId, String>,
        contacts: Vec<String>,
    ) -> Self {
        let Identity { id, model, .. } = *identity;
        let (book, endpoints) = (Mutex::default(), Mutex::default());
        Peers {
            transport,
            cluster,
            metadata,
            group,
            local: id,
            model,
            given,
            contacts,
            book,
            endpoints,
            shared: None,
            shares: NodeShares::new(u64::MAX).of_lone_group(),
            pace: Arc::default(),
            shortages: Arc::new(Shortages::new(Room::new(None))),
            small_commands_use_reserve: false,
            key_memory: Arc::default(),
            departure: Arc::default(),
        }
    }

    /// Limits the rate at which the first group sends its snapshots.
    pub(crate) fn sending_at(self, bytes_per_second: u64) -> Self {
        Peers { shares: NodeShares::new(bytes_per_second).of_lone_group(), ..self }
    }

    /// Names the ledger of the node's disk, and says whether the first group may use its reserve.
    pub(crate) fn with_room(self, room: Room, small_commands_use_reserve: bool) -> Self {
        Peers { shortages: Arc::new(Shortages::new(room)), small_commands_use_reserve, ..self }
    }

    /// Creates the peers of one of this node's further groups. `identity` names the replica of that group.
    pub(crate) fn for_group(
        self: &Arc<Self>,
        group: GroupId,
        identity: &Identity,
        liveness: Arc<Liveness>,
        shares: Arc<Shares>,
    ) -> Self {
        let (transport, cluster, metadata) =
            (self.transport.clone(), self.cluster.clone(), self.metadata.clone());
        let peers = Peers::new(transport, group, identity, cluster, metadata, BTreeMap::new(), Vec::new());
        Peers {
            shared: Some(Shared { first: self.clone(), liveness }),
            shares,
            pace: self.pace.clone(),
            shortages: self.shortages.clone(),
            key_memory: self.key_memory.clone(),
            departure: self.departure.clone(),
            ..peers
        }
    }

    /// The clock for timeouts that wait for a majority.
    pub(crate) fn patience(&self) -> &Arc<Patience> {
        &self.pace.patience
    }

    /// Waits for a member's answer. The timeout is `usual` if the link and the cluster are fast.
    pub(crate) async fn in_time<F: Future>(
        &self,
        id: RaftId,
        usual: Duration,
        answer: F,
    ) -> Result<F::Output, Elapsed> {
        self.pace.link(id.node).patience.timeout(usual, answer).await
    }

    pub(crate) fn shares(&self) -> &Shares {
        &self.shares
    }

    /// Waits while the pulses say that a member does not run, but at most for `timeout`. In the first group, returns at once.
    pub(crate) async fn wait_while_down(&self, id: RaftId, timeout: Duration) {
        if let Some(Shared { liveness, .. }) = &self.shared {
            let is_up = liveness.changes.until(|| liveness.up_since(id, self.group));
            // After a timeout, the caller tries the member anyway.
            let _ = runtime::timeout(timeout, is_up).await;
        }
    }

    /// Whether the pulses say that a member runs. Always `true` in the first group.
    pub(crate) fn seems_up(&self, id: RaftId) -> bool {
        self.shared.as_ref().is_none_or(|shared| shared.liveness.is_up(id, self.group))
    }

    /// The member of this group that is on the same disk as a replica of another group.
    fn member_beside(&self, replica: RaftId) -> RaftId {
        self.book().recorded.keys().copied().find(|disk| is_on_disk(replica, *disk)).unwrap_or(replica)
    }

    fn book(&self) -> MutexGuard<'_, AddressBook> {
        lock(&self.book)
    }

    fn endpoints(&self) -> MutexGuard<'_, Endpoints> {
        lock(&self.endpoints)
    }

    /// This node.
    pub(crate) fn local(&self) -> RaftId {
        self.local
    }

    /// This node's own address, as its operator has configured it.
    pub(crate) fn own_address(&self) -> String {
        self.given.get(&self.local.node).cloned().unwrap_or_default()
    }

    /// The cluster of this node.
    pub(crate) fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// The route for a message to `to`.
    pub(crate) fn route(&self, to: RaftId) -> Route {
        let (cluster, cluster_key) = (self.cluster.id(), self.cluster.key());
        Route { cluster, cluster_key, group: self.group, from: self.local, to }
    }

    /// Creates a message that asks a node for its identity. The message contains nothing except the sender's identity.
    pub(crate) fn hello(&self) -> Hello {
        let (cluster, cluster_key) = (self.cluster.id(), self.cluster.key());
        Hello {
            cluster,
            cluster_key,
            from: self.local,
            model: self.model,
            group: self.group,
            ..Hello::default()
        }
    }

    /// The latest starts of this node ([`Run`]). The node shows this list to its peers.
    pub(crate) fn runs(&self) -> Vec<Run> {
        self.metadata.get().runs.clone()
    }

    /// Refuses a vote or a vote request from a member that runs on an older copy of its data directory. Such a member has forgotten votes
    /// and entries.
    pub(crate) fn check_runs(&self, id: RaftId, runs: &[Run]) -> Result<(), String> {
        let disk = self.shared.as_ref().map_or(id, |shared| shared.first.member_beside(id));
        if self.metadata.is_older_copy(disk, runs) {
            crate::sometimes!("a node that runs on an older copy is kept out of an election");
            return Err(format!("node {} runs on an older copy of its data directory", id.node));
        }
        Ok(())
    }

    /// The members and their addresses from this node's configuration.
    pub(crate) fn configured(&self) -> &BTreeMap<NodeId, String> {
        &self.given
    }

    /// All addresses at which other nodes may be.
    pub(crate) fn others(&self, membership: &Membership) -> BTreeSet<String> {
        let given =
            self.given.iter().filter(|(node, _)| **node != self.local.node).map(|(_, address)| address);
        let recorded =
            membership.members.iter().filter(|(id, _)| **id != self.local).map(|(_, address)| address);
        given.chain(recorded).chain(&self.contacts).cloned().collect()
    }

    /// Like [`Peers::others`], with the members that this node has last seen in the log.
    pub(crate) fn known_addresses(&self) -> BTreeSet<String> {
        let members = self.book().recorded.clone();
        self.others(&Membership { members, ..Membership::default() })
    }

    /// The peers of the node's first group.
    pub(crate) fn first(&self) -> &Peers {
        self.shared.as_ref().map_or(self, |shared| &shared.first)
    }

    /// Stores the members' addresses from the log. Closes connections to addresses that no member uses any more.
    pub(crate) fn update_addresses(&self, membership: &Membership) {
        let mut others = self.others(membership);
        others.extend(self.book().found.values().cloned());
        self.endpoints().retain(|(address, _), _| others.contains(address));
        let mut book = self.book();
        let AddressBook { found, recorded, by_log, .. } = &mut *book;
        by_log.extend(
            found.iter().filter(|(id, at)| membership.members.get(id) == Some(at)).map(|(id, _)| *id),
        );
        found.retain(|id, _| recorded.get(id) == membership.members.get(id));
        book.recorded.clone_from(&membership.members);
        book.by_log.retain(|id| membership.members.contains_key(id));
        book.sending.retain(|id, _| membership.members.contains_key(id));
    }

    /// The address for the next message to a member. `recorded` is the member's address in the log. It is used only if
    /// [`Peers::update_addresses`] has not stored an address for this member yet.
    pub(crate) fn address(&self, id: RaftId, recorded: &str) -> String {
        if let Some(Shared { first, .. }) = &self.shared {
            return first.address(first.member_beside(id), "");
        }
        let book = self.book();
        if let Some(found) = book.found.get(&id) {
            return found.clone();
        }
        let recorded = book.recorded.get(&id).map_or(recorded, String::as_str);
        match self.given.get(&id.node).filter(|_| !book.by_log.contains(&id)) {
            Some(given) => given.clone(),
            None => recorded.to_owned(),
        }
    }

    /// Reports a failed message to a member. If the member has two addresses, the next message goes to the other address.
    pub(crate) fn report_failure(&self, id: RaftId) {
        let mut book = self.book();
        book.found.remove(&id);
        let given = self.given.get(&id.node);
        if given.is_some() && book.recorded.get(&id).is_some_and(|recorded| Some(recorded) != given) {
            crate::sometimes!("a member is looked for at its other address");
            if !book.by_log.remove(&id) {
                book.by_log.insert(id);
            }
        }
    }

    /// The proxy for a member.
    pub(crate) fn endpoint_of(&self, id: RaftId, membership: &Membership) -> Arc<dyn Endpoint> {
        let recorded = membership.members.get(&id).cloned().unwrap_or_default();
        self.endpoint_at(id.node, &self.address(id, &recorded))
    }

    /// The status of a member. `None` if it does not answer within `timeout`, or if another node answers.
    pub(crate) async fn status(
        &self,
        id: RaftId,
        membership: &Membership,
        timeout: Duration,
    ) -> Option<Status> {
        let endpoint = self.known_endpoint(id, membership)?;
        let status = self.in_time(id, timeout, endpoint.status(self.group)).await.ok()?.ok()?;
        let is_ours = match self.shared {
            None => !self.cluster.excludes(status.cluster.id, status.cluster.key),
            // A further group shows its own key instead of the cluster's.
            Some(_) => status.members.iter().any(|member| RaftId::new(member.id, member.incarnation) == id),
        };
        (status.id == id.node && is_ours).then_some(status)
    }

    /// Asks a member who it is. `None` if it does not answer within `timeout`, or if another node answers.
    pub(crate) async fn greet(
        &self,
        id: RaftId,
        membership: &Membership,
        timeout: Duration,
    ) -> Option<HelloReply> {
        self.greet_through(&*self.known_endpoint(id, membership)?, id, timeout).await
    }

    /// Whether the member answers at `address` within `timeout`.
    pub(crate) async fn answers_at(&self, id: RaftId, address: &str, timeout: Duration) -> bool {
        self.greet_through(&*self.endpoint_at(id.node, address), id, timeout).await.is_some()
    }

    async fn greet_through(
        &self,
        endpoint: &dyn Endpoint,
        id: RaftId,
        timeout: Duration,
    ) -> Option<HelloReply> {
        let answer = self.in_time(id, timeout, endpoint.hello(self.hello())).await.ok()?.ok()?;
        (answer.id == id
            && answer.group == self.group
            && !self.cluster.excludes(answer.cluster, answer.cluster_key))
        .then_some(answer)
    }

    /// Sends the next messages for `node` to `address`, if the node answers there and not at its present address.
    pub(crate) async fn look_for(
        &self,
        node: NodeId,
        address: &str,
        membership: &Membership,
        timeout: Duration,
    ) {
        for id in membership.members.keys().copied().filter(|id| id.node == node && *id != self.local) {
            if self.answers_at(id, address, timeout).await
                && self.greet(id, membership, timeout).await.is_none()
            {
                self.book().found.insert(id, address.to_owned());
            }
        }
    }

    /// The proxy for a member. `None` if this node does not know the member's address.
    fn known_endpoint(&self, id: RaftId, membership: &Membership) -> Option<Arc<dyn Endpoint>> {
        let recorded = membership.members.get(&id).map_or("", String::as_str);
        let address = self.address(id, recorded);
        (!address.is_empty()).then(|| self.endpoint_at(id.node, &address))
    }

    /// The proxy for an address. If this node knows whose address it is, only that node may answer there.
    pub(crate) fn endpoint(&self, address: &str) -> Arc<dyn Endpoint> {
        let mut nodes: BTreeSet<NodeId> =
            self.book().recorded.iter().filter(|(_, at)| *at == address).map(|(id, _)| id.node).collect();
        nodes.extend(self.given.iter().filter(|(_, at)| *at == address).map(|(node, _)| *node));
        if let (Some(node), 1) = (nodes.first(), nodes.len()) {
            return self.endpoint_at(*node, address);
        }
        let make = || self.transport.endpoint(address);
        self.endpoints().entry((address.to_owned(), None)).or_insert_with(make).clone()
    }

    /// The proxy for one particular node at an address.
    pub(crate) fn endpoint_at(&self, node: NodeId, address: &str) -> Arc<dyn Endpoint> {
        if let Some(Shared { first, .. }) = &self.shared {
            return first.endpoint_at(node, address);
        }
        let make = || self.transport.endpoint_of(node, address);
        self.endpoints().entry((address.to_owned(), Some(node))).or_insert_with(make).clone()
    }

    /// Expiry time of this node's certificate, in seconds since the Unix epoch.
    pub(crate) fn certificate_expiry_s(&self) -> Option<u64> {
        self.transport.certificate_expiry_s()
    }

    /// Stores the progress of a snapshot transfer to a member; `None` when the transfer has ended.
    pub(crate) fn set_snapshot_progress(&self, id: RaftId, sending: Option<SnapshotProgress>) {
        let mut book = self.book();
        match sending {
            Some(sending) => book.sending.insert(id, sending),
            None => book.sending.remove(&id),
        };
    }

    /// Remembers that a member receives a snapshot. The member will need the log after `last`, the snapshot's last entry.
    pub(crate) fn begin_catch_up(&self, id: RaftId, last: u64) {
        self.book().restored.insert(id, last);
    }

    /// The members that have received a snapshot and are still catching up, each with the snapshot's last entry.
    pub(crate) fn catching_up(&self) -> BTreeMap<RaftId, u64> {
        self.book().restored.clone()
    }

    /// Reports that a member has caught up. After that, the log no longer keeps old entries for this member.
    pub(crate) fn has_caught_up(&self, id: RaftId) {
        self.book().restored.remove(&id);
    }

    /// The snapshot transfer to a member, if one is in progress.
    pub(crate) fn sending(&self, id: RaftId) -> Option<SnapshotProgress> {
        self.book().sending.get(&id).copied()
    }
}
