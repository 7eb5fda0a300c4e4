//! Recognizes the way in which frameworks change a table: create a successor, copy the rows, drop, and rename.
//!
//! Django and Alembic expect foreign keys to be off meanwhile, but their SQL does not say so.

use std::collections::BTreeMap;

use lovebird_sqlite::{Connection, split_words};

use crate::load::quoted;

/// These name a successor even if its renaming comes in a later request.
const SUCCESSOR_PREFIXES: [&str; 2] = ["_alembic_tmp_", "new__"];

/// For each new name in a request's `ALTER TABLE … RENAME TO`, the old one. All are in lower case.
pub(crate) struct Rebuilds(BTreeMap<String, String>);

/// Calls `judge` with the first words of a statement, in lower case, and without any `main.`.
pub(crate) fn with_words<T>(sql: &str, judge: impl FnOnce(&[&str]) -> T) -> T {
    let owned: Vec<String> = split_words(sql).take(9).map(str::to_ascii_lowercase).collect();
    let mut words: Vec<&str> = owned.iter().map(String::as_str).collect();
    if let Some(at) = words.windows(2).position(|pair| pair == ["main", "."]) {
        words.drain(at..at + 2);
    }
    judge(&words)
}

impl Rebuilds {
    pub(crate) fn of<'a>(statements: impl Iterator<Item = &'a str>) -> Rebuilds {
        let renaming = |words: &[&str]| match words {
            ["alter", "table", old, "rename", "to", new] => Some(((*new).to_owned(), (*old).to_owned())),
            _ => None,
        };
        let alterations = statements.filter(|sql| sql.starts_with(['a', 'A']));
        Rebuilds(alterations.filter_map(|sql| with_words(sql, renaming)).collect())
    }

    /// Whether the statement must work through a whole table, so that its sender cannot split it.
    pub(crate) fn is_indivisible(&self, words: &[&str]) -> bool {
        match words {
            ["create", "index" | "unique", ..] | ["alter" | "drop" | "reindex" | "analyze", ..] => true,
            ["pragma", "foreign_key_check", ..] => true,
            ["insert", "into", table, ..] => {
                SUCCESSOR_PREFIXES.iter().any(|prefix| table.starts_with(prefix))
                    || self.0.values().any(|old| old == table)
            }
            _ => false,
        }
    }

    /// Whether the statement drops a table whose successor has got all its rows.
    pub(crate) fn is_replacing(&self, connection: &Connection, words: &[&str]) -> bool {
        let (["drop", "table", table] | ["drop", "table", "if", "exists", table]) = words else {
            return false;
        };
        let has_all_rows = |successor: String| {
            let sql = format!(
                "SELECT (SELECT count(*) FROM {}) = count(*) FROM {}",
                quoted(&successor),
                quoted(table)
            );
            connection.query_row(&sql, [], |row| row.get(0)).unwrap_or(false)
        };
        let named = SUCCESSOR_PREFIXES.iter().map(|prefix| format!("{prefix}{table}"));
        self.0.get(*table).cloned().into_iter().chain(named).any(has_all_rows)
    }
}
