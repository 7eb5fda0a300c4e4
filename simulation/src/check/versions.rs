//! Checks the versions of the service: the version in force, the builds, and the operators' holds.

use lovebird_core::format::versions::Versions;
use lovebird_core::ports::transport::Change;

use super::{Checker, Invariant, State};
use crate::service::{Replica, Stamp, Version};

/// The checker's knowledge about versions.
#[derive(Default)]
pub(super) struct KnownVersions {
    /// The highest version that was in force on any node.
    pub(super) highest: u32,
    /// All records after this log index are under rules that allow wakes. `None` if no node has reported such rules yet.
    pub(super) wakes_after: Option<u64>,
    /// The highest version that any request of an operator allows. A request may take effect long after its operator has stopped waiting.
    allowed: u32,
    /// An acknowledged hold. No request has allowed a higher version.
    hold: Option<u32>,
}

impl KnownVersions {
    /// Keeps only what the requests allow, because they may still reach the next cluster.
    pub(super) fn forget_cluster(&mut self) {
        *self = KnownVersions { allowed: self.allowed, ..KnownVersions::default() };
    }
}

impl State {
    /// Records that a version is in force on a node.
    pub(super) fn on_version(&mut self, node: u64, version: u32) {
        self.versions.highest = self.versions.highest.max(version);
        self.check_hold(&format!("on node {node}"));
    }

    fn check_hold(&mut self, place: &str) {
        let highest = self.versions.highest;
        if let Some(hold) = self.versions.hold.take_if(|hold| highest > *hold) {
            let message =
                format!("{} is in force {place}, but an operator holds {}", Version(highest), Version(hold));
            self.report(Invariant::Versions, Vec::new(), message);
        }
    }

    /// Records that an operator was told that the service is held at `version`.
    pub(super) fn on_hold(&mut self, version: u32) {
        if self.versions.allowed <= version {
            self.versions.hold = Some(version);
            self.check_hold("already");
        }
    }
}

/// Finds the version that a refused command needs in the text of its error.
pub(crate) fn needed_version(error: &str) -> Option<u32> {
    error.split_once("the command needs version ")?.1.split(' ').next()?.parse().ok()
}

impl Checker {
    /// Records the versions in force in a node's status.
    pub(crate) fn on_versions(&self, node: u64, versions: Versions) {
        let mut state = self.state();
        state.on_version(node, versions.service);
        if versions.allow_wakes() && state.versions.wakes_after.is_none() {
            state.versions.wakes_after = Some(state.stats.highest);
        }
    }

    /// Records that an operator sends a request.
    pub(crate) fn on_operator_request(&self, change: &Change) {
        let allowed = match change {
            Change::Hold { version } => *version,
            Change::Release => u32::MAX,
            _ => return,
        };
        let versions = &mut self.state().versions;
        versions.allowed = versions.allowed.max(allowed);
        versions.hold.take_if(|hold| *hold < allowed);
    }

    /// Whether an acknowledged hold keeps the service at `version` or below.
    pub(crate) fn is_held_at(&self, version: u32) -> bool {
        self.state().versions.hold.is_some_and(|hold| hold <= version)
    }

    /// Checks that a replica's build supports the version of a record or snapshot. If not, the node must stop before it calls the
    /// service.
    pub(crate) fn check_build(&self, Replica { node, newest, .. }: Replica, version: u32) {
        self.state().require(version <= newest, Invariant::Versions, || {
            format!(
                "node {node} called its service under {}, but its build supports only {}",
                Version(version),
                Version(newest)
            )
        });
    }

    /// Checks that the version that a command needs is in force.
    pub(crate) fn check_command_version(&self, node: u64, stamp: Stamp, needed: u32) {
        self.state().require(needed <= stamp.version, Invariant::Versions, || {
            format!("node {node} applies a command that needs {} at {stamp}", Version(needed))
        });
    }

    /// Checks that the reader of a snapshot was told the version under which the state was `captured`.
    pub(crate) fn check_snapshot_version(&self, reader: &str, captured: u32, told: u32) {
        self.state().require(captured == told, Invariant::Versions, || {
            format!("{reader} got a snapshot of {}, labelled as {}", Version(captured), Version(told))
        });
    }
}
