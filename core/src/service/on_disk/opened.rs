//! One open store.
//!
//! SQLite and redb run on a simulated disk as on a real one. Any other database needs real files. So there it runs in a
//! temporary folder, and each sync saves its image on the simulated disk. A crash then loses what was not synced, too.

use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use super::healing::Damage;
use super::live::without_panic;
use super::untyped::{AnyService, AnyStore, AnyTransaction};
use crate::ports::runtime::{self, lock};
use crate::ports::store_folders::{Scratch, StoreFolders};

/// Of a store that saves images, one of this many commits survives a crash without a sync, unless the image is larger than [`LUCKY_BYTES_MAX`].
const LUCKY_COMMITS: u64 = 8;
const LUCKY_BYTES_MAX: usize = 64 << 10;

/// A quarter of the floor of a simulated disk, as redb's cache for writes is of a real one's.
const SIMULATED_CACHE_BYTES: u64 = 64 << 10;

pub(super) struct Opened {
    pub(super) store: Box<dyn AnyStore>,
    pub(super) folder: PathBuf,
    folders: Arc<dyn StoreFolders>,
    pub(super) damage: Mutex<Option<Damage>>,
    /// The position at which the scrub continues.
    pub(super) scrubbed: AtomicU64,
    /// How a sync has failed. A second attempt might succeed without writing the data.
    sync_failure: Mutex<Option<(io::ErrorKind, String)>>,
    /// The size of the last saved image. `None` if the store's own files lie in its folder.
    saved_bytes: Option<AtomicUsize>,
    /// What the store gave as its size at that time.
    saved_store_bytes: AtomicU64,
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
        let simulated = folders.disk().filter(|_| folders.is_simulated()).zip(service.open_on.as_ref());
        let saves_images = folders.is_simulated() && simulated.is_none();
        let scratch = (saves_images && !service.has_no_files).then(|| folders.scratch()).transpose()?;
        let path = scratch.as_ref().map_or(&*folder, |scratch| (**scratch).as_ref());
        let saved = if saves_images { folders.load(&folder)? } else { None };
        let store = match (simulated, saved) {
            (Some((disk, open_on)), _) => open_on(disk)(path, image)?,
            (None, Some(saved)) => (service.open)(path, Some(&mut &saved[..]))?,
            (None, None) => (service.open)(path, image)?,
        };
        let saved_bytes = saves_images.then(AtomicUsize::default);
        Ok(Opened { saved_bytes, _scratch: scratch, ..Opened::of(store, folders, folder) })
    }

    /// Wraps a store that saves no images.
    pub(super) fn of(store: Box<dyn AnyStore>, folders: Arc<dyn StoreFolders>, folder: PathBuf) -> Opened {
        Opened {
            store,
            folder,
            folders,
            damage: Mutex::default(),
            scrubbed: AtomicU64::new(0),
            sync_failure: Mutex::default(),
            saved_bytes: None,
            saved_store_bytes: AtomicU64::new(0),
            _scratch: None,
        }
    }

    pub(super) fn commit(&self, transaction: Box<dyn AnyTransaction>) -> io::Result<()> {
        transaction.commit()?;
        let is_small = |bytes: &AtomicUsize| bytes.load(Ordering::Relaxed) <= LUCKY_BYTES_MAX;
        let is_lucky = self.saved_bytes.as_ref().is_some_and(is_small)
            && runtime::random_u64().is_multiple_of(LUCKY_COMMITS);
        if is_lucky || self.overflows_cache() { self.sync() } else { Ok(()) }
    }

    /// A database writes what its cache cannot hold, so its node sees the disk fill. An image must not hide more from a
    /// simulated disk with a size.
    fn overflows_cache(&self) -> bool {
        let limit = self.saved_store_bytes.load(Ordering::Relaxed) + SIMULATED_CACHE_BYTES;
        cfg!(madsim)
            && self.saved_bytes.is_some()
            && self.folders.free_bytes().is_some()
            && self.store.bytes().is_ok_and(|bytes| bytes > limit)
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        self.sync_with(|| self.store.sync().map(|()| false)).map(drop)
    }

    /// See [`Store::sync_step`](super::Store::sync_step).
    pub(super) fn sync_step(&self, number: u32) -> io::Result<bool> {
        self.sync_with(|| self.store.sync_step(number))
    }

    fn sync_with(&self, sync: impl FnOnce() -> io::Result<bool>) -> io::Result<bool> {
        let mut failure = lock(&self.sync_failure);
        if let Some((kind, cause)) = &*failure {
            return Err(io::Error::new(*kind, format!("an earlier sync has failed: {cause}")));
        }
        let synced = without_panic(|| match &self.saved_bytes {
            Some(saved_bytes) => self.save_image(saved_bytes).map(|()| false),
            None => sync(),
        });
        synced.inspect_err(|error| *failure = Some((error.kind(), error.to_string())))
    }

    fn save_image(&self, saved_bytes: &AtomicUsize) -> io::Result<()> {
        let mut image = Vec::new();
        self.store.view()?.export(&mut image)?;
        saved_bytes.store(image.len(), Ordering::Relaxed);
        self.saved_store_bytes.store(self.store.bytes().unwrap_or(0), Ordering::Relaxed);
        self.folders.save(&self.folder, &image)
    }
}
