//! Compares a timeline with what its writer expects, and deletes what is too old.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use super::layout::{ENTRIES, PLANS, POINTS, Plan, RECORDS, SNAPSHOTS, Track, number_in};
use super::shelf::is_loss;
use super::writer::Writer;
use crate::Event;

impl Writer<'_> {
    async fn streams(&self) -> io::Result<Vec<String>> {
        let mut folders = self.shelf.list("").await?;
        folders.retain(|name| name == ENTRIES || name.starts_with(RECORDS));
        Ok(folders)
    }

    /// Forgets the groups of which an object is missing. They get new snapshots, so that later points are whole again.
    pub(super) async fn take_stock(&mut self) -> io::Result<()> {
        let parts = self.shelf.list(SNAPSHOTS).await?;
        let mut pieces = BTreeMap::new();
        for stream in self.streams().await? {
            let numbers = self.shelf.numbers(&stream).await?;
            let next = self.point.pieces.entry(stream.clone()).or_default();
            *next = numbers.last().map_or(0, |last| last + 1).max(*next);
            pieces.insert(stream, numbers);
        }
        let is_whole = |track: &Track| {
            let present = pieces.get(&track.stream).map_or(&[][..], Vec::as_slice);
            let first = track.first_piece();
            let count = present.len() - present.partition_point(|number| *number < first);
            first + count as u64 == self.next_piece(&track.stream)
                && track.parts().all(|part| parts.binary_search(&part).is_ok())
        };
        let mut whole = self.copied.clone();
        whole.retain(|_, copied| is_whole(&copied.track));
        if whole.len() < self.copied.len() {
            self.warn(format!(
                "objects are missing from {}, so its latest points may not restore. It gets a new base",
                self.shelf
            ));
        }
        self.copied = whole;
        if !self.shelf.list(PLANS).await?.contains(&self.point.plan) {
            self.forget_plan();
        }
        Ok(())
    }

    /// Deletes the points that a restore to `time` or later does not need, and all objects that no other point needs. The last
    /// point must show all that this writer has copied.
    pub(super) async fn expire(&self, time: u64) -> io::Result<()> {
        let numbers = self.shelf.numbers(POINTS).await?;
        if numbers.last() != Some(&self.number) {
            // Another writer has taken over.
            return Ok(());
        }
        let (early, late) = self.shelf.bisect(&numbers, |point| point.time <= time).await?;
        let Some(oldest) = early.or(late) else { return Ok(()) };
        let point = self.shelf.point(oldest).await?;
        let first_plan = number_in(&point.plan).unwrap_or(0);

        let mut needed_parts = BTreeSet::new();
        let mut first_pieces = point.pieces;
        for name in self.shelf.list(PLANS).await?.iter().filter(|name| number_in(name) >= Some(first_plan)) {
            let plan: Plan = match self.shelf.read(PLANS, name).await {
                Err(error) if is_loss(&error) && *name != self.point.plan => continue,
                plan => plan?,
            };
            for track in plan.tracks.values() {
                needed_parts.extend(track.parts());
                let first = first_pieces.entry(track.stream.clone()).or_insert(u64::MAX);
                *first = track.first_piece().min(*first);
            }
        }

        self.shelf.delete(POINTS, |number, _| number < oldest).await?;
        self.shelf.delete(PLANS, |number, _| number < first_plan).await?;
        // A snapshot with a later number may be the work of another writer, which can still get the next point.
        self.shelf
            .delete(SNAPSHOTS, |number, name| number <= self.number && !needed_parts.contains(name))
            .await?;
        for (stream, first) in first_pieces {
            self.shelf.delete(&stream, |number, _| number < first).await?;
        }
        let points = numbers.partition_point(|number| *number < oldest);
        if points > 0 {
            (self.report)(Event::Expired { points });
        }
        Ok(())
    }
}
