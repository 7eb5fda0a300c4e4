//! The interface to the folders in which one group keeps its [state on disk](crate::service::on_disk). Each new store gets a new folder,
//! and the newest finished one counts. All methods may wait for the disk.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::disk::Disk;

/// What is known against a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Doubt {
    /// Nothing.
    None,
    /// The next start must check the whole store.
    Unchecked,
    /// A rescue may have cut the log short. The next start checks the store, and accepts that it has more records.
    Rescued,
    /// A replica has read damage, or has refused the store. A rescue does not use it, but the next start checks it again.
    Unusable,
}

/// A temporary folder on the real disk. Dropping it removes the folder.
pub type Scratch = Box<dyn AsRef<Path> + Send + Sync>;

/// See the module.
pub trait StoreFolders: Send + Sync + 'static {
    /// The newest finished folder.
    fn current(&self) -> io::Result<Option<PathBuf>>;

    /// Creates an empty, unfinished folder.
    fn begin(&self) -> io::Result<PathBuf>;

    /// The format with which a folder was published. `None` if the folder does not say, or is gone.
    fn format(&self, folder: &Path) -> io::Result<Option<String>>;

    /// Makes an unfinished folder the current one, atomically and durably. Returns its new path.
    fn publish(&self, unfinished: &Path, format: &str) -> io::Result<PathBuf>;

    /// Removes all folders but the current one. Those in doubt move aside instead.
    fn tidy(&self) -> io::Result<()>;

    /// Like [`StoreFolders::tidy`], but spares an unfinished folder. Folders that can be sealed need this.
    #[doc(hidden)]
    fn tidy_except(&self, _unfinished: &Path) -> io::Result<()> {
        self.tidy()
    }

    /// Notes durably that an unfinished folder holds a whole store.
    #[doc(hidden)]
    fn seal(&self, _unfinished: &Path, _format: &str) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// The unfinished folders that hold a whole store.
    #[doc(hidden)]
    fn sealed(&self) -> io::Result<Vec<PathBuf>> {
        Ok(Vec::new())
    }

    /// Removes an unfinished folder. By default, it stays until the next [`StoreFolders::tidy`].
    #[doc(hidden)]
    fn discard(&self, _unfinished: &Path) -> io::Result<()> {
        Ok(())
    }

    /// Deletes the current folder, atomically and durably. After a crash, the next [`StoreFolders::tidy`] removes its remains.
    #[doc(hidden)]
    fn delete(&self, _current: &Path) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// The room that the files of a closed store take. Closing a file would end the locks that an open database holds.
    #[doc(hidden)]
    fn bytes(&self, _folder: &Path) -> io::Result<u64> {
        Ok(0)
    }

    /// The last argument of [`StoreFolders::set_doubt`].
    fn doubt(&self, folder: &Path) -> io::Result<Doubt>;

    /// Marks a folder, durably.
    fn set_doubt(&self, folder: &Path, doubt: Doubt) -> io::Result<()>;

    /// Whether an operator wants this store to be used in spite of its damage, because there is no other.
    fn is_only_copy(&self, _folder: &Path) -> bool {
        false
    }

    /// The free space of the disk, if it tells.
    fn free_bytes(&self) -> Option<u64>;

    /// Whether the folders are on a simulated disk. Only then are the following methods needed. Never waits.
    fn is_simulated(&self) -> bool;

    /// The disk with the folders, for a database that [can use any](crate::service::on_disk::Store::open_on).
    #[doc(hidden)]
    fn disk(&self) -> Option<Arc<dyn Disk>> {
        None
    }

    /// Creates a folder in which any other database can run.
    fn scratch(&self) -> io::Result<Scratch>;

    /// Replaces the image in a folder, atomically and durably.
    fn save(&self, folder: &Path, image: &[u8]) -> io::Result<()>;

    /// The image that was saved last. Fails with `InvalidData` if it is damaged.
    fn load(&self, folder: &Path) -> io::Result<Option<Vec<u8>>>;
}
