//! What other threads know of a [postponed commit](super::pending). No method waits for the store.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;

use crate::ports::runtime::{Instant, lock};

#[derive(Default)]
pub(crate) struct Postponed {
    shown: Mutex<Option<Shown>>,
    has_query: AtomicBool,
}

/// The records that count as applied, but that no view has yet.
struct Shown {
    since: Instant,
    outputs: Vec<u8>,
}

impl Postponed {
    /// When the replica first showed a record that its store has not committed. `None` if there is no such record.
    pub(crate) fn since(&self) -> Option<Instant> {
        lock(&self.shown).as_ref().map(|shown| shown.since)
    }

    /// The outputs of those records. A replay reads them here, so that it needs no commit.
    pub(super) fn outputs(&self) -> Bytes {
        lock(&self.shown).as_ref().map(|shown| Bytes::copy_from_slice(&shown.outputs)).unwrap_or_default()
    }

    /// Takes all outputs since the last commit. Returns whether this begins the postponement.
    pub(super) fn extend_to(&self, outputs: &[u8]) -> bool {
        let mut shown = lock(&self.shown);
        let is_first = shown.is_none();
        let known =
            &mut shown.get_or_insert_with(|| Shown { since: Instant::now(), outputs: Vec::new() }).outputs;
        known.extend_from_slice(&outputs[known.len()..]);
        is_first
    }

    /// Called when the views have all records. Returns whether a commit was postponed.
    pub(super) fn end(&self) -> bool {
        lock(&self.shown).take().is_some()
    }

    /// Makes the next records commit at once. So where queries come as often as entries, none of them waits.
    pub(crate) fn note_query(&self) {
        self.has_query.store(true, Ordering::Relaxed);
    }

    pub(super) fn take_query(&self) -> bool {
        self.has_query.swap(false, Ordering::Relaxed)
    }
}
