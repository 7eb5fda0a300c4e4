//! Decides when a learner holds enough of the log to vote.
//!
//! A learner catches up in rounds (Ongaro's thesis, section 4.2.1). A round ends when the learner holds everything that the leader held at
//! the beginning of the round. If a round took no longer than an election timeout, the learner keeps up. The learner may then become a
//! voter, because the group will not have to wait for this new voter. A learner that never keeps up never becomes a voter. The progress
//! reports show the operator why.

use std::time::Duration;

/// A learner's state at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LearnerProgress {
    /// Time since the leader first checked the learner.
    pub(crate) at: Duration,
    /// The last entry that the learner is known to hold; `None` if it holds none.
    pub(crate) matched: Option<u64>,
    /// The leader's last entry.
    pub(crate) last: Option<u64>,
}

/// Observes a learner until it keeps up.
#[derive(Debug)]
pub(crate) struct Rounds {
    /// If a round takes at most this long, the learner keeps up.
    longest: Duration,
    /// The beginning of the current round, and the leader's last entry at that time.
    begun: Option<(Duration, Option<u64>)>,
}

impl Rounds {
    pub(crate) fn new(longest: Duration) -> Self {
        Rounds { longest, begun: None }
    }

    /// Records the learner's current state. Returns whether the learner keeps up now.
    pub(crate) fn observe(&mut self, seen: LearnerProgress) -> bool {
        let (since, target) = *self.begun.get_or_insert((seen.at, seen.last));
        if seen.matched < target {
            return false;
        }
        if seen.at.saturating_sub(since) <= self.longest && seen.matched.is_some() {
            return true;
        }
        self.begun = Some((seen.at, seen.last));
        false
    }
}

/// Estimates the remaining time of some work: `done` is the completed amount, and `whole` is the total amount. `before` is the value of
/// `done` at an earlier time, and `elapsed` is the time since then. Returns `None` if there was no progress.
pub(crate) fn remaining(before: u64, done: u64, whole: u64, elapsed: Duration) -> Option<Duration> {
    let (gained, left) = (done.checked_sub(before)?, whole.saturating_sub(done));
    (gained > 0).then(|| elapsed.mul_f64(left as f64 / gained as f64))
}

#[cfg(test)]
mod tests {
    use super::*;

    const ELECTION: Duration = Duration::from_millis(500);

    fn seen(at_ms: u64, matched: u64, last: u64) -> LearnerProgress {
        LearnerProgress { at: Duration::from_millis(at_ms), matched: Some(matched), last: Some(last) }
    }

    #[test]
    fn learner_that_holds_all_is_ready_at_once() {
        assert!(Rounds::new(ELECTION).observe(seen(0, 7, 7)));
        let mut empty = Rounds::new(ELECTION);
        assert!(!empty.observe(LearnerProgress { at: Duration::ZERO, matched: None, last: Some(0) }));
        assert!(empty.observe(seen(100, 0, 0)));
    }

    #[test]
    fn learner_that_is_far_behind_has_to_keep_up_for_a_round() {
        let mut rounds = Rounds::new(ELECTION);
        assert!(!rounds.observe(seen(0, 1, 1000)));
        assert!(!rounds.observe(seen(3000, 999, 2000)));
        // The learner now holds all entries that the leader held at the beginning of the round. But the round took too long, and the leader
        // has many new entries.
        assert!(!rounds.observe(seen(4000, 1000, 3000)));
        assert!(!rounds.observe(seen(4400, 2900, 3100)));
        assert!(rounds.observe(seen(4450, 3000, 3100)));
    }

    #[test]
    fn learner_that_falls_ever_further_behind_is_never_ready() {
        let mut rounds = Rounds::new(ELECTION);
        assert!((0..100).all(|second| !rounds.observe(seen(second * 1000, second * 10, 100 + second * 20))));
    }

    #[test]
    fn estimate_needs_progress() {
        assert_eq!(remaining(0, 50, 100, ELECTION), Some(ELECTION));
        assert_eq!(remaining(0, 100, 100, ELECTION), Some(Duration::ZERO));
        assert_eq!(remaining(50, 50, 100, ELECTION), None);
        assert_eq!(remaining(50, 0, 100, ELECTION), None);
    }
}
