//! The files of the two sides of a fork: the record of the new cluster, and the mark of an old node that has retired.
//!
//! The record is `snapshots/fork`. Older builds ignore it there, and move or delete it with that folder. It is text:
//!
//! ```text
//! replaces 6d1a4e1c5b3f0a77
//! checksum 5a1b0c2d
//! ```
//!
//! The empty file `snapshots/real` says that an operator has ended the cluster's [trial](lovebird_core::format::fork).

use std::io;
use std::path::Path;

use lovebird_core::error::StartError;
use lovebird_core::format::fork::ForkRecord;
use lovebird_core::format::identity::ClusterId;

use super::{RETIRED, SNAPSHOTS, text_file};
use crate::disk::Disk;

const FORK: &str = "fork";
const REAL: &str = "real";

/// The old cluster whose nodes must retire when they meet the cluster that an import or a rescue makes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Retire {
    /// No node retires, as in a trial.
    Nobody,
    /// The cluster from which the data comes.
    Parent,
    /// The cluster with this id.
    Cluster(ClusterId),
}

impl Retire {
    /// The cluster that retires, if the data comes from `parent`.
    pub fn cluster(self, parent: ClusterId) -> Option<ClusterId> {
        match self {
            Retire::Nobody => None,
            Retire::Parent => Some(parent),
            Retire::Cluster(cluster) => Some(cluster),
        }
    }
}

/// Reads the fork record of the data directory `data`. A damaged record counts as one that replaces no cluster.
pub fn read(disk: &dyn Disk, data: &Path) -> Option<ForkRecord> {
    let path = data.join(SNAPSHOTS).join(FORK);
    if !disk.exists(&path).unwrap_or(false) {
        return None;
    }
    let record = text_file::read(disk, &path).ok().and_then(|text| decode(&text));
    if record.is_none() {
        tracing::warn!(
            "{} is damaged, so this node does not tell the nodes of an old cluster to retire",
            path.display()
        );
    }
    Some(record.unwrap_or_default())
}

fn decode(text: &str) -> Option<ForkRecord> {
    let id_in = |line: &str| text_file::hexadecimal(line.strip_prefix("replaces ")?).map(ClusterId);
    Some(ForkRecord { replaces: text_file::unseal(text)?.lines().map(id_in).collect::<Option<_>>()? })
}

/// Marks the cluster of `data` as forked, and adds to the clusters that it replaces.
///
/// # Errors
/// If the disk fails.
pub fn note(disk: &dyn Disk, data: &Path, replaces: &[ClusterId]) -> io::Result<()> {
    let mut all = read(disk, data).unwrap_or_default().replaces;
    all.extend(replaces);
    all.sort();
    all.dedup();
    let lines: String = all.iter().map(|cluster| format!("replaces {cluster}\n")).collect();
    let folder = data.join(SNAPSHOTS);
    disk.create_dir(&folder)?;
    text_file::replace(disk, &folder, FORK, &text_file::seal(lines))
}

/// Whether the node of `data` knows that its cluster is no trial any more. `false` if the disk cannot tell.
pub fn is_declared_real(disk: &dyn Disk, data: &Path) -> bool {
    disk.exists(&data.join(SNAPSHOTS).join(REAL)).unwrap_or(false)
}

pub(super) fn declare_real(disk: &dyn Disk, data: &Path) -> io::Result<()> {
    let folder = data.join(SNAPSHOTS);
    disk.create_dir(&folder)?;
    if !disk.exists(&folder.join(REAL))? {
        disk.create(&folder.join(REAL))?;
    }
    disk.sync_dir(&folder)
}

/// Keeps each node from starting on `data`, because another cluster has replaced this one. Deletes nothing.
///
/// # Errors
/// If the disk fails.
pub fn retire(disk: &dyn Disk, data: &Path) -> io::Result<()> {
    if !disk.exists(&data.join(RETIRED))? {
        disk.create(&data.join(RETIRED))?;
    }
    disk.sync_dir(data)
}

/// Undoes [`retire`]. Returns whether the directory was retired.
///
/// # Errors
/// If the disk fails.
pub fn end_retirement(disk: &dyn Disk, data: &Path) -> io::Result<bool> {
    let was_retired = disk.exists(&data.join(RETIRED))?;
    if was_retired {
        disk.remove(&data.join(RETIRED))?;
        disk.sync_dir(data)?;
    }
    Ok(was_retired)
}

/// # Errors
/// If the directory has retired. The error is `StartError::Config`, so it starts no repair.
pub fn check_not_retired(disk: &dyn Disk, data: &Path) -> Result<(), StartError> {
    match disk.exists(&data.join(RETIRED)) {
        Ok(true) => Err(StartError::Config(retirement(data))),
        _ => Ok(()),
    }
}

/// Tells an operator what a retired directory is, and what to do with it.
pub fn retirement(data: &Path) -> String {
    format!(
        "the data in {0} has retired, because a restored or rescued cluster replaces its own. To join that cluster, move the \
         directory aside, and start this node on an empty one. To go back instead, stop that cluster, and run \
         `lovebird unretire --data {0}`",
        data.display()
    )
}
