//! The service can differ between nodes. This module stores two differences: the build that each node runs, and the number of snapshots
//! during which the service panics on each node.
//!
//! The code that encodes and decodes users' types needs this data. But this code gets only bytes, and no reference to the data. So the data
//! is in a thread-local variable. This works because each run uses only one thread. Each node has its own entry, which the tasks of this
//! node use.

use std::cell::RefCell;
use std::collections::BTreeMap;

use madsim::plugin;
use madsim::task::NodeId;

thread_local! {
    static SERVICE_FAULTS: RefCell<BTreeMap<NodeId, ServiceFaults>> = const { RefCell::new(BTreeMap::new()) };
}

/// The build of the service that a node runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Build {
    /// Does not support the newest command.
    Older,
    /// Has all commands.
    #[default]
    Newer,
}

#[derive(Clone, Copy, Debug, Default)]
struct ServiceFaults {
    build: Build,
    snapshot_panics: u32,
}

fn change(node: NodeId, change: impl FnOnce(&mut ServiceFaults)) {
    SERVICE_FAULTS.with_borrow_mut(|service_faults| change(service_faults.entry(node).or_default()));
}

/// Installs a build on `node`. The node uses this build after its next start.
pub(crate) fn deploy(node: NodeId, build: Build) {
    change(node, |faults| faults.build = build);
}

/// Makes the next `times` snapshots of `node` panic while they are written.
pub(crate) fn set_snapshot_panics(node: NodeId, times: u32) {
    change(node, |faults| faults.snapshot_panics = times);
}

/// Returns the build of the node to which the current task belongs. If the task does not belong to a node, returns the newer build.
pub(crate) fn build() -> Build {
    with_current_node(|faults| faults.build)
}

/// Returns whether the current snapshot must panic. Each call reduces the number of snapshots that must panic. So call this function only
/// once for each snapshot.
pub(crate) fn snapshot_panics() -> bool {
    with_current_node(|faults| {
        let panics = faults.snapshot_panics > 0;
        faults.snapshot_panics = faults.snapshot_panics.saturating_sub(1);
        panics
    })
}

fn with_current_node<T: Default>(access: impl FnOnce(&mut ServiceFaults) -> T) -> T {
    SERVICE_FAULTS.with_borrow_mut(|service_faults| match service_faults.is_empty() {
        // Outside of a simulation, `plugin::node` panics. But then there are no entries, so this code does not call `plugin::node`.
        true => T::default(),
        false => service_faults.get_mut(&plugin::node()).map(access).unwrap_or_default(),
    })
}
