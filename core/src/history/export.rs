//! Reads the records of a topic for a backup.
//!
//! Only a topic's log can be restored. Any other service would have to apply the records again, with other random numbers.

use std::io;

use super::History;
use crate::format::entry::encode_entries;
use crate::ports::past::Past;
use crate::ports::transport::calls::Retained;

/// A piece ends with the entry that reaches this size.
const PIECE_BYTES: usize = 1 << 20;

impl History {
    /// Answers [`export_records`](crate::ports::transport::calls::export_records). Waits for the disk.
    pub(crate) fn export_records(&self, from: u64, last: u64) -> io::Result<Retained> {
        if !self.past.replica.is_topic {
            return Ok(if self.keeper.retains() { Retained::BesideState } else { Retained::Nothing });
        }
        let (first, mut entries) = (self.past.log.state().first_index, Vec::new());
        if let Some(start) = self.past.log.find(from.max(first)).filter(|_| from.max(first) <= last) {
            entries = self.past.entries(start, PIECE_BYTES)?;
            entries.retain(|entry| {
                entry.header.kind.holds_records() && (1..=last).contains(&entry.header.first_index)
            });
        }
        Ok(Retained::Topic { first, entries: encode_entries(&entries) })
    }
}
