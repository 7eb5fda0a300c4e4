//! A client's side of [shedding load](crate::write). A busy leader puts commands off, so they wait in their clients.
//!
//! A *round* lasts until the leader puts a command off, and all messages have their answers. The client learns its *share*: the number of
//! commands that fill an entry, or that the leader takes in a round if those are fewer. No message gets more than that. The client pauses after a
//! round in which the leader has taken nothing. It also learns how fast its queue moves, and refuses a new call at once if that would
//! [wait too long](Overload).

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::ports::overload::{Overload, WAIT_MIN};
use crate::ports::runtime::{self, Instant, lock};
use crate::write::proposer::ENTRY_TIME;

/// The client forgets all this once neither the leader nor itself has refused a command for this time.
const MEMORY: Duration = Duration::from_secs(2);

/// The share doubles after this time without a refusal by the leader.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// The pause doubles with each round in which the leader takes nothing. A leader's queue lasts as long as the longest pause.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// An answer is expected to take at most this long. One slow command says little about the next.
const LATENCY_MAX: Duration = Duration::from_secs(2);

/// The client never refuses a call while it holds fewer commands than this many shares. So its refusals cannot leave the leader idle.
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
    /// When the leader last put a command off, or the share last grew.
    share_set: Instant,
    answered_in_round: usize,
    pause: Duration,
    /// How long the last answer has taken, and the longest of the recent ones. The first answers of a round come much sooner than its last.
    latency: Duration,
    longest_latency: Duration,
    /// The recent time in which the client has waited for the leader, and the commands that were answered in it.
    waited: Duration,
    answered: usize,
    /// `waited` covers the time up to this moment.
    counted: Instant,
    overload: Overload,
}

/// What the leader has done with one message.
#[derive(Clone, Copy)]
pub(super) struct Answer {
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

    pub(super) fn note(&self, answer: Answer) {
        if self.with(|busy, now| busy.note(answer, now)).is_none() && answer.is_put_off {
            let mut busy = Busy::before(answer);
            busy.note(answer, Instant::now());
            let mut slot = lock(&self.busy);
            *slot = Some(busy);
            self.is_busy.store(true, Ordering::Relaxed);
        }
    }

    /// The most commands that a message should have.
    pub(super) fn message_commands(&self) -> usize {
        self.with(|busy, _| busy.share).unwrap_or(usize::MAX)
    }

    /// Returns the pause before the commands that were put off go again.
    pub(super) fn end_round(&self) -> Duration {
        self.with(Busy::end_round).unwrap_or_default()
    }

    /// The time that an answer may take, if the leader has been busy for more than a moment and still is.
    pub(super) fn lasting_latency(&self) -> Option<Duration> {
        // The leader's queue may have grown by an entry or two since then.
        let latency = |busy: &Busy| (busy.longest_latency + ENTRY_TIME * 2).min(LATENCY_MAX);
        self.with(|busy, _| (busy.is_lasting() && !busy.is_quick()).then(|| latency(busy))).flatten()
    }

    /// Whether the client refuses a new call with this timeout. `held` counts the commands that have no outcome yet.
    #[inline]
    pub(super) fn refuses(&self, timeout: Duration, held: impl FnOnce() -> usize) -> bool {
        self.with(|busy, now| busy.refuses(timeout, held(), now)).unwrap_or(false)
    }
}

impl Busy {
    fn before(first: Answer) -> Busy {
        Busy {
            ends: first.sent,
            share: first.commands,
            share_set: first.sent,
            answered_in_round: 0,
            pause: PAUSE_MIN,
            latency: ENTRY_TIME,
            longest_latency: Duration::ZERO,
            waited: Duration::ZERO,
            answered: 0,
            counted: first.sent,
            overload: Overload::default(),
        }
    }

    fn note(&mut self, Answer { sent, answered, is_put_off, .. }: Answer, now: Instant) {
        self.waited += sent.max(self.counted).until(now);
        self.counted = now;
        self.answered += answered;
        self.answered_in_round += answered;
        if self.waited > MEMORY {
            self.waited /= 2;
            self.answered = self.answered.div_ceil(2);
        }
        if is_put_off {
            self.ends = now + MEMORY;
            self.share_set = now;
        }
        if answered == 0 {
            return;
        }
        self.latency = sent.until(now);
        self.longest_latency = (self.longest_latency - self.longest_latency / 32).max(self.latency);
        let was_too_short = answered >= self.share && self.is_quick();
        if is_put_off {
            // The leader divides a message at twice the time of an entry.
            self.share = answered.div_ceil(2);
        } else if was_too_short || self.share_set.until(now) >= PROBE_INTERVAL {
            self.share = (self.share * 2).min(usize::from(u16::MAX));
            self.share_set = now;
        }
    }

    fn end_round(&mut self, now: Instant) -> Duration {
        let mut pause = Duration::ZERO;
        match std::mem::take(&mut self.answered_in_round) {
            0 => {
                self.share = self.share.div_ceil(2);
                // Clients that were put off together must not return together.
                pause = self.pause.mul_f64(0.5 + (runtime::random_u64() % 512) as f64 / 1024.0);
                self.pause = (self.pause * 2).min(PAUSE_MAX);
            }
            answered => {
                self.share = self.share.min(answered);
                self.pause = PAUSE_MIN;
            }
        }
        // The leader never divides a message that has a batch without a session, so only the time shows that one is too long.
        if self.is_lasting() {
            let in_two_entries = (ENTRY_TIME * 2).div_duration_f64(self.waited) * self.answered as f64;
            self.share = self.share.min(in_two_entries as usize).max(1);
        }
        self.waited += pause;
        self.counted = now + pause;
        pause
    }

    /// Whether the last answer has taken far less time than a full entry does.
    fn is_quick(&self) -> bool {
        self.latency < ENTRY_TIME / 2
    }

    /// The first rounds may only show a pause of the leader's process.
    fn is_lasting(&self) -> bool {
        self.waited >= WAIT_MIN
    }

    fn refuses(&mut self, timeout: Duration, held: usize, now: Instant) -> bool {
        // The first answers come late, so they understate the speed.
        if self.waited < MEMORY / 2 || held < self.share * HELD_SHARES {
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
