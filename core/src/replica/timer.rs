//! The replica's part of timers: it publishes when the service wants to be woken, and what has become of the last wake. The
//! [interpreter](super::interpreter) applies the wakes.
//!
//! The leader's part is in `write/proposer/wakes.rs`.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::Notify;

use super::interpreter::{Interpreter, WakeEnd};
use super::{AppliedState, Replica, lock, or_halt};
use crate::format::versions::Versions;
use crate::monitoring::Telemetry;
use crate::monitoring::troubles::Trouble;
use crate::service::machine::Machine;
use crate::service::wakes::counting_failed;

const ALARM: &str = "timers";

/// What the service's timers were after the last entry that was applied completely.
#[derive(Default)]
pub(super) struct NextWake {
    published: Mutex<Published>,
    changed: Notify,
}

#[derive(Default)]
struct Published {
    /// The log time of the next wake.
    time: Option<u64>,
    /// The end of the last wake. It holds only for the state with this log index and these versions.
    last_wake: Option<(WakeEnd, (u64, Versions))>,
    failed: Option<FailedTimers>,
}

/// Shows the number of timers that are set aside as a trouble, for as long as it lives.
struct FailedTimers {
    count: u64,
    telemetry: Arc<Telemetry>,
}

impl FailedTimers {
    fn show(count: u64, telemetry: &Arc<Telemetry>) -> Self {
        let timers = if count == 1 { "1 timer is".to_owned() } else { format!("{count} timers are") };
        let text = format!(
            "{timers} set aside, because `wake` has failed. Deploy a fix, and let the service retry or cancel its `failed` timers"
        );
        telemetry.raise(Trouble::FailedTimers, ALARM, text, Duration::MAX);
        FailedTimers { count, telemetry: telemetry.clone() }
    }
}

impl Drop for FailedTimers {
    fn drop(&mut self) {
        self.telemetry.end_alarm(ALARM);
    }
}

impl AppliedState {
    /// Asks the service for its next wake, and publishes the answer. Called after each entry, and after a restore.
    pub(super) fn update_next_wake(&self, interpreter: &Interpreter, machine: &dyn Machine) {
        let (time, failed) = counting_failed(|| or_halt(interpreter.next_wake(machine)));
        // A broken store may have lost the record that handled a timer. A wake for that timer would stop all other replicas.
        let is_unknown = machine.store().is_some_and(|store| store.awaits_healer());
        crate::sometimes!(
            is_unknown && time.is_some(),
            "a replica with a broken store does not know its timers"
        );
        let time = time.filter(|_| !is_unknown);

        let mut published = lock(&self.next_wake.published);
        let state = (interpreter.index, interpreter.version_entry.versions);
        let earlier = published.last_wake.filter(|(_, after)| *after == state);
        published.last_wake = interpreter.last_wake.map(|end| (end, state)).or(earlier);
        if failed != published.failed.as_ref().map_or(0, |shown| shown.count) && self.gate.is_live() {
            // The old alarm must end before the new one begins.
            published.failed = None;
            published.failed = (failed > 0).then(|| FailedTimers::show(failed, &self.telemetry));
        }
        if std::mem::replace(&mut published.time, time) != time {
            self.next_wake.changed.notify_one();
        }
    }
}

impl Replica {
    /// The log time of the service's next wake, in nanoseconds since the Unix epoch. It includes the effect of each entry whose result
    /// [`Replica::apply`] has reported.
    pub(crate) fn next_wake(&self) -> Option<u64> {
        let time = lock(&self.applying.next_wake.published).time;
        time.filter(|_| !self.is_suspended())
    }

    /// The end of the last wake, unless a command or a migration has followed it. A restart may forget it.
    pub(crate) fn last_wake(&self) -> Option<WakeEnd> {
        lock(&self.applying.next_wake.published).last_wake.map(|(end, _)| end)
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
