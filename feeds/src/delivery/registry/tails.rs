//! The records that a backup of release 0.2.1 has carried. They stay in the restored registry until their feeds have delivered them.
//!
//! **These types are a data format.**

use std::sync::Arc;

use bytes::Bytes;
use lovebird_core::client::subscription::reader::RawRecord;
use lovebird_core::format::entry::EntryKind;
use lovebird_core::format::position::Position;
use serde::{Deserialize, Serialize};

use crate::delivery::registry::Lane;

/// A piece in a message ends with the record that reaches this size.
pub(crate) const PIECE_BYTES: usize = 1 << 20;

/// A record with items.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Carried {
    index: u64,
    term: u64,
    time_ns: u64,
    /// The events or the command, whichever the feed reads.
    items: Bytes,
}

/// All records with items up to `end`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Piece {
    pub(crate) records: Vec<Carried>,
    pub(crate) end: Position,
}

/// What one lane had not delivered of its source's copy.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Tail {
    pub(crate) feed: String,
    pub(crate) group: u32,
    pub(crate) epoch: u64,
    after: Option<Position>,
    piece: Piece,
}

/// The tails of all lanes. A lane that stays behind gets a further one with each restore.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tails(pub(crate) Vec<Arc<Tail>>);

/// Asks for the next records of a lane.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct NextCarried {
    pub(crate) feed: String,
    pub(crate) group: u32,
    pub(crate) after: Option<Position>,
    pub(crate) records_max: usize,
}

impl Carried {
    pub(crate) fn into_record(self) -> RawRecord {
        let Carried { index, term, time_ns, items } = self;
        let (kind, payload, reply) = (EntryKind::Commands, items.clone(), Bytes::new());
        RawRecord { index, term, time_ns, kind, payload, reply, events: items, is_from_link: false }
    }

    fn bytes(&self) -> usize {
        size_of::<Carried>() + self.items.len()
    }
}

impl Tail {
    /// Whether this tail leads on from a position. A sink's own cursor can be further than the checkpoint at which the tail begins.
    fn continues(&self, position: Option<Position>) -> bool {
        let (end, first) = (self.piece.end, self.after.map_or(0, Position::index));
        let is_inside =
            |at: Position| at != end && at.log() == end.log() && (first..=end.index()).contains(&at.index());
        position == self.after || position.is_some_and(is_inside)
    }

    /// A tail stays until the lane has reached its end, or has begun again.
    pub(crate) fn is_needed_by(&self, lane: &Lane) -> bool {
        lane.epoch == self.epoch && (lane.index() < self.piece.end.index() || self.continues(lane.position()))
    }
}

impl Tails {
    pub(crate) fn next(
        &self,
        NextCarried { feed, group, after, records_max }: &NextCarried,
    ) -> Option<Piece> {
        let Piece { records, end } = &self.of_lane(feed, *group).find(|tail| tail.continues(*after))?.piece;
        let rest =
            &records[records.partition_point(|record| record.index <= after.map_or(0, Position::index))..];
        let mut bytes = 0;
        let fits = |record: &&Carried| {
            bytes += record.bytes();
            bytes - record.bytes() < PIECE_BYTES
        };
        let records: Vec<Carried> =
            rest.iter().take(*records_max.max(&1)).take_while(fits).cloned().collect();
        let cut = records.last().filter(|_| records.len() < rest.len());
        Some(Piece {
            end: cut.map_or(*end, |last| Position::new(end.log(), last.index, last.time_ns)),
            records,
        })
    }

    fn of_lane(&self, feed: &str, group: u32) -> impl Iterator<Item = &Arc<Tail>> {
        self.0.iter().filter(move |tail| tail.group == group && tail.feed == feed)
    }
}
