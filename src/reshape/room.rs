//! Checks that the volume of the new data directory has room for the new cluster's first node. The errors are sentences.
//!
//! Step 1 of a reshape knows only a sample of the data, so it refuses a volume that is clearly too small, before any command has to wait.
//! Step 3 writes the data itself, and then checks that the space that is left lets the node start.

use std::path::Path;

use lovebird_core::ports::room::Measurement;
use lovebird_core::ports::snapshot_store::SnapshotFile;
use lovebird_core::reshape::{StateKind, kind_of};
use lovebird_storage::Disk;

use super::files::{Snapshots, cannot, nearest_existing};
use super::plan::Plan;
use crate::shards::GroupId;

/// The first segment of the log, which an import reserves.
const LOG_BYTES: u64 = 1 << 20;

/// The identity, the lock, the metadata, and the log with its spare segments.
const INODES_OF_NODE: u64 = 16;

/// The folder of a group's snapshots, and the imported snapshot.
const INODES_OF_IMPORTED_GROUP: u64 = 2;

/// The next snapshot of a group.
const INODES_OF_RUNNING_GROUP: u64 = 1;

/// The folder of a store, its database, and the files that a database keeps beside it.
const INODES_OF_STORE: u64 = 5;

/// What is still to be written to the volume.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Need {
    bytes: u64,
    inodes: u64,
}

impl Need {
    /// What a node adds to a data directory that was made from these snapshots. It unpacks each store from its image.
    pub(super) fn to_start(files: &Snapshots) -> Result<Need, String> {
        let mut need = Need { bytes: 0, inodes: INODES_OF_NODE };
        for group in files.paths.keys() {
            let size = Size::of(files, *group)?;
            need.bytes += size.store.unwrap_or(0);
            need.inodes += INODES_OF_RUNNING_GROUP + size.store.map_or(0, |_| INODES_OF_STORE);
        }
        Ok(need)
    }

    /// A low estimate for the data directory and the node's start. `sample` has the first old group of each sharded service, and `tried`
    /// the first new one.
    pub(super) fn at_least(plan: &Plan, sample: &Snapshots, tried: &Snapshots) -> Result<Need, String> {
        let groups = 1 + plan.new.placements.len() as u64;
        let inodes = INODES_OF_NODE + groups * (INODES_OF_IMPORTED_GROUP + INODES_OF_RUNNING_GROUP);
        let mut need = Need { bytes: LOG_BYTES, inodes };
        for group in sample.paths.keys() {
            let old = Size::of(sample, *group)?;
            let children = || plan.children.iter().filter(|child| child.parent == *group);
            let (count, first) = (children().count() as u64, children().find(|child| child.is_first));
            need.bytes += match first {
                // The first child may hold more than its share, and a conversion may shrink the data. So neither the
                // child nor its parent alone tells how much all children need.
                Some(first) => old.total().min(count * Size::of(tried, first.group)?.total()),
                None if count == 0 => old.total(),
                None => 0,
            };
        }
        Ok(need)
    }

    /// Fails unless the volume of `data` has this room, and the reserve that a node keeps free.
    pub(super) fn check(self, disk: &dyn Disk, data: &Path) -> Result<(), String> {
        let data = std::path::absolute(data).map_err(cannot("use", data))?;
        let Some(now) = disk.measure(nearest_existing(disk, &data)) else { return Ok(()) };
        let inodes = now.inodes.map(|(free, all)| (free.saturating_sub(self.inodes), all));
        let shortage = if (Measurement { inodes, ..now }).lacks_inodes() {
            let free = now.inodes.map_or(0, |(free, _)| free);
            format!("{} more inodes and its reserve, but only {free} are free", self.inodes)
        } else if now.spare_bytes().saturating_sub_unsigned(self.bytes) < 0 {
            format!(
                "{} more KiB and its reserve, but only {} are free",
                self.bytes.div_ceil(1024),
                now.free / 1024
            )
        } else {
            return Ok(());
        };
        Err(format!(
            "there is no room for the new cluster in {}: its first node needs at least {shortage}. Make room, or choose \
             another data directory",
            data.display()
        ))
    }
}

/// The bytes that one group takes in a data directory.
struct Size {
    snapshot: u64,
    /// `None` for a state in memory.
    store: Option<u64>,
}

impl Size {
    fn of(files: &Snapshots, group: GroupId) -> Result<Size, String> {
        let (file, path) = (files.open(group)?, &files.paths[&group]);
        let is_store = matches!(kind_of(&file).map_err(cannot("read", path))?, StateKind::Store(_));
        Ok(Size { snapshot: file.id().length, store: is_store.then(|| file.content_bytes()) })
    }

    fn total(&self) -> u64 {
        self.snapshot + self.store.unwrap_or(0)
    }
}
