//! What a connection must know about its schema.

use rusqlite::{Connection, Result};

use super::functions::DATE_FUNCTIONS;
use super::quoted;
use super::rules::{Kind, check_column_names, mentions};
use super::tokens::tokens;
use crate::failure::{kind_of, refusal};

#[derive(Default)]
pub(super) struct Schema {
    pub(super) has_autoincrement: bool,
    pub(super) may_defer: bool,
    may_store_dates: bool,
}

impl Schema {
    /// Makes SQLite read the schema and the statistics as it does after a restart. A schema that was changed in memory can give other
    /// plans, and so other orders of rows.
    pub(super) fn load(raw: &Connection) -> Result<Schema> {
        raw.execute_batch("PRAGMA writable_schema = RESET")?;
        let mut schema = Schema::default();
        let mut select =
            raw.prepare("SELECT sql FROM sqlite_schema WHERE type IN ('table', 'index') AND sql NOT NULL")?;
        for sql in select.query_map([], |row| row.get::<_, String>(0))? {
            schema.add(&sql?);
        }
        Ok(schema)
    }

    /// Takes note of the SQL that has created a table or an index.
    pub(super) fn add(&mut self, sql: &str) {
        self.has_autoincrement |= mentions(sql, &["AUTOINCREMENT"]);
        self.may_defer |= tokens(sql)
            .zip(tokens(sql).skip(1))
            .any(|(first, next)| first.is("INITIALLY") && next.is("DEFERRED"));
        self.may_store_dates |= mentions(sql, &DATE_FUNCTIONS) && mentions(sql, &["INDEX", "AS", "CHECK"]);
    }

    /// A bit for each of the [`DATE_FUNCTIONS`] that `sql` calls for an index, a `CHECK` or a generated column. `'now'` would corrupt
    /// such an index. SQLite's own functions can see who calls them, but their replacements cannot.
    pub(super) fn stored_dates(&self, raw: &Connection, sql: &str, kind: Kind) -> Result<u8> {
        if !(kind.changes_schema() || kind == Kind::Rows && self.may_store_dates) {
            return Ok(0);
        }
        let mut explain = raw.prepare(&format!("EXPLAIN {sql}"))?;
        let (mut program, mut bits) = (explain.raw_query(), 0);
        while let Some(instruction) = program.next()? {
            if instruction.get_ref("opcode")? == "PureFunc".into() {
                let function: String = instruction.get("p4")?;
                let number = DATE_FUNCTIONS.iter().position(|&name| function.split('(').next() == Some(name));
                bits |= number.map_or(0, |number| 1 << number);
            }
        }
        Ok(bits)
    }
}

/// The table whose indexes must be rebuilt after this `ALTER TABLE`, if any.
///
/// A new column name can change what an old expression means. In `WHERE state = "open"`, the string becomes the new column `open`.
/// SQLite keeps the old entries of such an index, and later reports them as damage.
pub(super) fn table_to_reindex(raw: &Connection, alter: &str) -> Result<Option<String>> {
    let bare = |name: &str| name.replace(['"', '\'', '`'], "").to_ascii_lowercase();
    let words: Vec<_> = tokens(alter).filter(|token| !token.is("COLUMN")).collect();
    let names = (1..words.len()).find_map(|start| match words[start..] {
        [table, verb, column, ..] if verb.is("ADD") && !column.is_any(&["CONSTRAINT", "CHECK"]) => {
            Some([table, column])
        }
        [table, verb, _, to, column] if verb.is("RENAME") && to.is("TO") => Some([table, column]),
        _ => None,
    });
    let Some([table, column]) = names.map(|names| names.map(|token| bare(token.name()))) else {
        return Ok(None);
    };
    let mut select = raw.prepare(
        "SELECT tbl_name, sql FROM sqlite_schema WHERE type IN ('table', 'index') AND sql NOT NULL",
    )?;
    for object in select.query_map([], |row| Ok((row.get(0)?, row.get(1)?)))? {
        let (name, sql): (String, String) = object?;
        if bare(&name) == table && tokens(&sql).any(|token| bare(token.name()) == column) {
            return Ok(Some(name));
        }
    }
    Ok(None)
}

/// Whether the checks and the reload after this statement can wait. They cannot if it changes the statistics, or
/// stores column names that SQLite has chosen.
pub(super) fn can_settle_later(sql: &str) -> bool {
    let has = |words: &[&str]| tokens(sql).any(|token| token.is_any(words));
    !(has(&["ALTER", "ANALYZE"]) || has(&["TABLE"]) && has(&["SELECT", "VALUES"]))
}

/// Refuses a schema in which SQLite has named a column at random. A change of one table can cause that in any view.
pub(super) fn check(raw: &Connection) -> Result<()> {
    // Such a table would hide a table function that the store needs.
    if raw.prepare("SELECT 1 FROM sqlite_schema WHERE lower(tbl_name) GLOB 'pragma_*'")?.exists([])? {
        return Err(refusal("names that begin with pragma_ are reserved: choose another"));
    }
    let mut select = raw.prepare(
        "SELECT name FROM sqlite_schema WHERE type = 'view' OR type = 'table' AND instr(sql, ':')",
    )?;
    for name in select.query_map([], |row| row.get::<_, String>(0))? {
        match raw.prepare(&format!("SELECT * FROM {}", quoted(&name?))) {
            Ok(statement) => check_column_names(&statement, "")?,
            Err(error) if kind_of(&error).is_some() => return Err(error),
            // A view may name a table that does not exist yet.
            Err(_) => {}
        }
    }
    Ok(())
}
