//! Lets frameworks change a table in their way: create a successor, copy the rows, drop, and rename.
//!
//! Django and Alembic expect foreign keys to be off meanwhile, but their SQL does not say so. So if the keys stand in the
//! way of a transaction that drops a table, it runs again without them, as in plain SQLite. It then fails if any table
//! has more rows without a parent than before.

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
}

/// For each table, the number of its rows without a parent, or the reason why SQLite cannot check its keys.
pub(crate) type Orphans = BTreeMap<String, Result<i64>>;

/// Calls `judge` with the first words of a statement, in lower case, and without any `main.`.
pub(crate) fn with_words<T>(sql: &str, judge: impl FnOnce(&[&str]) -> T) -> T {
    // Each insert comes here, so all words share one allocation.
    let mut words = [""; 9];
    let mut count = 0;
    for (place, word) in words.iter_mut().zip(split_words(sql)) {
        *place = word;
        count += 1;
    }
    let mut joined = words.concat();
    joined.make_ascii_lowercase();
    let mut rest = joined.as_str();
    for word in &mut words {
        (*word, rest) = rest.split_at(word.len());
    }
    if let Some(at) = words.windows(2).position(|pair| pair == ["main", "."]) {
        words.copy_within(at + 2.., at);
        count -= 2;
    }
    judge(&words[..count])
}

impl Rebuilds {
    pub(crate) fn of<'a>(statements: impl Iterator<Item = &'a str>) -> Rebuilds {
        let mut rebuilds = Rebuilds::default();
        for sql in statements.filter(|sql| sql.starts_with(['a', 'A', 'd', 'D'])) {
            with_words(sql, |words| match *words {
                ["alter", "table", old, "rename", "to", new] => {
                    rebuilds.renamed.insert(old.to_owned(), new.to_owned());
                }
                ["drop", "table", .., table] => {
                    rebuilds.dropped.insert(table.to_owned());
                }
                _ => {}
            });
        }
        rebuilds
    }

    pub(crate) fn drops_tables(&self) -> bool {
        !self.dropped.is_empty()
    }

    /// Whether the statement must work through a whole table, so that its sender cannot split it.
    pub(crate) fn is_indivisible(&self, sql: &str, words: &[&str]) -> bool {
        match words {
            ["create", "index" | "unique", ..] | ["alter" | "drop" | "reindex" | "analyze", ..] => true,
            ["pragma", "foreign_key_check", ..] => true,
            ["insert", "into", table, ..] => {
                let may_be_endless =
                    |word: &str| ["WITH", "JOIN"].iter().any(|other| word.eq_ignore_ascii_case(other));
                self.future_name(table).is_some() && !split_words(sql).any(may_be_endless)
            }
            _ => false,
        }
    }

    fn future_name<'a>(&'a self, table: &'a str) -> Option<&'a str> {
        let by_prefix = SUCCESSOR_PREFIXES.iter().find_map(|prefix| table.strip_prefix(prefix));
        self.renamed.get(table).map(String::as_str).or(by_prefix)
    }

    /// Fails if a table has got further rows without a parent.
    pub(crate) fn check(&self, transaction: &Transaction, before: &Orphans) -> Result<()> {
        for (table, count) in self.orphans_after_renaming(transaction)? {
            // A successor may have as many as the table that it replaces.
            let earlier = self.future_name(&table).and_then(|name| before.get(name)).or(before.get(&table));
            let Ok(&allowed) = earlier.map_or(Ok(&0), Result::as_ref) else { continue };
            if count? > allowed {
                let advice = "Delete them first, or turn foreign keys off";
                return Err(format!(
                    "FOREIGN KEY constraint failed: rows of {table} would lose their parent. {advice}"
                )
                .into());
            }
        }
        Ok(())
    }

    /// Counts as if the successors that still wait for their names had them.
    fn orphans_after_renaming(&self, transaction: &Transaction) -> Result<Orphans> {
        let tables = tables(transaction)?;
        let renaming = |table: &String| {
            let new = self
                .future_name(table)
                .filter(|new| self.dropped.contains(*new) && !tables.contains(*new))?;
            Some(format!("ALTER TABLE {} RENAME TO {};", quoted(table), quoted(new)))
        };
        let renamings: String = tables.iter().filter_map(renaming).collect();
        let mut found = None;
        let trial = transaction.atomically(|| {
            transaction.execute_batch(&renamings)?;
            found = Some(orphans(transaction)?);
            Err("the trial is undone".into())
        });
        found.map_or(trial, Ok)
    }
}

pub(crate) fn orphans(transaction: &Transaction) -> Result<Orphans> {
    let sql = "SELECT count(*) FROM pragma_foreign_key_check(?)";
    let count = |table: &str| Ok(transaction.query_row(sql, [table], |row| row.get(0))?);
    Ok(tables(transaction)?.iter().map(|table| (table.clone(), count(table))).collect())
}

/// Whether a table with rows has a foreign key to this one.
pub(crate) fn has_children(transaction: &Transaction, table: &str) -> Result<bool> {
    let children = r#"SELECT child.name FROM sqlite_schema AS child, pragma_foreign_key_list(child.name) AS link
        WHERE child.type = 'table' AND lower(link."table") = ?1
            AND EXISTS (SELECT 1 FROM sqlite_schema WHERE name = ?1 COLLATE NOCASE)"#;
    for child in transaction.prepare(children)?.query_map([table], |row| row.get::<_, String>(0))? {
        if transaction.query_row(
            &format!("SELECT EXISTS (SELECT 1 FROM {})", quoted(&child?)),
            [],
            |row| row.get(0),
        )? {
            return Ok(true);
        }
    }
    Ok(false)
}

fn tables(transaction: &Transaction) -> Result<BTreeSet<String>> {
    let mut select = transaction.prepare("SELECT lower(name) FROM sqlite_schema WHERE type = 'table'")?;
    Ok(select.query_map([], |row| row.get(0))?.collect::<Result<_, _>>()?)
}
