//! The file with the [receipts](Receipt) of a node's replicas. It is text. Each line has the group, the replica's incarnation, two log
//! indexes and the digest:
//!
//! ```text
//! lovebird receipts 1
//! 0 00c7d659f86d0818 5000 5312 9f86d081884c7d65
//! checksum 5a1b0c2d
//! ```
//!
//! The node overwrites the file in place, and ignores a file that it cannot read. Older builds ignore it, too.

use std::io;
use std::path::Path;

use lovebird_core::ports::medium::{Receipt, Receipts};

use super::text_file::{self, decimal, hexadecimal};
use crate::disk::Disk;

pub(crate) const RECEIPTS: &str = "receipts";
const TITLE: &str = "lovebird receipts 1\n";

pub(crate) fn read(disk: &dyn Disk, dir: &Path) -> Option<Receipts> {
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
    text_file::unseal(&text)?.strip_prefix(TITLE)?.lines().map(read_line).collect()
}

pub(crate) fn write(disk: &dyn Disk, dir: &Path, receipts: &Receipts, syncs: bool) -> io::Result<()> {
    let lines = receipts.iter().map(|(group, Receipt { incarnation, after, last, digest })| {
        format!("{group} {incarnation:016x} {after} {last} {digest:016x}\n")
    });
    let (path, text) = (dir.join(RECEIPTS), text_file::seal(TITLE.to_owned() + &lines.collect::<String>()));
    let file = if disk.exists(&path)? { disk.open(&path)? } else { disk.create(&path)? };
    file.write_at(0, text.as_bytes())?;
    file.set_len(text.len() as u64)?;
    if syncs { file.sync_data().and_then(|()| disk.sync_dir(dir)) } else { Ok(()) }
}
