//! Passes a value that came from SQLite back to it, byte for byte.
//!
//! SQLite's text need not be UTF-8. The supported versions of rusqlite have no common way to bind such a text, so it travels as a blob.

use rusqlite::types::{Value, ValueRef};

pub(crate) struct Parameter {
    /// The SQL that stands for the value.
    pub(crate) placeholder: String,
    /// What to bind.
    pub(crate) value: Value,
}

impl Parameter {
    /// `number` counts from 1.
    pub(crate) fn new(number: usize, value: ValueRef<'_>) -> Parameter {
        let mut placeholder = format!("?{number}");
        let value = match value {
            ValueRef::Null => Value::Null,
            ValueRef::Integer(integer) => Value::Integer(integer),
            ValueRef::Real(real) => Value::Real(real),
            ValueRef::Blob(bytes) => Value::Blob(bytes.to_vec()),
            ValueRef::Text(bytes) => match str::from_utf8(bytes) {
                Ok(text) => Value::Text(text.to_owned()),
                Err(_) => {
                    // The plus takes the cast's affinity away, because a bound value has none.
                    placeholder = format!("+CAST({placeholder} AS TEXT)");
                    Value::Blob(bytes.to_vec())
                }
            },
        };
        Parameter { placeholder, value }
    }
}
