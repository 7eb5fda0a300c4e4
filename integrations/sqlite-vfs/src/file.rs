//! A file of the operating system's VFS, with an [`Observer`] in front of it.
//!
//! All methods rely on SQLite's contract for files: it passes a file that [`open`] has set up and that is not closed
//! yet, from one thread at a time, and each buffer has the stated length.

use std::cell::Cell;
use std::ffi::{c_int, c_void};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::{io, ptr, slice};

use rusqlite::ffi::{self, SQLITE_OK, sqlite3_file};

use crate::simulated::path_of;
use crate::{Observer, Role};

/// The index of the write-ahead log has the number of committed frames here, in the first copy of its header. See
/// <https://sqlite.org/walformat.html>.
const FRAMES_OFFSET: usize = 16;

/// The inner file lies directly behind this value.
#[repr(C, align(8))]
pub(crate) struct File {
    base: sqlite3_file,
    observer: Arc<dyn Observer>,
    role: Role,
    /// The length of a temporary file.
    length: Cell<i64>,
    /// For a database: the first region of the index of its write-ahead log, while that is mapped.
    index: Cell<*mut c_void>,
    /// For a write-ahead log: its database, which SQLite closes later.
    database: *mut sqlite3_file,
    /// The inner file keeps a pointer to its name.
    _temporary_name: Option<Vec<u8>>,
}

impl File {
    fn resize(&self, length: i64) -> io::Result<()> {
        if self.role == Role::Temporary && length != self.length.get() {
            self.observer.resize_temporary(length - self.length.get())?;
            self.length.set(length);
        }
        Ok(())
    }
}

fn inner(file: *mut sqlite3_file) -> *mut sqlite3_file {
    file.cast::<File>().wrapping_add(1).cast()
}

/// Calls a method of the inner file.
macro_rules! call {
    ($file:ident.$method:ident($($argument:expr),*)) => {
        match (*(*inner($file)).pMethods).$method {
            Some(method) => method(inner($file), $($argument),*),
            None => ffi::SQLITE_IOERR,
        }
    };
}

/// A method that only calls that of the inner file.
macro_rules! forward {
    ($method:ident($($argument:ident: $type:ty),*)) => {{
        unsafe extern "C" fn method(file: *mut sqlite3_file, $($argument: $type),*) -> c_int {
            // SAFETY: See the module. The arguments stay as SQLite has passed them.
            unsafe { call!(file.$method($($argument),*)) }
        }
        Some(method)
    }};
}

/// Version 2 has no memory maps, which would bypass `read`.
static METHODS: ffi::sqlite3_io_methods = ffi::sqlite3_io_methods {
    iVersion: 2,
    xClose: Some(close),
    xRead: Some(read),
    xWrite: Some(write),
    xTruncate: Some(truncate),
    xSync: Some(sync),
    xFileSize: forward!(xFileSize(size: *mut i64)),
    xLock: forward!(xLock(level: c_int)),
    xUnlock: forward!(xUnlock(level: c_int)),
    xCheckReservedLock: forward!(xCheckReservedLock(is_locked: *mut c_int)),
    xFileControl: forward!(xFileControl(operation: c_int, argument: *mut c_void)),
    xSectorSize: forward!(xSectorSize()),
    xDeviceCharacteristics: Some(characteristics),
    xShmMap: Some(map),
    xShmLock: forward!(xShmLock(first: c_int, count: c_int, flags: c_int)),
    xShmBarrier: Some(barrier),
    xShmUnmap: Some(unmap),
    xFetch: None,
    xUnfetch: None,
};

/// Opens a file through the VFS `default`, or on the observer's simulated disk.
///
/// # Safety
/// The last four arguments must be those of `xOpen`. `file` must have room for a [`File`] and a file of `default`.
pub(crate) unsafe fn open(
    default: *mut ffi::sqlite3_vfs,
    observer: Arc<dyn Observer>,
    name: ffi::sqlite3_filename,
    file: *mut sqlite3_file,
    flags: c_int,
    out_flags: *mut c_int,
) -> c_int {
    let role = if name.is_null() {
        Role::Temporary
    } else if flags & ffi::SQLITE_OPEN_MAIN_DB != 0 {
        Role::Database
    } else if flags & ffi::SQLITE_OPEN_WAL != 0 {
        Role::Wal
    } else {
        Role::Journal
    };
    // SQLite looks for the parameters of a URI around a name, so the name needs zeros on both sides.
    const PADDING: &[u8] = &[0; 4];
    let temporary_name = (role == Role::Temporary)
        .then(|| [PADDING, observer.temporary_path().as_os_str().as_encoded_bytes(), PADDING].concat());
    let name = temporary_name.as_ref().map_or(name, |name| name.as_ptr().wrapping_add(PADDING.len()).cast());
    // SAFETY: The caller vouches for the pointers. The name lives until `close`, which drops the `File`.
    unsafe {
        (*inner(file)).pMethods = ptr::null();
        let Some(open) = (*default).xOpen else { return ffi::SQLITE_CANTOPEN };
        let code = match observer.simulated_files().map(|files| files.open(path_of(name), flags)) {
            None => open(default, name, inner(file), flags, out_flags),
            Some(Ok(simulated)) => {
                simulated.put_at(inner(file));
                if !out_flags.is_null() {
                    out_flags.write(flags);
                }
                SQLITE_OK
            }
            Some(Err(_)) => ffi::SQLITE_CANTOPEN,
        };
        // SQLite closes every file that has methods, even if opening it has failed.
        if !(*inner(file)).pMethods.is_null() {
            let base = sqlite3_file { pMethods: &METHODS };
            file.cast::<File>().write(File {
                base,
                observer,
                role,
                length: Cell::new(0),
                index: Cell::new(ptr::null_mut()),
                database: if role == Role::Wal {
                    ffi::sqlite3_database_file_object(name)
                } else {
                    ptr::null_mut()
                },
                _temporary_name: temporary_name,
            });
        }
        code
    }
}

