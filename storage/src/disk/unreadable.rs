//! Tells a bad sector from a disk that fails as a whole.
//!
//! A read error is damage only if the same range fails again while other ranges can be read. Another node's copy then
//! helps. Otherwise the copy would meet the same disk, and a sound file would be given up for a loose cable.

use std::fs::File;
use std::io;
use std::sync::{Arc, Mutex, Weak};

use super::DiskFile;
use crate::sync::lock;

/// Open files of one disk. After a read error in one, reads of these files show whether the disk still works. None is opened for that
/// alone: closing a second handle of a database would drop the locks of the first.
#[derive(Clone, Default)]
pub(crate) struct Witnesses {
    watched: Arc<Mutex<Vec<Weak<dyn DiskFile>>>>,
    other: Option<Arc<dyn DiskFile>>,
}

impl Witnesses {
    /// Begins with a file that is read only to test the disk, and whose own errors are not examined.
    pub(crate) fn with(other: Option<Arc<dyn DiskFile>>) -> Self {
        Witnesses { other, ..Witnesses::default() }
    }

    /// The reads of the returned file fail with `InvalidData` at a bad sector.
    pub(crate) fn watch(&self, file: Arc<dyn DiskFile>) -> Arc<dyn DiskFile> {
        let mut watched = lock(&self.watched);
        watched.retain(|file| file.strong_count() > 0);
        watched.push(Arc::downgrade(&file));
        Arc::new(Watched { file, witnesses: self.clone() })
    }

    /// Whether the device gives the first or the last byte of any file.
    fn can_read_any(&self) -> bool {
        let can_read = |file: Arc<dyn DiskFile>| {
            let last = file.len().unwrap_or(0).saturating_sub(1);
            file.forget_cached(0, last + 1);
            let mut offsets = [0, last].into_iter().filter(|offset| !is_cached(&*file, *offset));
            offsets.any(|offset| file.read_at(offset, &mut [0]).is_ok_and(|bytes| bytes == 1))
        };
        let watched: Vec<_> = lock(&self.watched).iter().filter_map(Weak::upgrade).collect();
        watched.into_iter().chain(self.other.clone()).any(can_read)
    }
}

/// Whether the page cache may have this byte. It keeps a page that is not written yet, and a read of that says nothing about the device.
#[cfg(target_os = "linux")]
fn is_cached(file: &dyn DiskFile, offset: u64) -> bool {
    use rustix::io::{ReadWriteFlags, preadv2};
    let read = |file| preadv2(file, &mut [io::IoSliceMut::new(&mut [0])], offset, ReadWriteFlags::NOWAIT);
    file.of_system().is_some_and(|file| !proves_uncached(read(file)))
}

/// Judges a read that must not wait for the device. Some file systems refuse all such reads, and then prove nothing.
#[cfg(target_os = "linux")]
fn proves_uncached(read: rustix::io::Result<usize>) -> bool {
    read == Err(rustix::io::Errno::AGAIN)
}

#[cfg(not(target_os = "linux"))]
fn is_cached(_: &dyn DiskFile, _: u64) -> bool {
    false
}

struct Watched {
    file: Arc<dyn DiskFile>,
    witnesses: Witnesses,
}

impl DiskFile for Watched {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        match self.file.read_at(offset, buffer).or_else(|_| self.file.read_at(offset, buffer)) {
            Err(error) if error.kind() != io::ErrorKind::OutOfMemory && self.witnesses.can_read_any() => {
                // The whole disk may have come back just now.
                self.file.read_at(offset, buffer).map_err(|_| {
                    io::Error::new(io::ErrorKind::InvalidData, format!("a sector cannot be read: {error}"))
                })
            }
            read => read,
        }
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file.write_at(offset, bytes)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        self.file.set_len(bytes)
    }

    fn allocate(&self, bytes: u64) -> io::Result<()> {
        self.file.allocate(bytes)
    }

    fn forget_cached(&self, offset: u64, bytes: u64) {
        self.file.forget_cached(offset, bytes);
    }

    fn of_system(&self) -> Option<&File> {
        self.file.of_system()
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::{Disk, MemoryDisk};

    #[test]
    fn a_read_error_is_damage_only_while_other_ranges_can_be_read() {
        let disk = MemoryDisk::new();
        disk.create_dir(Path::new("")).unwrap();
        let witnesses = Witnesses::default();
        let [first, _second] = ["first", "second"].map(|name| {
            let file = disk.create(Path::new(name)).unwrap();
            file.write_at(0, &[1; 100]).unwrap();
            witnesses.watch(file)
        });
        let error = || first.read_at(0, &mut [0; 100]).unwrap_err().kind();
        disk.make_unreadable(Path::new("first"), 0);
        assert_eq!(error(), io::ErrorKind::InvalidData);
        disk.make_unreadable(Path::new("second"), 0);
        assert_eq!(error(), io::ErrorKind::Other);
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn a_file_system_that_cannot_tell_what_is_cached_proves_nothing() {
        use rustix::io::Errno;
        assert!(proves_uncached(Err(Errno::AGAIN)));
        for read in [Ok(1), Ok(0), Err(Errno::OPNOTSUPP), Err(Errno::NOSYS), Err(Errno::INVAL)] {
            assert!(!proves_uncached(read), "{read:?}");
        }
    }
}
