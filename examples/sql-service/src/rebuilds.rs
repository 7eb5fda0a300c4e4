//! Lets frameworks change a table in their way: create a successor, copy the rows, drop, and rename.
//!
//! Django and Alembic expect foreign keys to be off meanwhile, but their SQL does not say so. So each such copy and each
//! `DROP TABLE` runs without them. The transaction fails at its end if more rows lack their parent than before.

use std::collections::{BTreeMap, BTreeSet};

use lovebird::store::Result;
use lovebird_sqlite::{Transaction, split_words};

use crate::load::quoted;

/// These name a successor even if its renaming comes in a later request.
const SUCCESSOR_PREFIXES: [&str; 2] = ["_alembic_tmp_", "new__"];

/// The tables that one request drops or renames. All names are in lower case.
#[derive(Default)]
pub(crate) struct Rebuilds {
    dropped: BTreeSet<String>,
    /// The new name for each old one.
    renamed: BTreeMap<String, String>,
    /// The rows without a parent, before the first statement of this transaction that has run without foreign keys.
    orphans_before: Option<u64>,
}

/// Calls `judge` with the first words of a statement, in lower case, and without any `main.`.
pub(crate) fn with_words<T>(sql: &str, judge: impl FnOnce(&[&str]) -> T) -> T {
    let owned: Vec<String> = split_words(sql).take(9).map(str::to_ascii_lowercase).collect();
    let mut words: Vec<&str> = owned.iter().map(String::as_str).collect();
    if let Some(at) = words.windows(2).position(|pair| pair == ["main", "."]) {
        words.drain(at..at + 2);
    }
    judge(&words)
}

/// A quote within a name is doubled in SQL, but not in the catalog. Such a table takes no part in rebuilds.
fn is_plain(name: &str) -> bool {
    !name.contains(['"', '\'', '`'])
}

impl Rebuilds {
    pub(crate) fn of<'a>(statements: impl Iterator<Item = &'a str>) -> Rebuilds {
        let mut rebuilds = Rebuilds::default();
        for sql in statements.filter(|sql| sql.starts_with(['a', 'A', 'd', 'D'])) {
            with_words(sql, |words| match *words {
                ["alter", "table", old, "rename", "to", new] if is_plain(old) && is_plain(new) => {
                    rebuilds.renamed.insert(old.to_owned(), new.to_owned());
                }
                ["drop", "table", .., table] if is_plain(table) => {
                    rebuilds.dropped.insert(table.to_owned());
                }
                _ => {}
            });
        }
        rebuilds
    }

    /// Whether the statement must work through a whole table, so that its sender cannot split it.
    pub(crate) fn is_indivisible(&self, sql: &str, words: &[&str]) -> bool {
        match words {
            ["create", "index" | "unique", ..] | ["alter" | "drop" | "reindex" | "analyze", ..] => true,
            ["pragma", "foreign_key_check", ..] => true,
            ["insert", "into", table, ..] => {
                let is_endless =
                    |word: &str| ["WITH", "JOIN"].iter().any(|other| word.eq_ignore_ascii_case(other));
                let has_prefix = SUCCESSOR_PREFIXES.iter().any(|prefix| table.starts_with(prefix));
                (has_prefix || self.is_successor(table)) && !split_words(sql).any(is_endless)
            }
            _ => false,
        }
    }

    fn is_successor(&self, table: &str) -> bool {
        self.renamed.get(table).is_some_and(|new| self.dropped.contains(new))
    }

    /// Whether this statement should run without foreign keys. If so, call [`Rebuilds::check`] later.
    pub(crate) fn suspends_keys(&mut self, transaction: &Transaction, words: &[&str]) -> bool {
        let is_step = match *words {
            ["drop", "table", .., table] => self.dropped.contains(table),
            ["insert", "into", table, ..] => self.is_successor(table),
            _ => false,
        };
        if is_step && self.orphans_before.is_none() {
            // If a key is so wrong that nobody can check it, SQLite decides as usual.
            self.orphans_before = self.orphans(transaction).ok().map(|orphans| orphans.values().sum());
        }
        is_step && self.orphans_before.is_some()
    }

    /// Ends a transaction. Returns the argument for [`Rebuilds::check`], if it needs that.
    pub(crate) fn end(&mut self) -> Option<u64> {
        self.orphans_before.take()
    }

    pub(crate) fn check(&self, transaction: &Transaction, orphans_before: u64) -> Result<()> {
        let orphans = self.orphans_after_renaming(transaction)?;
        match orphans.keys().next().filter(|_| orphans.values().sum::<u64>() > orphans_before) {
            Some(child) => Err(format!(
                "FOREIGN KEY constraint failed: rows of {child} would lose their parent. Delete them first, or turn foreign keys off"
            )
            .into()),
            None => Ok(()),
        }
    }

    /// Counts as if the successors that still wait for their names had them.
    fn orphans_after_renaming(&self, transaction: &Transaction) -> Result<BTreeMap<String, u64>> {
        let mut select = transaction.prepare("SELECT lower(name) FROM sqlite_schema WHERE type = 'table'")?;
        let tables: BTreeSet<String> = select.query_map([], |row| row.get(0))?.collect::<Result<_, _>>()?;
        let renaming = |table: &String| {
            let by_prefix = SUCCESSOR_PREFIXES.iter().find_map(|prefix| table.strip_prefix(prefix));
            let new = self.renamed.get(table).map(String::as_str).or(by_prefix)?;
            let is_free = self.dropped.contains(new) && !tables.contains(new);
            is_free.then(|| format!("ALTER TABLE {} RENAME TO {};", quoted(table), quoted(new)))
        };
        let renamings: String = tables.iter().filter_map(renaming).collect();
        if renamings.is_empty() {
            return self.orphans(transaction);
        }
        let mut orphans = None;
        let trial = transaction.atomically(|| {
            transaction.execute_batch(&renamings)?;
            orphans = Some(self.orphans(transaction)?);
            Err("the trial is undone".into())
        });
        orphans.map_or(trial, Ok)
    }

    /// The number of rows without a parent, for each of this request's tables and of their children that has any.
    fn orphans(&self, transaction: &Transaction) -> Result<BTreeMap<String, u64>> {
        let involved: BTreeSet<&String> =
            self.dropped.iter().chain(self.renamed.keys()).chain(self.renamed.values()).collect();
        let keys = r#"SELECT lower(child.name), lower(link."table")
            FROM sqlite_schema AS child, pragma_foreign_key_list(child.name) AS link WHERE child.type = 'table'"#;
        let mut children = BTreeSet::new();
        for key in transaction.prepare(keys)?.query_map([], |row| Ok((row.get(0)?, row.get(1)?)))? {
            let (child, parent): (String, String) = key?;
            if involved.contains(&child) || involved.contains(&parent) {
                children.insert(child);
            }
        }
        let mut orphans = BTreeMap::new();
        for child in children {
            let count = "SELECT count(*) FROM pragma_foreign_key_check(?)";
            if let count @ 1.. = transaction.query_row(count, [&child], |row| row.get::<_, i64>(0))? {
                orphans.insert(child, count.cast_unsigned());
            }
        }
        Ok(orphans)
    }
}
