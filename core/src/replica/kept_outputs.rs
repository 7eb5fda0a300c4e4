//! Estimates the size of the replies and events that a store keeps for each part of the log. It knows only those since the node's start.

use std::collections::VecDeque;

/// An estimate is too high by at most the size of all kept outputs divided by this number, or by this many bytes if that is more.
const PRECISION: u64 = 256;

#[derive(Debug, Default)]
pub(super) struct KeptOutputs {
    /// Size of all outputs so far.
    total: u64,
    /// The part of `total` whose entries are purged.
    purged: u64,
    /// The raft indexes of some entries, each with the value that `total` had after it.
    marks: VecDeque<(u64, u64)>,
}

impl KeptOutputs {
    /// Adds the outputs of applied entries. `last` is the last of these entries.
    pub(super) fn add(&mut self, bytes: u64, last: u64) {
        if bytes == 0 {
            return;
        }
        self.total += bytes;
        let marked = self.marks.back().map_or(self.purged, |(_, total)| *total);
        if self.total - marked >= PRECISION.max((self.total - self.purged) / PRECISION) {
            self.marks.push_back((last, self.total));
        }
    }

    /// Size of the outputs of the entries from `first` on.
    pub(super) fn bytes_from(&self, first: u64) -> u64 {
        let earlier = self.marks.partition_point(|(last, _)| *last < first);
        self.total - earlier.checked_sub(1).map_or(self.purged, |place| self.marks[place].1)
    }

    pub(super) fn forget_before(&mut self, first: u64) {
        while let Some((_, total)) = self.marks.pop_front_if(|(last, _)| *last < first) {
            self.purged = total;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_estimate_is_close_and_takes_little_memory() {
        let mut outputs = KeptOutputs::default();
        (0..100_000).for_each(|entry| outputs.add(1000, entry));
        assert!(outputs.marks.len() < 2500, "{} marks", outputs.marks.len());
        for purged in [0, 50_000] {
            outputs.forget_before(purged);
            for first in [0, 60_000, 99_999] {
                let exact = (100_000 - first.max(purged)) * 1000;
                assert!((exact..exact + 400_000).contains(&outputs.bytes_from(first)), "from {first}");
            }
        }
    }
}
