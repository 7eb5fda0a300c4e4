//! The service can differ between nodes. This module stores two differences: the build that each node runs, and the number of snapshots
//! during which the service panics on each node.
//!
//! The code that encodes and decodes users' types needs this data. But this code gets only bytes, and no reference to the data. So the data
//! is in a thread-local variable. This works because each run uses only one thread. Each node has its own entry, which the tasks of this
//! node use.
//!
//! This module also stores the log index at which the timers of each group end, and whose events the service emits.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use lovebird_core::format::identity::GroupId;
use lovebird_core::service::state_machine::StateMachine;
use madsim::plugin;
use madsim::task::NodeId;

thread_local! {
    static SERVICE_FAULTS: RefCell<BTreeMap<NodeId, ServiceFaults>> = const { RefCell::new(BTreeMap::new()) };
    static TIMERS_END: RefCell<BTreeMap<GroupId, u64>> = const { RefCell::new(BTreeMap::new()) };
    static EMITS_USER_EVENTS: Cell<bool> = const { Cell::new(false) };
    static CHANGES_NEXT_ROW: Cell<bool> = const { Cell::new(false) };
}

/// The build of the service that a node runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Build {
    /// Supports the previous version of the user's service, or version 1 if there is no other. Lacks the simulator's own command.
    Older,
    /// Supports all versions of the user's service, and one more version for the simulator's own command.
    #[default]
    Newer,
}

impl Build {
    /// The newest version that this build of the state machine `M` supports.
    pub(crate) fn newest<M: StateMachine>(self) -> u32 {
        match self {
            Build::Older => (M::VERSION - 1).max(1),
            Build::Newer => M::VERSION + 1,
        }
    }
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

/// From the log index `index` on, the service asks for no more wakes. Otherwise, a periodic timer would keep the log growing during the
/// final comparison. No replica may have reached this log index yet, so that all replicas agree.
pub(crate) fn end_timers(group: GroupId, index: u64) {
    TIMERS_END.with_borrow_mut(|ends| ends.insert(group, index));
}

/// Whether the state at the log index `index` asks for no more wakes.
pub(crate) fn timers_have_ended(group: GroupId, index: u64) -> bool {
    TIMERS_END.with_borrow(|ends| ends.get(&group).is_some_and(|end| index >= *end))
}

/// Lets the service emit the events of the user's state machine in place of the wrapper's, because the user's feeds read them.
pub(crate) fn emit_user_events() {
    EMITS_USER_EVENTS.set(true);
}

/// See [`emit_user_events`].
pub(crate) fn emits_user_events() -> bool {
    EMITS_USER_EVENTS.get()
}

/// Makes the next row of a diary differ, as under a build with a changed rule. Call it right before a replica applies the record.
pub(crate) fn change_next_row() {
    CHANGES_NEXT_ROW.set(true);
}

/// Returns `true` once after [`change_next_row`].
pub(crate) fn changes_row() -> bool {
    CHANGES_NEXT_ROW.take()
}

fn with_current_node<T: Default>(access: impl FnOnce(&mut ServiceFaults) -> T) -> T {
    SERVICE_FAULTS.with_borrow_mut(|service_faults| match service_faults.is_empty() {
        // Outside of a simulation, `plugin::node` panics. But then there are no entries, so this code does not call `plugin::node`.
        true => T::default(),
        false => service_faults.get_mut(&plugin::node()).map(access).unwrap_or_default(),
    })
}
