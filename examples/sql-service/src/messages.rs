//! Commands, queries and their results.

use std::collections::BTreeMap;

use lovebird_sqlite::rusqlite::types::ValueRef;
use lovebird_sqlite::rusqlite::version_number;
use serde::{Deserialize, Serialize};

use crate::load;

/// A change of the database.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Command {
    /// Runs SQL.
    Run(Request),
    /// Takes a step in loading a file.
    Load(load::Step),
}

/// Statements that run together, with no others between them.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Request {
    /// Each gives one [`Outcome`], unless an error ends the request.
    pub statements: Vec<Statement>,
    /// Whether the first error ends the request and undoes it. Otherwise an error undoes only its statement.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub transaction: bool,
    /// The sender's version of SQLite. A replica with another version logs a warning.
    #[serde(default)]
    pub sqlite: Option<i32>,
}

impl Request {
    /// Creates a request that names this program's version of SQLite.
    pub fn new(statements: Vec<Statement>, transaction: bool) -> Self {
        Request { statements, transaction, sqlite: Some(version_number()) }
    }
}

impl From<Statement> for Request {
    fn from(statement: Statement) -> Self {
        Request::new(vec![statement], false)
    }
}

/// SQL with its parameters.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Statement {
    /// One statement. In a command, SQL without `values` may have several.
    pub sql: String,
    /// The values of the parameters that `named` lacks, in their order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub values: Vec<Value>,
    /// The values of parameters such as `:id`, under names such as `id`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub named: BTreeMap<String, Value>,
}

impl Statement {
    /// Creates a statement with positional parameters.
    pub fn new(sql: impl Into<String>, values: impl Into<Vec<Value>>) -> Self {
        Statement { sql: sql.into(), values: values.into(), named: BTreeMap::new() }
    }
}

/// The result of a statement.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Outcome {
    /// The statement has no columns.
    Changed {
        /// The last rowid that this request has inserted, or 0.
        rowid: i64,
        /// The number of rows that were inserted, updated or deleted.
        rows: u64,
    },
    /// The statement has columns.
    Rows(Rows),
    /// The statement has failed, and has no effect.
    Error(String),
}

/// A table of results.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Rows {
    /// The names of the columns.
    pub columns: Vec<String>,
    /// Their declared types, in lower case. That of an expression is empty.
    pub types: Vec<String>,
    /// The rows.
    pub values: Vec<Vec<Value>>,
}

/// A value of SQLite.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Value {
    /// `NULL`.
    Null,
    /// An integer.
    Integer(i64),
    /// A floating-point number.
    Real(f64),
    /// A text. In a result, invalid UTF-8 becomes U+FFFD.
    Text(String),
    /// Bytes.
    Blob(#[serde(with = "serde_bytes")] Vec<u8>),
}

impl From<ValueRef<'_>> for Value {
    fn from(value: ValueRef<'_>) -> Self {
        match value {
            ValueRef::Null => Value::Null,
            ValueRef::Integer(number) => Value::Integer(number),
            ValueRef::Real(number) => Value::Real(number),
            ValueRef::Text(bytes) => Value::Text(String::from_utf8_lossy(bytes).into_owned()),
            ValueRef::Blob(bytes) => Value::Blob(bytes.to_vec()),
        }
    }
}

impl Value {
    pub(crate) fn as_sql(&self) -> ValueRef<'_> {
        match self {
            Value::Null => ValueRef::Null,
            Value::Integer(number) => ValueRef::Integer(*number),
            Value::Real(number) => ValueRef::Real(*number),
            Value::Text(text) => ValueRef::Text(text.as_bytes()),
            Value::Blob(bytes) => ValueRef::Blob(bytes),
        }
    }
}

/// What a value counts towards a limit.
pub(crate) fn counted_bytes(value: ValueRef<'_>) -> usize {
    16 + value.as_bytes().map_or(0, <[u8]>::len)
}
