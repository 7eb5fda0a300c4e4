//! The library's table. A note's rowid is its key minus 2^63, which keeps the order. A store of an earlier release
//! may also have a row with the rowid 0, which is no note.

use std::ops::Range;

use rusqlite::{Connection, OptionalExtension, Result};

pub(super) const CREATE: &str = "CREATE TABLE lovebird_notes (id INTEGER PRIMARY KEY, note BLOB)";

/// `ANALYZE` keeps the schema's version, so readers would keep their old statistics. Triggers have a namespace of their own.
pub(crate) const RAISE_SCHEMA_VERSION: [&str; 2] = [
    "CREATE TRIGGER lovebird_notes DELETE ON lovebird_notes BEGIN SELECT 1; END",
    "DROP TRIGGER lovebird_notes",
];

fn rowid(key: u64) -> i64 {
    i64::MIN.wrapping_add_unsigned(key).min(0)
}

pub(super) fn put(raw: &Connection, key: u64, note: &[u8]) -> Result<()> {
    raw.prepare_cached("REPLACE INTO lovebird_notes VALUES (?, ?)")?.execute((rowid(key), note)).map(drop)
}

pub(super) fn remove(raw: &Connection, keys: Range<u64>) -> Result<()> {
    raw.prepare_cached("DELETE FROM lovebird_notes WHERE id >= ? AND id < ?")?
        .execute([keys.start, keys.end].map(rowid))
        .map(drop)
}

pub(super) fn first_from(raw: &Connection, key: u64) -> Result<Option<(u64, Vec<u8>)>> {
    raw.prepare_cached("SELECT id, note FROM lovebird_notes WHERE id >= ? AND id < 0 ORDER BY id LIMIT 1")?
        .query_row([rowid(key)], |row| Ok((i64::MIN.abs_diff(row.get(0)?), row.get(1)?)))
        .optional()
}
