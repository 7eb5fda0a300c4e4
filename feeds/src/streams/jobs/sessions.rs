//! Session windows by event time.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::time::{Duration, SystemTime};

use lovebird_core::service::context::Context;
use serde::{Deserialize, Serialize};

use super::{Late, Window, nanos, nanos_of, time_of};

/// The open session windows of a job, each with a key `K` and a value `A`. Use it like [`Windows`](super::Windows).
///
/// A session has the records of a key that follow each other within less than the *gap*. Its window begins with its
/// first record, and ends one gap after its last record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionWindows<K: Ord, A> {
    gap_ns: u64,
    /// By key, and then by the end.
    open: BTreeMap<K, BTreeMap<u64, Session<A>>>,
    /// The end and the key of each open session.
    ends: BTreeSet<(u64, K)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Session<A> {
    start_ns: u64,
    value: A,
}

impl<A> Session<A> {
    fn window(&self, end_ns: u64) -> Window {
        Window { start: time_of(self.start_ns), end: time_of(end_ns) }
    }
}

impl<K: Ord + Clone, A> SessionWindows<K, A> {
    /// Sessions that end after this time without a record.
    ///
    /// # Panics
    /// If `gap` is zero.
    pub fn with_gap(gap: Duration) -> Self {
        assert!(!gap.is_zero(), "the gap between sessions must not be zero");
        SessionWindows { gap_ns: nanos(gap), open: BTreeMap::new(), ends: BTreeSet::new() }
    }

    /// Adds a record with its `value`. A record can extend a session, or connect two. `merge` then adds the value of
    /// the part that begins later to that of the earlier part.
    ///
    /// A session that ends at or before [`Context::time`] stays as it is. So a record from before that time can begin
    /// a session that overlaps it.
    ///
    /// # Errors
    /// If the record's session would end at or before [`Context::time`]. Nothing has changed then.
    pub fn add(
        &mut self,
        context: &Context,
        time: SystemTime,
        key: K,
        value: A,
        mut merge: impl FnMut(&mut A, A),
    ) -> Result<(), Late> {
        let start_ns = nanos_of(time).min(u64::MAX - 1);
        let own_end_ns = start_ns.saturating_add(self.gap_ns);
        let ending_later = (Excluded(start_ns.max(nanos_of(context.time()))), Unbounded);
        let candidates = self.open.get(&key).into_iter().flat_map(|sessions| sessions.range(ending_later));
        let touched: Vec<u64> = candidates
            .take_while(|(_, session)| session.start_ns < own_end_ns)
            .map(|(end, _)| *end)
            .collect();
        let end_ns = touched.iter().copied().fold(own_end_ns, u64::max);
        Late::check(context, time_of(end_ns))?;

        let mut merged = Session { start_ns, value };
        for end in touched {
            let mut other = self.remove(end, &key);
            if other.start_ns <= merged.start_ns {
                std::mem::swap(&mut merged, &mut other);
            }
            merge(&mut merged.value, other.value);
        }
        self.ends.insert((end_ns, key.clone()));
        self.open.entry(key).or_default().insert(end_ns, merged);
        Ok(())
    }

    /// The earliest end of an open session. Return it from `next_wake`.
    pub fn next_close(&self) -> Option<SystemTime> {
        self.ends.first().map(|(end, _)| time_of(*end))
    }

    /// Takes out the sessions that end at or before [`Context::time`], by end and then by key. Call it only in `wake`.
    #[must_use = "the values of the closed sessions are gone otherwise"]
    pub fn close(&mut self, context: &Context) -> Vec<(Window, K, A)> {
        let mut closed = Vec::new();
        while let Some((end, key)) =
            self.ends.first().filter(|(end, _)| time_of(*end) <= context.time()).cloned()
        {
            let session = self.remove(end, &key);
            closed.push((session.window(end), key, session.value));
        }
        closed
    }

    /// The open sessions, by key and then by time.
    pub fn iter(&self) -> impl Iterator<Item = (Window, &K, &A)> {
        self.open.keys().flat_map(|key| self.of_key(key).map(move |(window, value)| (window, key, value)))
    }

    /// The open sessions of one key, by time.
    pub fn of_key<'a>(&'a self, key: &'a K) -> impl Iterator<Item = (Window, &'a A)> {
        self.open.get(key).into_iter().flatten().map(|(end, session)| (session.window(*end), &session.value))
    }

    fn remove(&mut self, end: u64, key: &K) -> Session<A> {
        self.ends.remove(&(end, key.clone()));
        let sessions = self.open.get_mut(key).expect("the key has an open session");
        let session = sessions.remove(&end).expect("an open session has this end");
        if sessions.is_empty() {
            self.open.remove(key);
        }
        session
    }
}
