//! The builds of a workload's service, without its types. So the cluster is compiled once, and not for each workload.

use lovebird_core::service::{Erased, Model, Service};

use super::{Build, Replica, Subject, Wrapper};
use crate::check::Checker;
use crate::workload::Workload;

#[derive(Clone, Copy)]
pub(crate) struct Builds {
    pub(crate) model: Model,
    /// See [`Workload::HAS_EQUAL_SNAPSHOTS`].
    pub(crate) has_equal_snapshots: bool,
    /// Returns the newest version that a build supports.
    pub(crate) newest: fn(Build) -> u32,
    /// Creates the service of a replica.
    pub(crate) make: fn(Checker, Replica, Build) -> Erased,
    /// Creates the service of a replay.
    pub(crate) make_for_replay: fn(Checker, Replica, Build) -> Erased,
}

impl Builds {
    pub(crate) fn of<S: Subject>() -> Builds {
        Builds {
            model: S::Service::MODEL,
            has_equal_snapshots: S::Load::HAS_EQUAL_SNAPSHOTS,
            newest: Build::newest::<<S::Load as Workload>::Machine>,
            make: |checker, replica, build| S::service(Wrapper::new(checker, replica), build).erase(),
            make_for_replay: |checker, replica, build| {
                S::service(Wrapper::for_replay(checker, replica), build).erase()
            },
        }
    }
}
