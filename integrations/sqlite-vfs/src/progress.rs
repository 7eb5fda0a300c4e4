//! A progress handler that may borrow, which that of rusqlite may not.

use std::ffi::{c_int, c_void};
use std::ptr;

use rusqlite::{Connection, ffi};

type Handler<'a> = &'a mut dyn FnMut() -> bool;

/// While `work` runs, calls `goes_on` after every `steps` steps, and interrupts the statement if it returns false.
/// Afterwards, the connection has no progress handler.
pub fn watch_progress<T>(
    connection: &mut Connection,
    steps: u16,
    mut goes_on: Handler<'_>,
    work: impl FnOnce(&Connection) -> T,
) -> T {
    let watched = Watched(connection);
    // SAFETY: `watched` removes the handler before `goes_on` ends, even after a panic. `work` gets only a shared
    // reference, so the connection stays open and on this thread. The handler cannot reach the connection.
    unsafe {
        ffi::sqlite3_progress_handler(watched.0.handle(), steps.into(), Some(call), (&raw mut goes_on).cast())
    };
    work(watched.0)
}

unsafe extern "C" fn call(handler: *mut c_void) -> c_int {
    // SAFETY: This is the pointer from `watch_progress`, which is still running.
    let goes_on = unsafe { &mut *handler.cast::<Handler<'_>>() };
    c_int::from(!goes_on())
}

struct Watched<'a>(&'a Connection);

impl Drop for Watched<'_> {
    fn drop(&mut self) {
        // SAFETY: The handle is open while the connection is borrowed.
        unsafe { ffi::sqlite3_progress_handler(self.0.handle(), 0, None, ptr::null_mut()) };
    }
}
