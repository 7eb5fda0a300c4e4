//! SQL functions on text that need not be UTF-8. Those of rusqlite can neither return such a text, nor fail with SQLite's own codes.

use std::borrow::Cow;
use std::ffi::{CStr, c_int, c_void};
use std::slice;

use rusqlite::{Connection, Error, Result, ffi};

/// An argument that is not `NULL`.
#[derive(Clone, Copy, Debug)]
pub struct Argument<'a> {
    /// A number is converted to text, as SQLite's own functions do it.
    pub bytes: &'a [u8],
    /// Whether it is a blob.
    pub is_blob: bool,
}

/// The result of a function.
#[derive(Debug)]
pub enum Answer<'a> {
    /// `NULL`.
    Null,
    /// An integer.
    Integer(i64),
    /// A text.
    Text(Cow<'a, [u8]>),
    /// A blob.
    Blob(Vec<u8>),
    /// The error "string or blob too big".
    TooBig,
    /// Ends the statement, as a progress handler does.
    Interrupted,
}

/// Gets three arguments, with `None` for `NULL` and beyond the last one, and the connection's limit on the length of a value.
pub type TextFunction = Box<dyn for<'a> Fn([Option<Argument<'a>>; 3], usize) -> Answer<'a> + Send>;

/// Adds a deterministic function with this number of arguments, or replaces SQLite's own.
pub fn create_text_function(
    connection: &Connection,
    name: &CStr,
    arguments: u8,
    function: TextFunction,
) -> Result<()> {
    let flags = ffi::SQLITE_UTF8 | ffi::SQLITE_DETERMINISTIC | ffi::SQLITE_INNOCUOUS;
    let data = Box::into_raw(Box::new(function)).cast();
    // SAFETY: The handle is open while `connection` is borrowed. SQLite copies the name. It owns `data` from here on, and passes it to
    // `destroy` once, also if this call fails.
    let code = unsafe {
        ffi::sqlite3_create_function_v2(
            connection.handle(),
            name.as_ptr(),
            arguments.into(),
            flags,
            data,
            Some(call),
            None,
            None,
            Some(destroy),
        )
    };
    if code == ffi::SQLITE_OK { Ok(()) } else { Err(Error::SqliteFailure(ffi::Error::new(code), None)) }
}

unsafe extern "C" fn destroy(data: *mut c_void) {
    // SAFETY: This is the box from `create_text_function`, which SQLite no longer uses.
    drop(unsafe { Box::from_raw(data.cast::<TextFunction>()) });
}

unsafe extern "C" fn call(
    context: *mut ffi::sqlite3_context,
    count: c_int,
    values: *mut *mut ffi::sqlite3_value,
) {
    // SAFETY: SQLite passes a valid context with the box from `create_text_function`, and `count` different values. Each value is
    // converted once, so its bytes stay in place until this call returns. SQLite copies the result.
    unsafe {
        let mut arguments = [None; 3];
        for (index, argument) in arguments.iter_mut().enumerate().take(count as usize) {
            let value = *values.add(index);
            let kind = ffi::sqlite3_value_type(value);
            let is_blob = kind == ffi::SQLITE_BLOB;
            if kind == ffi::SQLITE_NULL {
                continue;
            }
            // An empty blob has no address.
            let bytes = if is_blob && ffi::sqlite3_value_bytes(value) == 0 {
                &[][..]
            } else {
                let start = if is_blob {
                    ffi::sqlite3_value_blob(value).cast()
                } else {
                    ffi::sqlite3_value_text(value)
                };
                if start.is_null() {
                    return ffi::sqlite3_result_error_nomem(context);
                }
                slice::from_raw_parts(start, ffi::sqlite3_value_bytes(value) as usize)
            };
            *argument = Some(Argument { bytes, is_blob });
        }
        let function = &*ffi::sqlite3_user_data(context).cast::<TextFunction>();
        let limit = ffi::sqlite3_limit(ffi::sqlite3_context_db_handle(context), ffi::SQLITE_LIMIT_LENGTH, -1);
        let copy = ffi::SQLITE_TRANSIENT();
        match function(arguments, limit as usize) {
            Answer::Null => ffi::sqlite3_result_null(context),
            Answer::Integer(integer) => ffi::sqlite3_result_int64(context, integer),
            Answer::Text(text) => {
                // SQLite may read a byte at the address of an empty text.
                let start = if text.is_empty() { c"".as_ptr() } else { text.as_ptr().cast() };
                ffi::sqlite3_result_text64(context, start, text.len() as u64, copy, ffi::SQLITE_UTF8 as u8)
            }
            Answer::Blob(blob) => {
                let start = if blob.is_empty() { c"".as_ptr().cast() } else { blob.as_ptr().cast() };
                ffi::sqlite3_result_blob64(context, start, blob.len() as u64, copy)
            }
            Answer::TooBig => ffi::sqlite3_result_error_toobig(context),
            Answer::Interrupted => ffi::sqlite3_result_error_code(context, ffi::SQLITE_INTERRUPT),
        }
    }
}
