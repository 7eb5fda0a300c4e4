//! Slows down the sessions whose commands keep being skipped, also if they do not wait for their answers.
//!
//! Skips may take a third of a group's time, and a short run of them is free. Beyond that, a session that fails repeatedly is *slowed*.
//! All slowed sessions together take turns: only one of them has commands in the log at a time, and they all pause after a skip. A
//! session's first turn has one command, and each turn without a skip doubles that number. So a session that has recovered is soon free.
//!
//! The leader refuses all other commands of a slowed session for now, and its client sends them again.

use crate::collections::SmallMap;
use crate::ports::runtime::Instant;
use crate::replica::guard::RATE_PERIOD;

/// The other commands get this many times as long as the skips take.
const REST_FACTOR: u32 = 2;

/// Nobody is slowed for this many skips in a run. A run ends when the other commands have had their time.
const FREE_SKIPS: u32 = 16;

/// A session is not slowed for this many skips of its own. They may only coincide with another session's run.
const FREE_SKIPS_OF_SESSION: u32 = 2;

/// A pause makes up for at most this many skips. Innocent callers may share the session, and have waited for those skips already.
const PAUSED_SKIPS_MAX: u32 = 4;

/// A session is free again when its turn would have more commands than this.
const WINDOW_MAX: u32 = 512;

/// What a leader knows of its recent skips.
pub(super) struct FailingSessions {
    /// The sessions with a skip within `RATE_PERIOD`.
    sessions: SmallMap<u64, Failing>,
    /// The number of skips in the present run, and the time at which that run ends.
    run: u32,
    run_ends: Instant,
    last_skip: Instant,
    pause_ends: Instant,
    /// Changes only between two batches. Once a command of a session is put off, those behind it must not overtake it.
    is_paused: bool,
    turn: Option<Turn>,
}

struct Failing {
    skips: u32,
    last_skip: Instant,
    /// The number of commands in its next turn. `None` unless the session is slowed.
    window: Option<u32>,
}

/// The commands of a slowed session that have entered the log, and are not all applied yet.
struct Turn {
    session: u64,
    commands: u32,
    last_index: u64,
}

impl FailingSessions {
    pub(super) fn new(now: Instant) -> Self {
        FailingSessions {
            sessions: SmallMap::new(),
            run: 0,
            run_ends: now,
            last_skip: now,
            pause_ends: now,
            is_paused: false,
            turn: None,
        }
    }

    /// Called before the commands of each batch.
    pub(super) fn begin_batch(&mut self, now: Instant) {
        self.sessions.retain(|_, failing| failing.last_skip.until(now) < RATE_PERIOD);
        self.is_paused = now < self.pause_ends;
    }

    /// Whether a new command of this session may enter the log now. If so, it must enter at the log index `index`.
    #[inline]
    pub(super) fn admit(&mut self, session: u64, index: u64) -> bool {
        let Some(window) = self.sessions.get(&session).and_then(|failing| failing.window) else {
            return true;
        };
        if self.is_paused {
            return false;
        }
        let turn = self.turn.get_or_insert(Turn { session, commands: 0, last_index: index });
        let has_room = turn.session == session && turn.commands < window;
        if has_room {
            turn.commands += 1;
            turn.last_index = index;
        }
        has_room
    }

    /// Notes that the replica has applied or skipped the records up to this log index.
    #[inline]
    pub(super) fn note_applied(&mut self, index: u64) {
        if let Some(turn) = self.turn.take_if(|turn| turn.last_index <= index)
            && let Some(failing) = self.sessions.get_mut(&turn.session)
        {
            failing.window = failing.window.map(|window| window * 2).filter(|window| *window <= WINDOW_MAX);
        }
    }

