//! A folder on a disk: for the files of a backup, for temporary files, or as the place of an archive.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::{fmt, io};

use async_trait::async_trait;
use bytes::Bytes;
use lovebird_core::ports::runtime;
use lovebird_storage::Disk;
use lovebird_storage::disk::read_exact_at;

use crate::{Place, cannot, lock};

/// A file gets its final name only while its writer has locked this file in the same folder.
const LOCK: &str = ".lock";

/// A folder on a disk. Cheap to clone.
#[derive(Clone)]
pub struct Folder {
    pub(crate) disk: Arc<dyn Disk>,
    path: PathBuf,
    /// The threads of this process take turns at the [`LOCK`].
    naming: Arc<Mutex<()>>,
}

impl Folder {
    /// The folder at `path`.
    pub fn new(disk: Arc<dyn Disk>, path: impl Into<PathBuf>) -> Folder {
        Folder { disk, path: path.into(), naming: Arc::default() }
    }

    pub(crate) fn file(&self, name: &str) -> LocalFile {
        LocalFile { disk: self.disk.clone(), path: self.path.join(name) }
    }

    /// A folder within this one, without what an earlier run has left there.
    pub(crate) fn emptied(&self, name: &str) -> io::Result<Folder> {
        let path = self.path.join(name);
        let create = || {
            if self.disk.exists(&path)? {
                self.disk.remove_dir(&path)?;
            }
            self.disk.create_dir(&path)
        };
        create().map_err(|error| cannot("create", path.display(), &error))?;
        Ok(Folder::new(self.disk.clone(), path))
    }

    pub(crate) async fn sync(&self) -> io::Result<()> {
        let synced = self.on_disk("", |folder, _| folder.disk.sync_dir(&folder.path)).await;
        synced.map_err(|error| cannot("sync", self, &error))
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        name: &str,
        work: impl FnOnce(&Folder, &Path) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let folder = self.clone();
        let path = self.path.join(name);
        runtime::blocking(move || work(&folder, &path)).await
    }

    fn write_once(&self, path: &Path, partial: &Path, bytes: &[u8]) -> io::Result<()> {
        let parent = path.parent().unwrap_or(&self.path);
        if !self.disk.exists(parent)? {
            self.disk.create_dir(parent)?;
        }
        let file = self.disk.create(partial)?;
        file.write_at(0, bytes)?;
        file.sync_data()?;
        let _turn = lock(&self.naming);
        let _lock = self.disk.lock(&parent.join(LOCK))?;
        if self.disk.exists(path)? {
            // The caller may rely on this file, but its writer may have ended before the sync.
            self.disk.sync_dir(parent)?;
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        self.disk.rename(partial, path)?;
        self.disk.sync_dir(parent)
    }
}

impl fmt::Display for Folder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.path.display().fmt(f)
    }
}

#[async_trait]
impl Place for Folder {
    async fn create(&self, name: &str, bytes: Bytes) -> io::Result<()> {
        let partial = self.path.join(format!("{name}.{:016x}.partial", runtime::random_u64()));
        self.on_disk(name, move |folder, path| {
            folder.write_once(path, &partial, &bytes).inspect_err(|_| _ = folder.disk.remove(&partial))
        })
        .await
    }

    async fn read(&self, name: &str) -> io::Result<Bytes> {
        self.on_disk(name, |folder, path| {
            let file = folder.disk.open(path)?;
            let mut bytes = vec![0; file.len()? as usize];
            read_exact_at(&*file, 0, &mut bytes).map(|()| bytes.into())
        })
        .await
    }

    async fn list(&self, folder: &str) -> io::Result<Vec<String>> {
        self.on_disk(folder, |folder, path| unless_absent(folder.disk.list(path))).await
    }

    async fn delete(&self, name: &str) -> io::Result<()> {
        self.on_disk(name, |folder, path| {
            let parent = path.parent().unwrap_or(&folder.path);
            unless_absent(folder.disk.remove(path).and_then(|()| folder.disk.sync_dir(parent)))
        })
        .await
    }
}

fn unless_absent<T: Default>(result: io::Result<T>) -> io::Result<T> {
    match result {
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
            Ok(T::default())
        }
        result => result,
    }
}

/// A file that is open only during a call, because a backup may have thousands.
#[derive(Clone)]
pub(crate) struct LocalFile {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) path: PathBuf,
}

impl LocalFile {
    fn failed(&self, verb: &str, error: &io::Error) -> io::Error {
        cannot(verb, self.path.display(), error)
    }

    /// Makes this an empty file.
    pub(crate) fn begin(&self) -> io::Result<()> {
        self.remove()?;
        self.disk.create(&self.path).map(drop).map_err(|error| self.failed("create", &error))
    }

    pub(crate) fn append(&self, bytes: &[u8]) -> io::Result<()> {
        let written = self.disk.open(&self.path).and_then(|file| file.write_at(file.len()?, bytes));
        written.map_err(|error| self.failed("write", &error))
    }

    pub(crate) fn read(&self, offset: u64, length: u64) -> io::Result<Bytes> {
        let mut bytes = vec![0; length as usize];
        let read = self.disk.open(&self.path).and_then(|file| read_exact_at(&*file, offset, &mut bytes));
        read.map(|()| bytes.into()).map_err(|error| self.failed("read", &error))
    }

    pub(crate) fn remove(&self) -> io::Result<()> {
        unless_absent(self.disk.remove(&self.path)).map_err(|error| self.failed("delete", &error))
    }

    /// The name of this file while it is incomplete.
    pub(crate) fn partial(&self) -> LocalFile {
        LocalFile { disk: self.disk.clone(), path: self.path.with_added_extension("partial") }
    }

    /// Makes the content of the [partial](LocalFile::partial) file durable, and gives it this name.
    pub(crate) async fn finish(&self) -> io::Result<()> {
        let partial = self.partial();
        let path = self.path.clone();
        let finishing = runtime::blocking(move || {
            partial.disk.open(&partial.path)?.sync_data()?;
            partial.disk.rename(&partial.path, &path)
        });
        finishing.await.map_err(|error| self.failed("write", &error))
    }
}
