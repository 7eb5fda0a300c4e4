//! The keys on which the callers of one client wait, and what the client has heard of them.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;

use crate::error::QueryError;
use crate::ports::runtime::{Instant, Signal, lock};
use crate::ports::transport::events::{EventNews, KeyHash, POLLED_KEYS_MAX};

/// Counts what may change an answer without a known log index. Both numbers only grow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Stamp {
    /// How often the client has begun to follow a log. Log indexes from different epochs cannot be compared.
    pub(super) epoch: u64,
    /// How many turns of the key have ended.
    turns: u64,
}

/// How fresh an answer is, or must be.
#[derive(Clone, Copy, Debug)]
pub(super) struct Freshness {
    /// An answer has the stamp under which the last linearizable query before it began.
    pub(super) stamp: Stamp,
    pub(super) index: u64,
}

impl Freshness {
    pub(super) fn satisfies(self, needed: Freshness) -> bool {
        self.stamp >= needed.stamp && self.index >= needed.index
    }

    /// Whether the key may have had an event that this answer lacks.
    pub(super) fn lacks_event(self, needed: Freshness) -> bool {
        self.stamp.epoch != needed.stamp.epoch || self.index < needed.index
    }
}

/// An encoded answer.
#[derive(Clone)]
pub(super) struct Answer {
    pub(super) freshness: Freshness,
    pub(super) bytes: Bytes,
}

/// The latest answer to one query. It is locked while a waiter asks for a newer one.
pub(super) type SharedAnswer = Arc<tokio::sync::Mutex<Option<Answer>>>;

/// What the waiters of one key share.
#[derive(Default)]
pub(super) struct Line {
    pub(super) changed: Signal,
    /// Locked by the waiter whose turn it is. The others queue in their order of arrival.
    pub(super) turn: Arc<tokio::sync::Mutex<()>>,
    pub(super) turns_ended: AtomicU64,
}

/// The client's polls have failed since a moment, without a success between them.
#[derive(Clone)]
pub(super) struct Outage {
    pub(super) since: Instant,
    pub(super) error: QueryError,
}

#[derive(Default)]
pub(in crate::client) struct Board {
    state: Mutex<State>,
    /// Raised when the poll in flight lacks a key.
    pub(super) key_added: Signal,
}

#[derive(Default)]
struct State {
    keys: BTreeMap<KeyHash, Entry>,
    epoch: u64,
    /// Any key may have had an event up to this record.
    gap: u64,
    outage: Option<Outage>,
    has_poller: bool,
    /// The keys of the poll in flight. `None` stands for all keys.
    polled: Option<Vec<KeyHash>>,
    /// Whether a waiter has come whose key that poll lacks.
    lacks_key: bool,
}

#[derive(Default)]
struct Entry {
    line: Arc<Line>,
    /// The record of the key's latest event.
    latest: u64,
    /// The encoded queries, each with its number of waiters.
    queries: BTreeMap<Bytes, (usize, SharedAnswer)>,
}

impl State {
    fn wake_all(&self) {
        self.keys.values().for_each(|entry| entry.line.changed.raise());
    }
}

impl Board {
    /// Adds a waiter. Also returns whether the caller must start the poller.
    pub(super) fn enter(self: &Arc<Self>, key: KeyHash, query: Bytes) -> (Place, bool) {
        let mut state = lock(&self.state);
        if state.polled.as_ref().is_some_and(|polled| !polled.contains(&key)) {
            state.lacks_key = true;
            self.key_added.raise();
        }
        let needs_poller = !std::mem::replace(&mut state.has_poller, true);
        let entry = state.keys.entry(key).or_default();
        let (waiters, shared) = entry.queries.entry(query.clone()).or_default();
        *waiters += 1;
        let (line, shared) = (entry.line.clone(), shared.clone());
        (Place { board: self.clone(), key, query, line, shared }, needs_poller)
    }

    /// Chooses the keys of the next poll, where `None` stands for all. Returns nothing if nobody waits. The poller must then end.
    pub(super) fn begin_poll(&self) -> Option<Option<Vec<KeyHash>>> {
        let mut state = lock(&self.state);
        if state.keys.is_empty() {
            (state.has_poller, state.polled, state.outage, state.lacks_key) = (false, None, None, false);
            return None;
        }
        // No further key can interrupt a poll for all keys. So a stream of new waiters cannot keep each poll from its end.
        let names_keys = !std::mem::take(&mut state.lacks_key) && state.keys.len() <= POLLED_KEYS_MAX;
        state.polled = names_keys.then(|| state.keys.keys().copied().collect());
        Some(state.polled.clone())
    }