    /// Notes the skips of an entry that was proposed at `sent`. Each comes with its session, if its command has one.
    pub(super) fn note_skips(&mut self, skips: &[Option<u64>], sent: Instant, now: Instant) {
        if skips.is_empty() {
            return;
        }
        // The entry may have waited behind earlier skips, whose time is counted already.
        let begun = sent.max(self.last_skip);
        let cost = begun.until(now);
        let count = skips.len() as u32;
        self.last_skip = now;

        // The run lasts until the other commands have had their time.
        let earlier = if self.run_ends <= begun { 0 } else { self.run };
        self.run = earlier.saturating_add(count);
        self.run_ends = (self.run_ends.max(begun) + cost * (1 + REST_FACTOR)).min(now + RATE_PERIOD);
        let is_too_long = self.run > FREE_SKIPS;

        // A session that is slowed begins with one command again, after a pause.
        let mut needs_pause = false;
        for session in skips.iter().flatten() {
            let before = self.sessions.remove(session);
            let was_slowed = before.as_ref().is_some_and(|failing| failing.window.is_some());
            let skips = before.map_or(1, |failing| failing.skips.saturating_add(1));
            let is_slowed = was_slowed || (is_too_long && skips > FREE_SKIPS_OF_SESSION);
            self.sessions.insert(*session, Failing { skips, last_skip: now, window: is_slowed.then_some(1) });
            self.turn.take_if(|turn| turn.session == *session);
            needs_pause |= is_slowed;
        }
        if needs_pause {
            let pause = cost / count * count.min(PAUSED_SKIPS_MAX) * REST_FACTOR;
            self.pause_ends = (self.pause_ends.max(now) + pause).min(now + RATE_PERIOD);
        }
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use std::time::Duration;

    use super::*;

    /// The time that one skip takes.
    fn cost() -> Duration {
        Duration::from_millis(100)
    }

    /// A leader with a clock of its own. Each entry is applied before the next one is planned.
    struct Leader {
        failing: FailingSessions,
        now: Instant,
        index: u64,
    }

    impl Leader {
        fn new() -> Leader {
            let now = Instant::now();
            Leader { failing: FailingSessions::new(now), now, index: 0 }
        }

        /// Offers a batch with `count` commands of each session. Returns the number of commands that have entered the log.
        fn offer(&mut self, sessions: &[u64], count: usize, fails: bool) -> u32 {
            self.failing.begin_batch(self.now);
            let mut entered = Vec::new();
            for session in sessions.iter().flat_map(|session| std::iter::repeat_n(*session, count)) {
                if self.failing.admit(session, self.index + 1) {
                    self.index += 1;
                    entered.push(Some(session));
                }
            }
            let count = entered.len() as u32;
            self.failing.note_applied(self.index);
            if fails {
                let sent = self.now;
                self.now = sent + cost() * count;
                self.failing.note_skips(&entered, sent, self.now);
            }
            count
        }

        fn wait(&mut self, time: Duration) {
            self.now = self.now + time;
        }
    }

    #[test]
    fn any_number_of_failing_sessions_together_get_one_skip_in_the_time_of_three() {
        for sessions in [1, 2, 50] {
            let sessions = Vec::from_iter(1..=sessions);
            let mut leader = Leader::new();
            leader.offer(&sessions, 20, true);
            leader.wait(cost() * PAUSED_SKIPS_MAX * REST_FACTOR);
            for _ in 0..100 {
                assert_eq!(leader.offer(&sessions, 20, true), 1);
                for _ in 0..REST_FACTOR {
                    assert_eq!(leader.offer(&sessions, 20, true), 0);
                    assert_eq!(leader.offer(&[99], 20, false), 20);
                    leader.wait(cost());
                }
            }
        }
    }

    #[test]
    fn a_session_whose_skips_leave_the_others_their_time_is_never_slowed() {
        let mut leader = Leader::new();
        for _ in 0..100 {
            assert_eq!(leader.offer(&[1], 3, true), 3);
            assert_eq!(leader.offer(&[1], 2000, false), 2000);
            leader.wait(cost() * 3 * REST_FACTOR);
        }
    }

    #[test]
    fn a_skip_during_the_run_of_another_session_slows_nobody() {
        let mut leader = Leader::new();
        leader.offer(&[1], 20, true);
        leader.offer(&[2], 1, true);
        assert_eq!(leader.offer(&[1, 2], 5, false), 5);
    }

    #[test]
    fn a_slowed_session_is_free_after_ten_turns_without_a_skip_or_after_a_quiet_minute() {
        let mut leader = Leader::new();
        leader.offer(&[1, 2], 20, true);
        leader.wait(cost() * PAUSED_SKIPS_MAX * REST_FACTOR);
        let turns: Vec<u32> = (0..11).map(|_| leader.offer(&[1], 2000, false)).collect();
        assert_eq!(turns, [1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 2000]);
        leader.wait(RATE_PERIOD);
        assert_eq!(leader.offer(&[2], 2000, false), 2000);
    }
}
