//! Limits the connections of a server.
//!
//! Connections from other nodes do not count towards the limit. If the limit is reached, the server still accepts a new connection, but
//! closes the connection that has been idle longest. If no connection is idle, the server still accepts up to [`RESERVED_PEER_CONNECTIONS`]
//! new connections, because the callers may be other nodes. If such a caller is not a node, the server closes its connection after
//! [`FIRST_CALL_TIMEOUT`].
//!
//! With TLS, the server closes only a connection of the caller that has the most. If that is not the new caller, the server may close even
//! a busy connection. So no client can take all connections.
//!
//! Every new connection must make a call within [`FIRST_CALL_TIMEOUT`].

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use lovebird_core::ports::access::{Caller, Rejection};
use lovebird_core::ports::budget::{Account, Budget, Reservation};
use lovebird_core::ports::runtime::{self, Instant};
use lovebird_core::ports::transport::Endpoint;
use tokio::sync::Notify;

use crate::limits::{CALL_BYTES, FIRST_CALL_TIMEOUT, RESERVED_PEER_CONNECTIONS};
use crate::sync::lock;

/// The open connections of a server.
pub(super) struct Registry {
    connections_max: usize,
    open: Mutex<Connections>,
}

#[derive(Default)]
struct Connections {
    connections: BTreeMap<u64, Arc<Remote>>,
    next: u64,
}

/// The remote side of a connection.
pub(super) struct Remote {
    /// The name in the certificate, or an empty name.
    name: String,
    pub(super) endpoint: Arc<dyn Endpoint>,
    /// If the caller is a stranger, all its calls get this error.
    pub(super) refusal: Option<String>,
    /// Memory that the node holds for this connection.
    pub(super) account: Account,
    calls: Mutex<Calls>,
    /// True if the server was full when it accepted the connection. Such a connection may stay only if the caller is another node.
    is_over_limit: bool,
    is_closing: AtomicBool,
    close: Notify,
}

struct Calls {
    open: usize,
    /// True if the caller has made a call.
    any: bool,
    /// Time when the last call ended, or when the connection was opened.
    ended: Instant,
}

/// Entry of a connection in the registry. Dropping this value removes the entry.
pub(super) struct Registration {
    registry: Arc<Registry>,
    id: u64,
    pub(super) remote: Arc<Remote>,
}

/// Handle for an open call. The call ends when the handle is dropped.
pub(super) struct Call {
    remote: Arc<Remote>,
    _held: Reservation,
}

impl Registry {
    pub(super) fn new(connections_max: usize) -> Arc<Self> {
        Arc::new(Registry { connections_max, open: Mutex::default() })
    }

    /// Registers a new connection, whose calls go to `endpoint`. Returns `None` if there are too many connections.
    /// For a stranger, `caller` is the reason for its refusal.
    pub(super) fn register(
        self: &Arc<Self>,
        endpoint: &Arc<dyn Endpoint>,
        caller: Result<Caller, String>,
    ) -> Option<Registration> {
        let remote = Remote::new(endpoint, caller);
        let Remote { name, endpoint, account, .. } = &remote;
        let mut open = lock(&self.open);
        let others = || open.connections.values().filter(|remote| remote.counts());
        let count = others().count();
        let mut is_over_limit = false;
        if count >= self.connections_max && !account.is_trusted() {
            let mut counts = BTreeMap::from([(name, 1)]);
            others().for_each(|remote| *counts.entry(&remote.name).or_default() += 1);
            let (greedy, most) = counts.iter().max_by_key(|(other, count)| (**count, **other == name))?;
            let blame = if greedy.is_empty() { String::new() } else { format!("; {greedy:?} has the most") };
            let text = format!("the limit of {} connections is reached{blame}", self.connections_max);
            endpoint.count_rejection(Rejection::Connections, &text);
            let of_greedy = || others().filter(|remote| counts[&remote.name] == *most);
            let idle = of_greedy()
                .filter_map(|remote| Some((remote.idle_since()?, remote)))
                .min_by_key(|(since, _)| *since);
            match idle.map(|(_, remote)| remote).or_else(|| of_greedy().find(|_| *greedy != name)) {
                Some(remote) => remote.close(),
                None if count >= self.connections_max + RESERVED_PEER_CONNECTIONS => return None,
                None => is_over_limit = true,
            }
        }
        let remote = Arc::new(Remote { is_over_limit, ..remote });
        let id = open.next;
        open.next += 1;
        open.connections.insert(id, remote.clone());
        Some(Registration { registry: self.clone(), id, remote })
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        lock(&self.registry.open).connections.remove(&self.id);
    }
}

impl Remote {
    /// For a stranger, `caller` is the reason for its refusal.
    pub(super) fn new(endpoint: &Arc<dyn Endpoint>, caller: Result<Caller, String>) -> Remote {
        let refusal = caller.as_ref().err().cloned();
        let name = caller.as_ref().map(|caller| caller.name.clone()).unwrap_or_default();
        let connected = caller.ok().and_then(|caller| endpoint.connected(caller));
        let (endpoint, account) =
            connected.unwrap_or_else(|| (endpoint.clone(), Budget::new(usize::MAX).account()));
        Remote {
            name,
            endpoint,
            refusal,
            account,
            calls: Mutex::new(Calls { open: 0, any: false, ended: Instant::now() }),
            is_over_limit: false,
            is_closing: AtomicBool::new(false),
            close: Notify::new(),
        }
    }

    /// True if this connection counts towards the limit.
    fn counts(&self) -> bool {
        !self.account.is_trusted() && !self.is_closing.load(Ordering::Relaxed)
    }

    /// Time when the connection became idle, or `None` if a call is open.
    fn idle_since(&self) -> Option<Instant> {
        let calls = lock(&self.calls);
        (calls.open == 0).then_some(calls.ended)
    }

    fn close(&self) {
        self.is_closing.store(true, Ordering::Relaxed);
        self.close.notify_one();
    }

    /// Registers a new call. Returns `None` if the node already holds too much memory for this connection.
    pub(super) fn call(self: &Arc<Self>) -> Option<Arc<Call>> {
        let held = self.account.hold(CALL_BYTES)?;
        let mut calls = lock(&self.calls);
        calls.open += 1;
        calls.any = true;
        Some(Arc::new(Call { remote: self.clone(), _held: held }))
    }

    /// Resolves when the connection must close.
    pub(super) async fn closed(self: Arc<Self>) {
        if runtime::timeout(FIRST_CALL_TIMEOUT, self.close.notified()).await.is_err() {
            let may_stay = lock(&self.calls).any && (!self.is_over_limit || self.account.is_trusted());
            if may_stay {
                self.close.notified().await;
            } else if self.refusal.is_none() && !self.is_over_limit {
                self.endpoint
                    .count_rejection(Rejection::Timeout, "a new connection has made no allowed call");
            }
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        let mut calls = lock(&self.remote.calls);
        calls.open -= 1;
        calls.ended = Instant::now();
    }
}
