//! Adds restore points to a timeline.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use lovebird_core::format::identity::GroupId;
use lovebird_core::planted::{self, Bug};
use lovebird_core::ports::runtime;
use tokio::sync::Mutex;

use super::layout::{ENTRIES, PLANS, POINTS, Plan, Point, RECORDS, WALL_TIMES, WallTime, numbered, unique};
use super::pieces::Packer;
use super::shelf::Shelf;
use super::track::{Copied, NewState, Uploader};
use super::upkeep::{Stock, Upkeep};
use crate::cluster::{CopyError, Cut, LOGS_AT_ONCE, Source};
use crate::{Error, Event, Folder, clock, is_loss};

/// An idle cluster gets a point at this interval, so that the archive itself shows that it is current.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);

/// The entries since the last base may reach the size of that base, and at least this size. That bounds the replay after a restore.
const ENTRY_BYTES_MIN: u64 = 256 << 20;

/// After [`Error::Files`], the writer does not know what the place holds. Open a new one then.
pub(super) struct Writer<'a> {
    pub(super) shelf: Shelf,
    scratch: Folder,
    report: &'a dyn Fn(Event),
    /// The number of the last point. 0 if there is none.
    pub(super) number: u64,
    /// The last point. Its counters run ahead as pieces are added.
    pub(super) point: Point,
    plan: Option<Plan>,
    /// What the archive has of each group. After a failed attempt, that is more than the last point shows.
    copied: BTreeMap<GroupId, Copied>,
    pub(super) new_states: BTreeMap<GroupId, NewState>,
    /// Size of the pieces since the last point.
    added_bytes: u64,
    /// A random number that tells its plans and points from those of other writers. It writes no number twice.
    id: u64,
}

