//! The types of each database, and the statements with which an operator changes a column.

use crate::Column;
use crate::kind::Kind;
use crate::limit::Limit;
use crate::names::{quoted, with_hash};

/// A database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// PostgreSQL.
    Postgres,
    /// SQLite.
    Sqlite,
}

/// As `format_type` prints them. Some of them can also have a [`Limit`].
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
    (Kind::Any, ""),
    (Kind::WideInteger, ""),
    (Kind::F64, "REAL"),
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

    /// The type for a new column. A `STRICT` table of SQLite knows only a few names, and its `REAL` refuses the text `NaN`.
    pub(crate) fn new_type(self, kind: Kind, is_strict: bool) -> &'static str {
        match kind {
            Kind::Bool | Kind::WideInteger | Kind::F32 | Kind::F64 | Kind::Json | Kind::Any if is_strict => {
                "ANY"
            }
            _ => self.type_name(kind),
        }
    }

    /// The name of a column's type without its limit, and that limit. SQLite enforces none.
    pub(crate) fn split_type(self, column: &Column) -> (String, Option<Limit>) {
        match Limit::split(&column.type_name).filter(|_| self == Dialect::Postgres) {
            Some((name, limit)) => (name, Some(limit)),
            None => (column.type_name.clone(), None),
        }
    }

    /// The kind of value that a column stores. `None` for a type of PostgreSQL that `types` does not list, because such a type is not known
    /// to store any value unchanged.
    pub(crate) fn kind(self, column: &Column) -> Option<Kind> {
        let (type_name, _) = self.split_type(column);
        let listed = self.types().find(|(_, name)| name.eq_ignore_ascii_case(&type_name));
        listed.map(|(kind, _)| kind).or_else(|| (self == Dialect::Sqlite).then(|| affinity(column)))
    }

    /// The SQL that changes a column's type so that it holds both its present values and those of the kind `new`. In PostgreSQL, a number
    /// can become a wider number, and a number or a boolean can become text or JSON. Any other change returns `None`. In SQLite, the column
    /// then takes any value.
    pub(crate) fn widen(self, table: &str, column: &Column, new: Kind) -> Option<String> {
        use Kind::*;
        if self == Dialect::Sqlite {
            return Some(replace_column(table, &column.name, self.new_type(Any, column.is_strict)));
        }
        let name = quoted(&column.name);
        let wider = match (self.kind(column)?, new) {
            (Bool | I16 | I32 | I64 | Decimal, Json) => format!("jsonb USING to_jsonb({name})"),
            (I16 | I32, I64) => "bigint".to_owned(),
            (I16 | I32 | I64, WideInteger | F64 | Decimal) => "numeric".to_owned(),
            (F32, F64) => "double precision".to_owned(),
            // A direct cast would keep only 6 or 15 digits.
            (F32 | F64, I64 | WideInteger | Decimal) => format!("numeric USING {name}::text::numeric"),
            (Bool | I16 | I32 | I64 | F32 | F64 | Decimal, Text | Json) => "text".to_owned(),
            _ => return None,
        };
        Some(format!("ALTER TABLE {table} ALTER {name} TYPE {wider}"))
    }

    /// Keeps the type of a column of PostgreSQL, but not its length or precision.
    pub(crate) fn remove_limit(self, table: &str, column: &Column) -> String {
        format!("ALTER TABLE {table} ALTER {} TYPE {}", quoted(&column.name), self.split_type(column).0)
    }

    pub(crate) fn allow_null(self, table: &str, column: &Column) -> String {
        match self {
            Dialect::Postgres => format!("ALTER TABLE {table} ALTER {} DROP NOT NULL", quoted(&column.name)),
            Dialect::Sqlite => replace_column(table, &column.name, &column.type_name),
        }
    }
}

/// SQLite accepts any name for a type. Parts of that name decide how the column converts its values.
fn affinity(column: &Column) -> Kind {
    let name = column.type_name.to_ascii_uppercase();
    let has = |parts: &[&str]| parts.iter().any(|part| name.contains(part));
    if column.is_strict && name == "ANY" {
        Kind::Any
    } else if has(&["INT"]) {
        Kind::I64
    } else if has(&["CHAR", "CLOB", "TEXT"]) {
        Kind::Text
    } else if has(&["BLOB"]) {
        Kind::Bytes
    } else if has(&["REAL", "FLOA", "DOUB"]) {
        Kind::F64
    } else {
        Kind::NumberOrText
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
