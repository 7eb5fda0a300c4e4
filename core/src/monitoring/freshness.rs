//! Tells how old a replica's state is. Reads no clock: all times count from the start of the node.
//!
//! Each message from the leader names the end of the leader's log. A replica that has applied this entry was up to date when the message
//! *left*. Behind a slow link, that is long before it arrives, because heartbeats wait in the same queue as entries.
//!
//! A message carries the log time of its departure. The fastest message so far shows how that clock relates to the node's own. The two
//! clocks also drift apart, which looks like a growing delay. So while messages seem late, the node asks the leader for its log time.

use std::collections::VecDeque;
use std::time::Duration;

/// If a message seems to have been on its way for longer than this, the node compares the clocks again.
const DELAY_TRUSTED_MAX: Duration = Duration::from_millis(500);

/// The end of the leader's log, as a node has learned it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogEnd {
    pub(crate) term: u64,
    pub(crate) raft_index: u64,
    pub(crate) arrived: Duration,
    /// The log time at the departure. It is 0 if the leader knew none, or if this node is the leader.
    pub(crate) log_time_ns: u64,
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Freshness {
    /// A term, and the node's own clock minus the log time of that term's leader, in nanoseconds.
    offset: Option<(u64, i128)>,
    /// For each reported end of the log that the replica has not applied yet: when its message left, and its raft index.
    awaited: VecDeque<(Duration, u64)>,
    /// The latest time at which the leader held nothing that the replica lacks now.
    current_at: Option<Duration>,
    seems_late: bool,
}

impl Freshness {
    /// Takes note of the latest known `end`. Returns whether the replica has applied all that the leader held at the time `since`.
    pub(crate) fn update(&mut self, end: LogEnd, applied: Option<u64>, since: Duration) -> bool {
        let departed = self.departure(end);
        self.seems_late = end.arrived - departed > DELAY_TRUSTED_MAX;
        self.awaited.push_back((departed, end.raft_index));
        self.awaited.retain(|&(departed, raft_index)| {
            let is_applied = applied >= Some(raft_index);
            if is_applied {
                self.current_at = self.current_at.max(Some(departed));
            }
            !is_applied && departed >= since
        });
        self.current_at >= Some(since)
    }

    /// Called while there is no leader. The replica must then catch up with the next one.
    pub(crate) fn lose_leader(&mut self) {
        *self = Freshness { offset: self.offset, seems_late: self.seems_late, ..Freshness::default() };
    }

    /// Whether the latest message seems to have taken long to arrive. If so, the node should ask the leader for its log time, and pass the
    /// answer to [`Freshness::compare_clocks`].
    pub(crate) fn seems_late(&self) -> bool {
        self.seems_late
    }

    /// Corrects the offset between the clocks. The leader of `term` has read `log_time_ns` at some moment after `asked`.
    pub(crate) fn compare_clocks(&mut self, term: u64, asked: Duration, log_time_ns: u64) {
        if let Some((_, offset)) = self.offset.as_mut().filter(|(of_term, _)| *of_term == term) {
            *offset = (*offset).max(asked.as_nanos() as i128 - i128::from(log_time_ns));
        }
    }

    fn departure(&mut self, end: LogEnd) -> Duration {
        if end.log_time_ns == 0 {
            return end.arrived;
        }
        // No message arrives before it has left. So the smallest difference is closest to the truth.
        let seen = end.arrived.as_nanos() as i128 - i128::from(end.log_time_ns);
        let known = self.offset.filter(|(term, _)| *term == end.term);
        let offset = known.map_or(seen, |(_, offset)| offset.min(seen));
        self.offset = Some((end.term, offset));
        end.arrived.saturating_sub(Duration::from_nanos(u64::try_from(seen - offset).unwrap_or(u64::MAX)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The leader's clock at the node's second 0.
    const EPOCH: u64 = 1_000_000;

    fn log_time(second: u64) -> u64 {
        (EPOCH + second) * 1_000_000_000
    }

    /// A message of term 1 arrives, and the replica may be two seconds behind.
    fn hear(freshness: &mut Freshness, (left, arrived): (u64, u64), raft_index: u64, applied: u64) -> bool {
        let end = LogEnd {
            term: 1,
            raft_index,
            arrived: Duration::from_secs(arrived),
            log_time_ns: log_time(left),
        };
        freshness.update(end, Some(applied), Duration::from_secs(arrived - 2))
    }

    #[test]
    fn a_replica_that_always_lacks_the_newest_entries_is_fresh_until_it_stalls() {
        let mut freshness = Freshness::default();
        let verdicts = [(10, 0), (11, 10), (12, 11), (13, 11), (14, 11), (15, 15)]
            .map(|(second, applied)| hear(&mut freshness, (second, second), second, applied));
        assert_eq!(verdicts, [false, true, true, true, false, true]);
    }

    #[test]
    fn a_replica_that_applies_all_that_arrives_late_is_not_fresh() {
        let mut freshness = Freshness::default();
        assert!(hear(&mut freshness, (10, 10), 1, 1));
        assert!(!hear(&mut freshness, (11, 19), 2, 2));
        freshness.compare_clocks(1, Duration::from_secs(19), log_time(19));
        assert!(!hear(&mut freshness, (12, 20), 3, 3));
        assert!(hear(&mut freshness, (21, 21), 4, 4));
    }

    #[test]
    fn a_comparison_tells_a_drifting_clock_from_a_slow_link() {
        let mut freshness = Freshness::default();
        assert!(hear(&mut freshness, (10, 10), 1, 1) && !freshness.seems_late());
        assert!(hear(&mut freshness, (999, 1000), 1, 1) && freshness.seems_late());
        freshness.compare_clocks(1, Duration::from_secs(1000), log_time(999));
        assert!(hear(&mut freshness, (1000, 1001), 1, 1) && !freshness.seems_late());
    }
}
