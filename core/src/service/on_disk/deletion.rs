//! Deletes a store that takes the room for its own replacement. `repair::room` decides whether that is safe.
//!
//! This adds no state. For a running replica, a deleted store is one that [can no longer write](super::healing): the replica
//! pauses, passes queries on, takes no snapshot, and so purges nothing. For the next start, it is a missing one.
//! Only the freed room is [earmarked](crate::ports::room::Earmark), so that the growing logs do not take it.

use std::io::{self, Read, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::healing::{Damage, Extent};
use super::live::LiveStore;
use super::notes::damaged;
use super::opened::Opened;
use super::untyped::{AnyStore, AnyTransaction, AnyView};
use crate::ports::runtime::lock;
use crate::service::panics::contain;

const DELETED: &str = "it was deleted to make room for its replacement";

/// A store that its replica could delete.
pub(crate) struct OldStore {
    pub(crate) folder: PathBuf,
    pub(crate) bytes: u64,
    /// Its last record, as far as that is known.
    pub(crate) last: u64,
    pub(crate) is_damaged: bool,
}

impl LiveStore {
    /// The size of the last streamed image that did not fit. Each such image counts once. Never waits.
    pub(crate) fn take_lacking_bytes(&self) -> Option<u64> {
        Some(self.lacking_bytes.swap(0, Ordering::SeqCst)).filter(|bytes| *bytes > 0)
    }

    /// Makes the healer look at [`LiveStore::take_lacking_bytes`]. Never waits.
    pub(crate) fn wake_healer(&self) {
        if let Some(healer) = self.healer.get() {
            healer.raise();
        }
    }

    /// Whether this process has deleted the store, and has no other yet.
    pub(crate) fn is_deleted(&self) -> bool {
        lock(&self.earmark).is_some()
    }

    /// Whether another replica may count on this store when it deletes its own.
    pub(crate) fn is_intact(&self) -> bool {
        let Ok(opened) = self.opened() else { return false };
        !self.is_paused()
            && self.damage().is_none()
            && !self.setting().folders.is_only_copy(&opened.folder)
            && self.check_folder().is_ok()
    }

    /// `None` if there is no store, if an operator has marked it as the only copy, or if it may have records that the log lacks.
    pub(crate) fn old_store(&self) -> Option<OldStore> {
        let folders = &self.setting().folders;
        let folder = folders.current().ok()?.filter(|folder| !folders.is_only_copy(folder))?;
        if self.is_open() {
            let last = self.head().last.index;
            return Some(OldStore {
                folder,
                bytes: self.copy_bytes(),
                last,
                is_damaged: self.damage().is_some(),
            });
        }
        let last = (*lock(&self.refused_up_to))?;
        let bytes = folders.bytes(&folder).ok()?;
        Some(OldStore { folder, bytes, last, is_damaged: true })
    }

    /// Fails if another store has taken its place, or is about to. Once the replica runs, only its thread may call this,
    /// and no transaction may be open.
    pub(crate) fn delete(&self, old: &OldStore, needed_bytes: u64) -> io::Result<()> {
        let folders = &self.setting().folders;
        self.change(|| {
            let incoming = lock(&self.incoming);
            // A new store ends the pause.
            let has_resumed = self.is_open() && !self.is_paused();
            if has_resumed || incoming.is_some() || folders.current()?.as_ref() != Some(&old.folder) {
                return Err(io::Error::other("another store has arrived"));
            }

            // Close the database first. A query that still has a view reads on, from files without a name.
            let gone = Opened::of(Box::new(Gone), folders.clone(), old.folder.clone());
            *lock(&gone.damage) = Some(Damage { text: DELETED.to_owned(), extent: Extent::Writes });
            let open =
                lock(&self.current).as_mut().map(|(opened, _)| std::mem::replace(opened, Arc::new(gone)));
            // A damaged database may panic when it is closed.
            drop(contain(|| drop(open)));

            crate::sometimes!("a replica is about to delete its store");
            folders.delete(&old.folder)?;
            let earmark = self.setting().room.earmark(needed_bytes);
            *lock(&self.earmark) = Some(earmark);
            crate::sometimes!("a replica has deleted its store to make room for another");
            Ok(())
        })
    }
}

/// Reads a streamed image. What the new store has taken of the earmarked room must not count twice.
pub(super) struct Spending<'a, R>(pub(super) R, pub(super) &'a LiveStore);

impl<R: Read> Read for Spending<'_, R> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let read = self.0.read(bytes)?;
        if let Some(earmark) = &mut *lock(&self.1.earmark) {
            earmark.spend(read as u64);
        }
        Ok(read)
    }
}

/// Stands in for a deleted store. It refuses all work, as some databases do once they have met damage.
struct Gone;

impl AnyStore for Gone {
    fn begin(&self) -> io::Result<Box<dyn AnyTransaction>> {
        Err(damaged(DELETED))
    }

    fn view(&self) -> io::Result<Box<dyn AnyView>> {
        Err(damaged(DELETED))
    }

    fn sync(&self) -> io::Result<()> {
        Err(damaged(DELETED))
    }

    fn sync_step(&self, _: u32) -> io::Result<bool> {
        Err(damaged(DELETED))
    }

    fn bytes(&self) -> io::Result<u64> {
        Err(damaged(DELETED))
    }

    fn unused_bytes(&self) -> io::Result<u64> {
        Err(damaged(DELETED))
    }

    fn scrub(&self, _: u64) -> io::Result<Option<u64>> {
        Err(damaged(DELETED))
    }

    fn check(&mut self) -> io::Result<()> {
        Err(damaged(DELETED))
    }

    fn check_import(&self, _: &mut dyn FnMut() -> io::Result<()>) -> io::Result<()> {
        Err(damaged(DELETED))
    }

    fn export_compacted(&self, _: &mut dyn Write) -> io::Result<()> {
        Err(damaged(DELETED))
    }

    fn allow_abandoning(&self) -> bool {
        false
    }

    fn is_abandoned(&self) -> bool {
        false
    }

    fn let_go(&self) {}
}
