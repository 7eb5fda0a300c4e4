//! Spreads requests evenly, if that gets more of them through than bursts and pauses do.
//!
//! `Retry-After` counts whole seconds. A destination that takes a request each 50 ms, and asks for a second after any
//! earlier one, gets only one request a second from a sender that bursts. So the pump tries an even gap that is a
//! little shorter than its average so far, and shortens it while that works.

use std::time::Duration;

/// A trial divides the gap by this. After some successful trials in a row, it halves the gap.
const SMALL_STEP: f64 = 1.15;
const SMALL_STEPS_IN_A_ROW: u32 = 3;

/// A trial has succeeded after this many of the destination's pauses.
const TRIAL_PAUSES: f64 = 1.5;

/// A failed trial costs about one pause, so the next one waits for this many.
const REST_PAUSES: u32 = 40;

/// Timers cannot keep a shorter gap.
const GAP_MIN: Duration = Duration::from_millis(2);

#[derive(Default)]
pub(super) struct Spacing {
    state: State,
    /// The pause for which the destination has last asked.
    pause: Duration,
    last_sent: Duration,
    last_refusal: Option<Duration>,
    accepted_since_refusal: u32,
    next_trial: Duration,
}

#[derive(Clone, Copy, Default)]
enum State {
    #[default]
    Bursting,
    Even {
        gap: Duration,
    },
    /// `proven` is the last gap that has worked, and `number` counts the trials in a row.
    Trying {
        gap: Duration,
        proven: Option<Duration>,
        number: u32,
    },
}

impl Spacing {
    pub(super) fn delay(&self, now: Duration) -> Duration {
        match self.state {
            State::Bursting => Duration::ZERO,
            State::Even { gap } | State::Trying { gap, .. } => (self.last_sent + gap).saturating_sub(now),
        }
    }

    pub(super) fn accepted(&mut self, sent: Duration) {
        self.last_sent = sent;
        self.accepted_since_refusal = self.accepted_since_refusal.saturating_add(1);
        match self.state {
            _ if sent < self.next_trial => {}
            State::Bursting => {}
            State::Even { gap } => self.try_below(gap, Some(gap), 1, sent),
            State::Trying { gap, number, .. } => self.try_below(gap, Some(gap), number + 1, sent),
        }
    }

    /// The first refusal after a success.
    pub(super) fn refused(&mut self, pause: Duration, now: Duration) {
        self.pause = pause;
        let accepted = std::mem::take(&mut self.accepted_since_refusal).max(1);
        // Refusals that are far apart cost little, and their distance says nothing about the limit.
        let cycle = self.last_refusal.replace(now).map(|last| now - last).filter(|cycle| *cycle < 10 * pause);
        match (self.state, cycle) {
            (State::Bursting, Some(cycle)) if now >= self.next_trial => {
                self.try_below(pause.min(cycle / accepted), None, 1, now + pause);
            }
            (State::Trying { proven, number, .. }, _) => {
                self.state = proven.map_or(State::Bursting, |gap| State::Even { gap });
                self.next_trial = if number > SMALL_STEPS_IN_A_ROW { now } else { now + REST_PAUSES * pause };
            }
            (State::Even { gap }, Some(_)) => {
                let gap = gap.mul_f64(SMALL_STEP);
                self.state = if gap < pause { State::Even { gap } } else { State::Bursting };
            }
            _ => {}
        }
    }

    fn try_below(&mut self, gap: Duration, proven: Option<Duration>, number: u32, from: Duration) {
        let gap = gap.div_f64(if number > SMALL_STEPS_IN_A_ROW { 2.0 } else { SMALL_STEP });
        self.state = if gap < GAP_MIN { State::Bursting } else { State::Trying { gap, proven, number } };
        self.next_trial = from + self.pause.mul_f64(TRIAL_PAUSES);
    }
}
