//! The file with the registered subscribers. It is text, with one line for each subscriber: its group, its name, its next record, and
//! what it follows.
//!
//! ```text
//! lovebird subscribers 1
//! 0 billing 5210 records
//! 0 shipping 5188 outputs
//! checksum 5a1b0c2d
//! ```
//!
//! The file exists only after a subscriber has registered. Older builds ignore it.

use std::io;
use std::path::Path;

use lovebird_core::ports::metadata_store::{Need, Registrations};

use super::text_file;
use crate::disk::Disk;

/// Name of the file, and its name while it is written.
pub(crate) const SUBSCRIBERS: &str = "subscribers";
pub(super) const SUBSCRIBERS_NEW: &str = "subscribers.new";

const TITLE: &str = "lovebird subscribers 1\n";

pub(super) fn read(disk: &dyn Disk, dir: &Path) -> io::Result<Registrations> {
    let path = dir.join(SUBSCRIBERS);
    if !disk.exists(&path)? {
        return Ok(Registrations::new());
    }
    let line = |line: &str| match line.split(' ').collect::<Vec<_>>()[..] {
        [group, name, next, kind @ ("records" | "outputs")] => {
            let need = Need { next: next.parse().ok()?, with_outputs: kind == "outputs" };
            Some(((group.parse().ok()?, name.to_owned()), need))
        }
        _ => None,
    };
    let sealed = text_file::read(disk, &path)?;
    let lines = text_file::unseal(&sealed).and_then(|text| text.strip_prefix(TITLE));
    let damaged = || {
        io::Error::new(
            io::ErrorKind::InvalidData,
            format!("{} is damaged, or a newer build has written it", path.display()),
        )
    };
    lines.and_then(|lines| lines.lines().map(line).collect()).ok_or_else(damaged)
}

pub(super) fn write(disk: &dyn Disk, dir: &Path, registrations: &Registrations) -> io::Result<()> {
    let line = |((group, name), Need { next, with_outputs }): (&(_, _), &Need)| {
        format!("{group} {name} {next} {}\n", if *with_outputs { "outputs" } else { "records" })
    };
    let lines: String = registrations.iter().map(line).collect();
    text_file::replace(disk, dir, SUBSCRIBERS, &text_file::seal(format!("{TITLE}{lines}")))
}
