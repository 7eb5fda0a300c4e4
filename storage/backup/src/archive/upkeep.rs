//! Finds missing objects in a timeline, and deletes what is too old. Both can list the whole timeline, so the points go on meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use lovebird_core::format::identity::GroupId;
use lovebird_core::planted::{self, Bug};

use super::layout::{ENTRIES, PLANS, POINTS, Plan, Point, RECORDS, SNAPSHOTS, Track, WALL_TIMES, number_in};
use super::shelf::Shelf;
use super::times::{Search, Stamp};
use crate::is_loss;

/// A timeline, and its last point when the upkeep began.
pub(super) struct Upkeep {
    pub(super) shelf: Shelf,
    pub(super) number: u64,
    pub(super) point: Point,
    pub(super) tracks: BTreeMap<GroupId, Track>,
}

/// What a timeline really holds.
pub(super) struct Stock {
    /// The groups of which the point lacks an object.
    pub(super) broken: Vec<GroupId>,
    pub(super) has_plan: bool,
    /// For each stream, the number after its last piece. A killed writer may have left pieces after its last point.
    pub(super) next_pieces: BTreeMap<String, u64>,
}

impl Upkeep {
    pub(super) async fn take_stock(&self) -> io::Result<Stock> {
        self.take_stock_from(Track::first_piece).await
    }

    /// Leaves out the retained records from before the last base, so that the work does not grow with the timeline's age.
    pub(super) async fn take_recent_stock(&self) -> io::Result<Stock> {
        self.take_stock_from(|track| track.spans.last().map_or(0, |span| span.piece)).await
    }

    async fn take_stock_from(&self, first_piece: fn(&Track) -> u64) -> io::Result<Stock> {
        let first_part =
            self.tracks.values().flat_map(Track::parts).filter_map(|part| number_in(&part)).min();
        let parts = self.shelf.list_from(SNAPSHOTS, first_part.unwrap_or(self.number)).await?;
        let mut pieces = BTreeMap::new();
        for folder in self.shelf.list("").await? {
            if folder == ENTRIES || folder.starts_with(RECORDS) {
                let next = self.point.pieces.get(&folder).copied().unwrap_or(0);
                let tracks = self.tracks.values().filter(|track| track.stream == folder);
                let first = tracks.map(first_piece).fold(next, u64::min);
                let numbers = self.shelf.numbers_from(&folder, first).await?;
                pieces.insert(folder, numbers);
            }
        }
        let is_whole = |track: &Track| {
            let present = pieces.get(&track.stream).map_or(&[][..], Vec::as_slice);
            let count_below = |limit: u64| present.partition_point(|number| *number < limit) as u64;
            let first = first_piece(track);
            let end = self.point.pieces.get(&track.stream).copied().unwrap_or(0).max(first);
            count_below(end) - count_below(first) == end - first
                && track.parts().all(|part| parts.binary_search(&part).is_ok())
        };
        let broken =
            self.tracks.iter().filter(|(_, track)| !is_whole(track)).map(|(group, _)| *group).collect();
        let has_plan = self.shelf.list(PLANS).await?.contains(&self.point.plan);
        let next_piece = |(stream, numbers): (String, Vec<u64>)| Some((stream, numbers.last()? + 1));
        Ok(Stock { broken, has_plan, next_pieces: pieces.into_iter().filter_map(next_piece).collect() })
    }

    /// Deletes the points that a restore to `time` or later does not need, and all objects that no other point needs. Returns the
    /// number of these points. The writer must not have had a snapshot that waited for its first point.
    ///
    /// `own_point` is the number of a point that this process has written, or 0.
    pub(super) async fn expire(&self, time: u64, own_point: u64) -> io::Result<usize> {
        let mut numbers = self.shelf.numbers(POINTS).await?;
        numbers.retain(|number| *number <= self.number);
        let search = Search::run(&self.shelf, &numbers, time).await?;
        let Some(Stamp { number: oldest, .. }) = search.best().or(search.first()) else { return Ok(0) };
        let point = self.shelf.point(oldest).await?;
        let first_plan = number_in(&point.plan).unwrap_or(0);

        let mut needed = Needed { parts: BTreeSet::new(), first_pieces: point.pieces };
        needed.add(&self.tracks);
        let mut outdated = BTreeSet::new();
        for name in self.shelf.list(PLANS).await? {
            let Some(number) = number_in(&name) else { continue };
            match self.shelf.read::<Plan>(PLANS, &name).await {
                Err(error) if is_loss(&error) => {}
                plan if number >= first_plan => needed.add(&plan?.tracks),
                Ok(plan) => outdated.extend(plan.tracks.values().flat_map(Track::parts)),
                // No restore needs this plan, so it must not hold up the expiry. Its snapshots go after the next own point.
                Err(_) => {}
            }
        }

        self.shelf.delete(POINTS, |number, _| number < oldest).await?;
        self.shelf.delete(WALL_TIMES, |number, _| number < oldest).await?;
        self.shelf.delete(PLANS, |number, _| number < first_plan).await?;
        // A snapshot that no plan names may be the unfinished base of another writer, whose points go on meanwhile. It is abandoned only
        // if this process has taken one of the later points: the other writer has then lost that point, and forgets its work.
        let own_point = if planted::is(Bug::DeleteForeignBase) { self.number } else { own_point };
        let is_finished = |number, name: &str| number <= own_point || outdated.contains(name);
        self.shelf
            .delete(SNAPSHOTS, |number, name| is_finished(number, name) && !needed.parts.contains(name))
            .await?;
        for (stream, first) in needed.first_pieces {
            self.shelf.delete(&stream, |number, _| number < first).await?;
        }
        Ok(numbers.partition_point(|number| *number < oldest))
    }
}

/// The objects that stay.
struct Needed {
    parts: BTreeSet<String>,
    /// A stream that is not listed keeps all its pieces.
    first_pieces: BTreeMap<String, u64>,
}

impl Needed {
    fn add(&mut self, tracks: &BTreeMap<GroupId, Track>) {
        for track in tracks.values() {
            self.parts.extend(track.parts());
            if let Some(first) = self.first_pieces.get_mut(&track.stream) {
                *first = track.first_piece().min(*first);
            }
        }
    }
}
