//! The interface to the files about records that cannot be applied. All methods may wait for the disk.

use std::io;

use crate::format::identity::GroupId;
use crate::format::skip::Ledgers;

/// The files of one node.
pub trait SkipFiles: Send + Sync + 'static {
    /// Returns the ledgers that were saved last, or empty ones.
    fn load(&self) -> io::Result<Ledgers>;

    /// Replaces the ledgers in one step. Returns when they are durable.
    fn save(&self, ledgers: &Ledgers) -> io::Result<()>;

    /// Opens or creates the file with the progress marks. Also returns its content.
    fn open_marks(&self) -> io::Result<(Box<dyn MarkFile>, Vec<u8>)>;

    /// A number that changes whenever unsynced writes may have been lost. `None` if the system has none.
    fn boot_id(&self) -> Option<u64>;

    /// Keeps a failed record for the developer, unless it is kept already. Removes the group's oldest ones.
    fn keep_record(&self, group: GroupId, index: u64, bytes: &[u8]) -> io::Result<()>;
}

/// A file that is overwritten in place.
pub trait MarkFile: Send + Sync + 'static {
    /// Writes bytes that outlast the process, but not the machine.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Makes the file durable.
    fn sync(&self) -> io::Result<()>;
}
