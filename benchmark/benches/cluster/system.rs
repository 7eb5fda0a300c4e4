//! The interface of every measured system. A system stores values by key and reads them. The values are durable if the system supports
//! this.

use std::error::Error;
use std::future::Future;
use std::time::{Duration, Instant};

use bytes::Bytes;

/// Every error ends its part of the run. So an error is only a text that names the system and the reason.
pub(crate) type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

/// Waits for at most a minute until `condition` holds.
pub(crate) async fn until(what: &str, condition: impl AsyncFn() -> Outcome<bool>) -> Outcome<()> {
    let begun = Instant::now();
    while !condition().await? {
        if begun.elapsed() > Duration::from_secs(60) {
            return Err(format!("timed out, waiting until {what}").into());
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}

/// Facts about a system that a reader of the results must know.
#[derive(Clone, Debug)]
pub(crate) struct Facts {
    /// Name and version.
    pub(crate) name: String,
    /// Number of copies of an acknowledged write, and how durable they are, in a few words.
    pub(crate) acknowledges: &'static str,
}

impl Facts {
    /// Whether the system has this name. The version does not matter.
    pub(crate) fn is(&self, name: &str) -> bool {
        is_named(&self.name, name)
    }
}

/// Whether a full name, such as "etcd 3.4.23" or "hashicorp/raft 1.1.2", belongs to the system with this short name.
pub(crate) fn is_named(full: &str, name: &str) -> bool {
    full.split([' ', '/']).next().is_some_and(|first| first.eq_ignore_ascii_case(name))
}

/// The node that a client talks to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Target {
    /// The leader, or any node if the system has no leader.
    Leader,
    /// The node with this number. Numbers start at 0. In a system of three nodes, number 3 means the first node again.
    Node(usize),
}

impl Target {
    /// Position of this node in a system of `nodes` nodes, counted from 0. The future `leader` returns the position of the leader.
    pub(crate) async fn among(
        self,
        nodes: usize,
        leader: impl Future<Output = Outcome<usize>>,
    ) -> Outcome<usize> {
        match self {
            Target::Leader => leader.await,
            Target::Node(place) => Ok(place % nodes),
        }
    }
}

/// Freshness of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Freshness {
    /// Sees all writes that were acknowledged to any client before the read.
    Linearizable,
    /// The same as `Linearizable`, as long as all clocks run at the same rate. Systems without leases use `Linearizable`.
    Lease,
}

/// A running system. Its nodes are processes, each with its own directory. Dropping the system ends these processes.
pub(crate) trait System: Send + Sync + 'static {
    /// A client that many callers share by cloning it.
    type Client: Client;

    /// Name and guarantees of the system.
    fn facts(&self) -> Facts;

    /// The ids of the node processes. The benchmark measures the CPU time and the memory of these processes.
    fn processes(&self) -> Vec<u32>;

    /// Creates a client with its own connection.
    fn connect(&self, place: Target) -> impl Future<Output = Outcome<Self::Client>> + Send;
}

/// A client. Clones share its connection, which allows any number of calls in flight.
pub(crate) trait Client: Clone + Send + Sync + 'static {
    /// Writes `value` under `key`. Returns when the write is acknowledged.
    fn write(&self, key: u32, value: Bytes) -> impl Future<Output = Outcome<()>> + Send;

    /// The last value under `key`, if there is one.
    fn read(&self, key: u32, fresh: Freshness) -> impl Future<Output = Outcome<Option<Bytes>>> + Send;
}
