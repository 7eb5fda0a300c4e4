//! The table in the service of `examples/sql-service`. Each command carries its SQL text and its parameters, as those of hiqlite do.

use std::ops::Range;

pub(crate) use sql_service::Database as Sqlite;
use sql_service::{Command, Outcome as SqlOutcome, Request, Statement, Value};

use super::orders::{COUNT, CREATE, INSERT, SELECT};
use super::{Database, LARGE_VALUE_BYTES};
use crate::system::Outcome;

const GENERATE: &str =
    "WITH RECURSIVE ids(id) AS (SELECT ? UNION ALL SELECT id + 1 FROM ids WHERE id + 1 < ?)
    INSERT INTO t(id, value) SELECT id, randomblob(?) FROM ids";

impl Database for Sqlite {
    const NAME: &'static str = "sqlite";

    fn create() -> Command {
        Command::Run(Statement::new(CREATE, []).into())
    }

    fn insert(id: u64, value: Vec<u8>) -> Command {
        Command::Run(Statement::new(INSERT, [integer(id), Value::Blob(value)]).into())
    }

    fn generate(ids: Range<u64>) -> Command {
        Command::Run(Statement::new(GENERATE, [ids.start, ids.end, LARGE_VALUE_BYTES].map(integer)).into())
    }

    fn check(reply: Vec<SqlOutcome>) -> Outcome<()> {
        match reply[..] {
            [SqlOutcome::Changed { .. }] => Ok(()),
            _ => Err(format!("a statement has failed: {reply:?}").into()),
        }
    }

    fn select(id: u64) -> Request {
        Statement::new(SELECT, [integer(id)]).into()
    }

    fn value_in(answer: Vec<SqlOutcome>) -> Outcome<Option<Vec<u8>>> {
        match first_value(answer)? {
            None => Ok(None),
            Some(Value::Blob(value)) => Ok(Some(value)),
            Some(other) => Err(format!("a value is {other:?}").into()),
        }
    }

    fn count() -> Request {
        Statement::new(COUNT, []).into()
    }

    fn count_in(answer: Vec<SqlOutcome>) -> Outcome<u64> {
        match first_value(answer)? {
            Some(Value::Integer(count)) => Ok(count.try_into()?),
            other => Err(format!("a count is {other:?}").into()),
        }
    }
}

fn integer(number: u64) -> Value {
    Value::Integer(number.cast_signed())
}

fn first_value(mut answer: Vec<SqlOutcome>) -> Outcome<Option<Value>> {
    match answer.pop() {
        Some(SqlOutcome::Rows(rows)) => Ok(rows.values.into_iter().flatten().next()),
        other => Err(format!("a query has failed: {other:?}").into()),
    }
}
