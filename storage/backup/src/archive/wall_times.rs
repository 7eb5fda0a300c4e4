//! Gives points their times by the wall clocks.
//!
//! Log time can follow a jump of the clocks, and never returns. The time that a point stores then stays ahead with it, so that no
//! clock that is behind can make a point expire. A note beside the point has the wall clocks' time, and operators see that one.

use std::io;
use std::sync::Arc;

use super::layout::WallTime;
use super::shelf::Shelf;
use super::times::Stamp;

/// The notes of a timeline, sorted.
#[derive(Clone)]
pub(super) struct WallTimes(Arc<[WallTime]>);

impl WallTimes {
    pub(super) fn from_names(names: &[String]) -> WallTimes {
        let mut notes = Vec::from_iter(names.iter().filter_map(|name| WallTime::parse(name)));
        notes.sort();
        WallTimes(notes.into())
    }

    fn since(&self, number: u64) -> &[WallTime] {
        &self.0[self.0.partition_point(|note| note.number < number)..]
    }

    /// The time by which operators know a point.
    pub(super) fn shown(&self, point: Stamp) -> u64 {
        // A note is written before its point, so it may be left over from an attempt that has failed.
        let notes = self.since(point.number).iter().take_while(|note| note.number == point.number);
        let own = notes.filter(|note| note.stored.is_none_or(|stored| stored == point.time));
        own.map(|note| note.time).max().unwrap_or(point.time)
    }

    /// The noted point with exactly this time, or else the last one before it.
    pub(super) async fn at(&self, shelf: &Shelf, numbers: &[u64], time: u64) -> io::Result<Option<Stamp>> {
        let exact = self.0.iter().rev().filter(|note| note.time == time);
        let earlier = self.0.iter().rev().filter(|note| note.time < time);
        for note in exact.chain(earlier).filter(|note| numbers.binary_search(&note.number).is_ok()) {
            let point = match shelf.point(note.number).await {
                // A lost point does not hide the others.
                Err(error) if crate::is_loss(&error) => continue,
                point => Stamp { number: note.number, time: point?.time },
            };
            if self.shown(point) == note.time {
                return Ok(Some(point));
            }
        }
        Ok(None)
    }

    /// The latest time that this point can store, unless the wall clocks were ahead when it was made.
    pub(super) fn limit_for(&self, number: u64, now: u64) -> u64 {
        match self.since(number).first() {
            // Log time was ahead, by any amount.
            Some(own) if own.number == number => u64::MAX,
            Some(later) => later.time.min(now),
            None => now,
        }
    }
}
