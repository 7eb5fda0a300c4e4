//! The rules of log time. This module reads no clock itself.
//!
//! Log time is the only clock that a service can read. One node with a wrong clock must not make log time jump or stop. So these rules
//! apply:
//!
//! - Log time never goes back. While the cluster is available, log time runs as fast as real time, with an error of at most one part in
//!   [`SLEW_DIVISOR`].
//! - The leader's monotonic clock drives log time. The leader also moves log time slowly towards its own wall clock. This correction never
//!   exceeds the error bound above.
//! - That clock counts a suspend. Log time follows a jump of the wall clocks only on request, and only forward.
//! - Followers learn log time from every append, including heartbeats. When a follower becomes the leader, it continues from the log time
//!   that it has learned.
//! - After a restart of all voters, no voter knows log time. Then log time starts at the lower median of the voters' wall clocks.
//!   A further group takes the log time of the first group instead, if its leader knows that time or learns it soon.
//! - Log time never starts earlier than the latest log time in the log.
//!   If a group's log has no time yet, the lower bound is the last time in the first group's log.
//!
//! Times are nanoseconds since the Unix epoch. [`crate::raft::log_time`] reads the clocks.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::format::identity::{Membership, RaftId};
use crate::ports::transport::ClockReading;

/// Limits how much faster or slower log time may run than the leader's monotonic clock. The value 1000 allows a difference of one part in
/// 1000, which is 3.6 s an hour.
pub(crate) const SLEW_DIVISOR: u64 = 1000;

/// Clocks agree if they differ by no more than this.
pub(crate) const CLOCKS_APART_MAX: Duration = Duration::from_secs(3);

/// One node's knowledge of log time. In all methods, the parameter `now` is the current value of the node's monotonic clock.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LogTime {
    /// The term in which the node learned log time.
    term: u64,
    known: Option<Anchor>,
}

/// Log time was `time` at the moment when the monotonic clock showed `at`.
#[derive(Clone, Copy, Debug)]
struct Anchor {
    at: Duration,
    time: u64,
}

impl Anchor {
    fn passed(&self, now: Duration) -> u64 {
        u64::try_from(now.saturating_sub(self.at).as_nanos()).unwrap_or(u64::MAX)
    }
}

impl LogTime {
    /// Returns the log time at the moment `now`. `None` if this node has neither led nor heard from a leader since its start.
    pub(crate) fn at(&self, now: Duration) -> Option<u64> {
        self.known.map(|known| known.time.saturating_add(known.passed(now)))
    }

    /// Processes a message from the leader of `term`. The message arrives at the moment `now`. `time` is the log time in the message.
    pub(crate) fn hear(&mut self, now: Duration, term: u64, time: u64) {
        // Messages of one leader may arrive out of order. A deposed leader may still send messages.
        let is_news = self.known.is_none_or(|known| known.time < time);
        if term > self.term || (term == self.term && is_news) {
            *self = LogTime { term, known: Some(Anchor { at: now, time }) };
        }
    }

    /// Moves log time forward.
    pub(crate) fn skip_to(&mut self, now: Duration, time: u64) {
        if self.at(now) < Some(time) {
            self.known = Some(Anchor { at: now, time });
        }
    }

    /// Begins this node's leadership of `term`. Log time continues from its present value, or from `least` if `least` is higher.
    pub(crate) fn lead(&mut self, now: Duration, term: u64, least: u64) {
        if term >= self.term {
            let time = self.at(now).map_or(least, |time| time.max(least));
            *self = LogTime { term, known: Some(Anchor { at: now, time }) };
        }
    }

    /// Returns the log time at the moment `now`, for the leader of `term`. `wall` is the reading of the leader's wall clock. `None` if this
    /// node does not lead in that term.
    pub(crate) fn advance(&mut self, now: Duration, term: u64, wall: u64) -> Option<u64> {
        let known = self.known.as_mut().filter(|_| self.term == term)?;
        let passed = known.passed(now);
        let unsteered = known.time.saturating_add(passed);
        let bound = passed / SLEW_DIVISOR;
        let time = wall.clamp(unsteered - bound, unsteered.saturating_add(bound));
        *known = Anchor { at: now.max(known.at), time };
        Some(time)
    }
}

