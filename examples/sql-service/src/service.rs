//! Runs requests. The store makes their SQL deterministic, so each SQL error can be a reply.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use lovebird::store::{Error, Result};
use lovebird::{Context, DiskStateMachine};
use lovebird_sqlite::rusqlite::types::ValueRef;
use lovebird_sqlite::rusqlite::{self, params_from_iter};
use lovebird_sqlite::{Connection, SqliteStore, Transaction, View, split_statements};

use crate::load;
use crate::messages::{Command, Outcome, Request, Rows, Statement, Value, counted_bytes};
use crate::script::{self, Control};

/// The steps of SQLite's virtual machine that a request may take. All replicas must have the same limits, so they are not flags.
pub const MAX_STEPS: u64 = 100_000_000;

/// The size of the results of a request. Each value counts with its column's name, and 16 bytes more.
pub const MAX_RESULT_BYTES: usize = 8 << 20;

const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The service. Start it as `OnDisk::new(Database)`.
#[derive(Clone, Copy, Debug, Default)]
pub struct Database;

impl DiskStateMachine for Database {
    type Store = SqliteStore;
    type Command = Command;
    type Reply = Vec<Outcome>;
    type Query = Request;
    type Answer = Vec<Outcome>;

    fn apply(&self, transaction: &mut Transaction, _: &Context, command: Command) -> Result<Vec<Outcome>> {
        transaction.limit_steps(MAX_STEPS);
        Ok(match command {
            Command::Run(request) => {
                compare_versions(&request);
                execute(transaction, &request)
            }
            Command::Load(step) => {
                let rows = transaction.atomically(|| load::apply(transaction, step));
                vec![rows.map_or_else(failed, |rows| Outcome::Changed { rowid: 0, rows })]
            }
        })
    }

    fn query(&self, view: &View, _: &Context, request: Request) -> Result<Vec<Outcome>> {
        view.limit_steps(MAX_STEPS);
        let mut room = Room(MAX_RESULT_BYTES);
        Ok(request
            .statements
            .iter()
            .map(|statement| run(view, &statement.sql, statement, &mut room).unwrap_or_else(failed))
            .collect())
    }
}

/// Only warns: a replica that refused the command would certainly differ from the others.
fn compare_versions(request: &Request) {
    static LAST_WARNING: Mutex<Option<Instant>> = Mutex::new(None);
    let own = rusqlite::version_number();
    if let Some(sender) = request.sqlite.filter(|&version| version != own)
        && let Ok(mut last) = LAST_WARNING.lock()
        && last.is_none_or(|last| last.elapsed() > WARNING_INTERVAL)
    {
        *last = Some(Instant::now());
        tracing::warn!(
            own,
            sender,
            "the nodes have different versions of SQLite, so replicas may diverge: run one build on all"
        );
    }
}

fn failed(error: Error) -> Outcome {
    // An error can quote a value of any size.
    Outcome::Error(error.to_string().chars().take(500).collect())
}

fn execute(transaction: &Transaction, request: &Request) -> Vec<Outcome> {
    let is_transaction = match script::is_transaction(request) {
        Ok(is_transaction) => is_transaction,
        Err(refusal) => return vec![failed(refusal)],
    };
    let (mut outcomes, mut room, mut foreign_keys) = (Vec::new(), Room(MAX_RESULT_BYTES), true);
    // Most requests have one statement, and need no savepoint.
    if let [statement] = &request.statements[..] {
        let mut run = || run_script(transaction, statement, &mut room, &mut foreign_keys);
        // A transaction checks its deferred foreign keys only at its end.
        let result = if is_transaction { transaction.atomically(run) } else { run() };
        return vec![result.inspect_err(|_| transaction.roll_back()).unwrap_or_else(failed)];
    }
    for unit in request.statements.chunks(if is_transaction { usize::MAX } else { 1 }) {
        let end = outcomes.len() + unit.len();
        let result = transaction.atomically(|| {
            unit.iter().try_for_each(|statement| {
                run_script(transaction, statement, &mut room, &mut foreign_keys)
                    .map(|outcome| outcomes.push(outcome))
            })
        });
        if let Err(error) = result {
            // A deferred foreign key fails after the last statement, and takes the place of its outcome.
            outcomes.truncate(end - 1);
            outcomes.push(failed(error));
        }
    }
    if transaction.is_rolled_back() && !is_transaction {
        for outcome in outcomes.iter_mut().filter(|outcome| !matches!(outcome, Outcome::Error(_))) {
            *outcome = Outcome::Error("a later statement has rolled this request back".to_owned());
        }
    }
    outcomes
}

/// The bytes that the results may still take.
struct Room(usize);

impl Room {
    fn take(&mut self, bytes: usize) -> Result<()> {
        let refusal =
            || format!("the results exceed the limit of {MAX_RESULT_BYTES} bytes: ask for fewer rows");
        self.0 = self.0.checked_sub(bytes).ok_or_else(refusal)?;
        Ok(())
    }
}

/// Runs SQL that may have several statements, and returns the outcome of the last one that is no [`Control`].
fn run_script(
    transaction: &Transaction,
    statement: &Statement,
    room: &mut Room,
    foreign_keys: &mut bool,
) -> Result<Outcome> {
    let (mut parts, mut outcome) =
        (split_statements(&statement.sql).peekable(), Outcome::Changed { rowid: 0, rows: 0 });
    parts.peek().ok_or("the SQL has no statement: a -- comment ends only at a line feed")?;
    while let Some(sql) = parts.next() {
        if !statement.values.is_empty() && parts.peek().is_some() {
            return Err("SQL with positional parameters must be one statement".into());
        }
        match Control::of(sql) {
            Some(Control::ForeignKeys(is_on)) => *foreign_keys = is_on,
            Some(_) => {}
            None if *foreign_keys => outcome = run(transaction, sql, statement, room)?,
            None => outcome = transaction.without_foreign_keys(|| run(transaction, sql, statement, room))?,
        }
    }
    Ok(outcome)
}

fn run(connection: &Connection, sql: &str, statement: &Statement, room: &mut Room) -> Result<Outcome> {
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
