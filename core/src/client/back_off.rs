//! A client's side of [shedding load](crate::write). A busy leader puts commands off, so they wait in their clients.
//!
//! The client learns its *share*: the number of commands that the leader takes from it in a round. It then sends one message of twice that
//! size at a time, and pauses if the leader has taken none. It also learns how fast its queue moves, and refuses a new call at once if
//! that would [wait too long](Overload).

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::ports::overload::{Overload, WAIT_MIN};
use crate::ports::runtime::{self, Instant, lock};

/// The client forgets all this once neither the leader nor itself has refused a command for this time.
const MEMORY: Duration = Duration::from_secs(2);

/// The share doubles after this time without a refusal by the leader.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// The pause doubles with each round in which the leader takes nothing. A leader's queue lasts as long as the longest pause.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// A round counts as at most this long. One slow command says little about the next.
const ROUND_MAX: Duration = Duration::from_secs(1);

/// The client never refuses a call while it holds fewer commands than this many shares. So each round offers the leader more than it takes.
const HELD_SHARES: usize = 3;

/// See the module. The sending task and the callers share it.
#[derive(Debug, Default)]
pub(super) struct BackOff {
    /// Whether `busy` is set. It spares an ordinary call the lock.
    is_busy: AtomicBool,
    busy: Mutex<Option<Busy>>,
}

#[derive(Debug)]
struct Busy {
    ends: Instant,
    share: usize,
    share_set: Instant,
    /// Whether the leader has put commands off since it last took a whole message.
    is_put_off: bool,
    pause: Duration,
    round: Duration,
    /// The recent time in which the client has waited for the leader, and the commands that were answered in it.
    waited: Duration,
    answered: usize,
    /// `waited` covers the time up to this moment.
    counted: Instant,
    overload: Overload,
}

/// What the leader has done with one message.
#[derive(Clone, Copy)]
pub(super) struct Round {
    pub(super) sent: Instant,
    pub(super) commands: usize,
    pub(super) answered: usize,
    pub(super) is_put_off: bool,
}

impl BackOff {
    #[inline]
    fn with<R>(&self, work: impl FnOnce(&mut Busy, Instant) -> R) -> Option<R> {
        if !self.is_busy.load(Ordering::Relaxed) {
            return None;
        }
        let mut busy = lock(&self.busy);
        let now = Instant::now();
        if busy.take_if(|busy| busy.ends <= now).is_some() {
            self.is_busy.store(false, Ordering::Relaxed);
        }
        Some(work(busy.as_mut()?, now))
    }

    pub(super) fn note(&self, round: Round) {
        if self.with(|busy, now| busy.note(round, now)).is_none() && round.is_put_off {
            let mut busy = Busy::before(round);
            busy.note(round, Instant::now());
            let mut slot = lock(&self.busy);
            *slot = Some(busy);
            self.is_busy.store(true, Ordering::Relaxed);
        }
    }

    /// The most commands that a message should have.
    pub(super) fn message_commands(&self) -> usize {
        self.with(|busy, _| busy.share * 2).unwrap_or(usize::MAX)
    }

    /// Whether a further message in flight would only be put off.
    pub(super) fn sends_singly(&self) -> bool {
        self.with(|busy, _| busy.is_put_off).unwrap_or(false)
    }

    /// Returns the pause before the commands that were put off go again, and the time that their answer will then take.
    pub(super) fn next_round(&self) -> (Duration, Duration) {
        let next = |busy: &mut Busy, now| {
            // Clients that were put off together must not return together.
            let pause = busy.pause.mul_f64(0.5 + (runtime::random_u64() % 512) as f64 / 1024.0);
            busy.pause = (busy.pause * 2).clamp(PAUSE_MIN, PAUSE_MAX);
            busy.waited += pause;
            busy.counted = now + pause;
            (pause, busy.round)
        };
        self.with(next).unwrap_or_default()
    }

    /// Whether the client refuses a new call with this timeout. `held` counts the commands that have no outcome yet.
    #[inline]
    pub(super) fn refuses(&self, timeout: Duration, held: impl FnOnce() -> usize) -> bool {
        self.with(|busy, now| busy.refuses(timeout, held(), now)).unwrap_or(false)
    }
}

impl Busy {
    fn before(first: Round) -> Busy {
        Busy {
            ends: first.sent,
            share: first.commands,
            share_set: first.sent,
            is_put_off: true,
            pause: PAUSE_MIN,
            round: Duration::ZERO,
            waited: Duration::ZERO,
            answered: 0,
            counted: first.sent,
            overload: Overload::default(),
        }
    }

    fn note(&mut self, Round { sent, commands, answered, is_put_off }: Round, now: Instant) {
        self.waited += sent.max(self.counted).until(now);
        self.counted = now;
        self.answered += answered;
        if self.waited > MEMORY {
            self.waited /= 2;
            self.answered = self.answered.div_ceil(2);
        }
        if answered > 0 {
            self.pause = Duration::ZERO;
            self.round = sent.until(now).min(ROUND_MAX);
        }
        if is_put_off {
            self.ends = now + MEMORY;
            self.is_put_off = true;
            self.share = if answered > 0 { answered } else { self.share.min(commands).div_ceil(2) };
            self.share_set = now;
        } else if answered > 0 {
            self.is_put_off = false;
            if answered >= self.share * 2 || self.share_set.until(now) >= PROBE_INTERVAL {
                self.share = (self.share * 2).min(usize::from(u16::MAX));
                self.share_set = now;
            }
        }
    }

    fn refuses(&mut self, timeout: Duration, held: usize, now: Instant) -> bool {
        // The first rounds may only show a pause of the leader. And a queue that the leader empties shows nothing of its speed.
        let knows_speed = self.waited >= WAIT_MIN && (self.is_put_off || self.overload.lasts(now));
        if !knows_speed || held < self.share * HELD_SHARES {
            return false;
        }
        let wait = self.waited.mul_f64(held as f64 / self.answered.max(1) as f64);
        let is_refused = self.overload.refuses(wait, timeout, now);
        if is_refused {
            self.ends = now + MEMORY;
        }
        is_refused
    }
}
