//! The store. Its commits are not durable. A sync is an empty durable commit, which also saves redb's map of free pages for the next start.

use std::io::{self, Read, Write};
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use lovebird_core::service::context::Context;
use lovebird_core::service::on_disk::{CallEnd, Error, Store};
use lovebird_storage::synced::redb::DATABASE;
use lovebird_storage::synced::{self, Folder};
use lovebird_storage::{Disk, RealDisk};
use redb::{Database, Durability, ReadableDatabase, ReadableTable, WriteTransaction};

use crate::access::{NOTES, Transaction, View};
use crate::cache::{CACHE_BYTES, UNWRITTEN_BYTES_MAX};
use crate::errors::failure_of;
use crate::files::{Backend, Files, PAGE_BYTES};
use crate::limits::Limits;
use crate::{describe, image};

const UNFINISHED_FILE: &str = "state.unfinished";

/// One step of the scrub reads this much.
const SCRUBBED_BYTES: u64 = 1 << 20;

/// A [`Store`] in a redb database. See the [crate] for its rules and limits.
#[derive(Debug)]
pub struct RedbStore {
    database: Database,
    files: Arc<Files>,
    /// Held while waiting for redb's lock for writers, which is not fair. So a waiting sync comes before the next transaction.
    next_writer: Mutex<()>,
    /// Changed only under redb's lock for writers.
    needs_sync: AtomicBool,
    /// Whether the scrub has read all rows since the start.
    has_read_all: AtomicBool,
}

impl RedbStore {
    fn open_file(folder: &Folder<'_>, name: &str) -> io::Result<Self> {
        let files = Files::open(folder, name)?;
        let backend = Backend(files.clone());
        let database = files
            .run(|| Ok(Database::builder().set_cache_size(CACHE_BYTES).create_with_backend(backend)?))?;
        files.settle()?;
        Ok(RedbStore {
            database,
            files,
            next_writer: Mutex::default(),
            needs_sync: AtomicBool::new(true),
            has_read_all: AtomicBool::new(false),
        })
    }

    /// The file gets its name last, because redb refuses a file whose creation was interrupted.
    fn create(folder: &Folder<'_>, fill: impl FnOnce(&Self) -> Result<(), redb::Error>) -> io::Result<Self> {
        let Folder { disk, path, .. } = *folder;
        folder.open_or_create(UNFINISHED_FILE)?.set_len(0)?;
        let store = Self::open_file(folder, UNFINISHED_FILE)?;
        store.files.fill(|| fill(&store).and_then(|()| Ok(store.sync()?)))?;
        // The file of checksums must exist whenever the final name does.
        disk.sync_dir(path)?;
        disk.rename(&path.join(UNFINISHED_FILE), &path.join(DATABASE))?;
        disk.sync_dir(path)?;
        Ok(store)
    }

    fn open_in(folder: &Folder<'_>) -> io::Result<Self> {
        synced::redb::check_at_start(folder)?;
        if folder.has(DATABASE)? {
            let store = Self::open_file(folder, DATABASE)?;
            // The record may be new.
            return folder.disk.sync_dir(folder.path).map(|()| store);
        }
        Self::create(folder, |store| {
            let transaction = store.begin()?;
            transaction.inner.open_table(NOTES)?;
            Ok(store.commit(transaction)?)
        })
    }

    fn import_in(folder: &Folder<'_>, image: &mut dyn Read) -> io::Result<Self> {
        if folder.has(DATABASE)? {
            let text = format!("{} has a store already: import into an empty folder", folder.path.display());
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, text));
        }
        Self::create(folder, |store| image::import(store, image))
    }

    fn commit_durably(&self) -> io::Result<()> {
        self.files.run(|| {
            let mut transaction = self.begin_write()?;
            let _booking = self.files.cache.take_booking();
            if self.needs_sync.swap(false, Ordering::SeqCst) {
                transaction.set_quick_repair(true);
                transaction.commit()?;
            }
            Ok(())
        })?;
        self.files.settle()
    }

    fn begin_write(&self) -> Result<WriteTransaction, redb::Error> {
        let _next = self.next_writer.lock().unwrap_or_else(PoisonError::into_inner);
        Ok(self.database.begin_write()?)
    }
}

impl Store for RedbStore {
    type Transaction = Transaction;
    type View = View;

    const FORMAT: &'static str = "redb";
    /// The pages, their lock, their checksums and the record, and as many again for a store that replaces this one.
    const OPEN_FILES: u64 = 8;
    const OPENS_ON_ANY_DISK: bool = true;

    fn open(folder: &Path) -> io::Result<Self> {
        Self::open_in(&Folder::new(&RealDisk, folder))
    }

    fn import(folder: &Path, image: &mut dyn Read) -> io::Result<Self> {
        Self::import_in(&Folder::new(&RealDisk, folder), image)
    }

    fn open_on(disk: Arc<dyn Disk>, folder: &Path, image: Option<&mut dyn Read>) -> io::Result<Self> {
        let folder = Folder::new(&*disk, folder);
        image.map_or_else(|| Self::open_in(&folder), |image| Self::import_in(&folder, image))
    }

