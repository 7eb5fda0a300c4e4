//! A pump's [scan](crate::delivery::scan) of a table's live rows.

use lovebird_core::format::position::Position;

use super::Pump;
use crate::delivery::outlets::{Failure, Input};
use crate::delivery::place::AnyClient;
use crate::delivery::scan::{ReadRows, Scan};

impl Pump {
    /// Finds the record at which a view has all rows.
    pub(super) async fn note_end_of_scan(&mut self) -> Result<(), Failure> {
        if self.lane.whole_at == u64::MAX {
            self.lane.whole_at =
                self.source().await?.backlog(u64::MAX, true).await.map_err(Failure::Unreadable)?.end.index();
            self.report();
        }
        Ok(())
    }

    /// Delivers the rows after `resumed`, or all. Returns the place in the log that follows them, or `None` if the pump is stopped.
    pub(super) async fn scan(
        &mut self,
        read: ReadRows,
        resumed: Option<Position>,
        is_new: bool,
    ) -> Result<Option<Position>, Failure> {
        let table = self.source().await?;
        let log =
            table.backlog(resumed.map_or(0, Position::index), true).await.map_err(Failure::Unreadable)?;
        let (first, end) = match resumed {
            Some(at) if at.index() > 0 && !is_in_log(&table, at, log.end).await? => {
                return Err(Failure::Lost(
                    "its table was restored or created anew before it had read all rows".to_owned(),
                ));
            }
            Some(at) => (at, Position::new(log.end.log(), at.index(), log.time_ns.unwrap_or(0))),
            None => (Scan::begin(log.end), log.end),
        };
        let first = if end.index() == 0 { end } else { first };
        if is_new {
            // This batch lets the sink delete what it has.
            self.pipe.deliver(Input::Beginning, first).await?;
        }
        self.starts_again = false;
        self.advance(first);
        let Some(mut scan) = Scan::of(first) else { return Ok(Some(end)) };
        let mut rows = Vec::new();
        while scan.after < scan.base {
            if rows.is_empty() {
                let Some(piece) = self.task.unless_stopped(read(table.clone(), scan.after, scan.base)).await
                else {
                    return Ok(None);
                };
                rows = piece.map_err(Failure::Unreadable)?;
            }
            let mut batch: Vec<_> = rows.drain(..rows.len().min(self.retries.limit())).collect();
            scan.after = batch.last().map_or(scan.base, |record| record.index);
            batch.retain(|record| !self.leaves_out(record));
            self.deliver(batch, if scan.after < scan.base { scan.position() } else { end }).await?;
            if *self.task.stop.borrow() {
                return Ok(None);
            }
        }
        Ok(Some(end))
    }
}

/// Whether a position is from the log that ends at `end`. A new log changes its identity once, around its first records.
async fn is_in_log(table: &AnyClient, position: Position, end: Position) -> Result<bool, Failure> {
    if position.log() == end.log() {
        return Ok(true);
    }
    let mut reader = table.reader_from(end.index() + 1);
    reader.connect().await?;
    Ok(!reader.is_from_before_restore(position))
}
