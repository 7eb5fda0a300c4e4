//! Reads this node's clocks, and computes log time from them. The rules are in [`crate::raft::log_time::rules`].

pub(crate) mod rules;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use crate::collections::SmallMap;
use crate::format::identity::{Membership, RaftId};
use crate::peers::Peers;
use crate::planted::{self, Bug};
use crate::ports::runtime::lock;
use crate::ports::runtime::{self, Instant, join_all};
use crate::ports::transport::ClockReading;
use crate::raft::log_time::rules::{CLOCKS_APART_MAX, LogTime, initial_time};

/// If a received log time exceeds the node's own estimate by more than this, the node asks the leader.
const TOLERANCE: Duration = Duration::from_secs(1);

/// Timeout for asking the leader for log time.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(1);

/// If too few voters have answered, the leader asks them again after this pause.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// With fewer wall clocks than this, one wrong clock can decide the median.
const CLOCKS_MIN: usize = 3;

/// A group with too few clocks waits at most this many heartbeats for the log time of the first group.
const FIRST_GROUP_HEARTBEATS: u32 = 30;

/// The clocks and the log time of this node. See the module documentation.
pub(crate) struct LogClock {
    /// Returns nanoseconds since the Unix epoch. This time may be wrong, and it may jump.
    wall_clock: fn() -> u64,
    /// Timeout for a voter's answer.
    timeout: Duration,
    /// The moment at which this node's monotonic clock was zero.
    began: Instant,
    log_time: Mutex<LogTime>,
    /// The log time to which a test has last skipped, and the monotonic time of that.
    skipped: Mutex<Option<(u64, Duration)>>,
    /// Whether the node is asking a leader for log time.
    is_asking: AtomicBool,
    /// Whether this is the clock of the node's first group.
    is_first: AtomicBool,
}

impl LogClock {
    pub(crate) fn new(wall_clock: fn() -> u64, timeout: Duration, peers: &Peers) -> Arc<Self> {
        let (log_time, skipped, is_asking, is_first) = Default::default();
        let clock = Arc::new(LogClock {
            wall_clock,
            timeout,
            began: Instant::now(),
            log_time,
            skipped,
            is_asking,
            is_first,
        });
        let offered = clock.clone();
        let is_first = peers.cluster().offer_clock(Box::new(move || offered.reading().log_time_ns));
        clock.is_first.store(is_first, Ordering::Relaxed);
        clock
    }