fn code_of(error: io::Error) -> c_int {
    match error.kind() {
        io::ErrorKind::InvalidData => ffi::SQLITE_CORRUPT,
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => ffi::SQLITE_FULL,
        _ => ffi::SQLITE_IOERR,
    }
}

unsafe extern "C" fn close(file: *mut sqlite3_file) -> c_int {
    // SAFETY: See the module. SQLite does not use the file again, so its value can be moved out.
    unsafe {
        let code = call!(file.xClose());
        drop(file.cast::<File>().read().resize(0));
        (*file).pMethods = ptr::null();
        code
    }
}

unsafe extern "C" fn read(file: *mut sqlite3_file, buffer: *mut c_void, count: c_int, offset: i64) -> c_int {
    // SAFETY: See the module. The whole buffer is initialized after a read, because a short one fills it with zeros.
    unsafe {
        let own = &*file.cast::<File>();
        let mut code = call!(file.xRead(buffer, count, offset));
        if code != SQLITE_OK && code != ffi::SQLITE_IOERR_SHORT_READ {
            buffer.cast::<u8>().write_bytes(0, count as usize);
            let bytes = slice::from_raw_parts_mut(buffer.cast(), count as usize);
            code = match own.observer.read_again(own.role, offset as u64, bytes) {
                Ok(length) if length == bytes.len() => SQLITE_OK,
                Ok(_) => ffi::SQLITE_IOERR_SHORT_READ,
                Err(error) => return code_of(error),
            };
        }
        let bytes = slice::from_raw_parts(buffer.cast(), count as usize);
        own.observer.after_read(own.role, offset as u64, bytes).map_or_else(code_of, |()| code)
    }
}

unsafe extern "C" fn write(
    file: *mut sqlite3_file,
    buffer: *const c_void,
    count: c_int,
    offset: i64,
) -> c_int {
    // SAFETY: See the module.
    unsafe {
        let own = &*file.cast::<File>();
        let bytes = slice::from_raw_parts(buffer.cast(), count as usize);
        let admitted = own
            .resize(own.length.get().max(offset + i64::from(count)))
            .and_then(|()| own.observer.before_write(own.role, offset as u64, bytes));
        let code = match admitted {
            Err(error) => code_of(error),
            Ok(()) if own.observer.discards_writes(own.role) => SQLITE_OK,
            Ok(()) => own.observer.change_file(&mut || call!(file.xWrite(buffer, count, offset))),
        };
        let code = match code {
            SQLITE_OK => {
                own.observer.after_write(own.role, offset as u64, bytes).map_or_else(code_of, |()| SQLITE_OK)
            }
            code => code,
        };
        if code == ffi::SQLITE_FULL {
            own.observer.on_full_disk();
        }
        code
    }
}

unsafe extern "C" fn truncate(file: *mut sqlite3_file, length: i64) -> c_int {
    // SAFETY: See the module.
    unsafe {
        let own = &*file.cast::<File>();
        own.resize(length)
            .and_then(|()| own.observer.before_truncate(own.role, length as u64))
            .map_or_else(code_of, |()| own.observer.change_file(&mut || call!(file.xTruncate(length))))
    }
}

unsafe extern "C" fn sync(file: *mut sqlite3_file, flags: c_int) -> c_int {
    // SAFETY: See the module. A connection uses its files on one thread. The index is mapped, and SQLite changes the
    // aligned number in it from other threads.
    unsafe {
        let own = &*file.cast::<File>();
        let index =
            own.database.cast::<File>().as_ref().map_or(ptr::null_mut(), |database| database.index.get());
        let frames = (!index.is_null())
            .then(|| AtomicU32::from_ptr(index.byte_add(FRAMES_OFFSET).cast()).load(Ordering::SeqCst));
        let sync = |()| own.observer.change_file(&mut || call!(file.xSync(flags)));
        match own.observer.before_sync(own.role).map_or_else(code_of, sync) {
            SQLITE_OK if own.role == Role::Wal => {
                own.observer.after_wal_sync(frames).map_or_else(code_of, |()| SQLITE_OK)
            }
            code => code,
        }
    }
}

unsafe extern "C" fn map(
    file: *mut sqlite3_file,
    region: c_int,
    bytes: c_int,
    extends: c_int,
    out: *mut *mut c_void,
) -> c_int {
    // SAFETY: See the module.
    unsafe {
        let code = call!(file.xShmMap(region, bytes, extends, out));
        if region == 0 && code == SQLITE_OK {
            (*file.cast::<File>()).index.set(*out);
        }
        code
    }
}

unsafe extern "C" fn unmap(file: *mut sqlite3_file, deletes: c_int) -> c_int {
    // SAFETY: See the module.
    unsafe {
        (*file.cast::<File>()).index.set(ptr::null_mut());
        call!(file.xShmUnmap(deletes))
    }
}

/// Keeps SQLite from reading parts of the pages of a large value.
unsafe extern "C" fn characteristics(file: *mut sqlite3_file) -> c_int {
    // SAFETY: See the module.
    let flags = unsafe { call!(file.xDeviceCharacteristics()) };
    flags & !ffi::SQLITE_IOCAP_SUBPAGE_READ
}

unsafe extern "C" fn barrier(file: *mut sqlite3_file) {
    // SAFETY: See the module.
    unsafe {
        if let Some(barrier) = (*(*inner(file)).pMethods).xShmBarrier {
            barrier(inner(file));
        }
    }
}
