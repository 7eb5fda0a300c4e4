//! One open store.
//!
//! A database cannot use a simulated disk. There, it runs in a temporary folder, and each sync saves its image on the simulated disk. So
//! any store works in a test, and a crash loses what was not synced.

use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use super::untyped::{AnyService, AnyStore, AnyTransaction};
use crate::ports::runtime::{self, lock};
use crate::ports::store_folders::{Scratch, StoreFolders};

/// On a simulated disk, one of this many commits survives a crash without a sync, unless the image is larger than [`LUCKY_BYTES_MAX`].
const LUCKY_COMMITS: u64 = 8;
const LUCKY_BYTES_MAX: usize = 64 << 10;

pub(super) struct Opened {
    pub(super) store: Box<dyn AnyStore>,
    pub(super) folder: PathBuf,
    folders: Arc<dyn StoreFolders>,
    /// Whether a sync has failed. A second attempt might succeed without writing the data.
    has_failed: Mutex<bool>,
    saved_bytes: AtomicUsize,
    _scratch: Option<Scratch>,
}

impl Opened {
    /// Opens the store in a folder, or imports `image` there.
    pub(super) fn new(
        service: &AnyService,
        folders: Arc<dyn StoreFolders>,
        folder: PathBuf,
        image: Option<&mut dyn Read>,
    ) -> io::Result<Opened> {
        let scratch =
            (folders.is_simulated() && !service.has_no_files).then(|| folders.scratch()).transpose()?;
        let path = scratch.as_ref().map_or(&*folder, |scratch| (**scratch).as_ref());
        let store = match folders.is_simulated().then(|| folders.load(&folder)).transpose()?.flatten() {
            Some(saved) => (service.open)(path, Some(&mut &saved[..]))?,
            None => (service.open)(path, image)?,
        };
        Ok(Opened {
            store,
            folder,
            folders,
            has_failed: Mutex::default(),
            saved_bytes: AtomicUsize::new(0),
            _scratch: scratch,
        })
    }

    pub(super) fn commit(&self, transaction: Box<dyn AnyTransaction>) -> io::Result<()> {
        transaction.commit()?;
        let is_lucky = self.folders.is_simulated()
            && self.saved_bytes.load(Ordering::Relaxed) <= LUCKY_BYTES_MAX
            && runtime::random_u64().is_multiple_of(LUCKY_COMMITS);
        if is_lucky { self.sync() } else { Ok(()) }
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        let mut has_failed = lock(&self.has_failed);
        if std::mem::replace(&mut *has_failed, true) {
            return Err(io::Error::other("an earlier sync has failed"));
        }
        if self.folders.is_simulated() {
            let mut image = Vec::new();
            self.store.view()?.export(&mut image)?;
            self.saved_bytes.store(image.len(), Ordering::Relaxed);
            self.folders.save(&self.folder, &image)?;
        } else {
            self.store.sync()?;
        }
        *has_failed = false;
        Ok(())
    }
}
