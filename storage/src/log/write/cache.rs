//! One budget for the caches of all groups except group 0. Together, these groups keep their most recently written entries in memory.

use std::collections::VecDeque;
use std::sync::Arc;

use super::queue::QueuedOperation;
use crate::log::format::operation::Operation;
use crate::log::group::{Group, cached_bytes};

/// The written appends that may still be in a cache, oldest first.
pub(crate) struct SharedCache {
    /// The group, the number of the append, and its memory.
    appends: VecDeque<(Arc<Group>, u64, usize)>,
    bytes: usize,
    bytes_max: usize,
}

impl SharedCache {
    pub(crate) fn new(bytes_max: usize) -> SharedCache {
        SharedCache { appends: VecDeque::new(), bytes: 0, bytes_max }
    }

    /// Counts a written operation. If the caches are too large now, drops the oldest appends from them.
    pub(crate) fn note(&mut self, QueuedOperation { group, operation, append, .. }: &QueuedOperation) {
        if group.id == 0 || !matches!(**operation, Operation::Append(_)) {
            return;
        }
        let bytes = operation.entries().iter().enumerate().map(|(at, entry)| cached_bytes(at, entry)).sum();
        self.appends.push_back((group.clone(), *append, bytes));
        self.bytes += bytes;
        while self.bytes > self.bytes_max
            && let Some((group, append, bytes)) = self.appends.pop_front()
        {
            group.evict(append);
            self.bytes -= bytes;
        }
    }
}
