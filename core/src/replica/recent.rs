//! Finds the last entry that the log may drop. The log must keep the newest entries, up to a given total size.

use std::collections::VecDeque;

/// This module divides the limit `bytes_max` into this number of steps, and stores only the last entry of each step. So the log may keep up
/// to one step more than `bytes_max` bytes.
const STEPS: u64 = 16;

/// The most recently applied entries, up to a total size of `bytes_max` bytes.
#[derive(Debug)]
pub(super) struct RecentEntries {
    bytes_max: u64,
    /// Size of all entries so far, in bytes.
    total: u64,
    /// For each step: the last entry of the step, and the total size of all entries up to that entry.
    steps: VecDeque<(u64, u64)>,
}

impl RecentEntries {
    pub(super) fn new(bytes_max: u64) -> Self {
        RecentEntries { bytes_max, total: 0, steps: VecDeque::new() }
    }

    /// Adds `bytes` bytes of applied entries. `last` is the last of these entries.
    pub(super) fn add(&mut self, bytes: u64, last: u64) {
        self.total += bytes;
        let begun = self.steps.back().map_or(0, |(_, total)| *total);
        if self.total - begun >= self.bytes_max / STEPS {
            self.steps.push_back((last, self.total));
        }
        while self.steps.get(1).is_some_and(|(_, total)| self.total - total >= self.bytes_max) {
            self.steps.pop_front();
        }
    }

    /// Returns the last entry that is older than the recent entries. `None` if fewer than `bytes_max` bytes were applied.
    pub(super) fn last_before(&self) -> Option<u64> {
        let (last, total) = self.steps.front()?;
        (self.total - total >= self.bytes_max).then_some(*last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_count_by_their_bytes() {
        let mut recent = RecentEntries::new(1_600);
        for raft_index in 0..1_000 {
            recent.add(10, raft_index);
            let kept = raft_index - recent.last_before().unwrap_or(0);
            assert!(kept <= 160 + 10, "{kept} are kept");
            assert!(kept >= 160.min(raft_index), "{kept} are kept of {raft_index}");
            assert!(recent.steps.len() <= 20);
        }
        recent.add(5_000, 1_000);
        recent.add(1, 1_001);
        assert_eq!(recent.last_before(), Some(999));
    }

    #[test]
    fn without_a_limit_none_is_too_old() {
        let mut recent = RecentEntries::new(u64::MAX);
        (0..100).for_each(|raft_index| recent.add(1 << 30, raft_index));
        assert_eq!(recent.last_before(), None);
    }
}
