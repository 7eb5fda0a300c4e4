//! Writes the SQL that compares two primary keys as `ORDER BY` does.
//!
//! `ORDER BY` uses the default B-tree operators of a type. A bare `>` is looked up in the search path instead. If it misses
//! the type's own operator there, PostgreSQL may silently compare the values as another type, such as `citext` as `text`.

/// The operators of one column, as SQL that names their schema.
#[derive(Clone, PartialEq)]
pub(super) struct Operators {
    pub(super) at_least: String,
    pub(super) after: String,
}

/// The condition that the key `left` comes after `right`. Each slice has one item for each column of the key.
pub(super) fn is_after(operators: &[Operators], left: &[String], right: &[String]) -> String {
    // A comparison of rows can begin an index scan at its place. But it has one operator name for all its columns.
    let count = operators.iter().take_while(|other| **other == operators[0]).count();
    let compare =
        |operator: &str| format!("({}) {operator} ({})", left[..count].join(", "), right[..count].join(", "));
    let after = compare(&operators[0].after);
    if count == operators.len() {
        return after;
    }
    // The further columns decide if these are equal.
    let rest = is_after(&operators[count..], &left[count..], &right[count..]);
    format!("{} AND ({after} OR {rest})", compare(&operators[0].at_least))
}
