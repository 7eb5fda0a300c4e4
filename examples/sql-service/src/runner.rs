//! Runs the statements of one request, and collects their results.

use lovebird::store::Result;
use lovebird_sqlite::rusqlite::params_from_iter;
use lovebird_sqlite::rusqlite::types::ValueRef;
use lovebird_sqlite::{Connection, Transaction, split_statements};

use crate::messages::{Outcome, Rows, Statement, Value, counted_bytes};
use crate::rebuilds::{Rebuilds, with_words};
use crate::script::Control;
use crate::{MAX_RESULT_BYTES, MAX_STEPS};

/// The bytes that the results may still take.
pub(crate) struct Room(usize);

impl Default for Room {
    fn default() -> Room {
        Room(MAX_RESULT_BYTES)
    }
}

impl Room {
    fn take(&mut self, bytes: usize) -> Result<()> {
        let refusal =
            || format!("the results exceed the limit of {MAX_RESULT_BYTES} bytes: ask for fewer rows");
        self.0 = self.0.checked_sub(bytes).ok_or_else(refusal)?;
        Ok(())
    }
}

/// What one statement of a command leaves to the next.
pub(crate) struct Runner<'a> {
    pub(crate) transaction: &'a Transaction,
    pub(crate) room: Room,
    pub(crate) foreign_keys: bool,
    /// `None` before version 2 of the service.
    pub(crate) rebuilds: Option<Rebuilds>,
}

impl Runner<'_> {
    /// Like [`Runner::checked`], for a transaction that is the whole request.
    pub(crate) fn together<T>(&mut self, work: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        let transaction = self.transaction;
        if self.rebuilds.is_some() { transaction.changing_schema(|| self.checked(work)) } else { work(self) }
    }

    /// Runs one transaction, and checks the foreign keys that it has suspended. The caller undoes it after an error.
    pub(crate) fn checked<T>(&mut self, work: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        let result = work(self);
        if let Some(rebuilds) = &mut self.rebuilds
            && let Some(orphans_before) = rebuilds.end()
            && result.is_ok()
        {
            without_step_limit(self.transaction, || rebuilds.check(self.transaction, orphans_before))?;
        }
        result
    }

    /// Runs SQL that may have several statements, and returns the outcome of the last one that is no [`Control`].
    pub(crate) fn script(&mut self, statement: &Statement) -> Result<Outcome> {
        let mut parts = split_statements(&statement.sql).peekable();
        let mut outcome = Outcome::Changed { rowid: 0, rows: 0 };
        parts.peek().ok_or("the SQL has no statement: a -- comment ends only at a line feed")?;
        while let Some(sql) = parts.next() {
            if !statement.values.is_empty() && parts.peek().is_some() {
                return Err("SQL with positional parameters must be one statement".into());
            }
            match Control::of(sql) {
                Some(Control::ForeignKeys(is_on)) => self.foreign_keys = is_on,
                Some(_) => {}
                None => {
                    outcome = with_words(sql, |words| self.part(sql, words, statement))?.unwrap_or(outcome)
                }
            }
        }
        Ok(outcome)
    }

    fn part(&mut self, sql: &str, words: &[&str], statement: &Statement) -> Result<Option<Outcome>> {
        let Some(rebuilds) = &self.rebuilds else {
            return self.run(sql, statement, self.foreign_keys).map(Some);
        };
        match words {
            ["pragma", "defer_foreign_keys", _, "1" | "on" | "true" | "yes", ..] => {
                self.transaction.defer_foreign_keys()?;
                Ok(None)
            }
            // The keys are checked at the end of the transaction all the same.
            ["pragma", "defer_foreign_keys", _, "0" | "off" | "false" | "no", ..] => Ok(None),
            _ if rebuilds.is_indivisible(sql, words) => without_step_limit(self.transaction, || {
                let suspends = |rebuilds: &mut Rebuilds| rebuilds.suspends_keys(self.transaction, words);
                let foreign_keys = self.foreign_keys && !self.rebuilds.as_mut().is_some_and(suspends);
                self.run(sql, statement, foreign_keys).map(Some)
            }),
            _ => self.run(sql, statement, self.foreign_keys).map(Some),
        }
    }

    fn run(&mut self, sql: &str, statement: &Statement, foreign_keys: bool) -> Result<Outcome> {
        let transaction = self.transaction;
        let mut work = || run(transaction, sql, statement, &mut self.room);
        if foreign_keys { work() } else { transaction.without_foreign_keys(work) }
    }
}

/// The node's limits for time and space still hold.
fn without_step_limit<T>(transaction: &Transaction, work: impl FnOnce() -> T) -> T {
    transaction.limit_steps(u64::MAX);
    let result = work();
    transaction.limit_steps(MAX_STEPS);
    result
}

pub(crate) fn run(
    connection: &Connection,
    sql: &str,
    statement: &Statement,
    room: &mut Room,
) -> Result<Outcome> {
    let mut compiled = connection.prepare_cached(sql)?;
    let parameters = params_from_iter(parameters(&compiled, statement)?);
    let (columns, types): (Vec<_>, Vec<_>) = compiled
        .columns()
        .map(|column| (column.name().to_owned(), column.decl_type().unwrap_or_default().to_ascii_lowercase()))
        .unzip();
    if columns.is_empty() {
        let rows = compiled.execute(parameters)? as u64;
        return Ok(Outcome::Changed { rowid: connection.last_insert_rowid(), rows });
    }
    room.take(columns.iter().chain(&types).map(|text| counted_bytes(text.as_str().into())).sum())?;
    let mut values = Vec::new();
    compiled.for_each(parameters, |row| -> Result<()> {
        let mut copy = Vec::with_capacity(columns.len());
        for (index, name) in columns.iter().enumerate() {
            let value = row.get_ref(index)?;
            room.take(name.len() + counted_bytes(value))?;
            copy.push(value.into());
        }
        values.push(copy);
        Ok(())
    })?;
    Ok(Outcome::Rows(Rows { columns, types, values }))
}

fn parameters<'a>(
    compiled: &lovebird_sqlite::Statement<'_>,
    statement: &'a Statement,
) -> Result<Vec<ValueRef<'a>>> {
    let (mut values, mut parameters) = (statement.values.iter(), Vec::new());
    for name in compiled.parameter_names() {
        let named =
            name.and_then(|name| statement.named.get(&name[1..]).or_else(|| statement.named.get(name)));
        let missing = || format!("parameter {} ({}) has no value", parameters.len() + 1, name.unwrap_or("?"));
        parameters.push(named.or_else(|| values.next()).map(Value::as_sql).ok_or_else(missing)?);
    }
    match values.len() {
        0 => Ok(parameters),
        left => Err(format!(
            "the statement has {} parameters, but {} values",
            parameters.len(),
            parameters.len() + left
        )
        .into()),
    }
}
