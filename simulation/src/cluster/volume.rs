//! Takes a node's volume away, and gives it back. Meanwhile, the node has an empty directory on another disk.

use std::sync::atomic::Ordering;

use lovebird_storage::MemoryDisk;

use super::{Cluster, Crash};

/// A volume that is not mounted, and what the checks know about its content.
pub(crate) struct Volume {
    disk: MemoryDisk,
    incarnation: u64,
    term: u64,
}

impl Cluster {
    pub(crate) fn restart_without_volume(&self, id: u64) -> Volume {
        self.kill(id, Crash::Process);
        let machine = &self.machines[&id];
        let volume = Volume {
            disk: machine.disk.copy(),
            incarnation: machine.incarnation.swap(0, Ordering::Relaxed),
            term: machine.term.swap(0, Ordering::Relaxed),
        };
        machine.disk.wipe();
        machine.lacks_volume.store(true, Ordering::Relaxed);
        // On a volume that was mounted again, a node may lack its proof for a skip.
        machine.has_lost_writes.store(true, Ordering::Relaxed);
        self.restart(id);
        volume
    }

    /// The node's process must have ended.
    pub(crate) fn mount(&self, id: u64, volume: Volume) {
        let machine = &self.machines[&id];
        machine.disk.replace_by(&volume.disk);
        machine.incarnation.store(volume.incarnation, Ordering::Relaxed);
        machine.term.store(volume.term, Ordering::Relaxed);
        machine.lacks_volume.store(false, Ordering::Relaxed);
    }
}
