//! One open file on a simulated disk, behind SQLite's table of methods.
//!
//! All methods rely on SQLite's contract for files, as [those in front of them](crate::file) do.

use std::ffi::{c_int, c_void};
use std::path::PathBuf;
use std::sync::atomic::{Ordering, fence};
use std::sync::{Arc, Mutex};
use std::{io, ptr, slice};

use lovebird_core::ports::disk::{Disk, DiskFile};
use rusqlite::ffi::{self, SQLITE_BUSY, SQLITE_OK, sqlite3_file};

use super::locks::{Held, Shared};
use crate::vfs::lock;

pub(crate) struct SimulatedFile {
    file: Arc<dyn DiskFile>,
    shared: Arc<Mutex<Shared>>,
    held: Held,
    unsynced_folder: Option<(Arc<dyn Disk>, PathBuf)>,
}

/// What SQLite holds for an open file. It lies in the memory meant for a file of the operating system's VFS, which is always larger.
#[repr(C)]
struct Handle {
    base: sqlite3_file,
    file: *mut SimulatedFile,
}

impl SimulatedFile {
    pub(super) fn new(
        file: Arc<dyn DiskFile>,
        shared: Arc<Mutex<Shared>>,
        unsynced_folder: Option<(Arc<dyn Disk>, PathBuf)>,
    ) -> Self {
        SimulatedFile { file, shared, held: Held::default(), unsynced_folder }
    }

    /// Hands this file to SQLite.
    ///
    /// # Safety
    /// `place` must have aligned room for two pointers.
    pub(crate) unsafe fn put_at(self, place: *mut sqlite3_file) {
        let handle =
            Handle { base: sqlite3_file { pMethods: &METHODS }, file: Box::into_raw(Box::new(self)) };
        // SAFETY: The caller vouches for it.
        unsafe { place.cast::<Handle>().write(handle) }
    }

    fn sync(&mut self) -> io::Result<()> {
        self.file.sync_data()?;
        self.unsynced_folder.take().map_or(Ok(()), |(disk, folder)| disk.sync_dir(&folder))
    }

    /// Returns `SQLITE_BUSY` if `change` has failed.
    fn with_locks(&mut self, change: impl FnOnce(&mut Shared, &mut Held) -> bool) -> c_int {
        if change(&mut lock(&self.shared), &mut self.held) { SQLITE_OK } else { SQLITE_BUSY }
    }

    fn release(&mut self, change: impl FnOnce(&mut Shared, &mut Held)) -> c_int {
        change(&mut lock(&self.shared), &mut self.held);
        SQLITE_OK
    }
}

/// # Safety
/// See the module.
unsafe fn own<'a>(file: *mut sqlite3_file) -> &'a mut SimulatedFile {
    // SAFETY: `put_at` has stored a box here, and only one thread at a time uses it.
    unsafe { &mut *(*file.cast::<Handle>()).file }
}

/// The code that SQLite's Unix VFS would return for this result. `failure` is the operation's usual error code.
fn code_of(result: io::Result<()>, failure: c_int) -> c_int {
    match result {
        Ok(()) => SQLITE_OK,
        Err(error) if error.kind() == io::ErrorKind::StorageFull && failure == ffi::SQLITE_IOERR_WRITE => {
            ffi::SQLITE_FULL
        }
        Err(_) => failure,
    }
}

/// A method that needs no pointer but the file's.
macro_rules! method {
    (|$file:pat_param $(, $argument:ident: $type:ty)*| $body:expr) => {{
        unsafe extern "C" fn method(file: *mut sqlite3_file $(, $argument: $type)*) -> c_int {
            // SAFETY: See the module.
            let $file = unsafe { own(file) };
            $body
        }
        Some(method)
    }};
}

