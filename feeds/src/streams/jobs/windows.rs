//! Windows by event time.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use lovebird_core::service::context::Context;
use serde::{Deserialize, Serialize};

use super::{Late, nanos, nanos_of, time_of};

/// Maximum number of windows that contain one moment.
const OVERLAP_MAX: u64 = 10_000;

/// The open windows of a job, with a value `A` for each key `K`. Keep it in the job's state. Return [`Windows::next_close`] from `next_wake`,
/// and call [`Windows::close`] in `wake`.
///
/// Windows begin at multiples of their step since the Unix epoch, so days are those of UTC.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Windows<K: Ord, A> {
    size_ns: u64,
    step_ns: u64,
    /// By the start of the window.
    open: BTreeMap<u64, BTreeMap<K, A>>,
}

/// A span of event time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[non_exhaustive]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Window {
    /// Its first moment.
    pub start: SystemTime,
    /// The first moment after it.
    pub end: SystemTime,
}

impl<K: Ord + Clone, A: Default> Windows<K, A> {
    /// Windows that follow each other without an overlap.
    ///
    /// # Panics
    /// If `size` is zero.
    pub fn tumbling(size: Duration) -> Self {
        Self::hopping(size, size)
    }

    /// Windows of which a new one begins after each `step`.
    ///
    /// # Panics
    /// Unless `size` is 1 to 10,000 times `step`, and not zero.
    pub fn hopping(size: Duration, step: Duration) -> Self {
        let (size_ns, step_ns) = (nanos(size), nanos(step));
        assert!(
            size_ns.checked_div(step_ns).is_some_and(|overlap| (1..=OVERLAP_MAX).contains(&overlap)),
            "windows of {size:?} cannot begin every {step:?}: the size must be 1 to {OVERLAP_MAX} steps, and not zero"
        );
        Windows { size_ns, step_ns, open: BTreeMap::new() }
    }

    /// Lets `update` change the value of `key` in each window that contains `time`.
    ///
    /// # Errors
    /// If one of these windows ends at or before [`Context::time`]. That window stays as it is; the others get the record.
    pub fn add(
        &mut self,
        context: &Context,
        time: SystemTime,
        key: K,
        mut update: impl FnMut(&mut A),
    ) -> Result<(), Late> {
        let (size_ns, step_ns, time) = (self.size_ns, self.step_ns, nanos_of(time));
        let starts = std::iter::successors(Some(time - time % step_ns), |start| start.checked_sub(step_ns));
        for start in starts.take_while(|start| time - start < size_ns) {
            Late::check(context, self.window(start).end)?;
            update(self.open.entry(start).or_default().entry(key.clone()).or_default());
        }
        Ok(())
    }

    /// The end of the oldest open window.
    pub fn next_close(&self) -> Option<SystemTime> {
        self.open.keys().next().map(|start| self.window(*start).end)
    }

    /// Takes out the windows that end at or before [`Context::time`], by time and then by key. Call it only in `wake`.
    #[must_use = "the values of the closed windows are gone otherwise"]
    pub fn close(&mut self, context: &Context) -> Vec<(Window, K, A)> {
        let mut closed = Vec::new();
        while self.next_close().is_some_and(|end| end <= context.time())
            && let Some((start, values)) = self.open.pop_first()
        {
            closed.extend(values.into_iter().map(|(key, value)| (self.window(start), key, value)));
        }
        closed
    }

    /// The values in the open windows, by time and then by key.
    pub fn iter(&self) -> impl Iterator<Item = (Window, &K, &A)> {
        self.open.iter().flat_map(move |(start, values)| {
            values.iter().map(move |(key, value)| (self.window(*start), key, value))
        })
    }

    /// The values of one key in the open windows, by time.
    pub fn of_key<'a>(&'a self, key: &'a K) -> impl Iterator<Item = (Window, &'a A)> {
        self.open.iter().filter_map(|(start, values)| Some((self.window(*start), values.get(key)?)))
    }

    fn window(&self, start: u64) -> Window {
        Window { start: time_of(start), end: time_of(start.saturating_add(self.size_ns)) }
    }
}
