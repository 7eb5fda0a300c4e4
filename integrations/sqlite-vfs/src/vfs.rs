//! Gives each connection a VFS of its own, because SQLite does not say for which connection it opens a file.
//!
//! A VFS is never freed, so none can end before its connection. A later connection reuses it.

use std::ffi::{CStr, CString, c_char, c_int};
use std::path::Path;
use std::ptr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use rusqlite::{Connection, Error, OpenFlags, Result, ffi};

use crate::simulated::path_of;
use crate::{Observer, SimulatedFiles, file};

static SLOTS: Mutex<Vec<&'static Slot>> = Mutex::new(Vec::new());

/// The part of a VFS that safe code uses. It is free once its observer is gone.
struct Slot {
    name: CString,
    observer: Mutex<Weak<dyn Observer>>,
}

#[repr(C)]
struct Vfs {
    /// A copy of the default VFS with other methods for files. The other methods find their own data in the copy.
    base: ffi::sqlite3_vfs,
    default: *mut ffi::sqlite3_vfs,
    slot: &'static Slot,
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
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
            xDelete: Some(delete),
            xAccess: Some(access),
            xFullPathname: Some(full_path),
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

/// Calls `simulated` if the files of the connection are simulated, and otherwise `real` with the default VFS.
///
/// # Safety
/// `vfs` must be a pointer that [`register`] has given to SQLite.
unsafe fn choose(
    vfs: *mut ffi::sqlite3_vfs,
    simulated: impl FnOnce(&SimulatedFiles) -> c_int,
    real: impl FnOnce(*mut ffi::sqlite3_vfs) -> Option<c_int>,
) -> c_int {
    // SAFETY: The caller vouches for it, and these two fields never change.
    let (slot, default) = unsafe { ((*vfs.cast::<Vfs>()).slot, (*vfs.cast::<Vfs>()).default) };
    let Some(observer) = lock(&slot.observer).upgrade() else { return ffi::SQLITE_IOERR };
    observer.simulated_files().map_or_else(|| real(default).unwrap_or(ffi::SQLITE_IOERR), simulated)
}

unsafe extern "C" fn delete(vfs: *mut ffi::sqlite3_vfs, name: *const c_char, syncs: c_int) -> c_int {
    // SAFETY: The arguments are those of `xDelete`.
    unsafe {
        choose(
            vfs,
            |files| files.delete(path_of(name), syncs != 0),
            |default| Some((*default).xDelete?(default, name, syncs)),
        )
    }
}

unsafe extern "C" fn access(
    vfs: *mut ffi::sqlite3_vfs,
    name: *const c_char,
    flags: c_int,
    out: *mut c_int,
) -> c_int {
    // SAFETY: The arguments are those of `xAccess`.
    unsafe {
        let simulated = |files: &SimulatedFiles| {
            let exists = files.has(path_of(name)).map(|exists| out.write(exists.into()));
            exists.map_or(ffi::SQLITE_IOERR_ACCESS, |()| ffi::SQLITE_OK)
        };
        choose(vfs, simulated, |default| Some((*default).xAccess?(default, name, flags, out)))
    }
}

/// A simulated disk has no working directory.
unsafe extern "C" fn full_path(
    vfs: *mut ffi::sqlite3_vfs,
    name: *const c_char,
    room: c_int,
    out: *mut c_char,
) -> c_int {
    // SAFETY: The arguments are those of `xFullPathname`, so `out` has room for `room` bytes.
    unsafe {
        let simulated = |_: &SimulatedFiles| {
            let bytes = CStr::from_ptr(name).count_bytes() + 1;
            if bytes > room as usize {
                return ffi::SQLITE_CANTOPEN;
            }
            out.copy_from(name, bytes);
            ffi::SQLITE_OK
        };
        choose(vfs, simulated, |default| Some((*default).xFullPathname?(default, name, room, out)))
    }
}
