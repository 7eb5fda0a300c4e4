//! A list of the other systems.

use std::path::Path;

use super::{etcd, nats, zookeeper};
use crate::subject::{RunningSystem, Subject};
use crate::system::Outcome;

/// One of the other systems.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PeerKind {
    Etcd,
    ZooKeeper,
    Nats,
}

impl PeerKind {
    /// All other systems.
    pub(crate) const ALL: [PeerKind; 3] = [PeerKind::Etcd, PeerKind::ZooKeeper, PeerKind::Nats];

    /// Name in small letters.
    pub(crate) fn name(self) -> &'static str {
        match self {
            PeerKind::Etcd => "etcd",
            PeerKind::ZooKeeper => "zookeeper",
            PeerKind::Nats => "nats",
        }
    }

    /// Whether the system is installed.
    pub(crate) fn installed(self) -> bool {
        match self {
            PeerKind::Etcd => etcd::Etcd::installed(),
            PeerKind::ZooKeeper => zookeeper::ZooKeeper::installed(),
            PeerKind::Nats => nats::Nats::installed(),
        }
    }

    /// Starts the system below the empty directory `dir`, and waits until it serves.
    pub(crate) async fn start(self, dir: &Path) -> Outcome<Box<dyn Subject>> {
        Ok(match self {
            PeerKind::Etcd => Box::new(RunningSystem::new(etcd::Etcd::start(dir).await?, dir)),
            PeerKind::ZooKeeper => Box::new(RunningSystem::new(zookeeper::ZooKeeper::start(dir).await?, dir)),
            PeerKind::Nats => Box::new(RunningSystem::new(nats::Nats::start(dir).await?, dir)),
        })
    }
}
