//! Says whether a connected majority has enough disk space (*room*). It looks at the simulated disks and links, and never asks a node for
//! its own verdict.
//!
//! A node *has room* if its disk, without the files of other programs, can take all that the node cannot give up: its
//! states, two snapshots of each, the records that it has promised to keep or has not applied yet, the last segment of its log, and four
//! times the *floor*, which is the space that a node keeps free. A node must delete any other record, and any reply that a store keeps for
//! such a record, before it refuses a command.

use std::fmt;
use std::path::Path;
use std::sync::atomic::Ordering;

use lovebird_core::format::identity::GroupId;
use lovebird_storage::synced::{redb, sqlite};
use lovebird_storage::{Disk, MemoryDisk};

use super::copies::is_snapshot;
use super::features::FLOOR_BYTES;
use super::{Cluster, NodeState, Replica};
use crate::world::files_in;

/// A disk with less free room than this counts as tight.
const TIGHT_BYTES: u64 = 8 * FLOOR_BYTES;

/// All groups share the log's files, which may be this many times as large as the entries that stay.
const LOG_OVERHEAD: u64 = 4;

/// The room of one node.
struct Room {
    /// The free bytes, and those of the node's own files.
    available: u64,
    needed: u64,
    /// What the node uses its disk for.
    usage: String,
}

impl fmt::Display for Room {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Room { available, needed, usage } = self;
        write!(f, "needs {} KiB of the {} KiB that it may use. It has {usage}", needed >> 10, available >> 10)
    }
}

impl Cluster {
    /// Describes the room of a majority of the group's voters, if they all work, reach each other, and have room.
    pub(crate) fn room_of(&self, group: GroupId) -> Option<String> {
        let majority = self.majority_with_room(group)?;
        let describe = |(id, room): &(u64, Option<Room>)| match room {
            Some(room) => format!("Node {id} {room}."),
            None => format!("The disk of node {id} has no limit."),
        };
        Some(majority.iter().map(describe).collect::<Vec<_>>().join("\n"))
    }

    /// Checks that no client is refused in spite of room.
    pub(super) fn observe_room(&self) {
        self.env.checker.check_refusals(|group| self.room_of(group));
        // The check proves little if it applies only where room is plentiful.
        let is_tight = |id: u64| {
            let machine = &self.machines[&id];
            machine.disk.free_bytes(&machine.path).is_some_and(|free| free < TIGHT_BYTES)
        };
        if self.machines.keys().any(|id| is_tight(*id)) {
            let majority = self.majority_with_room(0).unwrap_or_default();
            lovebird_core::sometimes!(
                majority.iter().any(|(id, _)| is_tight(*id)),
                "a connected majority has room, although its disks are tight"
            );
        }
    }

    fn majority_with_room(&self, group: GroupId) -> Option<Vec<(u64, Option<Room>)>> {
        let voters = self.leader_of(group).filter(|leader| !leader.is_joint())?.voters();
        let works = |id: &u64| {
            let machine = &self.machines[id];
            machine.last_words().is_none() && !machine.may_stop() && !machine.is_paused()
        };
        let mut candidates = Vec::new();
        for (id, _) in self.replicas_of(group).into_iter().filter(|(id, _)| voters.contains(id) && works(id))
        {
            let room = self.room_on(id, &self.replica(id)?);
            if room.as_ref().is_none_or(|room| room.needed <= room.available) {
                candidates.push((id, room));
            }
        }

        // A group has few voters, so this tries each subset of them.
        let ids: Vec<u64> = candidates.iter().map(|(id, _)| *id).collect();
        let subset = |bits: u32| -> Vec<u64> {
            (0..).zip(&ids).filter(|(bit, _)| bits & (1 << bit) != 0).map(|(_, id)| *id).collect()
        };
        let is_connected =
            |ids: &[u64]| ids.iter().all(|from| ids.iter().all(|to| self.links().is_sound(*from, *to)));
        let majority = (0..1 << ids.len())
            .rev()
            .map(subset)
            .find(|ids| 2 * ids.len() > voters.len() && is_connected(ids))?;
        candidates.retain(|(id, _)| majority.contains(id));
        Some(candidates)
    }

