//! A log with damage before its last sync either refuses to open, or has all its entries. It never looks like a torn write.

use std::path::Path;
use std::sync::Arc;

use lovebird_core::format::identity::GroupId;
use lovebird_core::sometimes::unobserved;
use lovebird_storage::{Log, LogOptions, MemoryDisk};

use crate::check::Broken;

/// Compares the logs in one data directory, before and after the damage.
pub(crate) fn check(
    before: &MemoryDisk,
    after: &MemoryDisk,
    directory: &Path,
    groups: &[GroupId],
) -> Result<(), Broken> {
    let ends = |disk: &MemoryDisk| {
        let (log, _writer) = Log::open_manual(
            Arc::new(disk.copy()),
            &directory.join("log"),
            &LogOptions { segment_bytes: 64 << 10, ..LogOptions::default() },
            || (),
        )
        .ok()?;
        Some(groups.iter().map(|group| log.group(*group).state().last).collect::<Vec<_>>())
    };
    match unobserved(|| Some((ends(after)?, ends(before)?))) {
        Some((after, before)) if after != before => Err(format!(
            "the damaged log in {} opens, and ends with {after:?} instead of {before:?}",
            directory.display()
        )
        .into()),
        _ => Ok(()),
    }
}
