//! Keeps SQLite's own functions within the time limit.
//!
//! SQLite looks at the time only at the end of a loop, and nothing interrupts a call that has begun. So a guard runs before each call:
//!
//! 1. It refuses a call whose worst case is too much work. Only the arguments decide that, so all replicas agree.
//! 2. It looks at the time, so that a row with many calls ends.
//!
//! The unit of work is a byte that the function visits. Old logs replay through these estimates: another one needs a new library version.

use std::cell::Cell;

use lovebird_sqlite_vfs::{CallError, FunctionCall, watch_calls};
use rusqlite::ffi;
use rusqlite::types::ValueRef;

use super::{Session, patches};

/// The slowest arguments that are known take 25 s for this much work. Ordinary ones take a small part of that.
pub(super) const WORK_MAX: u64 = 1 << 32;

/// Even quadratic work on fewer bytes is short. It needs neither an estimate nor a look at the time.
const UNCHECKED_BYTES_MAX: u64 = 1 << 14;

/// See [`passes`].
const KEY_BYTES_PER_PASS: u64 = 16;

pub(super) const TOO_MUCH_WORK: CallError = CallError {
    code: ffi::SQLITE_TOOBIG,
    text: c"too much work for one call of a function: use a shorter pattern, fewer or shorter JSON paths, a smaller patch, or smaller values",
};

const INTERRUPTED: CallError = CallError { code: ffi::SQLITE_INTERRUPT, text: c"interrupted" };

/// Compiles or runs a service's statement within the limits of its call. SQLite's planner calls functions, too.
pub(super) fn watch<T>(session: &Session, work: impl FnOnce() -> T) -> T {
    let limits = &session.shared.guard.limits;
    let unchecked_bytes = Cell::new(0);
    let guard = |call: &FunctionCall<'_>| -> Result<(), CallError> {
        let bytes: u64 = call.lengths().sum();
        if bytes >= UNCHECKED_BYTES_MAX && session.bounds_work.get() && estimate(call, bytes)? > WORK_MAX {
            return Err(TOO_MUCH_WORK);
        }
        unchecked_bytes.set(unchecked_bytes.get() + bytes);
        if unchecked_bytes.get() < UNCHECKED_BYTES_MAX {
            return Ok(());
        }
        unchecked_bytes.set(0);
        limits.check().map_err(|_| INTERRUPTED)
    };
    limits.watch(|| watch_calls(&session.raw, &guard, work))
}

/// The work of a call in the worst case. Its arguments have `bytes` bytes together.
fn estimate(call: &FunctionCall<'_>, bytes: u64) -> Result<u64, CallError> {
    let second_length = call.lengths().nth(1).unwrap_or(0);
    // The document is the first argument, and every `step`th one behind it is a path.
    let paths = |step: usize| bytes.saturating_mul(call.lengths().skip(1).step_by(step).map(passes).sum());
    Ok(match call.name() {
        "like" => second_length * searched_bytes(call, b'%'),
        "glob" => second_length * searched_bytes(call, b'*'),
        "->" | "->>" | "json_array_length" | "json_type" => paths(1),
        "json_extract" | "json_remove" | "jsonb_extract" | "jsonb_remove" => paths(1),
        "json_array_insert" | "json_insert" | "json_replace" | "json_set" => paths(2),
        "jsonb_array_insert" | "jsonb_insert" | "jsonb_replace" | "jsonb_set" => paths(2),
        "json_patch" | "jsonb_patch" => patches::estimate(call, bytes)?,
        // To find the parent of its root, `json_tree` looks up one prefix of the path after another.
        "json_each" => bytes * second_length,
        _ => bytes,
    })
}

/// The part of a pattern that SQLite may compare at each position of the text.
fn searched_bytes(call: &FunctionCall<'_>, wildcard: u8) -> u64 {
    let Some(ValueRef::Text(pattern) | ValueRef::Blob(pattern)) = call.contents(0) else { return 0 };
    memchr::memchr(wildcard, pattern).map_or(0, |at| (pattern.len() - at) as u64)
}

/// How often the search for a path or a key of this length counts as a pass over the document. A long one counts more often, because
/// SQLite skips its escaped line breaks anew for each key that it compares.
pub(super) fn passes(length: u64) -> u64 {
    1 + length / KEY_BYTES_PER_PASS
}
