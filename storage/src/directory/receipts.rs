//! The file with the [receipts](Receipt) of a node's replicas. It is text. The line `synced` says how many bytes the log had synced since
//! its beginning. Each group then has two lines. The second one has the group, the replica's incarnation, two log indexes and the digest.
//! The first one has the [`Origin`] instead: the build in place of the incarnation, and the digest that ignores order.
//!
//! ```text
//! lovebird receipts 1
//! synced 81920
//! 0 51d3a07be2c4f968 5000 5312 2c26b46b68ffc68f
//! 0 00c7d659f86d0818 5000 5312 9f86d081884c7d65
//! checksum 5a1b0c2d
//! ```
//!
//! Release 0.2.4 writes only the second line. It reads both, and keeps the later one. So it still finds a lost end after a rollback.
//!
//! The node overwrites and syncs the file about once a second, and ignores a file that it cannot read. Older builds ignore it, too.

use std::io;
use std::path::Path;

use lovebird_core::ports::medium::{Origin, Receipt, Receipts};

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
            Receipt { incarnation, after: decimal(after)?, last: decimal(last)?, digest, origin: None },
        ))
    };
    let text = text_file::read(disk, &dir.join(RECEIPTS)).ok()?;
    let mut lines = text_file::unseal(&text)?.strip_prefix(TITLE)?.lines();
    let synced = decimal(lines.next()?)?;
    let mut receipts = Receipts::new();
    for line in lines {
        let (group, receipt) = read_line(line)?;
        let first_line = receipts.get(&group);
        let origin = first_line.map(|line| Origin { build: line.incarnation, unordered_digest: line.digest });
        receipts.insert(group, Receipt { origin, ..receipt });
    }
    Some((synced, receipts))
}

pub(crate) fn write(disk: &dyn Disk, dir: &Path, synced: u64, receipts: &Receipts) -> io::Result<()> {
    let lines = receipts.iter().map(|(group, Receipt { incarnation, after, last, digest, origin })| {
        let line = |owner: u64, digest: u64| format!("{group} {owner:016x} {after} {last} {digest:016x}\n");
        let first_line = origin.map(|origin| line(origin.build, origin.unordered_digest));
        first_line.unwrap_or_default() + &line(*incarnation, *digest)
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
