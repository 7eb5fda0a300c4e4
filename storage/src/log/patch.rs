//! Restores a damaged frame of a log that does not open.
//!
//! A frame may hold votes, which no other node has. So the log may open again only if the frame gets exactly its old bytes back. Entries
//! have the same bytes on all nodes. If only entries are damaged, copies from other nodes restore the frame, and its checksum proves that.

use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use lovebird_core::format::entry::{Entry, HEADER_BYTES};
use lovebird_core::format::identity::GroupId;

use super::format::frame::{FRAME_HEADER_BYTES, Frame};
use super::format::operation::OPERATION_HEADER_BYTES;
use super::format::segment;
use super::recovery::open::find;
use super::recovery::replay::replay;
use super::{Check, OpenError};
use crate::disk::{Disk, DiskFile, read_exact_at};

/// The kind of an append in the [format](super::format::operation).
const APPEND: u8 = 1;

/// Says what opening a log would do.
pub(crate) enum Condition {
    /// The log opens, and this is its highest group.
    Opens(GroupId),
    Damaged(String, Option<DamagedFrame>),
}

/// Reads a log as a starting node does. Changes nothing. A newer format is an error, unless `distrusts_formats`: the version in a
/// segment's header has no checksum.
pub(crate) fn examine(disk: &dyn Disk, dir: &Path, distrusts_formats: bool) -> io::Result<Condition> {
    let segments = if disk.exists(dir)? { find(disk, dir)?.segments } else { Default::default() };
    if segments.is_empty() {
        return Ok(Condition::Damaged(OpenError::NoLog { dir: dir.into() }.to_string(), None));
    }
    let error = match replay(dir, segments, Check::LastSegment, &mut |_, _, _| Ok(())) {
        Ok((replay, _)) => return Ok(Condition::Opens(replay.disk_states.into_keys().max().unwrap_or(0))),
        Err(error) => error,
    };
    Ok(match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(OpenError::Version { offset, .. }) if *offset > 0 || !distrusts_formats => return Err(error),
        Some(OpenError::Damaged { path, offset, .. }) => {
            let text = format!("{} is damaged at byte {offset}", path.display());
            Condition::Damaged(text, DamagedFrame::read(disk.open(path)?, *offset))
        }
        _ => Condition::Damaged(error.to_string(), None),
    })
}

/// A frame that does not match its checksum. Any of its bytes may be wrong, so all that is read from it is only a guess.
pub(crate) struct DamagedFrame {
    file: Arc<dyn DiskFile>,
    offset: u64,
    bytes: Bytes,
    /// The offset in the frame, the group and the raft index of each damaged entry.
    holes: Vec<(usize, GroupId, u64)>,
}

impl DamagedFrame {
    fn read(file: Arc<dyn DiskFile>, offset: u64) -> Option<DamagedFrame> {
        let mut start = [0; FRAME_HEADER_BYTES];
        read_exact_at(&*file, offset, &mut start).ok()?;
        let length = FRAME_HEADER_BYTES + Frame::payload_bytes(&start);
        (offset >= segment::SEGMENT_HEADER_BYTES as u64 && offset + length as u64 <= file.len().ok()?)
            .then_some(())?;
        let mut bytes = vec![0; length];
        read_exact_at(&*file, offset, &mut bytes).ok()?;
        let (bytes, mut holes, mut at) = (Bytes::from(bytes), Vec::new(), FRAME_HEADER_BYTES);
        let u32_at = |at: usize| (&bytes[at..]).get_u32_le();
        while at + OPERATION_HEADER_BYTES <= length {
            let (group, mut entry_at) = (u32_at(at + 4), at + OPERATION_HEADER_BYTES);
            let end = length.min(entry_at + u32_at(at + 8) as usize);
            while bytes[at] == APPEND && entry_at + HEADER_BYTES <= end {
                if Entry::decode(&mut bytes.slice(entry_at..end)).is_err() {
                    holes.push((entry_at, group, (&bytes[entry_at + 16..]).get_u64_le()));
                }
                entry_at += HEADER_BYTES + u32_at(entry_at + 36) as usize;
            }
            at = end;
        }
        Some(DamagedFrame { file, offset, bytes, holes })
    }

    pub(crate) fn wanted(&self) -> Vec<(GroupId, u64)> {
        self.holes.iter().map(|(_, group, raft_index)| (*group, *raft_index)).collect()
    }

    /// Writes the frame with these entries, if it then matches its checksum.
    pub(crate) fn patch(&self, entries: &[Entry]) -> io::Result<bool> {
        let mut bytes = BytesMut::from(&self.bytes[..]);
        for (at, group, raft_index) in &self.holes {
            let mut encoded = BytesMut::new();
            let copy = entries
                .iter()
                .find(|entry| (entry.header.group, entry.header.raft_index) == (*group, *raft_index));
            copy.inspect(|entry| entry.encode(&mut encoded));
            if let Some(hole) = bytes.get_mut(*at..at + encoded.len()) {
                hole.copy_from_slice(&encoded);
            }
        }
        let bytes = bytes.freeze();
        if bytes == self.bytes || Frame::decode(&bytes).frame().is_none() {
            return Ok(false);
        }
        self.file.write_at(self.offset, &bytes)?;
        self.file.sync_data().map(|()| true)
    }
}
