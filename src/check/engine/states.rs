//! Decides whether the states of two replicas differ, and shows where.
//!
//! An outline ignores the order of a `HashMap`. But a snapshot may collect such a map into a list, or into bytes of
//! its own. So a difference in order counts only if a restore keeps the order.

use std::collections::BTreeSet;

use lovebird_core::service::detached::StateOutline;
use lovebird_core::service::outline::Outline;

use super::diff::{abridge, diff};
use super::panics::catch;
use super::replica::Replica;
use super::{Finding, Kind};

/// So many restores must keep an order. For two replicas and two items, chance does that once in 2⁴⁰ times.
const RESTORES: usize = 20;

/// Most rows of a store that are shown for each replica.
const ROWS_SHOWN_MAX: usize = 4;

/// SQLite's text has a line with this beginning for each `CREATE` statement.
const SCHEMA: &str = "schema: ";

/// In memory, both replicas must belong to the same release.
pub(super) fn compare(one: &Replica, other: &Replica) -> Result<(), Finding> {
    let outline = one.outline()?;
    let other_outline = other.outline()?;
    if outline == other_outline {
        return Ok(());
    }

    let mut finding = Finding::new(Kind::Difference, format!("The states differ after {}:", one.at()));
    if one.family.types.is_on_disk {
        finding.is_in_order_only = unordered(&outline) == unordered(&other_outline);
        let rows = different_rows(&outline, &other_outline);
        if rows.first().is_some_and(|row| row[2..].starts_with(SCHEMA)) {
            finding = finding.advise(
                "Never change what `migrate` does for a released version. Change the tables in a new one.",
            );
        }
        return if rows.is_empty() { Ok(()) } else { Err(finding.with_all(rows)) };
    }

    let loose = unordered(&outline);
    let other_loose = unordered(&other_outline);
    finding.is_in_order_only = loose == other_loose;
    if loose.parts == other_loose.parts {
        for (replica, own) in [(one, &outline), (other, &other_outline)] {
            if has_unstable_snapshots(replica, finding.is_in_order_only.then_some(own))? {
                return Ok(());
            }
        }
    }
    Err(finding.with_all(show(one, other)))
}

/// Whether restores of one snapshot give different snapshots, or one that is not `expected`.
fn has_unstable_snapshots(replica: &Replica, expected: Option<&StateOutline>) -> Result<bool, Finding> {
    let saved = replica.save()?;
    let mut expected = expected.cloned();
    for _ in 0..RESTORES {
        let restored = replica.restarted_with(&saved)?.outline()?;
        if *expected.get_or_insert_with(|| restored.clone()) != restored {
            return Ok(true);
        }
    }
    Ok(false)
}

pub(super) fn unordered(state: &StateOutline) -> StateOutline {
    let mut parts: Vec<Outline> = state.parts.iter().map(Outline::unordered).collect();
    parts.sort_unstable();
    let mut rest = state.rest.clone();
    rest.sort_unstable();
    StateOutline { parts, rest }
}

/// Lines for what only `one` has (`-`), or only `other` (`+`). The first way that shows a difference is used.
pub(super) fn show(one: &Replica, other: &Replica) -> Vec<String> {
    let (Ok(outline), Ok(other_outline)) = (one.outline(), other.outline()) else { return Vec::new() };
    if one.family.types.is_on_disk {
        return different_rows(&outline, &other_outline);
    }
    let mut lines = show_parts(&outline, &other_outline);
    if lines.is_empty() && outline.rest != other_outline.rest {
        let [text, other_text] =
            [one, other].map(|replica| catch(|| replica.detached.describe()).unwrap_or_default());
        lines = diff(&text, &other_text);
    }
    match one.debug().zip(other.debug()).map(|(text, other_text)| diff(&text, &other_text)) {
        Some(fields) if !fields.is_empty() => fields,
        _ => lines,
    }
}

pub(super) fn show_parts(one: &StateOutline, other: &StateOutline) -> Vec<String> {
    let text = |state: &StateOutline| match &state.parts[..] {
        [only] => format!("{only:#?}"),
        parts => format!("{parts:#?}"),
    };
    diff(&text(one), &text(other))
}

/// Ends with the schemas of the tables that differ, because a row does not name its columns.
pub fn different_rows(one: &StateOutline, other: &StateOutline) -> Vec<String> {
    let text = String::from_utf8_lossy(&one.rest);
    let other_text = String::from_utf8_lossy(&other.rest);
    let mut lines = Vec::new();
    let mut tables = BTreeSet::new();
    for (sign, own, theirs) in [('-', &text, &other_text), ('+', &other_text, &text)] {
        let known: BTreeSet<String> = theirs.lines().map(content_of).collect();
        for row in own.lines().filter(|row| !known.contains(&content_of(row))).take(ROWS_SHOWN_MAX) {
            lines.push(format!("{sign} {}", abridge(&without_layout(row))));
            tables.extend(row.split_once(':').map(|(table, _)| table));
        }
    }
    let schemas = text.lines().filter(|line| line.starts_with(SCHEMA)).map(without_layout);
    let creates_one =
        |schema: &String| schema.split([' ', '(']).nth(3).is_some_and(|name| tables.contains(name));
    lines.extend(schemas.filter(creates_one).map(|schema| format!("  {schema}")));
    lines
}

/// Two releases may indent the same statement differently.
fn without_layout(row: &str) -> String {
    if !row.starts_with(SCHEMA) {
        return row.to_owned();
    }
    row.replace("\\n", " ")
        .replace("\\r", " ")
        .replace("\\t", " ")
        .split_whitespace()
        .collect::<Vec<_>>()
        .join(" ")
}

/// What counts of a row. Even an encoded `HashMap` must have one order, because the audit compares stores as text.
fn content_of(row: &str) -> String {
    if row.starts_with(SCHEMA) { without_layout(row).replace(' ', "") } else { row.to_owned() }
}
