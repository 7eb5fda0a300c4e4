//! One open store.
//!
//! A database cannot use a simulated disk. There, it runs in a temporary folder, and each sync saves its image on the simulated disk. So
//! any store works in a test, and a crash loses what was not synced.

use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use super::healing::Damage;
use super::live::without_panic;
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
    pub(super) damage: Mutex<Option<Damage>>,
    /// The position at which the scrub continues.
    pub(super) scrubbed: AtomicU64,
    /// How a sync has failed. A second attempt might succeed without writing the data.
    sync_failure: Mutex<Option<(io::ErrorKind, String)>>,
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
            damage: Mutex::default(),
            scrubbed: AtomicU64::new(0),
            sync_failure: Mutex::default(),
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
        let mut failure = lock(&self.sync_failure);
        if let Some((kind, cause)) = &*failure {
            return Err(io::Error::new(*kind, format!("an earlier sync has failed: {cause}")));
        }
        without_panic(|| self.write_through())
            .inspect_err(|error| *failure = Some((error.kind(), error.to_string())))
    }

    fn write_through(&self) -> io::Result<()> {
        if self.folders.is_simulated() {
            let mut image = Vec::new();
            self.store.view()?.export(&mut image)?;
            self.saved_bytes.store(image.len(), Ordering::Relaxed);
            self.folders.save(&self.folder, &image)?;
        } else {
            self.store.sync()?;
        }
        Ok(())
    }
}
