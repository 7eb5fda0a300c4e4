//! Copies a database without the rows whose deletes were [postponed](super::postponed).
//!
//! This follows `VACUUM INTO`, so the copy has the same schema in the same order, and the same rowids. But that
//! statement moves records as they are, while this one passes values through SQL. It refuses each table for which that
//! could make a difference.

use lovebird_core::service::on_disk::Result;
use lovebird_storage::synced::sqlite::DATABASE;
use rusqlite::limits::Limit;
use rusqlite::{Connection, Params};

use super::PAGE_BYTES;
use super::guard::Database;
use super::postponed::{Call, connect, stays};
use crate::sql::{MAX_VALUE_BYTES, quoted};
use crate::temporary::Folder;

/// The settings for writing the copy. It needs no journal, because it is discarded after any error, and no checks, because its rows have
/// met their constraints before. Only with a writable schema can SQL create the tables of the statistics.
const SETTINGS: &str = "PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF; PRAGMA cache_size = -8192;
    PRAGMA foreign_keys = OFF; PRAGMA ignore_check_constraints = ON; PRAGMA writable_schema = ON";

const SEQUENCES: &str = "sqlite_sequence";

/// The values of `hidden` in `PRAGMA table_xinfo`.
const ORDINARY_COLUMN: u8 = 0;
const VIRTUAL_COLUMN: u8 = 2;

/// Writes the database file of a new store into the empty `folder`. After an error, the folder is empty again.
pub(super) fn copy(parent: &Database, calls: &[Call], folder: &Folder) -> Result<()> {
    let parent = parent.path();
    let parent = parent.to_str().ok_or("the folder's path is not UTF-8")?;
    let path = folder.path.join(DATABASE);
    folder.disk.create(&path)?;
    let copied = connect(&path, folder, calls).and_then(|child| fill(&child, parent, calls));
    if copied.is_err() {
        folder.disk.remove(&path)?;
    }
    copied
}

fn fill(child: &Connection, parent: &str, calls: &[Call]) -> Result<()> {
    child.pragma_update(None, "page_size", PAGE_BYTES)?;
    child.execute_batch(SETTINGS)?;
    // A row grows if the default of an added column is written into it. The service must still be able to read it.
    child.set_limit(Limit::SQLITE_LIMIT_LENGTH, MAX_VALUE_BYTES)?;
    child.execute("ATTACH ?1 AS parent", [parent])?;
    child.execute_batch("BEGIN")?;
    let objects = |column: &str, test: &str| {
        texts(child, &format!("SELECT {column} FROM parent.sqlite_schema WHERE {test} ORDER BY rowid"), [])
    };
    if let Some(table) = objects("name", "type = 'table' AND rootpage = 0")?.first() {
        return Err(format!("{table} is a virtual table").into());
    }

    // SQLite creates the table of the sequences together with the first table that needs it.
    for create in objects("sql", &format!("type = 'table' AND name != '{SEQUENCES}'"))? {
        child.execute(&create, [])?;
    }
    // The inserts into other tables change the sequences, so those come last.
    let tables = "SELECT name FROM main.sqlite_schema WHERE type = 'table' ORDER BY name = ?1, rowid";
    let mut statements = Vec::new();
    for table in texts(child, tables, [SEQUENCES])? {
        if table == SEQUENCES {
            statements.push(format!("DELETE FROM main.{SEQUENCES}"));
        }
        statements.push(insert(child, &table, calls)?);
    }
    // An index is built faster from a full table.
    statements.extend(objects("sql", "type = 'index' AND sql NOT NULL")?);
    for sql in statements {
        child.execute(&sql, [])?;
    }

    child.execute_batch(
        "INSERT INTO main.sqlite_schema SELECT * FROM parent.sqlite_schema WHERE type IN ('view', 'trigger')",
    )?;
    for pragma in ["user_version", "application_id"] {
        let value: i32 = child.query_row(&format!("PRAGMA parent.{pragma}"), [], |row| row.get(0))?;
        child.execute_batch(&format!("PRAGMA main.{pragma} = {value}"))?;
    }
    Ok(child.execute_batch("COMMIT")?)
}

/// The statement that copies the rows of `table` which stay, with their rowids.
fn insert(child: &Connection, table: &str, calls: &[Call]) -> Result<String> {
    let mut select = child.prepare("SELECT name, hidden FROM pragma_table_xinfo(?1, 'main')")?;
    let all: Vec<(String, u8)> =
        select.query_map([table], |row| Ok((row.get(0)?, row.get(1)?)))?.collect::<rusqlite::Result<_>>()?;
    let mut columns = Vec::new();
    if child
        .prepare("SELECT 1 FROM pragma_table_list(?1) WHERE schema = 'main' AND NOT wr")?
        .exists([table])?
    {
        let is_free = |rowid: &&str| all.iter().all(|(name, _)| !name.eq_ignore_ascii_case(rowid));
        let rowid = ["rowid", "_rowid_", "oid"].into_iter().find(is_free);
        columns.push(rowid.ok_or_else(|| format!("the columns of {table} hide its rowid"))?.to_owned());
    }
    for (name, hidden) in &all {
        match *hidden {
            ORDINARY_COLUMN => columns.push(quoted(name)),
            VIRTUAL_COLUMN => {}
            // An insert would compute the value anew.
            _ => return Err(format!("{table}.{name} is a stored generated column").into()),
        }
    }
    let values: Vec<String> = columns.iter().map(|column| format!("old.{column}")).collect();
    let (columns, values, stays) = (columns.join(", "), values.join(", "), stays(calls, table, "old"));
    // `OR FAIL` overrides a table's own `ON CONFLICT`, which could drop or change a row.
    let table = quoted(table);
    Ok(format!(
        "INSERT OR FAIL INTO main.{table} ({columns}) SELECT {values} FROM parent.{table} AS old NOT INDEXED WHERE {stays}"
    ))
}

fn texts(child: &Connection, sql: &str, parameters: impl Params) -> rusqlite::Result<Vec<String>> {
    child.prepare(sql)?.query_map(parameters, |row| row.get(0))?.collect()
}
