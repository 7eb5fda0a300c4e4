//! A reader's place among the live rows of a table, before it follows the table's log.
//!
//! Each row has the log index of its last write. A *scan* reads the rows up to its *base* in that order. A row that is written meanwhile
//! leaves the scan, and comes through the log after the base.

use futures_util::future::BoxFuture;
use lovebird_core::client::subscription::reader::RawRecord;
use lovebird_core::format::position::Position;

use crate::delivery::place::AnyClient;

/// Marks the time of a [`Position`] as the place in a scan. Log time reaches this bit in the year 2262. **This is a data format.**
const MARK: u64 = 1 << 63;

/// Returns the next rows after the first log index and up to the second, as the events of their records. None at the end.
pub(crate) type ReadRows = fn(AnyClient, u64, u64) -> BoxFuture<'static, Result<Vec<RawRecord>, String>>;

/// A scan that has passed the rows up to the log index `after`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Scan {
    pub(crate) log: u64,
    pub(crate) base: u64,
    pub(crate) after: u64,
}

impl Scan {
    /// The position of a new reader of a log that ends here.
    pub(crate) fn begin(end: Position) -> Position {
        if end.index() == 0 { end } else { Scan { log: end.log(), base: end.index(), after: 0 }.position() }
    }

    pub(crate) fn of(position: Position) -> Option<Scan> {
        let after = position.time_ns().checked_sub(MARK)?;
        Some(Scan { log: position.log(), base: position.index(), after })
    }

    /// Its index is the base, so the nodes hold the log from there.
    pub(crate) fn position(self) -> Position {
        Position::new(self.log, self.base, self.after | MARK)
    }
}

/// The log index up to which the reader at this position has everything that it will ever get.
pub(crate) fn passed(position: Position) -> u64 {
    Scan::of(position).map_or(position.index(), |scan| scan.after)
}
