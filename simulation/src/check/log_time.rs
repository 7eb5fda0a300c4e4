//! Checks that log time advances as fast as true time, even if wall clocks are wrong.
//!
//! A command gets its log time after a client sends it, and before the first replica applies it. The checker knows the true times of both
//! events. So for any two commands, the checker can calculate the smallest and the largest possible difference between their log times.
//!
//! A node that has just started does not know log time yet, and learns log time from the leader. If too few nodes know log time, the nodes
//! may set log time again from their wall clocks. Then the check starts again with the next command.

use std::collections::{BTreeMap, BTreeSet};

use super::{Invariant, State};
use crate::check::Checker;
use crate::service::{ApplyResult, Stamp};

const MILLI: i128 = 1_000_000;

/// Log time may be ahead of true time by this constant plus 1/500 of the elapsed time. Each leader slowly moves log time towards its own
/// wall clock. So log time can run up to 0.1 % too fast. The checker allows twice as much.
const AHEAD_MAX: i128 = 20 * MILLI;

/// In each new term, log time may fall behind true time by at most this duration. A new leader continues with the log time from the last
/// message that it received. But this message may have been in flight for a long time, or the new leader's process may have been paused.
const BEHIND_MAX: i128 = 3000 * MILLI;

/// The state of this check during a run. All times are in nanoseconds.
pub(super) struct LogTime {
    nodes: usize,
    /// Time of each node's last start, measured from the start of the run.
    started: BTreeMap<u64, u64>,
    /// Nodes that have learned log time since their last start.
    synchronized: BTreeSet<u64>,
    /// Whether the nodes may have set log time again from their wall clocks since the last command.
    may_be_reset: bool,
    bounds: Option<OffsetBounds>,
}

/// The highest and lowest possible difference between log time and true time. True time is 0 at the start of the run. These limits come
/// from all commands since log time was last set from wall clocks.
#[derive(Clone, Copy)]
struct OffsetBounds {
    /// Highest possible difference between log time and true time in this term.
    upper: i128,
    /// Highest possible difference between log time and true time in all earlier terms. The log time of the previous leader may have fallen
    /// behind. Then a new leader may still know the higher log time of an earlier term, and continue with it.
    highest: i128,
    /// Lowest possible difference between log time and true time in the term `term`.
    lower: i128,
    term: u64,
    /// Time when a client sent the first command after log time was last set from wall clocks.
    since: u64,
}

impl LogTime {
    fn new(nodes: u64) -> LogTime {
        let nodes = nodes as usize;
        let (started, synchronized) = Default::default();
        LogTime { nodes, started, synchronized, may_be_reset: true, bounds: None }
    }

    pub(super) fn on_start(&mut self, node: u64, now: u64) {
        self.started.insert(node, now);
        self.synchronized.remove(&node);
        self.note_restart();
    }

    /// Checks whether too few nodes know log time. A leader that does not know log time asks half of the other nodes. If none of these
    /// nodes knows log time, the leader sets log time again from wall clocks.
    fn note_restart(&mut self) {
        self.may_be_reset |= self.synchronized.len() < self.nodes - self.nodes / 2;
    }

    /// Called when a node applies a command that a client sent at the time `sent`. If the node started before this time, the node now knows
    /// log time. Either the node was the leader, or it received the command from the leader.
    fn on_apply(&mut self, node: u64, sent: u64) {
        if self.started.get(&node).is_some_and(|started| *started < sent) {
            self.synchronized.insert(node);
        }
    }

    /// Checks the log time of a command when the first replica applies the command. If the log time is wrong, returns the deviation in
    /// milliseconds as an error.
    fn compare(&mut self, Stamp { time, term, .. }: Stamp, sent: u64, now: u64) -> Result<(), i128> {
        let ahead_of = |passed: u64| i128::from(time) - i128::from(passed);
        let (lower, upper) = (ahead_of(now), ahead_of(sent));
        let before = self.bounds.take();
        let may_be_reset = std::mem::take(&mut self.may_be_reset);
        self.note_restart();
        let Some(bounds) = before.filter(|_| !may_be_reset) else {
            // The nodes may have set log time again without asking every node. A node that was not asked may still know the earlier log
            // time.
            let highest = before.map_or(i128::MIN, |before| before.highest.max(before.upper));
            self.bounds = Some(OffsetBounds { upper, highest, lower, term, since: sent });
            return Ok(());
        };
        let slew = i128::from(now - bounds.since) / 500;
        let behind = BEHIND_MAX * i128::from(term - bounds.term);
        let highest = if term == bounds.term { bounds.highest } else { bounds.highest.max(bounds.upper) };
        let (bound, term_upper) =
            if term == bounds.term { (bounds.upper, bounds.upper.min(upper)) } else { (highest, upper) };
        self.bounds = Some(OffsetBounds {
            upper: term_upper,
            highest,
            lower: (bounds.lower - behind).max(lower),
            term,
            since: bounds.since,
        });
        if lower > bound + slew + AHEAD_MAX {
            return Err((lower - bound) / MILLI);
        }
        if upper < bounds.lower - behind - slew - AHEAD_MAX {
            return Err((upper - bounds.lower) / MILLI);
        }
        Ok(())
    }
}

