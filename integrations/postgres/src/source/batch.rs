//! Collects the result of one read.

use std::time::{Duration, Instant, SystemTime};

use lovebird_feeds::sources::{Changes, RowChange};

use super::position::TablePosition;

/// A batch ends with the row that reaches one of these limits.
const BYTES_MAX: usize = 256 << 10;
const ROWS_MAX: usize = 8192;
const TIME_MAX: Duration = Duration::from_secs(1);

/// Invariant: `position` is the one after the last item, even after an error.
pub(super) struct Batch<R> {
    items: Vec<RowChange<R>>,
    bytes: usize,
    pub(super) position: TablePosition,
    pub(super) deadline: Instant,
    pub(super) as_of: Option<SystemTime>,
    /// Whether the server has nothing after the position at which the batch began.
    pub(super) is_idle: bool,
}

impl<R> Batch<R> {
    pub(super) fn after(position: TablePosition) -> Self {
        let deadline = Instant::now() + TIME_MAX;
        Batch { items: Vec::new(), bytes: 0, position, deadline, as_of: None, is_idle: false }
    }

    pub(super) fn push(&mut self, change: RowChange<R>, bytes: usize) {
        self.items.push(change);
        self.bytes += bytes;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes >= BYTES_MAX || self.items.len() >= ROWS_MAX || Instant::now() >= self.deadline
    }

    pub(super) fn finish(self) -> Option<Changes<RowChange<R>, TablePosition>> {
        let mut changes = Changes::new(self.items, self.position).with_more();
        changes.time = self.as_of;
        (!self.is_idle).then_some(changes)
    }
}
