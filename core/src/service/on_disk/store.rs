//! The interface to a database that holds a state. `lovebird-sqlite` and `lovebird-redb` implement it.

use std::io::{self, Read, Write};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use crate::ports::disk::Disk;
use crate::service::context::Context;

/// Any error of a store or of a service on disk.
pub type Error = Box<dyn std::error::Error + Send + Sync>;

/// The result of the methods of a [`DiskStateMachine`](super::DiskStateMachine).
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// A transactional database in a folder. Implement this only to connect another database, and run the conformance suite on it.
///
/// Beside the service's data, a store keeps *notes* for the library: byte strings under keys below 2^63, which the service cannot reach.
///
/// # Contract
///
/// - **Atomic and ordered.** After a crash or a power loss, the store has its transactions up to some commit, each with its notes.
/// - **Lazy.** A commit need not be durable before [`Store::sync`] returns.
/// - **Isolated.** A view shows all commits before it, and none after it. It delays no transaction.
/// - **Errors.** [`io::ErrorKind::InvalidData`] means that the files are damaged. The library then replaces them from another node.
///
/// The library has at most one transaction at a time, and any number of views, on any threads. It drops them before the store. It may put
/// files of its own into the folder, and may remove or move the folder of an open store that it has replaced.
pub trait Store: Sized + Send + Sync + 'static {
    /// What a service writes through. Dropping it undoes its changes.
    type Transaction: Send + 'static;
    /// What a service reads through.
    type View: Send + 'static;

    /// Names the format of the files and of the images, for good. It must be fit for a file name.
    const FORMAT: &'static str;

    /// The most files that a store has open while it serves eight views, and at least twice those of an idle store. A node holds only as
    /// many shards as its limit on open files allows for.
    const OPEN_FILES: u64 = 25;

    /// Whether the store ignores its folder. Such a store works only on a simulated disk.
    #[doc(hidden)]
    const HAS_NO_FILES: bool = false;

    /// Whether the store has [`Store::open_on`].
    #[doc(hidden)]
    const OPENS_ON_ANY_DISK: bool = false;

    /// Opens the store in an existing folder, or creates an empty store there. This must not take longer for a larger store, not even
    /// after a crash.
    fn open(folder: &Path) -> io::Result<Self>;

    /// Creates a store in an empty folder from the result of [`Store::export`], with bounded memory. Reads `image` to its end.
    fn import(folder: &Path, image: &mut dyn Read) -> io::Result<Self>;

    /// Like [`Store::import`], for a store that gets a few transactions and [`Store::export_compacted`], and is then
    /// deleted. None of it needs to reach the disk.
    #[doc(hidden)]
    fn import_temporary(folder: &Path, image: &mut dyn Read) -> io::Result<Self> {
        Self::import(folder, image)
    }

    /// The same for [`Store::open`].
    #[doc(hidden)]
    fn open_temporary(folder: &Path) -> io::Result<Self> {
        Self::open(folder)
    }

    /// Like [`Store::open`], or with an image like [`Store::import`], but all files lie on `disk`. So the database's own
    /// recovery meets the faults of a simulated disk.
    #[doc(hidden)]
    fn open_on(_disk: Arc<dyn Disk>, _folder: &Path, _image: Option<&mut dyn Read>) -> io::Result<Self> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Begins a transaction.
    fn begin(&self) -> io::Result<Self::Transaction>;

    /// Makes a transaction visible.
    fn commit(&self, transaction: Self::Transaction) -> io::Result<()>;

    /// The room on the disk that a commit of this transaction would take at most, or `None` if that commit should not wait.
    ///
    /// The library asks after each batch of calls. With a number, it may keep the transaction open for about a second,
    /// until a query or a snapshot needs it. That pays if a commit writes whole pages. By default, each batch is committed.
    fn commit_bytes(&self, _transaction: &Self::Transaction) -> Option<u64> {
        None
    }

    /// Makes all earlier commits durable. The library calls this once a second while it writes, and more often during an export.
    /// It runs on a thread beside the transaction's, and may wait for the open transaction.
    fn sync(&self) -> io::Result<()>;

    /// One step of the sync that the library makes once a second. The step 0 makes all earlier commits durable, and
    /// further ones tidy up. Returns whether another step follows. Commits may come between two steps.
    #[doc(hidden)]
    fn sync_step(&self, _number: u32) -> io::Result<bool> {
        self.sync().map(|()| false)
    }

    /// Opens a view of the last commit.
    fn view(&self) -> io::Result<Self::View>;

    /// The size of the data in bytes, roughly.
    fn bytes(&self) -> io::Result<u64>;

    /// The room within the files that holds no data, and that [`Store::bytes`] leaves out. Later writes reuse it,
    /// and an export may need as much for its copy.
    fn unused_bytes(&self) -> io::Result<u64> {
        Ok(0)
    }

    /// Writes an *image* of a view, with bounded memory: all data and all notes. Fails if it notices damage. `out` may be slow.
    /// Even an empty write fails once nobody waits for the image.
    fn export(&self, view: Self::View, out: &mut dyn Write) -> io::Result<()>;

    /// Like [`Store::export`], but `out` is a file on this node's disk, which is discarded after an error. A store that
    /// shields its view from a slow `out` with a temporary copy can do without that copy here.
    fn export_to_disk(&self, view: Self::View, out: &mut dyn Write) -> io::Result<()> {
        self.export(view, out)
    }

    /// Like [`Store::export`], but may leave checks to the receiver's [`Store::check_import`]. `out` fails if it is slow.
    #[doc(hidden)]
    fn export_unchecked(&self, view: Self::View, out: &mut dyn Write) -> io::Result<()> {
        self.export(view, out)
    }

    /// Makes the checks that [`Store::export_unchecked`] has left out. Calls `pause` every few milliseconds, and ends
    /// with its error.
    #[doc(hidden)]
    fn check_import(&self, _pause: &mut dyn FnMut() -> io::Result<()>) -> io::Result<()> {
        Ok(())
    }

    /// Like [`Store::export`] of the last commit, but leaves out the room of deleted data. Only a reshape calls it,
    /// and it uses the store for nothing else meanwhile or afterwards.
    fn export_compacted(&self, out: &mut dyn Write) -> io::Result<()> {
        self.export(self.view()?, out)
    }

    /// Lets a new transaction of a temporary store put off the deletes of `retain_keys`, as long as the service cannot tell.
    #[doc(hidden)]
    fn postpone_deletes(_transaction: &mut Self::Transaction) {}

    /// Creates a temporary store in the empty `folder`, with all that the postponed deletes would leave. The transaction
    /// has changed nothing then. `None` means that the transaction has made its deletes itself.
    #[doc(hidden)]
    fn copy_retained(
        &self,
        _transaction: &mut Self::Transaction,
        _folder: &Path,
    ) -> io::Result<Option<Self>> {
        Ok(None)
    }

    /// Writes the service's data as lines of text, without the notes. Equal data gives equal text, whatever the layout of the files.
    fn describe(view: &Self::View, out: &mut dyn Write) -> io::Result<()>;

    /// Looks for damage in the whole store. Called at a start, if there is a reason for doubt.
    fn check(&mut self) -> io::Result<()>;

    /// Looks for damage in about a mebibyte of the files, beside transactions and views. A round begins at the
    /// position 0. Returns the position in bytes at which it continues, or `None` at its end.
    fn scrub(&self, _position: u64) -> io::Result<Option<u64>> {
        Ok(None)
    }

    /// Sets a note.
    fn put_note(transaction: &mut Self::Transaction, key: u64, note: &[u8]) -> io::Result<()>;

    /// Removes the notes with these keys.
    fn remove_notes(transaction: &mut Self::Transaction, keys: Range<u64>) -> io::Result<()>;

    /// The first note whose key is at least `key`, with its key.
    fn note_from(view: &Self::View, key: u64) -> io::Result<Option<(u64, Vec<u8>)>>;

    /// If an error that the service has returned comes from the disk or from damage, says which. Otherwise the service is at fault.
    fn failure_in(error: &Error) -> Option<io::Error>;

    /// Called before each call of the service with a transaction. A transaction holds any number of calls, and not the same ones on all
    /// replicas. So only the data may pass from one call to the next.
    fn begin_call(_transaction: &mut Self::Transaction, _context: &Context) -> io::Result<()> {
        Ok(())
    }

    /// Called before [`Store::end_call`] if the service has neither failed nor panicked. What the store writes here counts as the call's.
    #[doc(hidden)]
    fn complete_call(_transaction: &mut Self::Transaction) -> Result<(), Error> {
        Ok(())
    }

    /// Called after each call of the service. Fails if the disk has failed meanwhile, even if the service has ignored that.
    fn end_call(_transaction: &mut Self::Transaction) -> io::Result<CallEnd> {
        Ok(CallEnd::Kept)
    }

    /// Lets [`Store::is_abandoned`] become true from now on, and returns whether it ever will. So a store inside a user's own
    /// store, which passes neither call on, keeps its files.
    #[doc(hidden)]
    fn allow_abandoning(&self) -> bool {
        false
    }

    /// Whether the store has let go of its files, as in a crash, to end a call that has exceeded a limit. The library
    /// then opens the folder again, and repeats the commits since the last sync.
    #[doc(hidden)]
    fn is_abandoned(&self) -> bool {
        false
    }

    /// The library has closed the store, but the service still has a view or the transaction. From now on, the store must
    /// change no file, not even when it is dropped, because the folder may be opened again.
    #[doc(hidden)]
    fn let_go(&self) {}

    /// Called before each query.
    fn begin_query(_view: &mut Self::View, _context: &Context) -> io::Result<()> {
        Ok(())
    }

    /// Like [`Store::end_call`], for a query.
    fn end_query(_view: &mut Self::View) -> io::Result<()> {
        Ok(())
    }
}

/// The condition of a transaction after a call of the service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CallEnd {
    /// The transaction goes on.
    Kept,
    /// The call has ruined the whole transaction, as `INSERT OR ROLLBACK` does in SQLite. The library drops the transaction, and repeats
    /// its earlier calls. So this call keeps its reply, but has no effect and no events.
    RolledBack,
}
