//! The file with the [receipts](Receipt) of a node's replicas. It is text. The line `synced` says how many bytes the log had synced since
//! its beginning. Each later line has the group, the replica's incarnation, two log indexes and the digest:
//!
//! ```text
//! lovebird receipts 1
//! synced 81920
//! 0 00c7d659f86d0818 5000 5312 9f86d081884c7d65
//! checksum 5a1b0c2d
//! ```
//!
//! The node overwrites and syncs the file about once a second, and ignores a file that it cannot read. Older builds ignore it, too.

use std::io;
use std::path::Path;

use lovebird_core::ports::medium::{Receipt, Receipts};

use super::text_file::{self, decimal, hexadecimal};
use crate::disk::Disk;

pub(crate) const RECEIPTS: &str = "receipts";
const TITLE: &str = "lovebird receipts 1\nsynced ";

/// Describes the damage if the log has lost its end. The log itself would take that for an unfinished write.
pub(crate) fn shortened_log(disk: &dyn Disk, dir: &Path) -> Option<String> {
    let (synced, _) = read(disk, dir)?;
    let (path, end) = crate::log::end::end_of_log(disk, &dir.join(super::LOG))?;
    (end < synced).then(|| {
        format!(
            "{} has lost its end: at least {} bytes that had been synced are missing",
            path.display(),
            synced - end
        )
    })
}

/// Returns the number of synced bytes, and the receipts.
pub(crate) fn read(disk: &dyn Disk, dir: &Path) -> Option<(u64, Receipts)> {
    let read_line = |line: &str| {
        let [group, incarnation, after, last, digest] = line.split(' ').collect::<Vec<_>>()[..] else {
            return None;
        };
        let (incarnation, digest) = (hexadecimal(incarnation)?, hexadecimal(digest)?);
        Some((
            group.parse().ok()?,
            Receipt { incarnation, after: decimal(after)?, last: decimal(last)?, digest },
        ))
    };
    let text = text_file::read(disk, &dir.join(RECEIPTS)).ok()?;
    let mut lines = text_file::unseal(&text)?.strip_prefix(TITLE)?.lines();
    Some((decimal(lines.next()?)?, lines.map(read_line).collect::<Option<_>>()?))
}

pub(crate) fn write(disk: &dyn Disk, dir: &Path, synced: u64, receipts: &Receipts) -> io::Result<()> {
    let lines = receipts.iter().map(|(group, Receipt { incarnation, after, last, digest })| {
        format!("{group} {incarnation:016x} {after} {last} {digest:016x}\n")
    });
    let (path, text) =
        (dir.join(RECEIPTS), text_file::seal(format!("{TITLE}{synced}\n") + &lines.collect::<String>()));
    let is_new = !disk.exists(&path)?;
    let file = if is_new { disk.create(&path)? } else { disk.open(&path)? };
    file.write_at(0, text.as_bytes())?;
    file.set_len(text.len() as u64)?;
    file.sync_data()?;
    if is_new { disk.sync_dir(dir) } else { Ok(()) }
}
