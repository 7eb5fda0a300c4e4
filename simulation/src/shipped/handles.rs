//! The connections of one client, one for each group.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use lovebird_core::client::{Client, ClientOptions, GroupClient};
use lovebird_core::format::identity::{GroupId, NodeId};

use super::clients::Clients;
use super::recording::Recording;
use super::untyped::Untyped;
use crate::lock;
use crate::mixed::tools::shuffled_addresses;

pub(super) struct Handles {
    pub(super) address: u64,
    /// The only nodes that the client knows. Without them, it finds the nodes itself, as `lovebird::connect` does.
    nodes: Option<Vec<NodeId>>,
    open: Mutex<BTreeMap<GroupId, Arc<Handle>>>,
}

pub(super) struct Handle {
    pub(super) client: Client<Untyped>,
    pub(super) session: u64,
    /// The recording in which it was opened.
    pub(super) opened_in: Arc<Recording>,
    /// The client of a shard follows the directory as long as this exists.
    _shards: Option<GroupClient<Untyped>>,
}

impl Handles {
    pub(super) fn new(all: &Clients, address: u64, through: Option<&[NodeId]>) -> Handles {
        let mut nodes =
            through.map(<[NodeId]>::to_vec).or_else(|| (!all.has_diaries).then(|| all.cluster.ids()));
        if let Some(nodes) = &mut nodes {
            let first = address as usize % nodes.len();
            nodes.rotate_left(first);
        }
        Handles { address, nodes, open: Mutex::default() }
    }

    /// `None` if the group cannot be found, or if the recording has ended meanwhile.
    pub(super) async fn get(
        &self,
        all: &Clients,
        recording: &Arc<Recording>,
        id: GroupId,
    ) -> Option<Arc<Handle>> {
        // A client that finds the nodes itself must also notice a fork itself.
        lock(&self.open).retain(|_, handle| self.nodes.is_none() || !handle.opened_in.has_ended());
        if let Some(known) = lock(&self.open).get(&id) {
            return Some(known.clone());
        }
        let (client, _shards) = self.connect(all, recording, id).await.filter(|_| !recording.has_ended())?;
        let handle = Handle { client, session: all.lives.next_id(), opened_in: recording.clone(), _shards };
        Some(lock(&self.open).entry(id).or_insert(Arc::new(handle)).clone())
    }

    /// Drops a connection, so that the next call connects again.
    pub(super) fn close(&self, handle: &Arc<Handle>) {
        lock(&self.open).retain(|_, other| !Arc::ptr_eq(other, handle));
    }

    async fn connect(
        &self,
        Clients { cluster, .. }: &Clients,
        recording: &Recording,
        id: GroupId,
    ) -> Option<(Client<Untyped>, Option<GroupClient<Untyped>>)> {
        if let Some(nodes) = &self.nodes {
            return Some((cluster.client(self.address, id, nodes.clone()).retyped(), None));
        }
        let transport = Arc::new(cluster.world().transport(self.address));
        let addresses = shuffled_addresses(cluster);
        if id == 0 {
            return Some((Client::discovering(transport, addresses, ClientOptions::default()), None));
        }
        let group = &recording.with_id(id)?.group;
        let shards =
            GroupClient::connect(transport, addresses, &group.name, ClientOptions::default()).await.ok()?;
        Some((shards.group(group.number), Some(shards)))
    }
}
