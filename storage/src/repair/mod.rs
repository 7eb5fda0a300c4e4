//! Gives a node's repairs access to its files. `lovebird_core::repair` decides what to do.

mod findings;
mod open;
mod refused;

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use lovebird_core::error::StartError;
use lovebird_core::format::identity::NodeId;
use lovebird_core::ports::store_folders::Doubt;

use crate::directory::identity::{IDENTITY, foreign};
use crate::directory::{self, IDENTITY_REMOVED, LOCK, LOG, SNAPSHOTS, aside};
use crate::disk::Disk;
use crate::log::salvage::salvage;
use crate::snapshot::damage::verify_all;
pub use findings::further_damage;
pub use open::OpenFiles;
pub use refused::RefusedFiles;

/// Whether `path` holds the data of a node, however damaged.
pub(crate) fn has_data(disk: &dyn Disk, path: &Path) -> io::Result<bool> {
    let has = |name| disk.exists(&path.join(name));
    Ok(has(IDENTITY)? || (has(LOG)? && has(LOCK)? && !has(IDENTITY_REMOVED)?))
}

/// Allows the next run of the node at `path` to repair itself. Fails while the node runs.
pub fn request(disk: &dyn Disk, path: &Path) -> Result<(), StartError> {
    if !has_data(disk, path).map_err(StartError::Storage)? {
        return Err(foreign(path, "does not exist or is not the data directory of a node"));
    }
    let _lock = directory::lock(disk, path)?;
    crate::stores::doubt_all(disk, path, Doubt::Unchecked).map_err(StartError::Storage)?;
    if is_requested(disk, path) {
        return Ok(());
    }
    disk.create(&path.join(aside::REQUESTED)).and_then(|_| disk.sync_dir(path)).map_err(StartError::Storage)
}

/// Whether an operator has [asked](request) for a repair.
pub fn is_requested(disk: &dyn Disk, path: &Path) -> bool {
    disk.exists(&path.join(aside::REQUESTED)).unwrap_or(false)
}

/// Withdraws the [`request`], because the node runs.
pub fn end_request(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    disk.remove(&path.join(aside::REQUESTED))
}

/// Whether a repair has ever moved all data of this directory aside. With an empty log, its node must then replace its former disk. Call
/// this first at each start, because it also finishes interrupted moves.
pub fn was_emptied(disk: &dyn Disk, path: &Path) -> Result<bool, StartError> {
    aside::resume(disk, path)?;
    Ok(aside::directories(disk, path).is_ok_and(|found| !found.is_empty()))
}

/// The addresses of the other members, as far as the directory, or what was set aside in it, still shows them. A node that began alone has
/// none in its settings.
pub fn known_addresses(disk: &dyn Disk, path: &Path, own: NodeId) -> BTreeSet<String> {
    let memberships = |path: std::path::PathBuf| {
        let log =
            salvage(disk, &path.join(LOG)).ok().and_then(|mut groups| groups.remove(&0)).unwrap_or_default();
        let snapshots = verify_all(disk, &path.join(SNAPSHOTS), 0)
            .unwrap_or_default()
            .into_iter()
            .filter_map(|(_, meta)| meta.ok());
        snapshots.map(|meta| (meta.last_entry(), meta.membership)).chain(log.memberships)
    };
    let paths = aside::directories(disk, path).unwrap_or_default().into_iter().chain([path.into()]);
    let members = paths
        .flat_map(memberships)
        .max_by_key(|(at, _)| *at)
        .map(|(_, latest)| latest.members)
        .unwrap_or_default();
    members.into_iter().filter(|(id, _)| id.node != own).map(|(_, address)| address).collect()
}
