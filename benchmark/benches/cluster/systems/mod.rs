//! The measured systems: Lovebird, and the systems that one could use instead.

mod lovebird;
mod groups;
mod kcat;
mod relay;
pub(crate) mod batches;
pub(crate) mod counted;
pub(crate) mod ledger;
pub(crate) mod loads;
pub(crate) mod log_server;
pub(crate) mod on_disk;
pub(crate) mod postgres;
pub(crate) mod rows;
pub(crate) mod server;
pub(crate) mod tool;
pub(crate) mod topic;
pub(crate) mod wide;

// The other measured systems, and the code that starts their processes.
#[cfg(feature = "peers")]
mod etcd;
#[cfg(feature = "peers")]
mod etcd_api;
#[cfg(feature = "peers")]
mod nats;
#[cfg(feature = "peers")]
mod nodes;
#[cfg(feature = "peers")]
mod peer;
#[cfg(feature = "peers")]
mod zookeeper;

#[cfg(feature = "peers")]
pub(crate) use etcd::Etcd;
pub(crate) use groups::{
    GroupCluster, GroupHandle, GroupNodeOptions, VALUES, led, replicas, run as run_group_node,
};
pub(crate) use lovebird::{
    Lovebird, NodeOptions, Settings, run as run_node, statuses, take_snapshots, until_input_ends,
};
#[cfg(feature = "peers")]
pub(crate) use peer::PeerKind;
pub(crate) use relay::measured_round_trip;
