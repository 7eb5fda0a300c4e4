//! Reads the live rows of a table in place of records that the log no longer has.
//!
//! Each row knows the record and the event that have written it, so it comes with the offset that it had in the log.
//! A row that is written again meanwhile leaves the scan, and comes with its new offset.

use std::collections::VecDeque;

use bytes::Buf;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use lovebird_core::format::reply::{Reply, replies};
use lovebird_feeds::table::live_rows;

use crate::broker::{Partition, unavailable};
use crate::cursor::millis;
use crate::wire::Code;

/// About 1 MiB of rows.
pub(crate) struct Rows {
    /// The log index, the number of the event within its record, and the event.
    pub(crate) events: VecDeque<(u64, u16, Reply)>,
    /// No other row was last written by a record up to this one.
    pub(crate) through: u64,
    /// Rows do not store a time. This is the time at which the log begins.
    pub(crate) time_ms: i64,
}

/// The future outlasts a fetch that ends early, so that its work is not lost.
pub(crate) enum Scan {
    Reading(BoxFuture<'static, Result<Rows, Code>>),
    Read(Rows),
}

impl Scan {
    /// Begins to read the rows that the records `first` to `last` have written.
    pub(crate) fn of(partition: Partition, first: u64, last: u64) -> Scan {
        Scan::Reading(read(partition, first, last).boxed())
    }
}

async fn read(partition: Partition, first: u64, last: u64) -> Result<Rows, Code> {
    let records = live_rows(partition.client.clone(), first - 1, last).await.map_err(unavailable)?;
    let log = partition.backlog(last, false).await?;
    let through = records.last().map_or(last, |record| record.index);
    let mut events = VecDeque::new();
    for mut record in records {
        events.extend(replies(record.events).map(|event| (record.index, record.payload.get_u16(), event)));
    }
    Ok(Rows { events, through, time_ms: millis(log.time_ns.unwrap_or(log.end.time_ns())) })
}
