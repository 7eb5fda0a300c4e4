//! Checks the places of wakes in the log. The other modules treat a wake like any other record.

use super::{Checker, Invariant, State};
use crate::service::ApplyResult;

impl State {
    /// Checks a record when the first replica has applied it.
    pub(super) fn check_timer(&mut self, node: u64, applied: &ApplyResult) {
        let ApplyResult { name, stamp, timer_before, .. } = *applied;
        let due = timer_before.filter(|timer| *timer <= stamp.time);
        let message = match (name, due) {
            (None, None) => {
                format!("node {node} applied a wake at {stamp}, but its timer is {timer_before:?}")
            }
            (Some(name), Some(timer)) if !self.may_overtake(applied, timer) => {
                let late_ms = (stamp.time - timer) / 1_000_000;
                format!(
                    "{name} at {stamp} overtakes a timer that the leader knew, and that was due for {late_ms} ms"
                )
            }
            _ => return,
        };
        self.report(Invariant::Timers, vec![node], message);
    }

    /// Whether a command may come before the wake for `timer`, which is due.
    ///
    /// The leader does not know a timer while the command that sets it is in flight. But the leader has applied the records of earlier
    /// terms, and it waits for each of its own wakes. Only if a wake leaves a timer due, the leader may stop waiting.
    fn may_overtake(&self, command: &ApplyResult, timer: u64) -> bool {
        let index = command.stamp.index;
        let Some(before) = self.records.get(&(index - 1)) else { return true };
        let is_same_leader = before.stamp.term == command.stamp.term;
        self.versions.wakes_after.is_none_or(|after| index <= after)
            || (is_same_leader && (before.name.is_some() || timer <= before.stamp.time))
    }
}

impl Checker {
    /// The highest log index that any replica has applied, and the log time of the service's next wake at this log index.
    pub(crate) fn last_timer(&self) -> (u64, Option<u64>) {
        let state = self.state();
        state.records.last_key_value().map_or((0, None), |(index, record)| (*index, record.timer_after))
    }
}