impl<'a> Writer<'a> {
    /// Continues after the last point of the timeline, if it has one. `known` is a recent point, which saves listing the timeline.
    pub(super) async fn open(
        shelf: Shelf,
        known: Option<u64>,
        scratch: Folder,
        report: &'a dyn Fn(Event),
    ) -> io::Result<Writer<'a>> {
        let nearby = shelf.last_point_near(known).await?;
        let number = match nearby {
            Some(number) => number,
            None => shelf.last_point().await?.unwrap_or(0),
        };
        let mut writer = Writer {
            shelf,
            scratch,
            report,
            number,
            point: Point::default(),
            plan: None,
            copied: BTreeMap::new(),
            new_states: BTreeMap::new(),
            added_bytes: 0,
            id: runtime::random_u64(),
        };
        if number > 0 {
            writer.load().await?;
        }
        if nearby.is_none() || writer.plan.is_none() {
            let stock = writer.upkeep().take_recent_stock().await?;
            writer.correct(stock);
        }
        Ok(writer)
    }

    async fn load(&mut self) -> io::Result<()> {
        match self.shelf.point_and_plan(self.number).await {
            Ok((point, plan)) => {
                for ((group, track), end) in plan.tracks.iter().zip(&point.ends) {
                    self.copied.insert(*group, Copied { track: track.clone(), end: *end });
                }
                self.point = point;
                self.plan = Some(plan);
            }
            Err(error) if is_loss(&error) => self.warn(format!("{error}. The archive gets a new base")),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    pub(super) fn warn(&self, text: String) {
        (self.report)(Event::Warning(text));
    }

    pub(super) fn upkeep(&self) -> Upkeep {
        let tracks = self.plan.as_ref().map(|plan| plan.tracks.clone()).unwrap_or_default();
        Upkeep { shelf: self.shelf.clone(), number: self.number, point: self.point.clone(), tracks }
    }

    /// Forgets what the timeline has lost. It is copied again, so that later points are whole.
    pub(super) fn correct(&mut self, stock: Stock) {
        if !stock.broken.is_empty() {
            self.warn(format!(
                "objects are missing from {}, so its latest points may not restore. It gets a new base",
                self.shelf
            ));
        }
        self.copied.retain(|group, _| !stock.broken.contains(group));
        self.plan.take_if(|_| !stock.has_plan);
        for (stream, next) in stock.next_pieces {
            let next = next.max(self.next_piece(&stream));
            self.point.pieces.insert(stream, next);
        }
    }

    pub(super) fn uploader(&self) -> Uploader {
        Uploader::new(self.shelf.clone(), self.scratch.clone(), self.number + 1)
    }

    fn next_piece(&self, stream: &str) -> u64 {
        self.point.pieces.get(stream).copied().unwrap_or(0)
    }

    fn copied_of(&self, source: &Source<'_>) -> Option<&Copied> {
        self.copied.get(&source.id).filter(|copied| source.follows(copied.track.life, copied.end))
    }

    fn new_state_of(&self, source: &Source<'_>) -> Option<&NewState> {
        self.new_states.get(&source.id).filter(|state| source.follows(state.life, state.snapshot.end))
    }

    /// Whether the archive has no state from which entries lead to the cut.
    pub(super) fn lacks(&self, source: &Source<'_>) -> bool {
        self.copied_of(source).is_none() && self.new_state_of(source).is_none()
    }

    pub(super) fn is_base_due(&self, now: u64, interval: Duration) -> bool {
        let base_bytes: u64 = self.copied.values().map(|copied| copied.track.state.bytes).sum();
        now.abs_diff(self.point.base_time) >= clock::nanos(interval)
            || self.point.bytes_since_base >= base_bytes.max(ENTRY_BYTES_MIN)
    }

    /// Call this before the snapshots of a new base are taken.
    pub(super) fn begin_base(&mut self) {
        for copied in self.copied.values_mut() {
            copied.begin_span(self.point.pieces.get(&copied.track.stream).copied().unwrap_or(0));
        }
    }

    pub(super) fn note_base(&mut self, time: u64) {
        self.point.base_time = time;
        self.point.bytes_since_base = 0;
    }

    /// Copies the entries up to a cut, and writes its point. The archive must [lack](Writer::lacks) none of its groups.
    pub(super) async fn add_point(
        &mut self,
        cut: &Cut,
        time: u64,
        sources: &[Source<'_>],
    ) -> Result<(), Error> {
        // Somebody may have emptied the place, or another writer may have expired all that this one knows.
        if self.plan.is_some() {
            self.shelf.point(self.number).await?;
        }
        let is_first = self.copied.is_empty();
        let mut streams = BTreeMap::<String, Vec<(Source<'_>, Copied)>>::new();
        for source in sources {
            let copied = self.prepare(*source, sources).expect("the archive has a state of each group");
            streams.entry(copied.track.stream.clone()).or_default().push((*source, copied));
        }
        for (stream, groups) in streams {
            self.advance(&stream, groups).await?;
        }
        self.copied.retain(|group, _| cut.groups.contains_key(group));
        self.new_states.clear();
        if is_first {
            self.note_base(time);
        }
        let time = if planted::is(Bug::KeepJumpedTime) { time.max(self.point.time) } else { time };
        Ok(self.write_point(cut, time).await?)
    }

    /// The track of a group, with its newest state.
    fn prepare(&self, source: Source<'_>, all: &[Source<'_>]) -> Option<Copied> {
        let state = self.new_state_of(&source).map(|state| state.snapshot.clone());
        let Some(mut copied) = self.copied_of(&source).cloned() else {
            let first_of_name = all.iter().find(|other| other.name() == source.name())?.id;
            let stream =
                if source.is_retained() { format!("{RECORDS}{first_of_name}") } else { ENTRIES.to_owned() };
            let piece = self.next_piece(&stream);
            return Some(Copied::new(source, state?, stream, piece));
        };
        if let Some(state) = state {
            copied.replace_state(state);
        }
        Some(copied)
    }

    /// Advances the groups of one stream. If one fails, the others keep their progress.
    async fn advance(&mut self, stream: &str, groups: Vec<(Source<'_>, Copied)>) -> Result<(), Error> {
        let uploader = &self.uploader();
        let shelf = self.shelf.clone();
        let packer = &Mutex::new(Packer::new(&shelf, stream, self.next_piece(stream)));
        let copies = groups.into_iter().map(|(source, mut copied)| async move {
            (source, copied.advance(source, uploader, packer).await.map(|bytes| (copied, bytes)))
        });
        let mut copies = stream::iter(copies).buffer_unordered(LOGS_AT_ONCE);
        let mut outcome = Ok(());
        while let Some((source, advanced)) = copies.next().await {
            match advanced {
                Ok((copied, bytes)) => {
                    self.copied.insert(source.id, copied);
                    self.point.bytes_since_base += bytes;
                }
                Err(CopyError::Purged) => {
                    self.copied.remove(&source.id);
                    let label = &source.group.label;
                    let reason = format!(
                        "the nodes have purged entries of {label} that the archive lacks, so it needs a new base"
                    );
                    outcome = outcome.and(Err(Error::Unavailable(reason)));
                }
                Err(CopyError::Failed(error @ Error::Files(_))) => return Err(error),
                Err(CopyError::Failed(error)) => {
                    outcome = outcome.and(Err(error));
                    continue;
                }
            }
            self.new_states.remove(&source.id);
        }
        let mut packer = packer.lock().await;
        packer.flush().await?;
        self.point.pieces.insert(packer.stream.to_owned(), packer.next);
        self.added_bytes += packer.stored_bytes;
        outcome
    }

    async fn write_point(&mut self, cut: &Cut, time: u64) -> io::Result<()> {
        let tracks = self.copied.iter().map(|(group, copied)| (*group, copied.track.clone())).collect();
        let plan = Plan { cluster_name: cut.name.clone(), model: cut.model, lost: cut.lost.clone(), tracks };
        let ends: Vec<_> = self.copied.values().map(|copied| copied.end).collect();
        let number = self.number + 1;
        let pause = cut.pause;
        let shown = clock::system_time(cut.wall_time.unwrap_or(time));
        // A search relies on the order of the times within a plan.
        if self.plan.as_ref() != Some(&plan) || time < self.point.time {
            self.point.plan = unique(number, self.id);
            self.added_bytes += self.shelf.create(PLANS, &self.point.plan, &plan).await?;
            self.plan = Some(plan);
        } else if ends == self.point.ends && time - self.point.time < clock::nanos(IDLE_INTERVAL) {
            (self.report)(Event::Unchanged { time: shown, pause });
            return Ok(());
        }
        if let Some(wall_time) = cut.wall_time {
            self.shelf.create(WALL_TIMES, &WallTime::name(number, wall_time, time), &()).await?;
        }
        self.point.time = time;
        self.point.ends = ends;
        self.point.sign(self.id);
        let written = self.shelf.create(POINTS, &numbered(number), &self.point).await;
        let point_bytes = written.map_err(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => self.other_writer(),
            _ => error,
        })?;
        self.confirm(number).await?;
        self.number = number;
        let bytes = std::mem::take(&mut self.added_bytes) + point_bytes;
        (self.report)(Event::Point { number, time: shown, pause, bytes });
        Ok(())
    }

    /// Makes sure that a new point continues the timeline, or else deletes it. Any time may have passed since it was begun.
    async fn confirm(&self, number: u64) -> io::Result<()> {
        // Points expire oldest first. So while its predecessor exists, this number was never used, and nothing that it needs has expired.
        if self.shelf.has_point(number - 1).await? {
            return Ok(());
        }
        let stock = self.upkeep().take_stock().await?;
        let error = if self.shelf.numbers(POINTS).await?.last() > Some(&number) {
            self.other_writer()
        } else if !stock.has_plan || !stock.broken.is_empty() {
            io::Error::other(format!("objects have vanished from {}, so it needs a new base", self.shelf))
        } else {
            return Ok(());
        };
        self.shelf.delete(POINTS, |other, _| other == number).await?;
        Err(error)
    }

    fn other_writer(&self) -> io::Error {
        io::Error::other(format!("another export also writes to {}: stop one of them", self.shelf))
    }
}

#[cfg(test)]
mod tests;
