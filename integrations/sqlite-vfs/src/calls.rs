//! Asks a guard before each call of a built-in scalar function, and before each scan of `json_each` or `json_tree`.
//!
//! The functions are redirected for the whole process. A connection that nobody watches gets the originals' results.

use std::cell::Cell;
use std::ffi::{CStr, c_char, c_int};
use std::sync::LazyLock;
use std::{ptr, slice};

use rusqlite::types::ValueRef;
use rusqlite::{Connection, Error, Result, ffi};

use crate::builtins::Builtins;

/// SQLite does not load the contents of a column for these.
const FUNCTIONS_WITHOUT_CONTENTS: [&str; 4] = ["length", "octet_length", "subtype", "typeof"];

/// A call that has not begun yet.
#[derive(Debug)]
pub struct FunctionCall<'a> {
    name: &'a str,
    values: &'a [*mut ffi::sqlite3_value],
}

impl FunctionCall<'_> {
    /// The function's name in lower case. `json_each` also stands for `json_tree`, `jsonb_each` and `jsonb_tree`.
    pub fn name(&self) -> &str {
        self.name
    }

    /// The bytes of each argument. A number and `NULL` have none.
    pub fn lengths(&self) -> impl Iterator<Item = u64> {
        self.values.iter().map(|&value| {
            // SAFETY: The value is valid during the call. A number is not asked, because SQLite would convert it.
            unsafe {
                match ffi::sqlite3_value_type(value) {
                    ffi::SQLITE_TEXT | ffi::SQLITE_BLOB => ffi::sqlite3_value_bytes(value) as u64,
                    _ => 0,
                }
            }
        })
    }

    /// An argument, if it is a text or a blob whose contents SQLite has loaded.
    pub fn contents(&self, index: usize) -> Option<ValueRef<'_>> {
        let value = *self.values.get(index).filter(|_| !FUNCTIONS_WITHOUT_CONTENTS.contains(&self.name))?;
        // SAFETY: The value is valid during the call. It is only read as its own type, so its bytes stay in place from here on.
        unsafe {
            let bytes = |start: *const u8| {
                (!start.is_null())
                    .then(|| slice::from_raw_parts(start, ffi::sqlite3_value_bytes(value) as usize))
            };
            match ffi::sqlite3_value_type(value) {
                ffi::SQLITE_TEXT => bytes(ffi::sqlite3_value_text(value)).map(ValueRef::Text),
                ffi::SQLITE_BLOB => bytes(ffi::sqlite3_value_blob(value).cast()).map(ValueRef::Blob),
                _ => None,
            }
        }
    }
}

/// The error with which a call fails, instead of running.
#[derive(Clone, Copy, Debug)]
pub struct CallError {
    /// One of SQLite's result codes.
    pub code: c_int,
    /// The error's text.
    pub text: &'static CStr,
}

type Guard<'a> = &'a dyn Fn(&FunctionCall<'_>) -> Result<(), CallError>;

struct Watch<'a> {
    connection: *mut ffi::sqlite3,
    guard: Guard<'a>,
}

thread_local!(static WATCH: Cell<*const Watch<'static>> = const { Cell::new(ptr::null()) });

struct Redirection {
    builtins: Builtins,
    /// SQLite's own methods, but for [`filter`].
    json_tables: ffi::sqlite3_module,
}

/// A thread that reaches [`call`] before this is complete waits for it.
static REDIRECTION: LazyLock<Result<Redirection, String>> = LazyLock::new(|| {
    let builtins = Builtins::find().map_err(|error| error.to_string())?;
    // SAFETY: `call` fails, or passes the call on to the original.
    unsafe { builtins.redirect(call) };
    let json_tables = ffi::sqlite3_module { xFilter: Some(filter), ..builtins.json_tables };
    Ok(Redirection { builtins, json_tables })
});

fn builtins() -> &'static Builtins {
    &REDIRECTION.as_ref().expect("nothing is redirected after a failure").builtins
}

