//! The replica's part of timers: it publishes when the service wants to be woken. The
//! [interpreter](super::interpreter) applies the wakes.
//!
//! The leader's part is in `write/proposer/wakes.rs`.

use std::sync::Mutex;

use tokio::sync::Notify;

use super::interpreter::Interpreter;
use super::{AppliedState, Replica, lock, or_halt};
use crate::service::machine::Machine;

/// The log time of the service's next wake, after the last entry that was applied completely.
#[derive(Default)]
pub(super) struct NextWake {
    time: Mutex<Option<u64>>,
    changed: Notify,
}

impl AppliedState {
    /// Asks the service for its next wake, and publishes the answer. Called after each entry, and after a restore.
    pub(super) fn update_next_wake(&self, interpreter: &Interpreter, machine: &dyn Machine) {
        let time = or_halt(interpreter.next_wake(machine));
        // A broken store may have lost the record that handled a timer. A wake for that timer would stop all other replicas.
        let is_unknown = machine.store().is_some_and(|store| store.awaits_healer());
        crate::sometimes!(
            is_unknown && time.is_some(),
            "a replica with a broken store does not know its timers"
        );
        let time = time.filter(|_| !is_unknown);
        if std::mem::replace(&mut *lock(&self.next_wake.time), time) != time {
            self.next_wake.changed.notify_one();
        }
    }
}

impl Replica {
    /// The log time of the service's next wake, in nanoseconds since the Unix epoch. It includes the effect of each entry whose result
    /// [`Replica::apply`] has reported.
    pub(crate) fn next_wake(&self) -> Option<u64> {
        let time = *lock(&self.applying.next_wake.time);
        time.filter(|_| !self.is_suspended())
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
