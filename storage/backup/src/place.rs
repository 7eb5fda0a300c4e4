//! The interface to the storage of an archive.

use std::{fmt, io};

use async_trait::async_trait;
use bytes::Bytes;

/// Stores objects that never change. Their names have parts with `/` between them. An object has a few MiB, unless one entry is larger.
///
/// `ConnectionReset`, `TimedOut` and `ResourceBusy` are passing failures. The request may have taken effect, and is repeated.
#[async_trait]
pub trait Place: fmt::Display + Send + Sync {
    /// Stores a new object, atomically and durably. Fails with `AlreadyExists` instead of replacing one.
    async fn create(&self, name: &str, bytes: Bytes) -> io::Result<()>;

    /// Reads a whole object. Fails with `NotFound` if there is none.
    async fn read(&self, name: &str) -> io::Result<Bytes>;

    /// The last parts of the names of the objects and folders within a folder, in any order. The top folder has the empty name.
    /// A folder that does not exist is empty.
    async fn list(&self, folder: &str) -> io::Result<Vec<String>>;

    /// The names of a folder's objects that sort after `name`, in any order. A server can skip the others without reading them.
    async fn list_after(&self, folder: &str, name: &str) -> io::Result<Vec<String>> {
        let mut names = self.list(folder).await?;
        names.retain(|other| other.as_str() > name);
        Ok(names)
    }

    /// Removes an object, durably. Succeeds if it is gone already.
    async fn delete(&self, name: &str) -> io::Result<()>;
}