/// Computes the first log time from the voters' clocks. Used by a leader that does not know log time. `None` if there are no readings.
pub(crate) fn initial_time(readings: &[ClockReading]) -> Option<u64> {
    let known = readings.iter().filter_map(|reading| reading.log_time_ns).max();
    known.or_else(|| lower_median(readings.iter().map(|reading| reading.wall_ns).collect()))
}

/// The latest time that a majority of the voters has reached with clocks that agree.
pub(crate) fn agreed_time(clocks: &BTreeMap<RaftId, u64>, membership: &Membership) -> Option<u64> {
    let is_agreed = |time: &u64| {
        let range = *time..=time.saturating_add(CLOCKS_APART_MAX.as_nanos() as u64);
        membership.is_majority(|id| clocks.get(&id).is_some_and(|clock| range.contains(clock)))
    };
    clocks.values().copied().filter(is_agreed).max()
}

/// Returns the lower median of the clocks. At least half of the clocks show this time or a later time. With two clocks, the result is the
/// earlier time. So if one clock is ahead of the others, it cannot make log time jump.
fn lower_median(mut clocks: Vec<u64>) -> Option<u64> {
    clocks.sort_unstable();
    clocks.get(clocks.len().checked_sub(1)? / 2).copied()
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MILLI: u64 = 1_000_000;
    const SECOND: Duration = Duration::from_secs(1);
    /// The true time at the beginning of the test.
    const BEGINNING: u64 = 1_700_000_000_000 * MILLI;
    const HEARTBEAT: u64 = 50 * MILLI;
    const DELAY: u64 = MILLI;

    #[derive(Clone, Debug)]
    enum Step {
        Pass { millis: u64 },
        Lead { node: usize },
        SetClock { node: usize, ahead_millis: i64 },
    }

    fn step() -> impl Strategy<Value = Step> {
        let day = 86_400_000_i64;
        prop_oneof![
            4 => (0..20_000_u64).prop_map(|millis| Step::Pass { millis }),
            1 => (0..3_usize).prop_map(|node| Step::Lead { node }),
            1 => (0..3_usize, -day..day).prop_map(|(node, ahead_millis)| Step::SetClock { node, ahead_millis }),
        ]
    }

    /// Three nodes, their clocks, and the latest log time in the log.
    struct Cluster {
        nodes: [LogTime; 3],
        ahead_millis: [i64; 3],
        leader: usize,
        term: u64,
        /// Nanoseconds since the beginning of the test.
        now: u64,
        last: u64,
    }

    impl Cluster {
        /// Returns the time of a node's monotonic clock. The clock of node 0 is exact. The clocks of nodes 1 and 2 run too fast, by 100 and
        /// 200 parts in a million.
        fn monotonic(&self, node: usize) -> Duration {
            Duration::from_nanos(self.now + self.now / 1_000_000 * 100 * node as u64)
        }

        fn advance(&mut self) -> u64 {
            let wall =
                (BEGINNING + self.now).saturating_add_signed(self.ahead_millis[self.leader] * MILLI as i64);
            self.nodes[self.leader].advance(self.monotonic(self.leader), self.term, wall).unwrap()
        }

        fn lead(&mut self, node: usize) {
            (self.leader, self.term) = (node, self.term + 1);
            self.nodes[node].lead(self.monotonic(node), self.term, self.last);
        }

        fn heartbeat(&mut self) {
            let time = self.advance();
            self.now += DELAY;
            for node in (0..3).filter(|node| *node != self.leader) {
                let now = self.monotonic(node);
                self.nodes[node].hear(now, self.term, time);
            }
        }

        fn execute(&mut self, step: Step) {
            match step {
                Step::Pass { millis } => {
                    for _ in 0..millis * MILLI / HEARTBEAT {
                        self.now += HEARTBEAT - DELAY;
                        self.heartbeat();
                    }
                }
                Step::Lead { node } => self.lead(node),
                Step::SetClock { node, ahead_millis } => self.ahead_millis[node] = ahead_millis,
            }
        }
    }

    proptest! {
        #[test]
        fn log_time_runs_like_real_time_whatever_wall_clocks_show(steps in prop::collection::vec(step(), 1..40)) {
            let mut cluster = Cluster {
                nodes: Default::default(),
                ahead_millis: [0; 3],
                leader: 0,
                term: 0,
                now: 0,
                last: BEGINNING,
            };
            cluster.lead(0);
            cluster.heartbeat();
            for step in steps {
                let (began, before) = (cluster.now, cluster.last);
                cluster.execute(step);
                let time = cluster.advance();
                let (passed, gained) = (cluster.now - began, time.checked_sub(before).expect("log time goes back"));
                // A new leader continues from the log time in the last message that it received. That time is too low by one network delay.
                let slack = 2 * DELAY;
                prop_assert!(gained + slack >= passed - passed / 500, "{gained} in {passed}");
                prop_assert!(gained <= passed + passed / 500 + slack, "{gained} in {passed}");
                cluster.last = time;
            }
        }
    }

    #[test]
    fn leader_steers_towards_its_wall_clock_slowly() {
        let mut time = LogTime::default();
        time.lead(Duration::ZERO, 1, BEGINNING);
        let wall = |after: u64| BEGINNING + after * 1000 * MILLI + 3 * MILLI;
        let gained: Vec<u64> = (1..=5)
            .map(|after| time.advance(SECOND * after as u32, 1, wall(after)).unwrap())
            .zip(1..)
            .map(|(time, after)| time - BEGINNING - after * 1000 * MILLI)
            .collect();
        assert_eq!(gained, [MILLI, 2 * MILLI, 3 * MILLI, 3 * MILLI, 3 * MILLI]);
    }

    #[test]
    fn follower_believes_the_newest_message_of_the_newest_leader() {
        let mut time = LogTime::default();
        assert_eq!(time.at(SECOND), None);
        time.hear(SECOND, 2, 5000 * MILLI);
        // An older message of the same leader.
        time.hear(SECOND * 2, 2, 4500 * MILLI);
        // A message of a deposed leader.
        time.hear(SECOND * 2, 1, 9000 * MILLI);
        assert_eq!(time.at(SECOND * 2), Some(6000 * MILLI));
        time.hear(SECOND * 2, 3, 5999 * MILLI);
        assert_eq!(time.at(SECOND * 2), Some(5999 * MILLI));
    }

    #[test]
    fn leader_begins_at_the_end_of_the_log_and_ends_with_its_term() {
        let mut time = LogTime::default();
        time.hear(SECOND, 3, 6000 * MILLI);
        assert_eq!(time.advance(SECOND, 4, 0), None);
        time.lead(SECOND, 4, 7000 * MILLI);
        assert_eq!(time.advance(SECOND, 4, 0), Some(7000 * MILLI));
        time.hear(SECOND, 5, 8000 * MILLI);
        time.lead(SECOND, 4, 9000 * MILLI);
        assert_eq!((time.advance(SECOND, 4, 0), time.at(SECOND)), (None, Some(8000 * MILLI)));
    }

    #[test]
    fn one_wrong_clock_does_not_decide_where_log_time_begins() {
        let begins = |clocks: &[(u64, Option<u64>)]| {
            let reading = |(wall_ns, log_time_ns): &(u64, Option<u64>)| ClockReading {
                wall_ns: *wall_ns,
                log_time_ns: *log_time_ns,
            };
            initial_time(&clocks.iter().map(reading).collect::<Vec<_>>())
        };
        assert_eq!(begins(&[(1, None), (1000, None), (1001, None)]), Some(1000));
        assert_eq!(begins(&[(1001, None), (5000, None), (1000, None)]), Some(1001));
        assert_eq!(begins(&[(5000, None), (1000, None)]), Some(1000));
        assert_eq!(begins(&[(5000, None), (1000, Some(2000)), (1000, Some(1999))]), Some(2000));
        assert_eq!((begins(&[(7, None)]), begins(&[])), (Some(7), None));
    }
}
