//! Checks that replicas agree on their next wake, and that wakes come to an end.

use std::time::Duration;

use lovebird_core::service::detached::StateOutline;

use super::judge::only_on_one;
use super::replica::Replica;
use super::{Finding, Judge, Kind, states};

/// A timer spins if its wakes change nothing for this much log time. A service may round its times to milliseconds.
const FUTILE_NANOS_MAX: u64 = 3_000_000;

/// Only so many wakes in a row are checked for that, because each check reads the whole state.
const WATCHED_WAKES_MAX: u32 = 64;

/// A timer also spins if so many wakes in a row do not gain on the log time, or if ten times as many do not reach it.
const STALLED_WAKES_MAX: u32 = 2_000;
const DUE_WAKES_MAX: u32 = 10 * STALLED_WAKES_MAX;

/// A report gives a timer's distance from its record, if that is at most a year.
const NEAR_NANOS_MAX: u64 = 366 * 86_400 * 1_000_000_000;

/// The wakes in a row after which a timer was still due.
#[derive(Default)]
pub(super) struct DueWakes {
    count: u32,
    stalled: u32,
    /// How far the timer was behind the log time, after the last wake.
    lag_ns: u64,
    /// The state, and the log time since which the wakes have left it so.
    unchanged: Option<(StateOutline, u64)>,
}

impl Judge {
    /// Reads the reference's next wake.
    pub(super) fn watch_timers(&mut self, is_after_wake: bool) -> Result<(), Finding> {
        let before = self.next_wake;
        self.next_wake = self.reference.next_wake().map_err(|finding| self.advise_on_failure(finding))?;
        let now = self.place().time_ns;
        let Some(lag_ns) = self.next_wake.and_then(|due| now.checked_sub(due)) else {
            self.due_wakes = DueWakes::default();
            return Ok(());
        };
        if !is_after_wake {
            return Ok(());
        }

        let wakes = &mut self.due_wakes;
        wakes.count += 1;
        wakes.stalled = if lag_ns >= wakes.lag_ns { wakes.stalled + 1 } else { 0 };
        wakes.lag_ns = lag_ns;
        let is_watched = self.next_wake == before && wakes.count <= WATCHED_WAKES_MAX;
        let state = is_watched.then(|| self.reference.outline()).transpose()?;
        let state = state.as_ref().map(states::unordered);
        if wakes.unchanged.as_ref().map(|(state, _)| state) != state.as_ref() {
            wakes.unchanged = state.map(|state| (state, now));
        }
        let is_futile =
            wakes.unchanged.as_ref().is_some_and(|(_, since)| now.saturating_sub(*since) >= FUTILE_NANOS_MAX);
        if !is_futile && wakes.stalled < STALLED_WAKES_MAX && wakes.count < DUE_WAKES_MAX {
            return Ok(());
        }
        Err(Finding::new(Kind::Spin, format!("A timer spins at {}.", self.reference.at()))
            .with(format!("after {} wakes in a row, `next_wake` still returns {}", wakes.count, show(self.next_wake, now)))
            .advise("The leader would write wakes without a pause. `wake` must remove or move each timer that is due at `Context::time`."))
    }

    pub(super) fn compare_timers(&mut self) -> Result<(), Finding> {
        let now = self.place().time_ns;
        let differ = |other: Option<u64>| different_timers(&self.reference, self.next_wake, other);
        let twin = self.twin.next_wake().map_err(only_on_one)?;
        if twin != self.next_wake {
            return Err(differ(twin).with_all(states::show(&self.reference, &self.twin)));
        }
        // Two releases may say "at once" with different times in the past.
        let agrees = |old: Option<u64>| old.map(|due| due.max(now)) == self.next_wake.map(|due| due.max(now));
        match self.old.as_mut().map(|old| old.next_wake().map_err(only_on_one)).transpose()? {
            Some(old) if !agrees(old) => Err(differ(old).advise(
                "Change timers only from the new `Context::version` on, and store their times. If the previous release has no timers at all, set `TIMERS_SINCE`.",
            )),
            _ => Ok(()),
        }
    }
}

pub(super) fn different_timers(replica: &Replica, one: Option<u64>, other: Option<u64>) -> Finding {
    let now = replica.detached.place().time_ns;
    Finding::new(Kind::Difference, format!("The timers differ after {}:", replica.at()))
        .with(format!("- next_wake: {}", show(one, now)))
        .with(format!("+ next_wake: {}", show(other, now)))
}

fn show(wake: Option<u64>, now: u64) -> String {
    let distance = |due: u64| Duration::from_nanos(due.abs_diff(now));
    match wake {
        None => "None".to_owned(),
        Some(due) if due.abs_diff(now) > NEAR_NANOS_MAX => {
            format!("the Unix time {:?}", Duration::from_nanos(due))
        }
        Some(due) if due > now => format!("a time {:?} after the record", distance(due)),
        Some(due) => format!("a time {:?} before the record", distance(due)),
    }
}