    /// Wakes the waiters that the answer to a poll concerns. Returns whether the poll has covered the keys of all waiters.
    pub(super) fn hear(&self, news: &EventNews) -> bool {
        let mut state = lock(&self.state);
        for (index, key) in &news.events {
            if let Some(entry) = state.keys.get_mut(key) {
                entry.latest = entry.latest.max(*index);
                entry.line.changed.raise();
            }
        }
        // A waiter that enters from now on asks its first query after these records.
        state.polled = None;
        let is_complete = !state.lacks_key;
        drop(state);
        self.doubt_up_to(news.gap);
        is_complete
    }

    /// Makes all waiters query again whose answers are older than this record.
    pub(super) fn doubt_up_to(&self, index: u64) {
        let mut state = lock(&self.state);
        if index > state.gap {
            state.gap = index;
            state.wake_all();
        }
    }

    /// Makes all waiters query again, because the client begins to follow a log that may be another one.
    pub(super) fn begin_epoch(&self) {
        let mut state = lock(&self.state);
        (state.epoch, state.gap, state.outage) = (state.epoch + 1, 0, None);
        state.keys.values_mut().for_each(|entry| entry.latest = 0);
        state.wake_all();
    }

    /// Tells the waiters that a poll has failed.
    pub(super) fn fail(&self, error: QueryError) {
        let mut state = lock(&self.state);
        let since = state.outage.as_ref().map(|outage| outage.since);
        // Waiters that know of an outage have set their timers.
        if since.is_none() || !error.is_retryable() {
            state.wake_all();
        }
        state.outage = Some(Outage { since: since.unwrap_or_else(Instant::now), error });
    }
}

/// One waiter's place on the board. The waiter leaves when it is dropped.
pub(super) struct Place {
    board: Arc<Board>,
    key: KeyHash,
    pub(super) query: Bytes,
    pub(super) line: Arc<Line>,
    pub(super) shared: SharedAnswer,
}

impl Place {
    /// How fresh an answer must be, to include all that the client has heard of.
    pub(super) fn needed(&self) -> Freshness {
        let state = lock(&self.board.state);
        Freshness {
            stamp: Stamp { epoch: state.epoch, turns: self.line.turns_ended.load(Ordering::SeqCst) },
            index: state.keys[&self.key].latest.max(state.gap),
        }
    }

    pub(super) fn outage(&self) -> Option<Outage> {
        lock(&self.board.state).outage.clone()
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut state = lock(&self.board.state);
        let Some(entry) = state.keys.get_mut(&self.key) else { return };
        if let Some((waiters @ 2.., _)) = entry.queries.get_mut(&self.query) {
            *waiters -= 1;
            return;
        }
        entry.queries.remove(&self.query);
        if entry.queries.is_empty() {
            state.keys.remove(&self.key);
        }
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    fn enter(board: &Arc<Board>, key: &str) -> Place {
        board.enter(KeyHash::of(key), Bytes::new()).0
    }

    #[test]
    fn a_poll_that_lacks_a_new_key_does_not_count_and_the_next_asks_for_all() {
        let board = Arc::default();
        let _first = enter(&board, "a");
        assert_eq!(board.begin_poll(), Some(Some(vec![KeyHash::of("a")])));
        let _same = enter(&board, "a");
        assert!(board.hear(&EventNews::default()));

        board.begin_poll();
        let _other = enter(&board, "b");
        assert!(!board.hear(&EventNews::default()));
        assert_eq!(board.begin_poll(), Some(None));
        let _third = enter(&board, "c");
        assert!(board.hear(&EventNews::default()));
        assert_eq!(board.begin_poll().flatten().map(|keys| keys.len()), Some(3));
    }

    #[test]
    fn the_last_waiter_leaves_nothing_behind() {
        let board = Arc::default();
        let (first, second) = (enter(&board, "a"), enter(&board, "a"));
        drop(first);
        board.hear(&EventNews { index: 9, gap: 0, events: vec![(7, KeyHash::of("a"))] });
        assert_eq!(second.needed().index, 7);
        drop(second);
        assert_eq!(board.begin_poll(), None);
        assert!(board.enter(KeyHash::of("a"), Bytes::new()).1, "the poller has ended");
    }
}