    fn begin(&self) -> io::Result<Transaction> {
        self.files.run(|| {
            let mut inner = self.begin_write()?;
            inner.set_durability(Durability::None)?;
            let first_length = self.files.bytes()?;
            Ok(Transaction { inner, files: self.files.clone(), limits: Arc::default(), first_length })
        })
    }

    fn commit(&self, transaction: Transaction) -> io::Result<()> {
        self.needs_sync.store(true, Ordering::SeqCst);
        self.files.run(|| Ok(transaction.inner.commit()?))
    }

    /// A commit writes at most the cache. It must not wait if a sync waits for it.
    fn commit_bytes(&self, _: &Transaction) -> Option<u64> {
        // In the simulator, a sync shares the transaction's thread, and would wait for ever.
        (!cfg!(madsim) && self.next_writer.try_lock().is_ok()).then_some(UNWRITTEN_BYTES_MAX as u64)
    }

    fn sync(&self) -> io::Result<()> {
        self.commit_durably().and_then(|()| self.files.settle_with_record())
    }

    /// The log keeps these commits until the next snapshot. So their record can reach the disk later.
    fn sync_step(&self, _: u32) -> io::Result<bool> {
        self.commit_durably().map(|()| false)
    }

    fn view(&self) -> io::Result<View> {
        self.files.run(|| {
            Ok(View {
                inner: self.database.begin_read()?,
                files: self.files.clone(),
                limits: Limits::default(),
            })
        })
    }

    fn bytes(&self) -> io::Result<u64> {
        self.files.filled_bytes()
    }

    fn export(&self, view: View, out: &mut dyn Write) -> io::Result<()> {
        self.files.run(|| image::export(&view.inner, out))
    }

    fn describe(view: &View, out: &mut dyn Write) -> io::Result<()> {
        view.files.run(|| describe::describe(&view.inner, out))
    }

    fn check(&mut self) -> io::Result<()> {
        // After a repair, the store is whole. The library notices if it has lost commits.
        self.files.run(|| Ok(self.database.check_integrity()?))?;
        // A commit of the check has no map of free pages.
        *self.needs_sync.get_mut() = true;
        self.sync()
    }

    fn scrub(&self, position: u64) -> io::Result<Option<u64>> {
        let end = self.files.written_bytes().min(position + SCRUBBED_BYTES);
        for offset in (position..end).step_by(PAGE_BYTES) {
            // Only redb knows whether a page is in use. Once it has read all rows, the files know all such pages.
            if !self.files.scrub_page(offset)? && !self.has_read_all.swap(true, Ordering::Relaxed) {
                self.export(self.view()?, &mut io::sink())?;
            }
        }
        Ok((position < end).then_some(end))
    }

    fn put_note(transaction: &mut Transaction, key: u64, note: &[u8]) -> io::Result<()> {
        transaction.files.run(|| Ok(transaction.inner.open_table(NOTES)?.insert(key, note).map(drop)?))
    }

    fn remove_notes(transaction: &mut Transaction, keys: Range<u64>) -> io::Result<()> {
        transaction.files.run(|| Ok(transaction.inner.open_table(NOTES)?.retain_in(keys, |_, _| false)?))
    }

    fn note_from(view: &View, key: u64) -> io::Result<Option<(u64, Vec<u8>)>> {
        view.files.run(|| {
            let notes = view.inner.open_table(NOTES)?;
            let first = ReadableTable::range(&notes, key..)?.next().transpose()?;
            Ok(first.map(|(key, note)| (key.value(), note.value().to_vec())))
        })
    }

    fn failure_in(error: &Error) -> Option<io::Error> {
        let error: &(dyn std::error::Error + 'static) = &**error;
        std::iter::successors(Some(error), |error| error.source()).find_map(failure_of)
    }

    fn begin_call(transaction: &mut Transaction, context: &Context) -> io::Result<()> {
        transaction.limits = Arc::new(Limits::of(context));
        transaction.files.begin_call(transaction.limits.clone(), transaction.first_length);
        Ok(())
    }

    fn complete_call(transaction: &mut Transaction) -> Result<(), Error> {
        transaction.check_limits()?;
        Ok(transaction.files.cache.count(&transaction.inner, &transaction.limits)?)
    }

    fn end_call(transaction: &mut Transaction) -> io::Result<CallEnd> {
        let Transaction { files, limits, .. } = transaction;
        files.end_call();
        // If the files were abandoned, the limits have the reason.
        if !files.is_abandoned() {
            files.check()?;
        }
        limits.check()?;
        files.check().map(|()| CallEnd::Kept)
    }

    fn allow_abandoning(&self) -> bool {
        self.files.allow_abandoning();
        true
    }

    fn is_abandoned(&self) -> bool {
        self.files.is_abandoned()
    }

    fn let_go(&self) {
        self.files.let_go();
    }

    fn begin_query(view: &mut View, context: &Context) -> io::Result<()> {
        view.limits = Limits::of(context);
        Ok(())
    }

    fn end_query(view: &mut View) -> io::Result<()> {
        view.files.check()?;
        view.limits.check()
    }
}
