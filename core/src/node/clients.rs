//! The clients that a node gives to its own program. They reach this node without the network, and end with it.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;

use tokio::sync::oneshot;

use super::handler::Handler;
use crate::client::{ClientOptions, Core, Home, NameClients};
use crate::collections::SmallMap;
use crate::error::{GroupsError, Stopped};
use crate::groups::Groups;
use crate::instance::Instance;
use crate::ports::runtime::{self, Spawner, lock};
use crate::ports::transport::{Endpoint, Transport};

/// The time between two looks for the clients of deleted names.
const DROP_INTERVAL: Duration = Duration::from_secs(1);

/// Creates a client that uses this handler without the network.
pub(super) fn local_client(handler: Handler, options: ClientOptions) -> Core {
    let options = ClientOptions { group: handler.instance.group, ..options };
    let (patience, troubles) =
        (handler.instance.peers.patience().clone(), handler.instance.look_up_troubles());
    let is_draining = handler.is_draining.clone();
    let endpoint: Arc<dyn Endpoint> = Arc::new(handler);
    let core = Core::new(vec![(String::new(), endpoint)], options);
    core.set_home(Home { patience, troubles: Arc::new(move |_| troubles()), is_draining });
    core
}

/// The client of the first group, and the clients of each name that the program has asked for.
pub(super) struct OwnClients {
    pub(super) first: Core,
    names: Mutex<SmallMap<String, Arc<NameClients>>>,
    transport: Arc<dyn Transport>,
    pub(super) options: ClientOptions,
    /// Set once the further groups are open.
    groups: Arc<OnceLock<Weak<Groups>>>,
    /// The node's runtime.
    pub(super) spawner: Spawner,
    is_draining: Arc<AtomicBool>,
}

impl OwnClients {
    pub(super) fn new(
        first: Handler,
        transport: Arc<dyn Transport>,
        options: ClientOptions,
        groups: Arc<OnceLock<Weak<Groups>>>,
    ) -> Self {
        let is_draining = first.is_draining.clone();
        let first = local_client(first, options);
        OwnClients {
            first,
            names: Mutex::default(),
            transport,
            options,
            groups,
            spawner: Spawner::current(),
            is_draining,
        }
    }

    /// A transport that reaches this node, which has `address` and the endpoint `own`, without the network.
    pub(super) fn transport(&self, address: String, own: Arc<dyn Endpoint>) -> Arc<dyn Transport> {
        Arc::new(LocalTransport { address, own, others: self.transport.clone() })
    }

    /// Returns the clients of a name, and connects them at the first call. `own` is this node's endpoint.
    pub(super) async fn of_name(
        &self,
        name: &str,
        first: &Instance,
        own: Arc<dyn Endpoint>,
    ) -> Result<Arc<NameClients>, GroupsError> {
        if let Some(clients) = lock(&self.names).get(name) {
            return clients.check_exists().map(|()| clients.clone());
        }
        let address = first.peers.own_address();
        let transport = self.transport(address.clone(), own);
        let (options, node) = (self.options, Some(first.identity.id.node));
        let stopped = |reason: Stopped| GroupsError::Unavailable {
            name: name.to_owned(),
            reason: reason.summary().to_owned(),
        };
        let connecting = NameClients::connect(transport, vec![address], name.to_owned(), options, node);
        // The node keeps these clients. So their tasks must run in its runtime, not in the caller's.
        let (mut done, connected) = oneshot::channel();
        self.spawner.within(|| {
            runtime::spawn(async move {
                tokio::select! {
                    biased;
                    () = done.closed() => {}
                    // An error means that the caller no longer waits.
                    connected = connecting => drop(done.send(connected)),
                }
            })
        });
        let connected = tokio::select! {
            biased;
            reason = first.stop.wait() => return Err(stopped(reason)),
            connected = connected => connected.map_err(|_| GroupsError::Unavailable {
                name: name.to_owned(),
                reason: "the node's runtime has ended".to_owned(),
            })??,
        };
        let groups = self.groups.clone();
        let troubles = move |group| {
            let servers = groups.get().and_then(|groups| groups.upgrade()?.replicas.servers_of(group).ok());
            servers.map(|servers| servers.instance.troubles()).unwrap_or_default()
        };
        connected.set_home(Home {
            patience: first.peers.patience().clone(),
            troubles: Arc::new(troubles),
            is_draining: self.is_draining.clone(),
        });
        let mut clients = lock(&self.names);
        match first.stop.get() {
            Some(reason) => Err(stopped(reason)),
            None => Ok(clients.entry(name.to_owned()).or_insert(connected).clone()),
        }
    }

    /// Keeps dropping the clients of deleted names. Each has a copy of the directory, which grows with each deleted name.
    pub(super) async fn drop_deleted(self: Arc<Self>) {
        loop {
            runtime::sleep(DROP_INTERVAL).await;
            lock(&self.names).retain(|_, of_name| of_name.check_exists().is_ok());
        }
    }

    /// Whether this holds for the client of any group.
    pub(super) fn any(&self, holds: fn(&Core) -> bool) -> bool {
        holds(&self.first) || lock(&self.names).values().any(|clients| clients.any(holds))
    }

    /// Ends all requests with an error, because the node has stopped for this reason.
    pub(super) fn close(&self, reason: &Stopped) {
        self.first.close(reason.summary());
        let names = std::mem::take(&mut *lock(&self.names));
        names.values().for_each(|clients| clients.close(reason.summary()));
    }
}

/// The transport of a node's own clients. It reaches this node without the network.
struct LocalTransport {
    address: String,
    own: Arc<dyn Endpoint>,
    others: Arc<dyn Transport>,
}

impl Transport for LocalTransport {
    fn endpoint(&self, address: &str) -> Arc<dyn Endpoint> {
        if address == self.address { self.own.clone() } else { self.others.endpoint(address) }
    }
}
