//! The programs that the nodes of a cluster run.

use std::sync::Arc;

use lovebird::host::Program;
use lovebird::shards::GroupId;

use crate::service::{Build, Builds};

#[derive(Clone)]
pub(crate) enum Software {
    /// A state machine within the simulator's wrapper. The plan adds groups and feeds.
    Wrapped(Builds),
    /// The user's own programs, with their groups, feeds and jobs.
    Shipped(Arc<dyn Releases>),
}

/// The previous and the present release of a user's program.
pub(crate) trait Releases: Send + Sync {
    /// The program for one run of a node.
    fn program(&self, node: u64, run: u64, build: Build) -> Program;

    /// The newest version of the first group's service that the previous release supports.
    fn older_version(&self) -> u32;

    /// Whether a feed or a retention may hold a group's log, or its state may be much larger than its snapshots.
    fn is_held(&self, group: GroupId) -> bool;
}

impl From<Builds> for Software {
    fn from(builds: Builds) -> Software {
        Software::Wrapped(builds)
    }
}

impl Software {
    /// The newest version that the older build supports.
    pub(super) fn older_version(&self) -> u32 {
        match self {
            Software::Wrapped(builds) => (builds.newest)(Build::Older),
            Software::Shipped(releases) => releases.older_version(),
        }
    }

    pub(super) fn is_held(&self, group: GroupId) -> bool {
        matches!(self, Software::Shipped(releases) if releases.is_held(group))
    }

    /// Whether equal states are known to have snapshots with equal bytes.
    pub(super) fn has_equal_snapshots(&self) -> bool {
        matches!(self, Software::Wrapped(builds) if builds.has_equal_snapshots)
    }
}
