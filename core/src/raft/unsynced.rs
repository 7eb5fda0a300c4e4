//! The appends that the log has not synced yet. openraft applies an entry once a majority has it, even if this node does not. A store must
//! not overtake its log in this way: after a crash and a rescue, it would hold records that the log lacks.

use std::collections::VecDeque;
use std::sync::Mutex;

use crate::ports::runtime::{Signal, lock};

#[derive(Default)]
pub(super) struct Unsynced {
    /// The first raft index of each append, in the order in which they complete.
    appends: Mutex<VecDeque<u64>>,
    synced: Signal,
}

impl Unsynced {
    pub(super) fn begin(&self, first: Option<u64>) {
        lock(&self.appends).push_back(first.unwrap_or(u64::MAX));
    }

    /// Called when the oldest append is durable or has failed.
    pub(super) fn end(&self) {
        lock(&self.appends).pop_front();
        self.synced.raise();
    }

    /// Waits for the appends of all entries up to this one.
    pub(super) async fn wait_for(&self, raft_index: u64) {
        self.synced.until(|| lock(&self.appends).iter().all(|first| *first > raft_index).then_some(())).await;
    }
}
