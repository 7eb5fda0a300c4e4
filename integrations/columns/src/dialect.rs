//! The types of each database, and the statements with which an operator changes a column.

use crate::Column;
use crate::kind::Kind;
use crate::names::{quoted, with_hash};

/// A database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// PostgreSQL.
    Postgres,
    /// SQLite.
    Sqlite,
}

/// As `format_type` prints them. Types with a length or a precision are missing, because they cut or round values.
const POSTGRES: &[(Kind, &str)] = &[
    (Kind::Bool, "boolean"),
    (Kind::I16, "smallint"),
    (Kind::I32, "integer"),
    (Kind::I64, "bigint"),
    (Kind::Decimal, "numeric"),
    (Kind::WideInteger, "numeric"),
    (Kind::F32, "real"),
    (Kind::F64, "double precision"),
    (Kind::Text, "text"),
    (Kind::Text, "character varying"),
    (Kind::Bytes, "bytea"),
    (Kind::Uuid, "uuid"),
    (Kind::Date, "date"),
    (Kind::Timestamp, "timestamp with time zone"),
    (Kind::LocalTimestamp, "timestamp without time zone"),
    (Kind::Json, "jsonb"),
    (Kind::Json, "json"),
];

/// A column of the type `JSON` or `NUMERIC` would turn a long number into a float.
const SQLITE: &[(Kind, &str)] = &[
    (Kind::Bool, "BOOLEAN"),
    (Kind::I64, "INTEGER"),
    (Kind::I64, "INT"),
    (Kind::I64, "BIGINT"),
    (Kind::Any, ""),
    (Kind::WideInteger, ""),
    (Kind::F64, "REAL"),
    (Kind::F64, "DOUBLE"),
    (Kind::F32, "REAL"),
    (Kind::Text, "TEXT"),
    (Kind::Bytes, "BLOB"),
    (Kind::Json, "JSON_TEXT"),
];

impl Dialect {
    /// In both directions, the first match counts.
    fn types(self) -> impl Iterator<Item = (Kind, &'static str)> {
        match self {
            Dialect::Postgres => POSTGRES.iter().copied(),
            Dialect::Sqlite => SQLITE.iter().copied(),
        }
    }

    pub(crate) fn type_name(self, kind: Kind) -> &'static str {
        self.types().find(|(known, _)| *known == kind).map_or("TEXT", |(_, name)| name)
    }

    pub(crate) fn kind(self, type_name: &str) -> Option<Kind> {
        self.types().find(|(_, name)| name.eq_ignore_ascii_case(type_name)).map(|(kind, _)| kind)
    }

    /// Lets a column hold its present values, and those of the kind `new`.
    pub(crate) fn widen(self, table: &str, column: &Column, new: Kind) -> String {
        use Kind::*;
        if self == Dialect::Sqlite {
            return replace_column(table, &column.name, "");
        }
        let name = quoted(&column.name);
        if new == Json && matches!(self.kind(&column.type_name), Some(Bool | I16 | I32 | I64 | Decimal)) {
            return format!("ALTER TABLE {table} ALTER {name} TYPE jsonb USING to_jsonb({name})");
        }
        let wider = match (self.kind(&column.type_name), new) {
            (Some(I16 | I32), I64) => I64,
            (Some(I16 | I32 | I64), WideInteger | F64 | Decimal) => Decimal,
            (Some(F32), F64) => F64,
            (None, _) if column.type_name.starts_with("numeric(") && column.type_name.ends_with(')') => {
                Decimal
            }
            _ => Text,
        };
        format!("ALTER TABLE {table} ALTER {name} TYPE {}", self.type_name(wider))
    }

    pub(crate) fn allow_null(self, table: &str, column: &Column) -> String {
        match self {
            Dialect::Postgres => format!("ALTER TABLE {table} ALTER {} DROP NOT NULL", quoted(&column.name)),
            Dialect::Sqlite => replace_column(
                table,
                &column.name,
                self.type_name(self.kind(&column.type_name).unwrap_or(Kind::Any)),
            ),
        }
    }
}

/// SQLite cannot change the type of a column. A `RENAME` would rewrite the views that use it, and can corrupt them.
fn replace_column(table: &str, column: &str, type_name: &str) -> String {
    let moved = |from: &str, to: &str| {
        format!(
            "ALTER TABLE {table} ADD {to} {type_name}; UPDATE {table} SET {to} = {from}; ALTER TABLE {table} DROP {from}"
        )
    };
    let spare = quoted(&with_hash("", column));
    let column = quoted(column);
    format!("BEGIN IMMEDIATE; {}; {}; COMMIT", moved(&column, &spare), moved(&spare, &column))
}
