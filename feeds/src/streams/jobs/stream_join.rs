//! A join of two streams within a span of event time.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::{Duration, SystemTime};

use lovebird_core::service::context::Context;
use serde::{Deserialize, Serialize};

use super::{Late, nanos, nanos_of, time_of};

/// Pairs the records `L` and `R` of two streams that have the same key, and are at most a given *distance* apart in
/// event time. Keep it in the job's state. Return [`StreamJoin::next_close`] from `next_wake`, and call
/// [`StreamJoin::close`] in `wake`.
///
/// A record's window ends just after its time plus the distance. **All records that are not late find each other**, in
/// whatever order they come. For that, a record stays until the window of its last possible partner has ended, which
/// is twice the distance after its own time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[doc(alias("interval_join", "window_join"))]
pub struct StreamJoin<K: Ord, L, R> {
    distance_ns: u64,
    left: Side<K, L>,
    right: Side<K, R>,
}

/// The records that have left a [`StreamJoin`] without a partner, by time and then by key.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Unmatched<K, L, R> {
    /// Emit these for a left or an outer join.
    pub left: Vec<(K, L)>,
    /// Emit these for an outer join.
    pub right: Vec<(K, R)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Side<K: Ord, V> {
    /// By key, and then by time.
    records: BTreeMap<K, BTreeMap<u64, Vec<Record<V>>>>,
    /// The time and the key of each list in `records`.
    times: BTreeSet<(u64, K)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Record<V> {
    value: V,
    has_partner: bool,
}

impl<K: Ord + Clone, L, R> StreamJoin<K, L, R> {
    /// A join of records whose times differ by at most `distance`, in either direction.
    pub fn within(distance: Duration) -> Self {
        StreamJoin { distance_ns: nanos(distance), left: Side::new(), right: Side::new() }
    }

    /// Adds a record of the left stream, and calls `pair` for each partner that has come so far, by time.
    ///
    /// # Errors
    /// If the record's window ends at or before [`Context::time`]. Nothing has changed then.
    pub fn add_left(
        &mut self,
        context: &Context,
        time: SystemTime,
        key: K,
        value: L,
        mut pair: impl FnMut(&L, &R),
    ) -> Result<(), Late> {
        let window = self.window(context, time)?;
        let has_partner = self.right.pair_with(&key, window, |right| pair(&value, right));
        self.left.insert(key, time, Record { value, has_partner });
        Ok(())
    }

    /// Like [`StreamJoin::add_left`], for the right stream.
    ///
    /// # Errors
    /// If the record is late.
    pub fn add_right(
        &mut self,
        context: &Context,
        time: SystemTime,
        key: K,
        value: R,
        mut pair: impl FnMut(&L, &R),
    ) -> Result<(), Late> {
        let window = self.window(context, time)?;
        let has_partner = self.left.pair_with(&key, window, |left| pair(left, &value));
        self.right.insert(key, time, Record { value, has_partner });
        Ok(())
    }

    /// The time at which the oldest record leaves.
    pub fn next_close(&self) -> Option<SystemTime> {
        let firsts = self.left.times.first().into_iter().chain(self.right.times.first());
        firsts.map(|(time, _)| expiry(*time, self.distance_ns)).min()
    }

    /// Drops the records that can get no further partner. For an inner join, ignore the result. Call it only in `wake`.
    pub fn close(&mut self, context: &Context) -> Unmatched<K, L, R> {
        let has_expired = |time: u64| expiry(time, self.distance_ns) <= context.time();
        Unmatched { left: self.left.drop_while(has_expired), right: self.right.drop_while(has_expired) }
    }

    /// The times of a record's partners.
    fn window(&self, context: &Context, time: SystemTime) -> Result<RangeInclusive<u64>, Late> {
        let last = nanos_of(time).saturating_add(self.distance_ns);
        Late::check(context, time_of(last.saturating_add(1)))?;
        Ok(nanos_of(time).saturating_sub(self.distance_ns)..=last)
    }
}

fn expiry(time_ns: u64, distance_ns: u64) -> SystemTime {
    time_of(time_ns.saturating_add(distance_ns.saturating_mul(2)).saturating_add(1))
}

impl<K: Ord + Clone, V> Side<K, V> {
    fn new() -> Self {
        Side { records: BTreeMap::new(), times: BTreeSet::new() }
    }

    fn insert(&mut self, key: K, time: SystemTime, record: Record<V>) {
        self.times.insert((nanos_of(time), key.clone()));
        self.records.entry(key).or_default().entry(nanos_of(time)).or_default().push(record);
    }

    /// Returns whether the window has a record of this key.
    fn pair_with(&mut self, key: &K, window: RangeInclusive<u64>, mut pair: impl FnMut(&V)) -> bool {
        let Some(of_key) = self.records.get_mut(key) else { return false };
        let mut has_found = false;
        for record in of_key.range_mut(window).flat_map(|(_, records)| records) {
            pair(&record.value);
            record.has_partner = true;
            has_found = true;
        }
        has_found
    }

    /// Returns the dropped records that have had no partner.
    fn drop_while(&mut self, has_expired: impl Fn(u64) -> bool) -> Vec<(K, V)> {
        let mut unmatched = Vec::new();
        while self.times.first().is_some_and(|(time, _)| has_expired(*time))
            && let Some((time, key)) = self.times.pop_first()
            && let Some(of_key) = self.records.get_mut(&key)
        {
            let lonely = of_key.remove(&time).into_iter().flatten().filter(|record| !record.has_partner);
            unmatched.extend(lonely.map(|record| (key.clone(), record.value)));
            if of_key.is_empty() {
                self.records.remove(&key);
            }
        }
        unmatched
    }
}
