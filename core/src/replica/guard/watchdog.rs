//! Notices a record that takes too long.

use std::time::Duration;

use super::Gate;
use crate::ports::runtime;

/// The watchdog counts its own ticks. So the time for which the whole process was paused does not count.
const TICK: Duration = Duration::from_millis(250);

impl Gate {
    /// Runs beside a job that applies records. Returns when it has interrupted one of them.
    pub(in crate::replica) async fn until_overdue(&self) {
        let Some(settings) = self.settings else { return std::future::pending().await };
        let mut seen = None;
        let mut age = Duration::ZERO;
        loop {
            runtime::sleep(TICK).await;
            let running = self.running();
            age = if running == seen { age + TICK } else { Duration::ZERO };
            seen = running;
            if age >= settings.time_limit && running.is_some_and(|index| self.interrupt(index)) {
                return;
            }
        }
    }
}