    /// The disk space that a node needs and may use. `replica` is its replica of group 0. `None` if the node's disk is unlimited.
    fn room_on(&self, id: u64, replica: &Replica) -> Option<Room> {
        let (disk, path) = (&self.machines[&id].disk, &self.machines[&id].path);
        let free = disk.free_bytes(path)?;
        let bytes_in = |path: &Path| bytes_at(disk, path);
        let own_bytes = bytes_in(path);
        let [log, snapshots, stores] = ["log", "snapshots", "stores"].map(|name| path.join(name));

        // Only an operator removes the other files, such as what a repair has set aside.
        let other_bytes = own_bytes - bytes_in(&log) - bytes_in(&snapshots) - bytes_in(&stores);
        let mut needed = other_bytes + 4 * FLOOR_BYTES;
        // A real store never gives room back to the disk. So it cannot make up for what another program takes later.
        needed += bytes_in(&stores).min(self.machines[&id].settled_store_bytes.load(Ordering::Relaxed));
        let [in_log, in_snapshots, in_stores] =
            [&log, &snapshots, &stores].map(|folder| bytes_in(folder) >> 10);
        let mut usage = format!("{in_log} KiB of log, {in_snapshots} of snapshots and {in_stores} of stores");
        let mut entry_bytes = 0;
        let further = replica.node.groups_report().replicas.into_iter().map(|status| status.group);
        for group in further.chain([0]) {
            let is_held = self.env.software.is_held(group);
            let folder = format!("group-{group}");
            let files = files_in(disk, &snapshots.join(&folder));
            let snapshot_bytes =
                files.iter().filter(|file| is_snapshot(file)).map(|file| bytes_in(file)).max();
            needed += 3 * snapshot_bytes.unwrap_or(0);
            let running = replica.clone().of_group(group).and_then(|it| Some((it.status()?.applied, it.log)));
            if let Some((_, log)) = &running {
                usage += &format!("; {} of entries in group {group}", log.bytes_from(0) >> 10);
            }
            if is_held || running.is_none() {
                needed += bytes_in(&snapshots.join(&folder)) + bytes_in(&stores.join(&folder));
            }
            entry_bytes += match running {
                // A feed's cursor may lag behind its deliveries. So all that the node has of this group counts as promised.
                Some((_, log)) if is_held => log.bytes_from(0),
                Some((applied, log)) => log.find(applied + 1).map_or(0, |first| log.bytes_from(first)),
                // A replica that does not run cannot give up anything.
                None => bytes_in(&log),
            };
        }
        // The log allocates its last segment ahead. After an import, that one takes several floors.
        let segments =
            files_in(disk, &log).into_iter().filter(|file| file.extension() == Some("segment".as_ref()));
        let last_segment = segments.max().map_or(0, |file| bytes_in(&file));
        needed += bytes_in(&log).min(LOG_OVERHEAD * entry_bytes + last_segment);
        Some(Room { available: free + own_bytes, needed, usage })
    }
}

impl NodeState {
    /// Lets another program take or give back room, so that at most `bytes` bytes are free.
    pub(crate) fn leave_free(&self, bytes: u64) {
        self.settled_store_bytes.store(bytes_at(&self.disk, &self.path.join("stores")), Ordering::Relaxed);
        self.disk.leave_free(bytes);
        // A node with redb may fail on a tight disk, so that counts as a disk fault: redb writes more than `FLOOR_BYTES` between two syncs,
        // and a simulated disk has no sparse files for its growth.
        let is_squeezed = bytes < u64::MAX && self.has_store_file(redb::DATABASE);
        if self.is_redb_squeezed.swap(is_squeezed, Ordering::Relaxed) && !is_squeezed {
            self.has_disk_fault.store(true, Ordering::Relaxed);
        }
    }

    /// Expects a disk fault if a node with SQLite starts on a nearly full disk. A start applies again what its store had not synced, and on
    /// a disk that is too full for commands, SQLite commits each entry by itself. Its pages have their real size, so `FLOOR_BYTES` holds
    /// only a few such commits.
    pub(super) fn note_room_at_start(&self) {
        let is_short = self.disk.free_bytes(&self.path).is_some_and(|free| free < 3 * FLOOR_BYTES);
        if is_short && self.has_store_file(sqlite::DATABASE) {
            self.has_disk_fault.store(true, Ordering::Relaxed);
        }
    }

    /// Whether any store of the node has a file with this name.
    pub(crate) fn has_store_file(&self, name: &str) -> bool {
        files_in(&self.disk, &self.path.join("stores")).iter().any(|file| file.ends_with(name))
    }
}

/// The size of a file, or of all files in a folder.
fn bytes_at(disk: &MemoryDisk, path: &Path) -> u64 {
    files_in(disk, path).iter().filter_map(|file| disk.open(file).ok()?.len().ok()).sum()
}
