//! The damage that `lovebird-log verify` finds beside that in the log and in the snapshots.

use std::io;
use std::path::Path;

use lovebird_core::ports::medium::ADVICE;
use lovebird_core::ports::metadata_store::Metadata;

use crate::directory::{SNAPSHOTS, audit, metadata, receipts, skips};
use crate::disk::Disk;
use crate::log::inspect::{GroupReport, Report};
use crate::snapshot::inspect::{SnapshotView, State, directory_of, verify_stores_without_snapshot};

/// Makes the checks of a start on the further files of a data directory, and returns a sentence for each failure. The
/// log must have been read before the snapshots.
pub fn further_damage(
    disk: &dyn Disk,
    data: &Path,
    log: Option<&Report>,
    snapshots: &[SnapshotView],
) -> io::Result<Vec<String>> {
    let mut found = Vec::from_iter(receipts::shortened_log(disk, data));
    for read in [metadata::read(disk, data).map(drop), skips::read(disk, data).map(drop)] {
        found.extend(damage_in(read)?);
    }
    // Each release that writes receipts has recorded its start in the metadata before. So receipts prove that this file has existed.
    if disk.exists(&data.join(receipts::RECEIPTS))? && !disk.exists(&data.join(metadata::METADATA))? {
        found.push(format!("{} is lost", data.join(metadata::METADATA).display()));
    }
    for group in log.iter().flat_map(|log| &log.groups).filter(|group| lacks_snapshot(group, snapshots)) {
        let folder = data.join(SNAPSHOTS).join(directory_of(group.group));
        found.push(format!("{} lacks the snapshot that the log continues", folder.display()));
    }
    found.iter_mut().for_each(|text| *text = format!("{text}. {ADVICE}"));

    // These sentences have advice of their own.
    found.extend(damage_in(audit::read(disk, data, &mut Metadata::default()))?);
    found.extend(verify_stores_without_snapshot(disk, data, snapshots)?);
    Ok(found)
}

fn damage_in(read: io::Result<()>) -> io::Result<Option<String>> {
    match read {
        Err(error) if error.kind() == io::ErrorKind::InvalidData => Ok(Some(error.to_string())),
        read => read.map(|()| None),
    }
}

/// Whether a group's log is purged further than any snapshot reaches. A snapshot that is refused is reported elsewhere. A group without a
/// vote is being erased, and does not count.
fn lacks_snapshot(group: &GroupReport, snapshots: &[SnapshotView]) -> bool {
    let Some(purged) = group.state.purged.filter(|_| group.state.vote.is_some()) else { return false };
    !snapshots.iter().filter(|view| view.group == group.group).any(|view| match &view.state {
        State::Finished { meta, .. } => meta.last_entry().raft_index >= purged.raft_index,
        State::Refused(_) | State::Newer(_) => true,
        State::Unfinished => false,
    })
}