    fn log_time(&self) -> MutexGuard<'_, LogTime> {
        lock(&self.log_time)
    }

    fn monotonic(&self) -> Duration {
        self.began.until(Instant::now()) + runtime::time_suspended()
    }

    /// Returns the current log time. Returns 0 if this node is not the leader of `term`, or if [`LogClock::lead`] has not completed yet.
    pub(crate) fn now(&self, term: u64) -> u64 {
        let wall = (self.wall_clock)();
        if planted::is(Bug::TurnTimeBack) || planted::is(Bug::FollowWallClock) {
            return wall;
        }
        let now = self.monotonic();
        let time = self.log_time().advance(now, term, wall);
        crate::sometimes!(
            time.is_some_and(|time| Duration::from_nanos(wall.abs_diff(time)) > TOLERANCE),
            "a wall clock is wrong, and log time does not follow it"
        );
        time.unwrap_or(0)
    }

    /// Processes the log time `time` from a message. The message claims to come from the leader of `term`. If `time` is 0, the message
    /// contains no log time. Without TLS, anybody can send a wrong log time. Log time never goes back, so a wrong value could not be
    /// corrected. If `time` is far ahead of this node's own estimate, the node therefore ignores the value and asks the leader for log
    /// time.
    pub(crate) fn hear(self: &Arc<Self>, term: u64, time: u64, leader: RaftId, peers: &Arc<Peers>) {
        let reading = self.reading();
        let expected = reading.log_time_ns.unwrap_or(reading.wall_ns);
        if time <= expected.saturating_add(TOLERANCE.as_nanos() as u64) {
            return self.learn(term, time);
        }
        if self.is_asking.swap(true, Ordering::Relaxed) {
            return;
        }
        let (clock, peers) = (self.clone(), peers.clone());
        runtime::spawn(async move {
            let status = peers.status(leader, &Membership::default(), VERIFY_TIMEOUT).await;
            let reading = status.filter(|status| status.term == term).and_then(|status| status.clock);
            if let Some(time) = reading.and_then(|reading| reading.log_time_ns) {
                crate::sometimes!("a node asks the leader whether log time is really that far ahead");
                clock.learn(term, time);
            }
            clock.is_asking.store(false, Ordering::Relaxed);
        });
    }

    /// Stores the log time of the leader of `term`. If `time` is 0, the leader does not know log time, and this function does nothing.
    fn learn(&self, term: u64, time: u64) {
        if time == 0 {
            return;
        }
        let now = self.monotonic();
        self.log_time().hear(now, term, time);
    }

    /// Moves log time forward. Only for tests.
    pub(crate) fn skip_to(&self, time: u64) {
        *lock(&self.skipped) = Some((time, self.monotonic()));
        self.log_time().skip_to(self.monotonic(), time);
    }

    /// The time of the last [`LogClock::skip_to`], with what has passed since. 0 outside of tests.
    pub(crate) fn skipped_time(&self) -> u64 {
        let since = |at| self.monotonic().saturating_sub(at).as_nanos() as u64;
        lock(&self.skipped).map_or(0, |(time, at)| time.saturating_add(since(at)))
    }

    /// Moves log time forward to `time`, if it is clearly behind, unless the step would exceed `step_max`. Returns the step.
    pub(crate) fn jump_to(&self, time: u64, step_max: Duration) -> Duration {
        let (now, mut log_time) = (self.monotonic(), self.log_time());
        let step = Duration::from_nanos(log_time.at(now).map_or(0, |own| time.saturating_sub(own)));
        if !(CLOCKS_APART_MAX..=step_max).contains(&step) {
            return Duration::ZERO;
        }
        log_time.skip_to(now, time);
        step
    }

    /// Returns the current readings of this node's clocks.
    pub(crate) fn reading(&self) -> ClockReading {
        let log_time_ns = self.log_time().at(self.monotonic());
        ClockReading { wall_ns: (self.wall_clock)(), log_time_ns }
    }

    /// Called when this node begins to lead in `term`. From then on, log time is never lower than `least`. If this node has not learned log
    /// time since its start, it first asks the other voters for their clock readings.
    pub(crate) async fn lead(
        &self,
        term: u64,
        least: u64,
        peers: &Peers,
        membership: impl Fn() -> Membership,
    ) {
        // If the log has no time yet, the first group's last time is the lower bound. Otherwise one slow clock could set log time far back.
        let mut begins = if least == 0 { peers.cluster().last_time() } else { least };
        if self.reading().log_time_ns.is_none() {
            let mut readings = self.ask(peers, &membership).await;
            if self.may_borrow(&readings) && readings.len() < CLOCKS_MIN && peers.cluster().time().is_none() {
                self.wait_for_first_group(peers).await;
                // The first readings are old by now.
                readings = self.ask(peers, &membership).await;
            }
            crate::sometimes!(
                readings.iter().all(|reading| reading.log_time_ns.is_none()),
                "no voter knows log time, which begins at the median of their clocks"
            );
            let borrowed = peers.cluster().time().filter(|_| self.may_borrow(&readings));
            begins = begins.max(borrowed.or_else(|| initial_time(&readings)).unwrap_or(0));
        }
        self.log_time().lead(self.monotonic(), term, begins);
    }

    /// Whether this is a further group, and none of its voters knows log time. Such a group may have only one voter, whose wall clock may
    /// be wrong. So it takes the log time of the first group, which has the clocks of the whole cluster behind it.
    fn may_borrow(&self, readings: &[ClockReading]) -> bool {
        !self.is_first.load(Ordering::Relaxed) && readings.iter().all(|reading| reading.log_time_ns.is_none())
    }

    async fn wait_for_first_group(&self, peers: &Peers) {
        let until = Instant::now() + self.timeout * FIRST_GROUP_HEARTBEATS;
        while peers.cluster().time().is_none() && Instant::now() < until {
            runtime::sleep(self.timeout / 2).await;
        }
    }

    /// Returns the clock readings of this node and of all voters that answer. Asks again until a majority of each set of voters has
    /// answered, including this node. Waiting does no harm, because the leader needs the same majorities to commit anything.
    ///
    /// The other voters get one timeout, too. A majority whose wall clocks agree is not enough: one bad time server may have set them all,
    /// and the last voter may be the only one that has not restarted, and still knows log time.
    async fn ask(&self, peers: &Peers, membership: impl Fn() -> Membership) -> Vec<ClockReading> {
        let mut timeout = self.timeout;
        loop {
            let membership = &membership();
            let is_other_voter = |id: &&RaftId| **id != peers.local() && membership.is_voter(**id);
            let others = membership.members.keys().filter(is_other_voter);
            let asked = others
                .map(|&id| async move { Some((id, peers.status(id, membership, timeout).await?.clock)) });
            let mut clocks: SmallMap<_, _> = join_all(asked).await.into_iter().flatten().collect();
            clocks.insert(peers.local(), Some(self.reading()));
            if membership.is_majority(|id| clocks.contains_key(&id)) {
                return clocks.into_values().flatten().collect();
            }
            // On an overloaded machine, every answer may be late.
            timeout = (timeout * 2).min(self.timeout * 8);
            runtime::sleep(RETRY_INTERVAL).await;
        }
    }
}
