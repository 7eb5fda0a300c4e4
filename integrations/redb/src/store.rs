//! The store. Its commits are not durable. A sync is an empty durable commit, which also saves redb's map of free pages for the next start.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use lovebird_core::service::context::Context;
use lovebird_core::service::on_disk::{CallEnd, Error, Store};
use redb::{Database, Durability, ReadableDatabase, ReadableTable, WriteTransaction};

use crate::access::{NOTES, Transaction, View};
use crate::errors::{damaged, failure_of};
use crate::files::{Backend, Files, PAGE_BYTES};
use crate::limits::Limits;
use crate::{describe, image};

const PAGES_FILE: &str = "state.redb";
const UNFINISHED_FILE: &str = "state.unfinished";
const CHECKSUMS_FILE: &str = "state.checksums";

/// The operating system caches the rest.
const CACHE_BYTES: usize = 32 << 20;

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
    fn open_file(folder: &Path, name: &str) -> io::Result<Self> {
        let files = Files::open(&folder.join(name), &folder.join(CHECKSUMS_FILE))?;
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
    fn create(folder: &Path, fill: impl FnOnce(&Self) -> Result<(), redb::Error>) -> io::Result<Self> {
        File::create(folder.join(UNFINISHED_FILE))?;
        let store = Self::open_file(folder, UNFINISHED_FILE)?;
        store.files.fill(|| fill(&store).and_then(|()| Ok(store.sync()?)))?;
        // The file of checksums must exist whenever the final name does.
        // Windows cannot open a folder in this way. There, the node's own sync before it uses a new store must do.
        let names = cfg!(unix).then(|| File::open(folder)).transpose()?;
        names.iter().try_for_each(File::sync_all)?;
        fs::rename(folder.join(UNFINISHED_FILE), folder.join(PAGES_FILE))?;
        names.iter().try_for_each(File::sync_all)?;
        Ok(store)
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

    fn open(folder: &Path) -> io::Result<Self> {
        match fs::metadata(folder.join(PAGES_FILE)) {
            Ok(file) if file.len() == 0 => Err(damaged(format!("{PAGES_FILE} is empty"))),
            Ok(_) => Self::open_file(folder, PAGES_FILE),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Self::create(folder, |store| {
                let transaction = store.begin()?;
                transaction.inner.open_table(NOTES)?;
                Ok(store.commit(transaction)?)
            }),
            Err(error) => Err(error),
        }
    }

    fn import(folder: &Path, image: &mut dyn Read) -> io::Result<Self> {
        if folder.join(PAGES_FILE).try_exists()? {
            let text = format!("{} has a store already: import into an empty folder", folder.display());
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, text));
        }
        Self::create(folder, |store| image::import(store, image))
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
        self.next_writer.try_lock().is_ok().then_some(CACHE_BYTES as u64)
    }

    fn sync(&self) -> io::Result<()> {
        self.files.run(|| {
            let mut transaction = self.begin_write()?;
            if self.needs_sync.swap(false, Ordering::SeqCst) {
                transaction.set_quick_repair(true);
                transaction.commit()?;
            }
            Ok(())
        })?;
        self.files.settle()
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
        self.files.bytes()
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

    fn begin_query(view: &mut View, context: &Context) -> io::Result<()> {
        view.limits = Limits::of(context);
        Ok(())
    }

    fn end_query(view: &mut View) -> io::Result<()> {
        view.files.check()?;
        view.limits.check()
    }
}
