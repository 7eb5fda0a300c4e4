//! Sets wall clocks wrong, and remembers when that was.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::SystemTime;

use lovebird_core::ports::runtime::Clocks;
use madsim::task::NodeId;
use madsim::time::TimeHandle;

use crate::lock;

/// The time that a right clock shows.
pub(crate) fn true_time() -> SystemTime {
    TimeHandle::current().now_time()
}

#[derive(Default)]
pub(crate) struct WallClocks(Mutex<State>);

#[derive(Default)]
struct State {
    /// How far each wrong clock is ahead, in milliseconds.
    wrong: BTreeMap<NodeId, i64>,
    /// The machines whose clocks have ever been behind.
    late: BTreeSet<NodeId>,
    last_corrected: Option<SystemTime>,
}

impl WallClocks {
    pub(crate) fn set_error(&self, machine: NodeId, ahead_ms: i64) {
        Clocks::current().set_wall_error(machine, ahead_ms * 1_000_000);
        let mut state = lock(&self.0);
        state.late.extend((ahead_ms < 0).then_some(machine));
        if ahead_ms != 0 {
            state.wrong.insert(machine, ahead_ms);
        } else if state.wrong.remove(&machine).is_some() {
            state.last_corrected = Some(true_time());
        }
    }

    pub(crate) fn error_ms(&self, machine: NodeId) -> i64 {
        lock(&self.0).wrong.get(&machine).copied().unwrap_or(0)
    }

    pub(crate) fn has_been_late(&self, machine: NodeId) -> bool {
        lock(&self.0).late.contains(&machine)
    }

    pub(crate) fn has_any_been_late(&self) -> bool {
        !lock(&self.0).late.is_empty()
    }

    /// The last true time at which any clock was wrong.
    pub(crate) fn last_wrong(&self) -> Option<SystemTime> {
        let state = lock(&self.0);
        if state.wrong.is_empty() { state.last_corrected } else { Some(true_time()) }
    }
}
