//! Tells the search which operations can come next.

use super::search::NONE;

/// The calls and returns of all operations that are not placed yet, in the order of time. In a doubly linked list, an operation can be
/// removed and put back in constant time (Knuth's dancing links). Entry `2 * i` is the call of operation `i`, and entry `2 * i + 1` is its
/// return. The last entry only marks the beginning and the end of the list.
pub(super) struct Timeline {
    next: Vec<usize>,
    previous: Vec<usize>,
}

impl Timeline {
    pub(super) fn new(times: &[(u64, Option<u64>)]) -> Self {
        let mut entries = Vec::new();
        for (number, (called, returned)) in times.iter().enumerate() {
            entries.push((*called, false, 2 * number));
            entries.extend(returned.map(|returned| (returned, true, 2 * number + 1)));
        }
        // If a call and a return have the same time, the call comes first. So the two operations overlap.
        entries.sort_unstable();
        let end = 2 * times.len();
        let mut timeline = Timeline { next: vec![NONE; end + 1], previous: vec![NONE; end + 1] };
        let mut last = end;
        for (_, _, entry) in entries {
            timeline.next[last] = entry;
            timeline.previous[entry] = last;
            last = entry;
        }
        timeline.next[last] = end;
        timeline.previous[end] = last;
        timeline
    }

    /// Returns the operations that can come next. These operations were called before the first return in the timeline.
    pub(super) fn candidates(&self) -> impl Iterator<Item = usize> {
        let end = self.next.len() - 1;
        let mut entry = end;
        std::iter::from_fn(move || {
            entry = self.next[entry];
            (entry != end && entry.is_multiple_of(2)).then_some(entry / 2)
        })
    }

    fn has_return(&self, operation: usize) -> bool {
        self.next[2 * operation + 1] != NONE
    }

    pub(super) fn unlink(&mut self, operation: usize) {
        self.unlink_entry(2 * operation);
        if self.has_return(operation) {
            self.unlink_entry(2 * operation + 1);
        }
    }

    fn unlink_entry(&mut self, entry: usize) {
        let (previous, next) = (self.previous[entry], self.next[entry]);
        self.next[previous] = next;
        self.previous[next] = previous;
    }

    /// Puts an operation back at its old position. Operations must be put back in the reverse order of their removal. Then the old
    /// neighbours of each operation are already in the list again.
    pub(super) fn link(&mut self, operation: usize) {
        if self.has_return(operation) {
            self.link_entry(2 * operation + 1);
        }
        self.link_entry(2 * operation);
    }

    fn link_entry(&mut self, entry: usize) {
        let (previous, next) = (self.previous[entry], self.next[entry]);
        self.next[previous] = entry;
        self.previous[next] = entry;
    }
}
