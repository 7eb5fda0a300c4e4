//! Finds the point for a time, although clocks jump.
//!
//! A point's stored time is never before its log time, which does not run backwards. So a wrong time is too late, and shows when a later
//! point has an earlier one. A *stretch* is a range of points between such steps back.

use std::collections::BTreeSet;
use std::io;

use futures_util::{StreamExt, stream};

use super::layout::{PLANS, number_in};
use super::shelf::{REQUESTS_AT_ONCE, Shelf};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Stamp {
    pub(super) number: u64,
    pub(super) time: u64,
}

/// The readable points of one stretch that matter for a time.
struct Stretch {
    first: Stamp,
    last: Stamp,
    /// The last point at or before that time, and the first one after it.
    early: Option<Stamp>,
    late: Option<Stamp>,
}

/// Where one time lies in a timeline.
pub(super) struct Search {
    time: u64,
    stretches: Vec<Stretch>,
}

impl Search {
    pub(super) async fn run(shelf: &Shelf, numbers: &[u64], time: u64) -> io::Result<Search> {
        let steps = steps_back(shelf, numbers).await?;
        let mut stretches = Vec::new();
        for numbers in numbers.chunk_by(|_, after| !steps.contains(after)) {
            let first = stamp(shelf, shelf.bisect(numbers, |_| false).await?.1).await?;
            let last = stamp(shelf, shelf.bisect(numbers, |_| true).await?.0).await?;
            let Some((first, last)) = first.zip(last) else { continue };
            let (early, late) = shelf.bisect(numbers, |point| point.time <= time).await?;
            stretches.push(Stretch {
                first,
                last,
                early: stamp(shelf, early).await?,
                late: stamp(shelf, late).await?,
            });
        }
        Ok(Search { time, stretches })
    }

    /// The first point that can be read.
    pub(super) fn first(&self) -> Option<Stamp> {
        self.stretches.first().map(|stretch| stretch.first)
    }

    /// The point with exactly this time, or else the last one that has no later command.
    pub(super) fn best(&self) -> Option<Stamp> {
        let early = self.stretches.iter().filter_map(|stretch| stretch.early);
        early.max_by_key(|point| (point.time == self.time, point.number))
    }

    /// The further points that an operator may mean, because a clock was wrong. The point after the best one was made by `now`.
    pub(super) fn rivals(&self, now: u64) -> BTreeSet<Stamp> {
        let mut rivals = BTreeSet::new();
        let Some(best) = self.best().filter(|best| best.time != self.time) else { return rivals };
        let mut made_before = now;
        for stretch in self.stretches.iter().rev() {
            // The clock has shown this time before, and a point from then is closer to it.
            rivals.extend(stretch.early.filter(|early| early.time > best.time));
            // The points after the best one have times that cannot be true, so they may be from before the wanted time.
            if let Some(next) =
                stretch.late.filter(|next| next.number == best.number + 1 && next.time > made_before)
            {
                rivals.extend([next, stretch.last]);
            }
            made_before = made_before.min(stretch.first.time);
        }
        rivals
    }
}

/// The points whose time may be before that of their predecessor. Each begins a plan, so only those are read.
async fn steps_back(shelf: &Shelf, numbers: &[u64]) -> io::Result<BTreeSet<u64>> {
    let mut pairs = BTreeSet::new();
    for first in shelf.list(PLANS).await?.iter().filter_map(|name| number_in(name)) {
        let (before, after) = numbers.split_at(numbers.partition_point(|number| *number < first));
        pairs.extend(before.last().copied().zip(after.first().copied()));
    }
    let step = |(before, after)| async move {
        match (shelf.point(before).await, shelf.point(after).await) {
            (Ok(earlier), Ok(later)) if earlier.time <= later.time => None,
            _ => Some(after),
        }
    };
    let steps: Vec<Option<u64>> = stream::iter(pairs).map(step).buffered(REQUESTS_AT_ONCE).collect().await;
    Ok(steps.into_iter().flatten().collect())
}

async fn stamp(shelf: &Shelf, number: Option<u64>) -> io::Result<Option<Stamp>> {
    let Some(number) = number else { return Ok(None) };
    Ok(Some(Stamp { number, time: shelf.point(number).await?.time }))
}
