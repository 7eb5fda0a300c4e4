//! Turns a restore point into the files of a backup.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::time::SystemTime;

use futures_util::{StreamExt, TryStreamExt, stream};
use lovebird_core::format::directory::DIRECTORY_GROUP;
use lovebird_core::format::entry::{Entry, Header, encode_entries};
use lovebird_core::format::identity::GroupId;
use lovebird_core::format::model::Model;
use lovebird_core::format::record::records_in;
use lovebird_core::format::restored::with_body;
use lovebird_core::format::skip::Verdicts;
use lovebird_core::ports::transport::backups::End;
use lovebird_storage::rescue::tail::{Start, Tail};

use super::late_skips::LateSkips;
use super::layout::{HistoryStart, Plan, Point, Span, Track, numbered};
use super::pieces::{Piece, Section};
use super::shelf::{REQUESTS_AT_ONCE, Shelf};
use super::times::Stamp;
use super::wall_times::WallTimes;
use crate::cluster::STATES_AT_ONCE;
use crate::group_files::GroupFiles;
use crate::{Error, Folder, clock, is_loss};

/// A state of a cluster that an archive can bring back.
#[derive(Clone)]
pub struct RestorePoint {
    pub(super) shelf: Shelf,
    pub(super) number: u64,
    pub(super) point: Point,
    pub(super) plan: Plan,
    pub(super) wall_times: WallTimes,
    /// A lone group may stop at this log index, before the end of the point.
    pub(super) last_index: Option<u64>,
    pub(super) earlier_timelines: Vec<String>,
}

/// What becomes of a group of which an object is missing or damaged.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum IfLost {
    Fail,
    LeaveOut,
}

impl IfLost {
    fn forgive<T>(self, result: io::Result<T>) -> io::Result<Option<T>> {
        match result {
            Err(error) if self == IfLost::LeaveOut && is_loss(&error) => Ok(None),
            result => result.map(Some),
        }
    }
}

impl RestorePoint {
    pub(super) async fn read(shelf: &Shelf, wall_times: &WallTimes, number: u64) -> io::Result<RestorePoint> {
        let (point, plan) = shelf.point_and_plan(number).await?;
        Ok(RestorePoint {
            shelf: shelf.clone(),
            number,
            point,
            plan,
            wall_times: wall_times.clone(),
            last_index: None,
            earlier_timelines: Vec::new(),
        })
    }

    /// Its number within its timeline.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// The name of its timeline. Empty if the place is the timeline's own folder.
    pub fn timeline(&self) -> &str {
        &self.shelf.name
    }

    /// The names of the timelines that [`find`](crate::find) has passed over, because this one continues their data.
    pub fn earlier_timelines(&self) -> &[String] {
        &self.earlier_timelines
    }

    /// The point has no command from after this time of the wall clocks.
    pub fn time(&self) -> SystemTime {
        clock::system_time(self.wall_times.shown(Stamp { number: self.number, time: self.point.time }))
    }

    /// The time of the next point of its timeline, if that one can be read and has further records.
    pub async fn next_time(&self) -> Option<SystemTime> {
        let next = self.shelf.point(self.number + 1).await.ok()?;
        let indexes = |point: &Point| Vec::from_iter(point.ends.iter().map(|end| end.index));
        let time = self.wall_times.shown(Stamp { number: self.number + 1, time: next.time });
        (indexes(&next) != indexes(&self.point)).then(|| clock::system_time(time))
    }

    /// The name of the archived cluster.
    pub fn cluster_name(&self) -> &str {
        &self.plan.cluster_name
    }

    /// The model of its group 0.
    pub fn model(&self) -> Model {
        self.plan.model
    }

    /// The label of each group, and the log index of its last record.
    pub fn groups(&self) -> Vec<(String, u64)> {
        let tracks = self.plan.tracks.values().zip(&self.point.ends);
        tracks.map(|(track, end)| (track.label.clone(), self.last_index.unwrap_or(end.index))).collect()
    }

