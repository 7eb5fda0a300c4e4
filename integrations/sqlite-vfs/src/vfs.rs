//! Gives each connection a VFS of its own, because SQLite does not say for which connection it opens a file.
//!
//! A VFS is never freed, so none can end before its connection. A later connection reuses it.

use std::ffi::{CString, c_int};
use std::path::Path;
use std::ptr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use rusqlite::{Connection, Error, OpenFlags, Result, ffi};

use crate::{Observer, file};

static SLOTS: Mutex<Vec<&'static Slot>> = Mutex::new(Vec::new());

/// The part of a VFS that safe code uses. It is free once its observer is gone.
struct Slot {
    name: CString,
    observer: Mutex<Weak<dyn Observer>>,
}

#[repr(C)]
struct Vfs {
    /// A copy of the default VFS with another `xOpen`. The other methods find their own data in the copy.
    base: ffi::sqlite3_vfs,
    default: *mut ffi::sqlite3_vfs,
    slot: &'static Slot,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Opens a connection whose files `observer` follows. It reads only whole pages, and maps none into memory.
pub fn open(path: &Path, flags: OpenFlags, observer: Arc<dyn Observer>) -> Result<Connection> {
    let slot = occupy_slot(Arc::downgrade(&observer))?;
    let connection = Connection::open_with_flags_and_vfs(path, flags, slot.name.as_c_str())?;
    // SAFETY: Nobody reads this value back. It only keeps the slot occupied until the connection closes.
    unsafe { connection.set_clientdata(c"lovebird-observer", Some(observer)) }?;
    Ok(connection)
}

fn occupy_slot(observer: Weak<dyn Observer>) -> Result<&'static Slot> {
    let mut slots = lock(&SLOTS);
    if let Some(&slot) = slots.iter().find(|slot| lock(&slot.observer).strong_count() == 0) {
        *lock(&slot.observer) = observer;
        return Ok(slot);
    }
    let name = CString::new(format!("lovebird-{}", slots.len()))?;
    let slot: &Slot = Box::leak(Box::new(Slot { name, observer: Mutex::new(observer) }));
    match register(slot) {
        ffi::SQLITE_OK => slots.push(slot),
        code => return Err(Error::SqliteFailure(ffi::Error::new(code), None)),
    }
    Ok(slot)
}

fn register(slot: &'static Slot) -> c_int {
    // SAFETY: The VFS of the operating system is static. The new VFS and its name are never freed.
    unsafe {
        let default = ffi::sqlite3_vfs_find(if cfg!(windows) { c"win32" } else { c"unix" }.as_ptr());
        if default.is_null() {
            return ffi::SQLITE_CANTOPEN;
        }
        let base = ffi::sqlite3_vfs {
            szOsFile: (*default).szOsFile + size_of::<file::File>() as c_int,
            pNext: ptr::null_mut(),
            zName: slot.name.as_ptr(),
            xOpen: Some(open_file),
            ..*default
        };
        ffi::sqlite3_vfs_register(Box::into_raw(Box::new(Vfs { base, default, slot })).cast(), 0)
    }
}

unsafe extern "C" fn open_file(
    vfs: *mut ffi::sqlite3_vfs,
    name: ffi::sqlite3_filename,
    file: *mut ffi::sqlite3_file,
    flags: c_int,
    out_flags: *mut c_int,
) -> c_int {
    let vfs = vfs.cast::<Vfs>();
    // SAFETY: SQLite passes the pointer that `register` gave it, and `szOsFile` bytes for the file.
    unsafe {
        (*file).pMethods = ptr::null();
        let Some(observer) = lock(&(*vfs).slot.observer).upgrade() else { return ffi::SQLITE_CANTOPEN };
        file::open((*vfs).default, observer, name, file, flags, out_flags)
    }
}
