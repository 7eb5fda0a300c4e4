//! The values in an archive, and their names. **These types are a data format.**

use std::collections::BTreeMap;

use lovebird_core::format::identity::{ClusterId, GroupId};
use lovebird_core::format::model::Model;
use lovebird_core::ports::transport::backups::{Cut, End, Life};
use serde::{Deserialize, Serialize};

use crate::clock::{NANOS_PER_MILLI, rounded_up};

pub(super) const POINTS: &str = "points";
pub(super) const PLANS: &str = "plans";
pub(super) const SNAPSHOTS: &str = "snapshots";
pub(super) const WALL_TIMES: &str = "wall-times";
/// This folder lies beside the timelines.
pub(super) const RETENTION: &str = "retention";
/// The stream of the groups without a retention. A *stream* is a folder of pieces.
pub(super) const ENTRIES: &str = "entries";
/// Begins the names of all other streams.
pub(super) const RECORDS: &str = "records-";

/// Size of each part of a snapshot but the last.
pub(super) const PART_BYTES: u64 = 4 << 20;

const DIGITS: usize = 12;
const CLUSTER_NAME_CHARS: usize = 64;

/// A restore point.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Point {
    /// It is not before the cut, nor before the time of an earlier point of its plan.
    pub(super) time: u64,
    pub(super) plan: String,
    /// The ends of the plan's groups, in their order.
    pub(super) ends: Vec<End>,
    /// For each stream, the number after its last piece.
    pub(super) pieces: BTreeMap<String, u64>,
    /// When all groups last got a new snapshot, and the size of the entries since then.
    pub(super) base_time: u64,
    pub(super) bytes_since_base: u64,
}

impl Point {
    /// A writer knows its own point by the bytes. So these must differ even if two writers make the same cut in the same millisecond.
    /// The time of the base has room for that, because its fraction of a millisecond means nothing.
    pub(super) fn sign(&mut self, random: u64) {
        self.base_time = self.base_time - self.base_time % NANOS_PER_MILLI + random % NANOS_PER_MILLI;
    }
}

/// Says where the data of a point is.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Plan {
    pub(super) cluster_name: String,
    pub(super) model: Model,
    pub(super) lost: Vec<String>,
    pub(super) tracks: BTreeMap<GroupId, Track>,
}

/// One group in a plan.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Track {
    pub(super) label: String,
    pub(super) seed: ClusterId,
    pub(super) life: Life,
    pub(super) state: Snapshot,
    pub(super) history: HistoryStart,
    pub(super) stream: String,
    /// In the order of the log. The first span has the first entry of the history, and the last one has no end.
    pub(super) spans: Vec<Span>,
}

/// The state with which the restored log begins.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) enum HistoryStart {
    State,
    Base(Snapshot),
    Beginning,
}

/// The entries from this raft index up to the next span are in this piece and in later ones.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Span {
    pub(super) raft_index: u64,
    pub(super) piece: u64,
}

/// A snapshot file.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Snapshot {
    pub(super) name: String,
    pub(super) bytes: u64,
    pub(super) end: End,
}

impl Snapshot {
    /// The names of its parts within their folder.
    pub(super) fn parts(&self) -> impl Iterator<Item = String> {
        (0..self.bytes.div_ceil(PART_BYTES)).map(|part| format!("{}.{part}", self.name))
    }
}

impl Track {
    /// The entry after which the restored log begins.
    pub(super) fn start(&self) -> Option<End> {
        match &self.history {
            HistoryStart::State => Some(self.state.end),
            HistoryStart::Base(base) => Some(base.end),
            HistoryStart::Beginning => None,
        }
    }

    /// The raft index of the first entry of the restored log.
    pub(super) fn first_entry(&self) -> u64 {
        self.start().map_or(0, |start| start.raft_index + 1)
    }

    pub(super) fn first_piece(&self) -> u64 {
        self.spans.iter().map(|span| span.piece).min().unwrap_or(0)
    }

    /// The parts of both its snapshots.
    pub(super) fn parts(&self) -> impl Iterator<Item = String> {
        let base = if let HistoryStart::Base(base) = &self.history { Some(base) } else { None };
        base.into_iter().chain([&self.state]).flat_map(Snapshot::parts)
    }
}

/// The name of a cluster's timeline.
pub(super) fn timeline_of(cut: &Cut) -> String {
    let plain = |letter: char| if letter.is_ascii_alphanumeric() { letter } else { '_' };
    let name: String = cut.name.chars().take(CLUSTER_NAME_CHARS).map(plain).collect();
    format!("{name}-{}-{:08x}", cut.cluster, cut.key as u32)
}

/// Whether [`timeline_of`] may have made this name.
pub(super) fn is_timeline(name: &str) -> bool {
    let is_hex = |text: &str| u64::from_str_radix(text, 16).is_ok();
    matches!(name.split('-').collect::<Vec<_>>()[..], [_, id, key] if is_hex(id) && is_hex(key))
}

/// The name of a point or a piece.
pub(super) fn numbered(number: u64) -> String {
    format!("{number:0DIGITS$}")
}

/// A new name for a plan or a snapshot.
pub(super) fn unique(next_point: u64, random: u64) -> String {
    format!("{}-{random:016x}", numbered(next_point))
}

/// The number with which a name begins. `None` for other people's files.
pub(super) fn number_in(name: &str) -> Option<u64> {
    name.get(..DIGITS)?.parse().ok()
}

/// The note that a point was made at this time of the wall clocks. Its name says all of that.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct WallTime {
    pub(super) number: u64,
    pub(super) time: u64,
    /// The time that the point stores. A name may lack it.
    pub(super) stored: Option<u64>,
}

impl WallTime {
    pub(super) fn name(number: u64, time: u64, stored: u64) -> String {
        format!("{}-{time}-{stored}", numbered(number))
    }

    pub(super) fn parse(name: &str) -> Option<WallTime> {
        let mut fields = name.split('-').map(str::parse::<u64>);
        let number = fields.next()?.ok()?;
        let time = rounded_up(fields.next()?.ok()?);
        Some(WallTime { number, time, stored: fields.next().transpose().ok()? })
    }
}