    /// The labels of the groups that the cluster had lost before.
    pub fn lost(&self) -> &[String] {
        &self.plan.lost
    }

    /// Writes the files of a backup into an empty folder, without syncing them. Returns the snapshots, for an import.
    pub async fn fetch(&self, into: &Folder) -> Result<Vec<PathBuf>, Error> {
        Ok(self.write_files(into, IfLost::Fail, &mut LateSkips::default()).await?)
    }

    /// Like [`RestorePoint::fetch`], but leaves out the groups of which an object is missing or damaged.
    pub async fn salvage(&self, into: &Folder) -> Result<Vec<PathBuf>, Error> {
        let snapshots = self.write_files(into, IfLost::LeaveOut, &mut LateSkips::default()).await?;
        for (group, track) in self.plan.tracks.range(..=DIRECTORY_GROUP) {
            if !snapshots.contains(&GroupFiles::of(into, *group).state.path) {
                return Err(Error::Files(format!(
                    "an object of group {} is missing or damaged, and no cluster can do without this group: choose an \
                     earlier point. `lovebird backups --check` names the object, and the points that are whole",
                    track.label
                )));
            }
        }
        Ok(snapshots)
    }

    pub(super) async fn write_files(
        &self,
        into: &Folder,
        if_lost: IfLost,
        skips: &mut LateSkips,
    ) -> io::Result<Vec<PathBuf>> {
        let mut streams = BTreeMap::<&str, BTreeMap<GroupId, Spool<'_>>>::new();
        for ((group, track), end) in self.plan.tracks.iter().zip(&self.point.ends) {
            let spool = Spool::begin(track, GroupFiles::of(into, *group), *end, self)?;
            streams.entry(&track.stream).or_default().insert(*group, spool);
        }
        for (stream, spools) in &mut streams {
            while let Some(first) = spools.values().filter_map(Spool::wanted_piece).min() {
                self.sweep(stream, first, spools, if_lost, skips).await?;
            }
        }
        let finishing = streams.into_values().flatten().map(|(_, spool)| spool.finish(&self.shelf));
        let finished = stream::iter(finishing).buffered(STATES_AT_ONCE).map(|path| if_lost.forgive(path));
        let paths: Vec<Option<PathBuf>> = finished.try_collect().await?;
        Ok(paths.into_iter().flatten().collect())
    }

    /// Reads the pieces of a stream in their order. A history that was copied after its later entries needs a second sweep.
    async fn sweep(
        &self,
        stream: &str,
        first: u64,
        spools: &mut BTreeMap<GroupId, Spool<'_>>,
        if_lost: IfLost,
        skips: &mut LateSkips,
    ) -> io::Result<()> {
        let end = self.point.pieces.get(stream).copied().unwrap_or(0);
        if if_lost == IfLost::LeaveOut {
            spools.retain(|_, spool| spool.wanted_piece() < Some(end));
        }
        if let Some(spool) = spools.values().find(|spool| spool.wanted_piece() >= Some(end)) {
            let Spool { track, next, .. } = spool;
            let mut text = format!("{} lacks entry {next} of group {}", self.shelf, track.label);
            if self.last_index.is_some() {
                text += ". It has a gap where `export --follow` did not run or fell behind: choose a log index before or after it";
            }
            return Err(io::Error::new(io::ErrorKind::NotFound, text));
        }
        let read =
            |number| async move { (number, self.shelf.read::<Piece>(stream, &numbered(number)).await) };
        let mut pieces = stream::iter(first..end).map(read).buffered(REQUESTS_AT_ONCE);
        while let Some((number, piece)) = pieces.next().await {
            let wants = |spool: &Spool<'_>| spool.wanted_piece() == Some(number);
            if !spools.values().any(wants) {
                break;
            }
            // A group takes its entries without a gap. So a lost piece stops exactly the groups that had entries in it.
            for section in if_lost.forgive(piece)?.unwrap_or_default() {
                if let Some(spool) = spools.get_mut(&section.group).filter(|spool| wants(spool)) {
                    spool.take(section, skips)?;
                }
            }
            spools.values_mut().filter(|spool| wants(spool)).for_each(Spool::leave_piece);
        }
        Ok(())
    }
}

