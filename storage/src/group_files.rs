//! The logs and snapshots of a node's further groups.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use lovebird_core::format::identity::GroupId;
use lovebird_core::ports::group_stores::GroupStores;
use lovebird_core::ports::log_store::{Completion, LogStore};
use lovebird_core::ports::snapshot_store::SnapshotStore;

use crate::directory::aside;
use crate::disk::Disk;
use crate::log::Log;
use crate::snapshot::{self, SnapshotDirectory, SnapshotOptions};

/// The stores of all groups except group 0. They share the [`Log`] and the directory for snapshots with group 0.
///
/// Closing the log of group 0 closes the logs of these groups, too. The snapshots of each group must be closed separately.
pub struct GroupFiles {
    log: Log,
    disk: Arc<dyn Disk>,
    snapshots_dir: PathBuf,
    options: SnapshotOptions,
}

impl GroupFiles {
    /// `snapshots_dir` is the directory that [`SnapshotDirectory::open`] gets for group 0. Does not use the disk.
    pub fn new(log: Log, disk: Arc<dyn Disk>, snapshots_dir: &Path, options: SnapshotOptions) -> GroupFiles {
        GroupFiles { log, disk, snapshots_dir: snapshots_dir.into(), options }
    }
}

impl GroupStores for GroupFiles {
    fn open(&self, group: GroupId) -> io::Result<(Arc<dyn LogStore>, Arc<dyn SnapshotStore>)> {
        check_group(group)?;
        let snapshots =
            SnapshotDirectory::open_lazily(self.disk.clone(), &self.snapshots_dir, group, self.options)?;
        Ok((self.log.further_group(group), snapshots))
    }

    fn stored(&self) -> io::Result<Vec<GroupId>> {
        let mut groups = BTreeSet::from_iter(self.log.stored_groups());
        groups.extend(snapshot::stored_groups(&*self.disk, &self.snapshots_dir)?);
        groups.remove(&0);
        Ok(groups.into_iter().collect())
    }

    fn erase_log(&self, group: GroupId, done: Completion) {
        match check_group(group) {
            Ok(()) => self.log.erase(group, done),
            Err(error) => done(Err(error)),
        }
    }

    fn erase_snapshots(&self, group: GroupId) -> io::Result<()> {
        check_group(group)?;
        snapshot::erase(&*self.disk, &self.snapshots_dir, group)
    }

    fn compact(&self) {
        self.log.compact();
    }

    fn open_files(&self) -> u64 {
        crate::disk::descriptors::count_open()
    }

    fn release(&self, is_deleted: &dyn Fn(GroupId) -> bool) -> io::Result<()> {
        self.log.compact();
        aside::erase_groups(&*self.disk, self.snapshots_dir.parent().unwrap_or(Path::new("")), is_deleted)
    }
}

impl std::fmt::Debug for GroupFiles {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("GroupFiles").field("snapshots_dir", &self.snapshots_dir).finish_non_exhaustive()
    }
}

fn check_group(group: GroupId) -> io::Result<()> {
    if group == 0 {
        let text = "group 0 is not a further group: open it with `Log::group` and `SnapshotDirectory::open`";
        return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
    }
    Ok(())
}