impl State {
    pub(super) fn compare_times(&mut self, node: u64, applied: &ApplyResult) {
        let (now, stamp) = (self.now_nanos(), applied.stamp);
        let Some(sent) = applied.name.and_then(|name| Some(self.commands.get(&name)?.at_nanos)) else {
            return;
        };
        let is_first = !self.records.contains_key(&stamp.index);
        let Some(log_time) = &mut self.log_time else { return };
        let compared = if is_first { log_time.compare(stamp, sent, now) } else { Ok(()) };
        log_time.on_apply(node, sent);
        if let Err(millis) = compared {
            let (by, direction) = (millis.abs(), if millis > 0 { "ahead of" } else { "behind" });
            let message = format!(
                "at log index {} log time is {by} ms {direction} the bounds from earlier commands",
                stamp.index
            );
            self.report(Invariant::LogTime, vec![node], message);
        }
    }
}

impl Checker {
    /// Turns on the check of log time for a run that begins with `nodes` nodes. In this run, clocks must not drift, and members must not
    /// change.
    pub(crate) fn watch_log_time(&self, nodes: u64) {
        self.state().log_time = Some(LogTime::new(nodes));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    /// Three nodes that all know log time, after two commands.
    fn steady() -> LogTime {
        let mut log_time = LogTime::new(3);
        (1..=3).for_each(|node| log_time.on_start(node, 0));
        assert_eq!(command(&mut log_time, 1, 1.0, 1), Ok(()));
        assert_eq!(command(&mut log_time, 2, 2.0, 1), Ok(()));
        log_time
    }

    /// Sends a command that all nodes apply a tenth of a second later.
    fn command(log_time: &mut LogTime, at: u64, log_seconds: f64, term: u64) -> Result<(), i128> {
        let (sent, now) = (at * SECOND, at * SECOND + SECOND / 10);
        // In this test, log time begins at one hour.
        let time = ((3600.0 + log_seconds) * SECOND as f64) as u64;
        let compared = log_time.compare(Stamp { index: 0, term, time, random: 0, version: 1 }, sent, now);
        (1..=3).for_each(|node| log_time.on_apply(node, sent));
        compared
    }

    #[test]
    fn log_time_that_jumps_or_stands_still_is_reported() {
        assert_eq!(command(&mut steady(), 9, 9.0, 1), Ok(()));
        assert!(command(&mut steady(), 9, 3609.0, 1).is_err_and(|ahead| ahead > 3_599_000));
        assert!(command(&mut steady(), 9, 2.0, 1).is_err_and(|ahead| ahead < -6000));
    }

    #[test]
    fn new_leader_may_fall_behind_by_a_moment() {
        assert!(command(&mut steady(), 9, 7.0, 1).is_err());
        assert_eq!(command(&mut steady(), 9, 7.0, 2), Ok(()));
        assert!(command(&mut steady(), 9, 5.0, 2).is_err());
    }

    #[test]
    fn log_time_may_be_reset_if_too_few_nodes_know_it() {
        let mut log_time = steady();
        log_time.on_start(1, 3 * SECOND);
        assert!(command(&mut log_time, 4, 3604.0, 2).is_err(), "two nodes still know it");
        let mut log_time = steady();
        (1..=2).for_each(|node| log_time.on_start(node, 3 * SECOND));
        assert_eq!(command(&mut log_time, 4, 3604.0, 2), Ok(()));
        assert_eq!(command(&mut log_time, 5, 3605.0, 2), Ok(()));
        assert!(command(&mut log_time, 6, 6.0, 2).is_err(), "from then on it is known again");
    }
}
