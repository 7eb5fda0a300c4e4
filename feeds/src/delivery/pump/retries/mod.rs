//! Decides when a pump delivers next, and how much. It reads no clock: each time counts from the pump's start.
//!
//! | the destination says | the next batch | comes |
//! |---|---|---|
//! | nothing useful | has one record, and each success doubles that. So the pump stops at the very record that fails | after a pause that doubles |
//! | a record is bad | likewise | at once, until that record is found |
//! | send less | follows a binary search | at once |
//! | try later | is as large as before | when the destination wants it |
//!
//! "Try later" may also mean that a batch exceeds a quota, and can never pass. But it may just as well mean that other
//! pumps use up the requests, and then small batches would starve. So such retries take turns with both guesses.

mod size_search;
mod spacing;
#[cfg(test)]
mod tests;

use std::time::Duration;

use crate::contracts::sink_failure::Advice;
use size_search::SizeSearch;
use spacing::Spacing;

/// The pause after a failure grows from the first time to the second.
pub(super) const PAUSE_MIN: Duration = Duration::from_millis(20);
pub(super) const PAUSE_MAX: Duration = Duration::from_secs(10);

/// The longest pause that a destination can ask for.
const ASKED_PAUSE_MAX: Duration = Duration::from_secs(3600);

/// If a busy destination names no pause, the retries of this time make one round.
const ROUND_TIME: Duration = Duration::from_secs(2);

/// Operators see a busy destination as a trouble after this time.
const QUIET_BUSY_MAX: Duration = Duration::from_secs(3);

/// After this time, even a size that has passed before may exceed the quota.
const TRUSTED_SIZE_TIME: Duration = Duration::from_secs(60);

/// What a pump does after a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// It tries again after this pause. Nothing is wrong so far.
    Retry(Duration),
    /// It shows the trouble, and tries again after this pause.
    Report(Duration),
    /// It puts the batch's only record among the dead letters.
    SetAside,
}

pub(super) struct Retries {
    records_max: usize,
    has_dead_letters: bool,
    /// Grows from 1 while the pump searches for a failing record.
    ramp: usize,
    request_size: SizeSearch,
    quota: SizeSearch,
    spacing: Spacing,
    pause: Duration,
    busy: Option<Busy>,
}

/// The time since the last success, if the destination has said "try later".
struct Busy {
    since: Duration,
    /// Counts from 1.
    round: u32,
    round_since: Duration,
}

impl Busy {
    fn guesses_quota(&self) -> bool {
        self.round <= 2 || self.round.is_multiple_of(4)
    }
}

impl Retries {
    pub(super) fn new(records_max: usize, has_dead_letters: bool) -> Retries {
        Retries {
            records_max,
            has_dead_letters,
            ramp: records_max,
            request_size: SizeSearch::default(),
            quota: SizeSearch::default(),
            spacing: Spacing::default(),
            pause: PAUSE_MIN,
            busy: None,
        }
    }

    /// The maximum number of records in the next batch.
    pub(super) fn limit(&self) -> usize {
        let quota = self.quota.limit().filter(|_| self.busy.as_ref().is_some_and(Busy::guesses_quota));
        quota.into_iter().chain(self.request_size.limit()).fold(self.ramp, usize::min)
    }

    /// The time for which the next batch must still wait.
    pub(super) fn delay(&self, now: Duration) -> Duration {
        self.spacing.delay(now)
    }

    /// The destination has taken a batch that was sent at this time.
    pub(super) fn delivered(&mut self, records: usize, sent: Duration) {
        self.ramp = self.ramp.max(2 * records).min(self.records_max);
        self.request_size.accepted(records);
        self.quota.accepted(records);
        self.spacing.accepted(sent);
        self.busy = None;
    }

    /// The pump has passed the place of its last trouble.
    pub(super) fn recovered(&mut self) {
        self.pause = PAUSE_MIN;
    }

    /// `records` is the size of the batch, unless the failure had nothing to do with records.
    pub(super) fn failed(&mut self, advice: Option<Advice>, records: Option<usize>, now: Duration) -> Next {
        match (advice, records) {
            (Some(Advice::TryLater(asked)), _) => self.try_later(asked, records, now),
            (Some(Advice::SendLess), Some(records @ 2..)) => {
                self.request_size.refused(records);
                // The request has passed any limit on their rate.
                self.spacing.accepted(now);
                self.busy = None;
                Next::Retry(self.delay(now))
            }
            (Some(Advice::BadRecord), Some(2..)) => {
                self.ramp = 1;
                Next::Retry(Duration::ZERO)
            }
            (Some(_), Some(1)) if self.has_dead_letters => Next::SetAside,
            _ => {
                if records.is_some() {
                    self.ramp = 1;
                }
                Next::Report(self.back_off())
            }
        }
    }

    /// Another pump was faster, and is about to end. But a sink that always says so must not stay unnoticed.
    pub(super) fn overtaken(&mut self) -> Next {
        let pause = self.back_off();
        if pause < PAUSE_MAX / 10 { Next::Retry(pause) } else { Next::Report(pause) }
    }

    fn back_off(&mut self) -> Duration {
        let pause = self.pause;
        self.pause = PAUSE_MAX.min(2 * pause);
        pause
    }

    fn try_later(&mut self, asked: Option<Duration>, records: Option<usize>, now: Duration) -> Next {
        let asked = asked.filter(|pause| !pause.is_zero()).map(|pause| pause.min(ASKED_PAUSE_MAX));
        match &mut self.busy {
            None => asked.into_iter().for_each(|pause| self.spacing.refused(pause, now)),
            Some(busy) if asked.is_some() || now >= busy.round_since + ROUND_TIME => {
                if let Some(records @ 2..) = records
                    && busy.guesses_quota()
                    && (!self.quota.has_accepted(records) || now > busy.since + TRUSTED_SIZE_TIME)
                {
                    self.quota.refused(records);
                }
                busy.round = busy.round.wrapping_add(1);
                busy.round_since = now;
            }
            Some(_) => {}
        }
        let busy_for = now - self.busy.get_or_insert(Busy { since: now, round: 1, round_since: now }).since;
        // So the pump misses the moment at which the destination is ready by at most a fifth of the wait.
        let pause = asked.unwrap_or((busy_for / 5).clamp(PAUSE_MIN, PAUSE_MAX));
        if busy_for + pause > QUIET_BUSY_MAX { Next::Report(pause) } else { Next::Retry(pause) }
    }
}
