//! Remembers the term and the time of each snapshot's last record, for queries of that state.
//!
//! The snapshot itself does not know them, because it may end with later entries that have no records.

use std::collections::BTreeMap;
use std::sync::Mutex;

use super::LivePast;
use crate::ports::runtime::lock;

/// When a record was proposed.
#[derive(Clone, Copy, Default)]
pub(super) struct Stamp {
    pub(super) term: u64,
    pub(super) time_ns: u64,
}

/// The stamps by log index. They do not outlast the process.
#[derive(Default)]
pub(super) struct Stamps(Mutex<BTreeMap<u64, Stamp>>);

impl Stamps {
    /// Looks up the records of new snapshots, and forgets those of deleted ones. Call this before a purge.
    pub(super) fn update(&self, past: &LivePast) {
        let mut stamps = BTreeMap::new();
        for base in past.snapshots.list() {
            let in_log = || {
                // While a snapshot replaces the log, the log may hold other records at the same indexes.
                let applied = past.replica.position();
                let is_committed = base.index <= applied.numbering.last_index
                    && past.log.numbering_at(applied.last?.raft_index) == Some(applied.numbering);
                let numbering = past.log.numbering_at(past.log.find(base.index)?)?;
                is_committed.then_some(Stamp { term: numbering.term, time_ns: numbering.time })
            };
            if let Some(stamp) = self.of(base.index).or_else(in_log) {
                stamps.insert(base.index, stamp);
            }
        }
        *lock(&self.0) = stamps;
    }

    pub(super) fn of(&self, index: u64) -> Option<Stamp> {
        lock(&self.0).get(&index).copied()
    }
}
