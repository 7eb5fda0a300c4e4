//! Puts off the deletes of `retain_rows` in a reshape, so that a [split](super::split) can copy the rows that stay.
//!
//! A call is postponed only if its deletes would succeed, and would have no other effect. As soon as the service uses
//! the transaction in any other way, all postponed deletes are made in their order. So `retain_keys` runs once, and
//! cannot tell the difference.
//!
//! The transaction has changed nothing while calls are postponed. So a second connection sees the same data.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use lovebird_core::service::on_disk::{Error, Result};
use lovebird_core::service::reshaping::OwnedKeys;
use rusqlite::functions::FunctionFlags;
use rusqlite::{OpenFlags, OptionalExtension};

use super::Transaction;
use super::retain::index_of;
use crate::sql::{Connection, quoted, split_words};
use crate::temporary::Folder;

/// A call of `retain_rows`.
pub(super) struct Call {
    table: String,
    column: String,
    keys: OwnedKeys,
}

impl Transaction {
    /// Returns whether the call was postponed.
    pub(super) fn postpone(&self, table: &str, column: &str, keys: &OwnedKeys) -> bool {
        let Some(mut calls) = self.postponed.take() else { return false };
        calls.push(Call { table: table.to_owned(), column: column.to_owned(), keys: *keys });
        if let Err(obstacle) = self.check_last(&calls) {
            report(&obstacle);
            calls.pop();
            self.delete_or_roll_back(&calls);
            return false;
        }
        self.postponed.replace(Some(calls));
        true
    }

    /// Makes the postponed deletes, because the service wants to use the connection.
    #[cold]
    pub(super) fn catch_up(&self, calls: &[Call]) {
        report(&"`retain_keys` does more than call `retain_rows`".into());
        self.delete_or_roll_back(calls);
    }

    /// Makes the postponed deletes. The service was told that they have succeeded, so if one fails, the transaction is rolled back.
    fn delete_or_roll_back(&self, calls: &[Call]) {
        if let Err(error) = delete(self.connection(), calls) {
            tracing::warn!(target: "lovebird", "`retain_rows` has failed: {error}");
            self.connection().0.roll_back();
        }
    }

    /// Fails unless the last call would only remove rows of its table, after the other calls have removed theirs.
    fn check_last(&self, calls: &[Call]) -> Result<()> {
        let Some(Call { table, column, .. }) = calls.last() else { return Ok(()) };
        let (from, key) = (quoted(table), format!("{}.{}", quoted(table), quoted(column)));
        // This finds the names that a service may not use, and the foreign keys that SQLite cannot enforce.
        self.connection().prepare(&format!("DELETE FROM {from} WHERE {key} = ?1"))?;

        let database = &self.files.database;
        let plain = connect(&database.path(), &database.folder, calls)?;
        let is_ordinary = "SELECT 1 FROM sqlite_schema, pragma_table_xinfo(?1) AS columns
            WHERE sqlite_schema.type = 'table' AND sqlite_schema.name = ?1 COLLATE NOCASE
                AND sqlite_schema.name NOT GLOB 'sqlite_*' AND columns.name = ?2 COLLATE NOCASE
                AND NOT EXISTS (SELECT 1 FROM sqlite_schema WHERE name = ?3 COLLATE NOCASE)";
        if !plain.prepare(is_ordinary)?.exists([table, column, &index_of(table)])? {
            return Err(format!("{table}.{column} is no column of an ordinary table").into());
        }
        let mut triggers = plain.prepare(
            "SELECT sql FROM sqlite_schema WHERE type = 'trigger' AND tbl_name = ?1 COLLATE NOCASE",
        )?;
        for sql in triggers.query_map([table], |row| row.get::<_, String>(0))? {
            if split_words(&sql?).any(|word| word.eq_ignore_ascii_case("DELETE")) {
                return Err(format!("a delete from {table} may fire a trigger").into());
            }
        }
        let odd_keys = format!("SELECT 1 FROM {from} WHERE typeof({key}) NOT IN ('text', 'blob')");
        if plain.prepare(&odd_keys)?.exists([])? {
            return Err(format!("{table}.{column} has a key that is no text and no blob").into());
        }
        check_references(&plain, table, calls)
    }
}

