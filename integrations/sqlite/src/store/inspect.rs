//! Reads a whole database, to find damage or to describe its data.

use std::io::{self, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use lovebird_sqlite_vfs::watch_progress;
use rusqlite::limits::Limit;
use rusqlite::types::ValueRef;
use rusqlite::{Connection, Params};

use crate::failure::{damaged, kind_of, to_io};
use crate::sql::quoted;

/// How the rows of SQLite's checks begin if they are about pages or indexes. The other rows are about values, which SQL can cause on
/// all replicas at once.
const STRUCTURAL: [&str; 5] = ["*** ", "wrong # ", "row ", "rowid ", "non-unique "];

const STEPS_PER_REPORT: u16 = 100;

/// The check of an image works for this long between two pauses.
const SLICE: Duration = Duration::from_millis(1);

/// Like [`check_image`]. An empty write lets the receiver rest. It fails if that has given up, or if the disk is nearly full.
pub(super) fn check_for_export(raw: &mut Connection, receiver: &mut dyn Write) -> io::Result<()> {
    check_image(raw, &mut || receiver.write(&[]).map(drop))
}

/// Runs `quick_check`, unless `pause` fails first.
pub(super) fn check_image(raw: &mut Connection, pause: &mut dyn FnMut() -> io::Result<()>) -> io::Result<()> {
    let mut next_pause = Instant::now();
    let mut answer = Ok(());
    let mut goes_on = || {
        if answer.is_ok() && Instant::now() >= next_pause {
            // A panic must not reach SQLite.
            answer = catch_unwind(AssertUnwindSafe(&mut *pause))
                .unwrap_or_else(|_| Err(io::Error::other("the receiver of the image has panicked")));
            next_pause = Instant::now() + SLICE;
        }
        answer.is_ok()
    };
    let checked = watch_progress(raw, STEPS_PER_REPORT, &mut goes_on, |raw| check(raw, "quick_check"));
    answer.and(checked)
}

/// Runs `quick_check` or `integrity_check`. The caller must also ask the connection's guard for failed reads.
pub(super) fn check(raw: &Connection, pragma: &str) -> io::Result<()> {
    let length_max = raw.set_limit(Limit::SQLITE_LIMIT_LENGTH, i32::MAX).map_err(to_io)?;
    raw.pragma_update(None, "ignore_check_constraints", true).map_err(to_io)?;
    let mut finding = None;
    let result = raw.pragma_query(None, pragma, |row| {
        let text: String = row.get(0)?;
        if STRUCTURAL.iter().any(|start| text.starts_with(start)) {
            finding.get_or_insert(text.lines().take(3).collect::<Vec<_>>().join(" "));
        }
        Ok(())
    });
    raw.set_limit(Limit::SQLITE_LIMIT_LENGTH, length_max).map_err(to_io)?;
    raw.pragma_update(None, "ignore_check_constraints", false).map_err(to_io)?;
    match (finding, result) {
        (Some(text), _) => Err(damaged(text)),
        (None, Err(error)) if kind_of(&error).is_some() => Err(to_io(error)),
        // The expression of a generated column may fail. SQLite has checked all pages by then.
        (None, _) => Ok(()),
    }
}

pub(super) fn describe(raw: &Connection, out: &mut dyn Write) -> io::Result<()> {
    write_rows(
        raw,
        "pragma",
        "SELECT * FROM pragma_user_version, pragma_application_id WHERE user_version OR application_id",
        out,
    )?;
    write_rows(
        raw,
        "schema",
        "SELECT sql FROM sqlite_schema WHERE sql NOT NULL AND name != 'lovebird_notes' ORDER BY name, type",
        out,
    )?;
    for table in names(
        raw,
        "SELECT name FROM sqlite_schema WHERE type = 'table' AND name != 'lovebird_notes' ORDER BY name",
        [],
    )? {
        // Virtual generated columns hold no data.
        let stored = names(raw, "SELECT name FROM pragma_table_xinfo(?) WHERE hidden != 2", [&table])?;
        let rowid = "SELECT column1 FROM (VALUES ('rowid'), ('_rowid_'), ('oid')), pragma_table_list(?1)
            WHERE NOT wr AND column1 NOT IN (SELECT lower(name) FROM pragma_table_xinfo(?1)) LIMIT 1";
        let columns: Vec<_> =
            names(raw, rowid, [&table])?.iter().chain(&stored).map(|name| quoted(name)).collect();
        // With its rowid, the widest table has more columns than a result may have.
        for columns in columns.chunks(1000) {
            let select = format!("SELECT {} FROM {} NOT INDEXED", columns.join(", "), quoted(&table));
            write_rows(raw, &table.escape_debug().to_string(), &select, out)?;
        }
    }
    Ok(())
}

fn names(raw: &Connection, sql: &str, parameters: impl Params) -> io::Result<Vec<String>> {
    raw.prepare(sql)
        .and_then(|mut select| select.query_map(parameters, |row| row.get(0))?.collect())
        .map_err(to_io)
}

fn write_rows(raw: &Connection, label: &str, sql: &str, out: &mut dyn Write) -> io::Result<()> {
    let mut select = raw.prepare(sql).map_err(to_io)?;
    let (columns, mut rows, mut line) = (select.column_count(), select.raw_query(), Vec::new());
    while let Some(row) = rows.next().map_err(to_io)? {
        line.clear();
        write!(line, "{label}:")?;
        for column in 0..columns {
            match row.get_ref(column).map_err(to_io)? {
                ValueRef::Null => write!(line, " NULL"),
                ValueRef::Integer(number) => write!(line, " {number}"),
                ValueRef::Real(number) => write!(line, " {number:?}"),
                ValueRef::Text(bytes) => write!(line, " \"{}\"", bytes.escape_ascii()),
                ValueRef::Blob(bytes) => write!(line, " b\"{}\"", bytes.escape_ascii()),
            }?;
        }
        line.push(b'\n');
        out.write_all(&line)?;
    }
    Ok(())
}
