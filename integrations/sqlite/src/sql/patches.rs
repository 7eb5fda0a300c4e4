//! Estimates the work of `json_patch`.
//!
//! For each key of the patch, SQLite searches an object of the target, to which it may have added the patch's earlier keys. Then it moves
//! the rest of the target. It never looks into an array. So the lengths alone would refuse many patches that are quick.

use std::collections::BTreeSet;

use lovebird_sqlite_vfs::{CallError, FunctionCall};
use rusqlite::types::Value;
use rusqlite::{ErrorCode, ffi};

use super::functions::original;
use super::work::{TOO_MUCH_WORK, WORK_MAX, passes};

/// Moving this many bytes takes as long as visiting one.
const MOVED_BYTES_PER_UNIT: u64 = 64;

/// SQLite refuses to merge deeper objects.
const DEPTH_MAX: usize = 1000;

/// JSONB's types of a text with escapes.
const ESCAPED_TEXTS: [u8; 2] = [8, 9];
const OBJECT: u8 = 12;

/// The objects at one depth of a document, but for those within arrays.
#[derive(Default)]
struct Level {
    /// The work of searching the largest of them once.
    largest_search: u64,
    /// The work of searching each of them once.
    all_searches: u64,
    /// The [`passes`] of all their keys.
    passes: u64,
    /// Whether two objects at the next depth may have the same parent and the same key.
    may_repeat_keys: bool,
}

/// The target and the patch have `bytes` bytes together.
pub(super) fn estimate(call: &FunctionCall<'_>, bytes: u64) -> Result<u64, CallError> {
    // A rough bound is enough for most calls, and saves parsing a document twice.
    let by_lengths = bytes * call.lengths().nth(1).unwrap_or(0);
    if by_lengths <= WORK_MAX {
        return Ok(by_lengths);
    }
    let patch = levels(call, 1)?;
    let by_keys = bytes * patch.iter().map(|level| level.passes).sum::<u64>();
    if by_keys <= WORK_MAX {
        return Ok(by_keys);
    }
    let target = levels(call, 0)?;
    let mut work = 0;
    let mut may_share_target = false;
    for (depth, level) in patch.iter().enumerate() {
        let present = target.get(depth).map_or(0, |level| level.largest_search);
        let added = if may_share_target { level.all_searches } else { level.largest_search };
        work += level.passes * (present + added + bytes / MOVED_BYTES_PER_UNIT);
        may_share_target |= level.may_repeat_keys;
    }
    Ok(work)
}

/// Lets SQLite parse an argument, so that JSON, JSON5 and JSONB mean just what they mean to `json_patch`.
fn levels(call: &FunctionCall<'_>, index: usize) -> Result<Vec<Level>, CallError> {
    let mut levels = Vec::new();
    let Some(document) = call.contents(index) else { return Ok(levels) };
    match original("SELECT jsonb(?)", &[document]).map_err(|error| error.sqlite_error_code()) {
        Ok(Value::Blob(jsonb)) => {
            if let Some((OBJECT, members)) = take_element(&mut jsonb.as_slice()) {
                measure(members, 0, &mut levels);
            }
        }
        // `json_patch` itself reports malformed JSON, before it merges anything.
        Ok(_) | Err(Some(ErrorCode::Unknown)) => {}
        Err(Some(ErrorCode::TooBig)) => return Err(TOO_MUCH_WORK),
        // Only memory can fail a connection that has no file. That is no refusal, because another replica may have enough.
        Err(_) => return Err(CallError { code: ffi::SQLITE_NOMEM, text: c"out of memory" }),
    }
    Ok(levels)
}

/// Adds one object, and those within it. Like SQLite, it goes no further than a malformed member.
fn measure(mut members: &[u8], depth: usize, levels: &mut Vec<Level>) {
    if levels.len() == depth {
        levels.push(Level::default());
    }
    let mut keys_of_objects = BTreeSet::new();
    let mut search = 0;
    while let Some((key_type, key)) = take_element(&mut members)
        && let Some((value_type, value)) = take_element(&mut members)
    {
        // A search visits the key, and the headers of the key and of the value.
        search += key.len() as u64 + 2;
        levels[depth].passes += passes(key.len() as u64);
        if value_type == OBJECT && depth < DEPTH_MAX {
            levels[depth].may_repeat_keys |=
                ESCAPED_TEXTS.contains(&key_type) || !keys_of_objects.insert(key);
            measure(value, depth + 1, levels);
        }
    }
    let level = &mut levels[depth];
    level.largest_search = level.largest_search.max(search);
    level.all_searches += search;
}

/// Returns the type and the payload of the next element of JSONB.
fn take_element<'a>(rest: &mut &'a [u8]) -> Option<(u8, &'a [u8])> {
    let header = *rest.split_off_first()?;
    let length = match header >> 4 {
        length @ 0..12 => usize::from(length),
        // The length follows in 1, 2, 4 or 8 bytes.
        code => {
            let digits = rest.split_off(..1_usize << (code - 12))?;
            digits.iter().fold(0_usize, |length, digit| (length << 8) | usize::from(*digit))
        }
    };
    Some((header & 0x0f, rest.split_off(..length)?))
}
