//! Deletes the rows that belong to other groups after a reshape.

use lovebird_core::service::on_disk::Result;
use lovebird_core::service::reshaping::OwnedKeys;
use rusqlite::types::ValueRef;

use super::Transaction;
use crate::sql::parameter::Parameter;
use crate::sql::{Connection, quoted};

/// So many keys are in memory at a time.
const KEYS_AT_ONCE: usize = 1024;

/// A key as its column has it.
struct Key {
    is_text: bool,
    bytes: Vec<u8>,
}

impl Key {
    fn parameter(&self) -> Parameter {
        let value = if self.is_text { ValueRef::Text(&self.bytes) } else { ValueRef::Blob(&self.bytes) };
        Parameter::new(1, value)
    }
}

impl Transaction {
    /// Deletes the rows of `table` whose `column` holds a key of another group. Call it from `retain_keys`, for each
    /// table. Deletes cascade and fire triggers as usual, so begin with the tables that refer to others.
    ///
    /// The column must hold the bytes of the key, as a text or a blob. With an index on it, this takes one pass and
    /// little memory. Without one, it creates an index for the duration of the call.
    ///
    /// If `retain_keys` does nothing but call this method, and no delete would cascade or fire a trigger, a reshape
    /// copies the rows that stay, and deletes none. That has the same result, and is much faster.
    ///
    /// # Errors
    /// Fails if there is no such column, or if a row has a number or `NULL` there. For such keys, write the loop yourself.
    pub fn retain_rows(&self, table: &str, column: &str, keys: &OwnedKeys) -> Result<()> {
        if self.postpone(table, column, keys) {
            Ok(())
        } else {
            self.delete_foreign_rows(table, column, keys)
        }
    }
}

/// The name of the index that a delete creates if the column has none.
pub(super) fn index_of(table: &str) -> String {
    format!("retain_rows of {table}")
}

impl Connection {
    pub(super) fn delete_foreign_rows(&self, table: &str, column: &str, keys: &OwnedKeys) -> Result<()> {
        let index = quoted(&index_of(table));
        // A quoted name that is no column would count as a text. With its table, it cannot.
        let (shown, name) = (format!("{table}.{column}"), quoted(column));
        let (table, column) = (quoted(table), format!("{}.{name} COLLATE BINARY", quoted(table)));
        let from = |test: &str| {
            format!("SELECT DISTINCT {column} FROM {table} {test} ORDER BY {column} LIMIT {KEYS_AT_ONCE}")
        };
        let is_sorted = self.is_sorted(&from(""))?;
        if !is_sorted {
            self.execute_batch(&format!("CREATE INDEX {index} ON {table} ({name} COLLATE BINARY)"))?;
        }

        let mut last: Option<Key> = None;
        loop {
            let mut found = Vec::new();
            let mut note = |row: &rusqlite::Row<'_>| -> Result<()> {
                found.push(match row.get_ref(0)? {
                    ValueRef::Text(bytes) => Key { is_text: true, bytes: bytes.to_vec() },
                    ValueRef::Blob(bytes) => Key { is_text: false, bytes: bytes.to_vec() },
                    other => {
                        return Err(format!(
                            "{shown} has a key of the type {}, not a text or a blob",
                            other.data_type()
                        )
                        .into());
                    }
                });
                Ok(())
            };
            match &last {
                None => self.prepare(&from(""))?.for_each([], &mut note)?,
                Some(last) => {
                    let Parameter { placeholder, value } = last.parameter();
                    let later = from(&format!("WHERE {column} > {placeholder}"));
                    self.prepare(&later)?.for_each([value], &mut note)?
                }
            };
            let foreign: Vec<Parameter> =
                found.iter().filter(|key| !keys.contains(&key.bytes)).map(Key::parameter).collect();
            for alike in foreign.chunk_by(|one, other| one.placeholder == other.placeholder) {
                let sql = format!("DELETE FROM {table} WHERE {column} = {}", alike[0].placeholder);
                let mut delete = self.prepare_cached(&sql)?;
                for key in alike {
                    delete.execute([&key.value])?;
                }
            }
            last = found.pop();
            if last.is_none() {
                break;
            }
        }
        if !is_sorted {
            self.execute_batch(&format!("DROP INDEX {index}"))?;
        }
        Ok(())
    }

    /// Whether an index gives the rows of a query in their order.
    fn is_sorted(&self, query: &str) -> Result<bool> {
        // Replicas may not ask this. But all of them get the result of this one call.
        let mut plan = self.0.raw.prepare(&format!("EXPLAIN QUERY PLAN {query}"))?;
        let steps: Vec<String> = plan.query_map([], |row| row.get(3))?.collect::<rusqlite::Result<_>>()?;
        Ok(!steps.iter().any(|step| step.contains("TEMP B-TREE")))
    }
}