/// Collects the entries of one group in its file.
struct Spool<'a> {
    track: &'a Track,
    files: GroupFiles,
    tail: Tail,
    /// A log index after the state, with which the tail ends.
    last_index: Option<u64>,
    /// The raft index of the next entry, its span, and the next piece that may have it.
    next: u64,
    span: Span,
    piece: u64,
}

impl<'a> Spool<'a> {
    fn begin(track: &'a Track, files: GroupFiles, end: End, point: &RestorePoint) -> io::Result<Spool<'a>> {
        files.tail.begin()?;
        files.tail.append(&Tail::preamble())?;
        let start = match track.history {
            HistoryStart::State => Start::State,
            HistoryStart::Base(_) => Start::Base,
            HistoryStart::Beginning => Start::Beginning,
        };
        let ends_at_state = point.last_index == Some(track.state.end.index);
        let end = if ends_at_state { track.state.end } else { end };
        let last_index = point.last_index.filter(|_| !ends_at_state);
        let cut_time = Some(point.point.time);
        let tail = Tail { start, end, cut_time, seed: track.seed, verdicts: Verdicts::new() };
        let next = track.first_entry();
        let span = span_of(track, next);
        Ok(Spool { track, files, tail, last_index, next, span, piece: span.piece })
    }

    /// `None` after the last entry.
    fn wanted_piece(&self) -> Option<u64> {
        (self.next <= self.tail.end.raft_index).then_some(self.piece)
    }

    fn take(&mut self, section: Section, skips: &mut LateSkips) -> io::Result<()> {
        if section.life != self.track.life {
            return Ok(());
        }
        let mut taken = Vec::new();
        for entry in section.entries()? {
            if entry.header.raft_index == self.next && self.wanted_piece().is_some() {
                self.next += 1;
                taken.push(self.up_to_last_index(entry));
            }
        }
        skips.note(section.group, &taken, &section.verdicts);
        self.tail.verdicts.extend(section.verdicts);
        self.files.tail.append(&encode_entries(&taken))
    }

    /// If the entry has the last wanted record, ends the tail there, and drops the rest of the batch.
    fn up_to_last_index(&mut self, entry: Entry) -> Entry {
        let Header { term, raft_index, first_index, record_count, .. } = entry.header;
        let indexes = first_index..first_index + u64::from(record_count);
        let Some(index) = self.last_index.filter(|index| first_index > 0 && indexes.contains(index)) else {
            return entry;
        };
        self.tail.end = End { term, raft_index, index };
        let record_count = (index - first_index + 1) as u32;
        let kept = records_in(&entry.body).flatten().take(record_count as usize);
        let bytes: usize = kept.map(|record| record.encoded_bytes()).sum();
        with_body(Header { record_count, ..entry.header }, entry.body.slice(..bytes))
    }

    fn leave_piece(&mut self) {
        let span = span_of(self.track, self.next);
        let was_copied_earlier = span.piece < self.span.piece;
        self.piece = if was_copied_earlier { span.piece } else { span.piece.max(self.piece + 1) };
        self.span = span;
    }

    async fn finish(self, shelf: &Shelf) -> io::Result<PathBuf> {
        self.files.tail.append(&self.tail.ending())?;
        if let HistoryStart::Base(base) = &self.track.history {
            shelf.download(base, &self.files.base).await?;
        }
        shelf.download(&self.track.state, &self.files.state).await?;
        Ok(self.files.state.path)
    }
}

fn span_of(track: &Track, raft_index: u64) -> Span {
    let found = track.spans.iter().rfind(|span| span.raft_index <= raft_index);
    found.copied().unwrap_or(Span { raft_index, piece: 0 })
}
