//! The replica's part of timers: it publishes when the service wants to be woken, and applies wakes.
//!
//! The leader's part is in `write/proposer/wakes.rs`.

use std::sync::Mutex;
use std::time::Duration;

use tokio::sync::Notify;

use super::digests::EntryDigest;
use super::{AppliedState, Replica, give_up, halt, lock};
use crate::error::Stopped;
use crate::format::fence::FenceState;
use crate::format::output::RawOutput;
use crate::service::context::Context;
use crate::service::machine::Machine;
use crate::service::panics::contain;

/// The log time of the service's next wake, after the last entry that was applied completely.
#[derive(Default)]
pub(super) struct NextWake {
    time: Mutex<Option<u64>>,
    changed: Notify,
}

impl AppliedState {
    /// Asks the service for its next wake, and publishes the answer. Called after each entry, and after a restore. `index` is the last
    /// applied log index.
    pub(super) fn update_next_wake(&self, machine: &dyn Machine, index: u64, version: u32) {
        let time = ask_next_wake(machine, index, version);
        if std::mem::replace(&mut *lock(&self.next_wake.time), time) != time {
            self.next_wake.changed.notify_one();
        }
    }

    /// Applies the wake that ends at `after`.
    ///
    /// The leader has seen a due timer in exactly the state before this wake. If this replica sees none, it differs from the leader.
    /// Skipping the wake would hide the difference, so the replica stops.
    pub(super) fn apply_wake(
        &self,
        machine: &mut dyn Machine,
        after: FenceState,
        version: u32,
        digest: &mut Option<EntryDigest>,
    ) {
        let FenceState { last_index: index, term, time, .. } = after;
        if ask_next_wake(machine, index, version).is_none_or(|due| due > time) {
            halt(Stopped::Outdated(format!(
                "record {index} is a wake, but no timer is due here. Either this build lacks the leader's timers, or \
                 `next_wake` or `restore` is not deterministic"
            )));
        }
        crate::sometimes!("a replica applies a wake");
        let context = Context::new(self.origin, index, term, Duration::from_nanos(time))
            .with_version(version)
            .emitting_to(&self.events);
        if let Err(panic) = contain(|| machine.wake(&context)) {
            give_up(index, format!("in `wake`: {panic}"));
        }
        let events = self.take_events(index, digest).unwrap_or_default();
        if let Some(mut tap) = self.tap.writer(index) {
            tap.push(&RawOutput { index, term, time, command: &[], reply: &[], events: &events });
        }
        self.reach(index, time);
    }
}

fn ask_next_wake(machine: &dyn Machine, index: u64, version: u32) -> Option<u64> {
    contain(|| machine.next_wake(version))
        .unwrap_or_else(|panic| give_up(index, format!("in `next_wake`: {panic}")))
}

impl Replica {
    /// The log time of the service's next wake, in nanoseconds since the Unix epoch. It includes the effect of each entry whose result
    /// [`Replica::apply`] has reported.
    pub(crate) fn next_wake(&self) -> Option<u64> {
        *lock(&self.applying.next_wake.time)
    }

    /// Returns when the next wake may have changed since the last call. Only one task at a time may wait.
    pub(crate) async fn next_wake_changed(&self) {
        self.applying.next_wake.changed.notified().await;
    }

    /// Makes the leader compare the next wake with log time again. Called when a test has moved log time.
    pub(crate) fn check_next_wake(&self) {
        self.applying.next_wake.changed.notify_one();
    }
}
