//! The records of a topic in a backup without a [cut](super::tail), and their way back into a log.
//!
//! **This is a data format.** `group-7.records` lies beside `group-7.snapshot`. It holds encoded entries, one after the other, each with its
//! own checksums. Their records have no gap, and end with the snapshot's last record. The file is empty if the topic keeps no record.
//!
//! A topic has no state, so the import can put the snapshot *before* the records. With the records 101 to 150, the new snapshot says that it
//! ends with 100, and the log has the rest. The snapshot's sessions and link cursors already include these records, so the records lose their
//! session numbers. They keep their log indexes and their times.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use lovebird_core::format::entry::{Entry, HEADER_BYTES, Header};
use lovebird_core::format::fence::{Fence, FenceState};
use lovebird_core::format::identity::GroupId;
use lovebird_core::format::record::{Number, PAYLOAD_BYTES_MAX, push_record, records};
use lovebird_core::ports::snapshot_store::SnapshotMeta;

use super::log_batch::{unchecked, write_much};
use crate::disk::{Disk, DiskFile, read_exact_at};
use crate::log::Log;

/// The import syncs the log after this many bytes.
pub(super) const BATCH_BYTES: usize = 4 << 20;

/// The file with the records that belong to a snapshot file.
pub fn beside(snapshot: &Path) -> PathBuf {
    snapshot.with_extension("records")
}

/// Reads a whole file, which must end with the record `last` of `group`. Returns the headers of its first and its last entry.
pub fn verify(
    disk: &dyn Disk,
    path: &Path,
    group: GroupId,
    last: u64,
) -> io::Result<Option<(Header, Header)>> {
    read(disk, path, group, last, |_| Ok(()))
}

/// The numbering of a snapshot that stands before the entry `first`.
pub(super) fn numbering_before(first: &Header, meta: &SnapshotMeta) -> FenceState {
    let last_index = first.first_index - 1;
    let time = if last_index == 0 { 0 } else { first.time };
    FenceState { last_index, time, term: meta.last.0, ..meta.numbering }
}

/// The records of one group, for [`append`].
pub(super) struct Restored {
    pub(super) path: PathBuf,
    /// The snapshot that stands before the records.
    pub(super) base: SnapshotMeta,
    pub(super) last_index: u64,
}

/// Appends the records to the empty logs in the data directory at `path`, durably, and marks them as committed.
pub(super) fn append(from: &dyn Disk, all: &[Restored], disk: &Arc<dyn Disk>, path: &Path) -> io::Result<()> {
    if all.is_empty() { Ok(()) } else { write_much(disk, path, |log| append_to(log, from, all)) }
}

fn append_to(shared: &Log, from: &dyn Disk, all: &[Restored]) -> io::Result<()> {
    for Restored { path, base, last_index } in all {
        let (log, mut batch, mut bytes, mut count) = (shared.group(base.group), Vec::new(), 0, 0);
        read(from, path, base.group, *last_index, |entry| {
            (count, bytes) = (count + 1, bytes + entry.encoded_bytes());
            batch.push(renumber(entry, base, count)?);
            if bytes >= BATCH_BYTES {
                bytes = 0;
                log.append(std::mem::take(&mut batch), unchecked())?;
            }
            Ok(())
        })?;
        log.append(batch, unchecked())?;
        log.save_committed(log.state().last)?;
    }
    Ok(())
}

/// Makes an entry the `nth` after a snapshot, without sessions.
fn renumber(old: Entry, base: &SnapshotMeta, nth: u64) -> io::Result<Entry> {
    let mut body = BytesMut::with_capacity(old.body.len());
    for record in records(old.body) {
        push_record(&mut body, Number::NONE, &record.map_err(invalid)?.payload);
    }
    let new = Entry::new(old.header.kind, body.freeze());
    let header = Header {
        term: base.last.0,
        raft_index: base.last.1 + nth,
        fence: Fence { token: base.numbering.token, position: base.numbering.position + nth },
        body_bytes: new.header.body_bytes,
        body_crc: new.header.body_crc,
        ..old.header
    };
    Ok(Entry { header, ..new })
}

/// Like [`verify`], and passes each entry to `take`.
fn read(
    disk: &dyn Disk,
    path: &Path,
    group: GroupId,
    last: u64,
    mut take: impl FnMut(Entry) -> io::Result<()>,
) -> io::Result<Option<(Header, Header)>> {
    let file = disk.open(path)?;
    let (length, mut offset, mut ends) = (file.len()?, 0, None::<(Header, Header)>);
    let damaged =
        |offset, what: String| invalid(format!("{} is damaged at byte {offset}: {what}", path.display()));
    let next = |header: Header| header.first_index.saturating_add(header.record_count.into());
    while offset < length {
        let entry = entry_at(&*file, offset)
            .map_err(|error| unreadable_or(path, error, |what| damaged(offset, what)))?;
        let header = entry.header;
        let follows = ends.map_or(header.first_index > 0, |(_, before)| header.first_index == next(before));
        if !follows || header.group != group || !has_its_records(&entry) {
            return Err(damaged(offset, format!("these are not the next records of group {group}")));
        }
        offset += entry.encoded_bytes() as u64;
        ends = Some((ends.map_or(header, |(first, _)| first), header));
        take(entry)?;
    }
    if ends.is_some_and(|(_, header)| next(header) - 1 != last) {
        return Err(damaged(offset, format!("it does not end with record {last}, as its snapshot does")));
    }
    Ok(ends)
}

pub(super) fn entry_at(file: &dyn DiskFile, offset: u64) -> io::Result<Entry> {
    let mut bytes = vec![0; HEADER_BYTES];
    read_exact_at(file, offset, &mut bytes)?;
    bytes.resize(HEADER_BYTES + Header::decode(&bytes).map_err(invalid)?.body_bytes as usize, 0);
    read_exact_at(file, offset + HEADER_BYTES as u64, &mut bytes[HEADER_BYTES..])?;
    Entry::decode(&mut Bytes::from(bytes)).map_err(invalid)
}

fn has_its_records(entry: &Entry) -> bool {
    let count = records(entry.body.clone())
        .try_fold(0, |count, record| (record.ok()?.payload.len() <= PAYLOAD_BYTES_MAX).then_some(count + 1));
    entry.header.kind.holds_records() && count == Some(entry.header.record_count)
}

/// Describes wrong or missing bytes with `damaged`. A failure of the disk keeps its kind, because it says nothing about the file.
pub(super) fn unreadable_or(
    path: &Path,
    error: io::Error,
    damaged: impl FnOnce(String) -> io::Error,
) -> io::Error {
    match error.kind() {
        io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => damaged(error.to_string()),
        kind => io::Error::new(kind, format!("cannot read {}: {error}", path.display())),
    }
}

pub(super) fn invalid(reason: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason.to_string())
}
