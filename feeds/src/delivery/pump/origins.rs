//! Finds out which records links have brought. Only the log's entries say that, and only its outputs have the
//! replies. So a feed of [`link_replies`](crate::link_replies) follows both.

use lovebird_core::client::subscription::reader::{Item, RawRecord, Reader};
use lovebird_core::format::position::Position;

use super::Pump;
use crate::delivery::outlets::Failure;

impl Pump {
    /// A reader of the entries after `after`, if the feed needs one.
    pub(super) async fn reader_of_origins(
        &mut self,
        after: Option<Position>,
    ) -> Result<Option<Reader>, Failure> {
        if !self.task.feed.reads_link_replies {
            return Ok(None);
        }
        let reader = self.task.reader().await?;
        Ok(Some(after.into_iter().filter(|position| position.index() > 0).fold(reader, Reader::after)))
    }

    /// Keeps the `records` that links have brought, and moves `origins` to the log index `end`. Returns `None` if the pump
    /// is stopped.
    pub(super) async fn only_from_links(
        &mut self,
        origins: &mut Reader,
        records: Vec<RawRecord>,
        end: u64,
    ) -> Result<Option<Vec<RawRecord>>, Failure> {
        let (mut records, mut kept) = (records.into_iter().peekable(), Vec::new());
        loop {
            let Some(Item::Record(entry)) = self.next(origins).await? else { return Ok(None) };
            let record = records.next_if(|record| record.index == entry.index).filter(|_| entry.is_from_link);
            kept.extend(record.map(|record| RawRecord { is_from_link: true, ..record }));
            if entry.index >= end {
                return Ok(Some(kept));
            }
        }
    }
}
