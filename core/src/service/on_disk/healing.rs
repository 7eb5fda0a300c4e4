//! Replaces a damaged store while its replica runs.
//!
//! A store may be ahead of its replica, which then repeats the stored outputs. So the replica keeps its position, its
//! sessions and its log. It only pauses, even within an entry, until it has another node's image:
//!
//! 1. A query, an export, a sync, the scrub or a command finds damage, and reports it.
//! 2. The replica pauses: at once if its store can no longer write, and otherwise when the healer has found a lender.
//! 3. The instance's healer borrows an image, and the replica imports it and goes on.
//!
//! No thread waits meanwhile, so the simulator runs the same steps. Without a healer, damage stops the replica, and its
//! next start replaces the store. So it does if the replay of a start cannot go on. A node that repairs itself makes
//! that next start by itself.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::live::{LiveStore, without_panic};
use super::notes::{Head, damaged, open_state};
use super::opened::Opened;
use crate::ports::room::Purpose;
use crate::ports::runtime::{Signal, lock};
use crate::ports::snapshot_store::SnapshotFile;
use crate::ports::store_folders::Doubt;

/// What is wrong with an open store.
#[derive(Clone, Debug)]
pub(crate) struct Damage {
    pub(crate) text: String,
    pub(crate) extent: Extent,
}

/// What the damage prevents.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Extent {
    /// Some reads fail. The replica can go on with the rest of the store.
    Reads,
    /// The store can no longer commit or sync.
    Writes,
}

impl LiveStore {
    /// From now on, damage raises the returned signal, and does not stop the replica.
    pub(crate) fn appoint_healer(&self) -> Arc<Signal> {
        self.healer.get_or_init(Arc::default).clone()
    }

    /// Whether the replica must apply nothing, because it waits for another store. Never waits.
    #[inline]
    pub(crate) fn is_paused(&self) -> bool {
        self.is_paused.load(Ordering::SeqCst)
    }

    pub(crate) fn pause(&self) {
        self.is_paused.store(true, Ordering::SeqCst);
    }

    /// Ends a pause, unless the store cannot write.
    pub(crate) fn resume(&self) {
        let Ok(opened) = self.opened() else { return };
        // The lock keeps a report of new damage from coming between these two steps.
        let damage = lock(&opened.damage);
        let is_broken = damage.as_ref().is_some_and(|damage| damage.extent == Extent::Writes);
        self.is_paused.store(is_broken, Ordering::SeqCst);
    }

    /// Whether the store can no longer write, and waits for its healer. It may then lack records that were applied.
    pub(crate) fn is_broken(&self) -> bool {
        self.damage().is_some_and(|damage| damage.extent == Extent::Writes)
    }

    /// Like [`LiveStore::is_broken`], but takes no lock while the store is sound.
    #[inline]
    pub(crate) fn awaits_healer(&self) -> bool {
        self.is_paused() && self.is_broken()
    }

    /// The damage of the current store. Never waits.
    pub(crate) fn damage(&self) -> Option<Damage> {
        let opened = self.opened().ok()?;
        lock(&opened.damage).clone()
    }

    /// Reports `error` if it means damage. A read may also fail for lack of file descriptors, or because of its
    /// destination. That concerns only its caller.
    pub(super) fn report(&self, opened: &Opened, error: &io::Error, extent: Extent) {
        let is_current = || self.opened().is_ok_and(|current| current.folder == opened.folder);
        if error.kind() != io::ErrorKind::InvalidData || !is_current() {
            return;
        }
        // A starting replica goes on after a failed read, and its healer will find the report.
        let can_wait = extent == Extent::Reads && self.setting().gets_healer;
        if self.healer.get().is_none() && !can_wait {
            if extent == Extent::Writes || !self.setting().folders.is_only_copy(&opened.folder) {
                self.fail(error);
            }
            return;
        }
        if lock(&opened.damage).as_ref().is_some_and(|known| known.extent >= extent) {
            return;
        }
        // A store that can still write gets no mark. It may be the only copy, and must then survive a restart.
        if extent == Extent::Writes
            && let Err(error) =
                self.change(|| self.setting().folders.set_doubt(&opened.folder, Doubt::Unusable))
        {
            tracing::debug!(%error, "cannot mark a store as damaged");
        }
        let mut damage = lock(&opened.damage);
        let damage = damage.get_or_insert_with(|| Damage { text: error.to_string(), extent });
        damage.extent = damage.extent.max(extent);
        if extent == Extent::Writes {
            self.pause();
        }
        if let Some(healer) = self.healer.get() {
            healer.raise();
        }
    }

    /// Stops the replica, because it cannot go on with its store and gets no other.
    pub(crate) fn give_up(&self, damage: Damage) {
        self.fail(&damaged(damage.text));
    }

    /// Checks the next piece of the store. Returns its size, or `None` if the round is over.
    pub(crate) fn scrub(&self) -> io::Result<Option<u64>> {
        let Ok(opened) = self.opened() else { return Ok(None) };
        // Some databases refuse all work once they have met damage.
        if self.setting().folders.is_only_copy(&opened.folder) || lock(&opened.damage).is_some() {
            return Ok(None);
        }
        let position = opened.scrubbed.swap(0, Ordering::Relaxed);
        let next = without_panic(|| opened.store.scrub(position))
            .inspect_err(|error| self.report(&opened, error, Extent::Reads))?;
        opened.scrubbed.store(next.unwrap_or(0), Ordering::Relaxed);
        Ok(next.map(|next| next.saturating_sub(position)))
    }

    /// Reports the error of a write. Returns whether a healer takes care of it.
    pub(super) fn leaves_to_healer(&self, error: &io::Error) -> bool {
        if let Some(opened) = self.opened().ok().filter(|_| self.healer.get().is_some()) {
            self.report(&opened, error, Extent::Writes);
        }
        self.is_broken()
    }

    /// Replaces a damaged store by an image that continues after the record `index`, and has the service's `version`.
    /// Only the replica's thread may call this, and no transaction may be open.
    pub(crate) fn heal(&self, image: &dyn SnapshotFile, index: u64, version: u32) -> io::Result<()> {
        let mut state = open_state(image, &mut io::sink())?;
        let checkpoint = self.read_checkpoint(&mut state)?;
        if !checkpoint.has_image {
            return Err(io::Error::other("it has no image"));
        }
        // The transfer of the image still holds the room for the new store.
        let mut state = self.setting().room.reserve_for(Purpose::Upkeep, 0)?.meter(state);
        self.heal_by(checkpoint.head, index, version, || self.replace_by_image(&mut state, checkpoint.head))
    }

    /// `replace` puts a store with this head in the place of the damaged one.
    pub(super) fn heal_by(
        &self,
        head: Head,
        index: u64,
        version: u32,
        replace: impl FnOnce() -> io::Result<()>,
    ) -> io::Result<()> {
        if !(head.outputs_after..=head.last.index).contains(&index) || head.version < version {
            return Err(io::Error::other(format!("it does not continue after record {index}")));
        }
        // The mark makes the old store move aside, so that it is not deleted.
        self.mark(Doubt::Unusable);
        let imported = replace();
        crate::sometimes!(self.damage().is_none(), "a running replica replaces its damaged store");
        // The new store counts even if the old one could not be moved aside.
        if self.damage().is_none() { Ok(()) } else { imported }
    }
}
