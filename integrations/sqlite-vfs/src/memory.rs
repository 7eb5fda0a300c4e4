//! Counts what SQLite allocates on one thread. SQLite's own limit holds for the whole process, so with it one large
//! query would make the commands of all groups fail.

use std::cell::Cell;
use std::ffi::{c_int, c_void};
use std::sync::OnceLock;
use std::{mem, ptr};

use rusqlite::ffi;

/// The watcher is asked each time that SQLite has allocated this much.
const STEP_BYTES: i64 = 64 << 10;

/// The functions of SQLite's own allocator.
struct Allocator {
    allocate: unsafe extern "C" fn(c_int) -> *mut c_void,
    reallocate: unsafe extern "C" fn(*mut c_void, c_int) -> *mut c_void,
    free: unsafe extern "C" fn(*mut c_void),
    size: unsafe extern "C" fn(*mut c_void) -> c_int,
}

static ORIGINAL: OnceLock<Allocator> = OnceLock::new();

struct Watch<'a> {
    allows: &'a dyn Fn(u64) -> bool,
    held: Cell<i64>,
    unasked: Cell<i64>,
}

thread_local!(static WATCH: Cell<*const Watch<'static>> = const { Cell::new(ptr::null()) });

thread_local!(static HAS_LACKED: Cell<bool> = const { Cell::new(false) });

/// Whether the system has refused SQLite an allocation on this thread, since the last [`watch_memory`] has begun.
pub fn has_lacked_memory() -> bool {
    HAS_LACKED.get()
}

fn noting_lack(block: *mut c_void) -> *mut c_void {
    if block.is_null() {
        HAS_LACKED.set(true);
    }
    block
}

/// Runs `work`. Meanwhile, SQLite's allocations on this thread fail if `allows` refuses them. It gets the number of
/// bytes that `work` would then hold, and must not call SQLite. Within another such call, only the outer one counts.
pub fn watch_memory<T>(allows: &dyn Fn(u64) -> bool, work: impl FnOnce() -> T) -> T {
    struct End;
    impl Drop for End {
        fn drop(&mut self) {
            WATCH.set(ptr::null());
        }
    }
    if !WATCH.get().is_null() {
        return work();
    }
    HAS_LACKED.set(false);
    let watch = Watch { allows, held: Cell::new(0), unasked: Cell::new(0) };
    WATCH.set(ptr::from_ref(&watch).cast());
    let _end = End;
    work()
}

/// Counts a change of the allocated bytes, unless the watcher refuses it.
fn admits(change: impl FnOnce() -> c_int) -> bool {
    // SAFETY: `watch_memory` resets the pointer before its value ends, and no other thread sees it.
    let Some(watch) = (unsafe { WATCH.get().as_ref() }) else { return true };
    let change = i64::from(change());
    let held = (watch.held.get() + change).max(0);
    watch.unasked.update(|unasked| unasked + change.max(0));
    if watch.unasked.get() >= STEP_BYTES {
        watch.unasked.set(0);
        if !(watch.allows)(held.cast_unsigned()) {
            return false;
        }
    }
    watch.held.set(held);
    true
}

fn original() -> &'static Allocator {
    ORIGINAL.get().expect("`install` has kept it before it replaced it")
}

unsafe extern "C" fn allocate(bytes: c_int) -> *mut c_void {
    // SAFETY: The argument is the one that SQLite has meant for this function.
    unsafe { if admits(|| bytes) { noting_lack((original().allocate)(bytes)) } else { ptr::null_mut() } }
}

unsafe extern "C" fn reallocate(block: *mut c_void, bytes: c_int) -> *mut c_void {
    // SAFETY: SQLite passes a live block of the original allocator.
    unsafe {
        if admits(|| bytes - (original().size)(block)) {
            noting_lack((original().reallocate)(block, bytes))
        } else {
            ptr::null_mut()
        }
    }
}

unsafe extern "C" fn free(block: *mut c_void) {
    // SAFETY: SQLite passes a live block of the original allocator.
    unsafe {
        admits(|| -(original().size)(block));
        (original().free)(block);
    }
}

/// SQLite accepts another allocator only before its first use, and only while no other thread calls it. A program may
/// open databases of its own at any time. So the loader runs `install` before `main`.
#[used]
#[cfg_attr(target_vendor = "apple", unsafe(link_section = "__DATA,__mod_init_func,mod_init_funcs"))]
#[cfg_attr(all(unix, not(target_vendor = "apple")), unsafe(link_section = ".init_array"))]
static INSTALL: extern "C" fn() = install;

extern "C" fn install() {
    // SAFETY: No other thread runs yet. Zero is valid for all fields, and SQLite copies the methods that it gets.
    unsafe {
        let mut methods: ffi::sqlite3_mem_methods = mem::zeroed();
        ffi::sqlite3_config(ffi::SQLITE_CONFIG_GETMALLOC, &raw mut methods);
        let ffi::sqlite3_mem_methods {
            xMalloc: Some(new),
            xRealloc: Some(resize),
            xFree: Some(release),
            xSize: Some(size),
            ..
        } = methods
        else {
            return;
        };
        ORIGINAL.get_or_init(|| Allocator { allocate: new, reallocate: resize, free: release, size });
        methods.xMalloc = Some(allocate);
        methods.xRealloc = Some(reallocate);
        methods.xFree = Some(free);
        ffi::sqlite3_config(ffi::SQLITE_CONFIG_MALLOC, &raw const methods);
    }
}