static METHODS: ffi::sqlite3_io_methods = ffi::sqlite3_io_methods {
    iVersion: 2,
    xClose: Some(close),
    xRead: Some(read),
    xWrite: Some(write),
    xTruncate: method!(|it, length: i64| code_of(it.file.set_len(length as u64), ffi::SQLITE_IOERR_TRUNCATE)),
    xSync: method!(|it, _flags: c_int| code_of(it.sync(), ffi::SQLITE_IOERR_FSYNC)),
    xFileSize: Some(size),
    xLock: method!(|it, level: c_int| it.with_locks(|shared, held| shared.lock(held, level))),
    xUnlock: method!(|it, level: c_int| it.release(|shared, held| shared.unlock(held, level))),
    xCheckReservedLock: Some(has_writer),
    xFileControl: method!(|_, _operation: c_int, _argument: *mut c_void| ffi::SQLITE_NOTFOUND),
    // These two answers are the defaults of Unix.
    xSectorSize: method!(|_| 4096),
    xDeviceCharacteristics: method!(|_| ffi::SQLITE_IOCAP_POWERSAFE_OVERWRITE),
    xShmMap: Some(map),
    xShmLock: method!(|it, first: c_int, count: c_int, flags: c_int| {
        let numbers = first as usize..(first + count) as usize;
        match flags & ffi::SQLITE_SHM_UNLOCK {
            0 => it.with_locks(|shared, held| {
                shared.lock_slots(held, numbers, flags & ffi::SQLITE_SHM_EXCLUSIVE != 0)
            }),
            _ => it.release(|shared, held| shared.unlock_slots(held, numbers)),
        }
    }),
    xShmBarrier: Some(barrier),
    xShmUnmap: method!(|it, _deletes: c_int| it.release(Shared::unmap)),
    xFetch: None,
    xUnfetch: None,
};

unsafe extern "C" fn close(file: *mut sqlite3_file) -> c_int {
    // SAFETY: See the module. SQLite does not use the file again.
    let mut closed = unsafe {
        (*file).pMethods = ptr::null();
        Box::from_raw((*file.cast::<Handle>()).file)
    };
    closed.release(|shared, held| shared.unlock(held, ffi::SQLITE_LOCK_NONE))
}

unsafe extern "C" fn read(file: *mut sqlite3_file, buffer: *mut c_void, count: c_int, offset: i64) -> c_int {
    // SAFETY: See the module. The zeros initialize the buffer, and are what SQLite expects beyond the end of a file.
    let (own, buffer) = unsafe {
        buffer.cast::<u8>().write_bytes(0, count as usize);
        (own(file), slice::from_raw_parts_mut(buffer.cast::<u8>(), count as usize))
    };
    match own.file.read_at(offset as u64, buffer) {
        Ok(bytes) if bytes == buffer.len() => SQLITE_OK,
        Ok(_) => ffi::SQLITE_IOERR_SHORT_READ,
        Err(_) => ffi::SQLITE_IOERR_READ,
    }
}

unsafe extern "C" fn write(
    file: *mut sqlite3_file,
    buffer: *const c_void,
    count: c_int,
    offset: i64,
) -> c_int {
    // SAFETY: See the module.
    let (own, bytes) = unsafe { (own(file), slice::from_raw_parts(buffer.cast::<u8>(), count as usize)) };
    code_of(own.file.write_at(offset as u64, bytes), ffi::SQLITE_IOERR_WRITE)
}

unsafe extern "C" fn size(file: *mut sqlite3_file, out: *mut i64) -> c_int {
    // SAFETY: See the module.
    let (own, out) = unsafe { (own(file), &mut *out) };
    code_of(own.file.len().map(|length| *out = length.cast_signed()), ffi::SQLITE_IOERR_FSTAT)
}

unsafe extern "C" fn has_writer(file: *mut sqlite3_file, out: *mut c_int) -> c_int {
    // SAFETY: See the module.
    unsafe { out.write(lock(&own(file).shared).has_writer().into()) };
    SQLITE_OK
}

unsafe extern "C" fn map(
    file: *mut sqlite3_file,
    region: c_int,
    bytes: c_int,
    extends: c_int,
    out: *mut *mut c_void,
) -> c_int {
    // SAFETY: See the module.
    let own = unsafe { own(file) };
    let address = lock(&own.shared).map(&mut own.held, region as usize, bytes as usize, extends != 0);
    // SAFETY: See the module.
    unsafe { out.write(address) };
    SQLITE_OK
}

unsafe extern "C" fn barrier(_: *mut sqlite3_file) {
    fence(Ordering::SeqCst);
}
