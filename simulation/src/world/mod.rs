//! The simulated world: machines with disks, and the network between them.
//!
//! | module | content |
//! |---|---|
//! | `driver` | executes one run, in a thread of its own and in virtual time |
//! | `machine` | starts and kills the process of one node |
//! | `clocks` | sets wall clocks wrong |
//! | `platform` | gives a machine's disk and network to the host, which starts the node as it does in production |
//! | `network`, `node_disk`, `sync_latency` | decide how long messages and syncs take, and report them |
//!
//! The world knows neither the faults of a run nor its checks.

mod driver;
mod machine;
mod clocks;
mod platform;
pub mod network;
mod node_disk;
pub mod sync_latency;

use std::sync::Arc;

use lovebird_transport::{MemoryNetwork, MemoryTransport};

pub(crate) use clocks::true_time;
pub(crate) use driver::drive;
pub(crate) use machine::{Crash, Machine, files_in};
use network::Links;
pub(crate) use network::address;
pub(crate) use platform::Observer;

/// The name of each simulated cluster.
pub(crate) const CLUSTER: &str = "simulated";

/// What connects the machines of one run with each other and with their clients.
pub(crate) struct World {
    pub(crate) links: Links,
    pub(crate) clocks: clocks::WallClocks,
    pub(crate) network: MemoryNetwork,
}

impl World {
    pub(crate) fn new(links: Links) -> World {
        World {
            network: MemoryNetwork::with_conditions(Arc::new(links.clone())),
            links,
            clocks: Default::default(),
        }
    }

    /// The transport of the node, client or operator with the id `from`.
    pub(crate) fn transport(&self, from: u64) -> MemoryTransport {
        self.network.transport(&address(from))
    }
}

/// The name of the further groups of a user's workload.
pub(crate) const SHARDS: &str = "shards";