/// Fails if the last call would delete a row of `table` to which a row still refers.
fn check_references(plain: &rusqlite::Connection, table: &str, calls: &[Call]) -> Result<()> {
    // A foreign key without columns refers to the primary key.
    let mut columns = plain.prepare(
        r#"SELECT child.name, link.id, link."from", coalesce(link."to", (SELECT name FROM pragma_table_info(?1) WHERE pk = link.seq + 1))
        FROM sqlite_schema AS child, pragma_foreign_key_list(child.name) AS link
        WHERE child.type = 'table' AND link."table" = ?1 COLLATE NOCASE"#,
    )?;
    let mut links = BTreeMap::<(String, i64), Vec<String>>::new();
    for column in
        columns.query_map([table], |row| Ok((row.get(0)?, row.get(1)?, row.get(2)?, row.get(3)?)))?
    {
        let (child, id, from, to): (String, i64, String, String) = column?;
        // A join converts values by other rules than the action of a foreign key does.
        let affinity = affinity_of(plain, &child, &from)?;
        if affinity.is_none() || affinity != affinity_of(plain, table, &to)? {
            return Err(format!("{child}.{from} refers to {table}.{to}, which may have another type").into());
        }
        // As in a foreign key, the collation of the left column counts.
        links.entry((child, id)).or_default().push(format!(
            "parent.{} = child.{}",
            quoted(&to),
            quoted(&from)
        ));
    }
    for ((child, _), equalities) in links {
        let orphans = format!(
            "SELECT 1 FROM {} AS child CROSS JOIN {} AS parent WHERE {} AND {} AND NOT ({})",
            quoted(&child),
            quoted(table),
            equalities.join(" AND "),
            stays(&calls[..calls.len() - 1], &child, "child"),
            stays(calls, table, "parent"),
        );
        if plain.prepare(&orphans)?.exists([])? {
            return Err(format!("rows of {child} refer to rows that {table} loses").into());
        }
    }
    Ok(())
}

/// SQLite's rules for the affinity of a column. `None` for `ANY`, whose meaning depends on its table.
fn affinity_of(plain: &rusqlite::Connection, table: &str, column: &str) -> Result<Option<&'static str>> {
    const RULES: [(&str, &str); 5] =
        [("INT", "integer"), ("CHAR", "text"), ("CLOB", "text"), ("TEXT", "text"), ("BLOB", "blob")];
    let select = "SELECT upper(type) FROM pragma_table_xinfo(?1) WHERE name = ?2 COLLATE NOCASE";
    let declared: Option<String> = plain.query_row(select, [table, column], |row| row.get(0)).optional()?;
    Ok(declared.filter(|declared| declared != "ANY").map(|declared| {
        match RULES.into_iter().find(|(part, _)| declared.contains(part)) {
            Some((_, affinity)) => affinity,
            None if declared.is_empty() => "blob",
            None if ["REAL", "FLOA", "DOUB"].iter().any(|part| declared.contains(part)) => "real",
            None => "numeric",
        }
    }))
}

/// Opens a database without a store's checksums and rules. It can evaluate the conditions of [`stays`] for these calls.
pub(super) fn connect(path: &Path, folder: &Folder, calls: &[Call]) -> Result<rusqlite::Connection> {
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let plain = lovebird_sqlite_vfs::open(path, flags, Arc::new(folder.clone()))?;
    for (number, &Call { keys, .. }) in calls.iter().enumerate() {
        plain.create_scalar_function(
            &*format!("owns_{number}"),
            1,
            FunctionFlags::SQLITE_UTF8,
            move |context| Ok(keys.contains(context.get_raw(0).as_bytes()?)),
        )?;
    }
    Ok(plain)
}

/// The condition under which a row of `table` outlasts these calls. The query calls that table `alias`.
pub(super) fn stays(calls: &[Call], table: &str, alias: &str) -> String {
    let calls = calls.iter().enumerate().filter(|(_, call)| call.table.eq_ignore_ascii_case(table));
    let tests = calls.map(|(number, call)| format!(" AND owns_{number}({alias}.{})", quoted(&call.column)));
    format!("1{}", tests.collect::<String>())
}

pub(super) fn delete(connection: &Connection, calls: &[Call]) -> Result<()> {
    calls.iter().try_for_each(|call| connection.delete_foreign_rows(&call.table, &call.column, &call.keys))
}

/// Tells the operator why a reshape takes the slow way.
pub(super) fn report(obstacle: &Error) {
    tracing::info!(target: "lovebird", "a new shard cannot copy just its rows, so it deletes the others: {obstacle}");
}
