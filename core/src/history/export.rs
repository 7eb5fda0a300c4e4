//! Reads entries and snapshots for a backup. All methods wait for the disk.

use std::io;

use bytes::Bytes;

use super::History;
use crate::format::entry::{EntryId, encode_entries};
use crate::format::skip::Verdicts;
use crate::ports::past::Past;
use crate::ports::transport::backups::Entries;
use crate::ports::transport::calls::Retained;

/// A piece ends with the entry that reaches this size.
const PIECE_BYTES: usize = 1 << 20;

impl History {
    /// Answers [`export_entries`](crate::ports::transport::calls::export_entries).
    pub(crate) fn export_entries(&self, from: u64, last: u64) -> io::Result<Option<Entries>> {
        let mut entries = self.past.entries(from, PIECE_BYTES)?;
        if self.past.log.state().purged.is_some_and(|purged| purged.raft_index >= from) {
            return Ok(None);
        }
        entries.retain(|entry| entry.header.raft_index <= last);
        let gate = self.past.replica.gate();
        let skipped: Vec<u64> = entries.iter().flat_map(|entry| gate.skipped_in(&entry.header)).collect();
        let mut verdicts = if skipped.is_empty() { Verdicts::new() } else { gate.verdicts() };
        if entries.iter().any(|entry| gate.has_forgotten(entry.header.first_index)) {
            return Ok(None);
        }
        verdicts.retain(|record, _| skipped.contains(&record.index));
        Ok(Some(Entries { bytes: encode_entries(&entries), verdicts }))
    }

    /// Answers [`export_base`](crate::ports::transport::calls::export_base).
    pub(crate) fn export_base(&self, last: EntryId, offset: u64) -> io::Result<Bytes> {
        let file = self.past.snapshot(last)?;
        file.read_raw(offset.min(file.id().length), PIECE_BYTES)
    }

    /// Answers [`export_records`](crate::ports::transport::calls::export_records).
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
