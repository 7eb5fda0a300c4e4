//! The columns and rows that a JSON Schema gives a table.