/// Prepares a new connection for [`watch_calls`]. Its plans and results stay the same.
pub fn redirect_calls(connection: &Connection) -> Result<()> {
    let failure = |code: c_int, text: Option<String>| Error::SqliteFailure(ffi::Error::new(code), text);
    let redirection = REDIRECTION.as_ref().map_err(|text| failure(ffi::SQLITE_MISUSE, Some(text.clone())))?;
    for name in [c"json_each", c"json_tree", c"jsonb_each", c"jsonb_tree"] {
        // SAFETY: The handle is open while `connection` is borrowed. SQLite copies the name, and the methods are static.
        let code = unsafe {
            ffi::sqlite3_create_module_v2(
                connection.handle(),
                name.as_ptr(),
                &raw const redirection.json_tables,
                ptr::null_mut(),
                None,
            )
        };
        if code != ffi::SQLITE_OK {
            return Err(failure(code, None));
        }
    }
    Ok(())
}

/// Runs `work`. Meanwhile, each call on `connection` first passes `guard`, which must not use that connection. Within another such
/// call, only the inner one counts.
pub fn watch_calls<T>(connection: &Connection, guard: Guard<'_>, work: impl FnOnce() -> T) -> T {
    struct Restore(*const Watch<'static>);
    impl Drop for Restore {
        fn drop(&mut self) {
            WATCH.set(self.0);
        }
    }
    // SAFETY: The handle is only compared.
    let connection = unsafe { connection.handle() };
    let watch = Watch { connection, guard };
    let _restore = Restore(WATCH.replace(ptr::from_ref(&watch).cast()));
    work()
}

/// # Safety
///
/// `values` are the `count` arguments of a call that SQLite is making.
unsafe fn ask(
    watch: &Watch<'_>,
    name: &str,
    count: c_int,
    values: *mut *mut ffi::sqlite3_value,
) -> Result<(), CallError> {
    // SAFETY: See above. Without arguments, the pointer can be null.
    let values = unsafe { if count == 0 { &[][..] } else { slice::from_raw_parts(values, count as usize) } };
    (watch.guard)(&FunctionCall { name, values })
}

unsafe extern "C" fn call(
    context: *mut ffi::sqlite3_context,
    count: c_int,
    values: *mut *mut ffi::sqlite3_value,
) {
    // SAFETY: These are the arguments that SQLite has meant for the original. `watch_calls` resets the pointer before its value ends, and
    // no other thread sees it. SQLite copies the error's text.
    unsafe {
        let builtin = builtins().called_with(context);
        if let Some(watch) = WATCH.get().as_ref()
            && watch.connection == ffi::sqlite3_context_db_handle(context)
            && let Err(error) = ask(watch, &builtin.name, count, values)
        {
            ffi::sqlite3_result_error(context, error.text.as_ptr(), -1);
            return ffi::sqlite3_result_error_code(context, error.code);
        }
        (builtin.original)(context, count, values)
    }
}

unsafe extern "C" fn filter(
    cursor: *mut ffi::sqlite3_vtab_cursor,
    plan: c_int,
    plan_text: *const c_char,
    count: c_int,
    values: *mut *mut ffi::sqlite3_value,
) -> c_int {
    let original = builtins().json_tables.xFilter.expect("each virtual table has this method");
    // SAFETY: As in `call`. The table owns its error's text, which must come from SQLite's allocator.
    unsafe {
        if let Some(watch) = WATCH.get().as_ref()
            && let Err(error) = ask(watch, "json_each", count, values)
        {
            let table = (*cursor).pVtab;
            ffi::sqlite3_free((*table).zErrMsg.cast());
            (*table).zErrMsg = ffi::sqlite3_mprintf(c"%s".as_ptr(), error.text.as_ptr());
            return error.code;
        }
        original(cursor, plan, plan_text, count, values)
    }
}
