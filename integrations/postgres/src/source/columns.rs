//! Notices when a field of a mirror's type comes to mean another column, or when the text of its values changes.
//!
//! The stream has no rows for that, and a later update would keep the old field as an unchanged large value. So the position
//! describes the columns that the stored rows have come from. If the catalog or the program differs, only a fresh copy helps.
//!
//! Any kind of source waits if a field has lost its column to a new name. An optional field would otherwise become `None`.

use std::collections::BTreeMap;

use lovebird_feeds::sources::{Lost, SourceError};

use super::batch::Item;
use super::decode::SentColumn;
use super::position::TablePosition;
use super::table::Table;

/// Replaces the description once it has differed, because the change may be taken back. **This is a data format.**
const CHANGED: &str = "changed";

/// Brings the position in line with the catalog. Returns `None` if nothing is to be noted.
///
/// As with [partitions](super::partitions::reconcile), the stream must first prove that the server was not restored.
pub(super) fn reconcile<T: Item>(
    table: &Table,
    position: &TablePosition,
    has_resumed: bool,
) -> Result<Option<TablePosition>, SourceError> {
    let present = describe::<T>(table);
    if position.columns != present {
        check_renames::<T>(table, &position.columns)?;
    }
    let label_versions = Some(sum_of_kept::<T>(&table.label_versions));
    let columns = match position.columns.as_str() {
        known if known == present && position.label_versions == label_versions => return Ok(None),
        // `pg_upgrade` keeps the labels, but not their versions.
        known if known == present && position.label_versions.is_none() => present,
        known if known.is_empty() || position.is_before_copy() || !T::KEEPS_FIELDS => present,
        CHANGED if has_resumed && position.awaited_markers.is_empty() => {
            let cause =
                format!("the columns that the program reads of the table {} have changed", table.name);
            return Err(Lost::new(cause).with_fresh_copy().into());
        }
        CHANGED => return Ok(None),
        _ => CHANGED.to_owned(),
    };
    Ok(Some(TablePosition { columns, label_versions, ..position.clone() }))
}

/// `known` is an earlier result of [`describe`]. A definition begins with the number of its column, which a rename keeps.
fn check_renames<T: Item>(table: &Table, known: &str) -> Result<(), SourceError> {
    let has_same_number = |one: &str, other: &str| one.split('/').next() == other.split('/').next();
    for (definition, old) in known.split(';').filter_map(|column| column.split_once(' ')) {
        if let Some((new, _)) = table.definitions.iter().find(|(_, it)| has_same_number(it, definition))
            && !table.definitions.contains_key(old)
            && T::keeps(old)
            && !T::keeps(new)
        {
            return Err(format!(
                "the column {old} of the table {} is now called {new}, so the program's field would lose its values. Deploy a type \
                 whose field has `#[serde(alias = {new:?})]`, or that lacks the field",
                table.name
            )
            .into());
        }
    }
    Ok(())
}

fn describe<T: Item>(table: &Table) -> String {
    let read = table.definitions.iter().filter(|(name, _)| T::keeps(name));
    read.map(|(name, definition)| format!("{definition} {name};")).collect()
}

/// Adds up the versions of the columns that the program keeps.
pub(super) fn sum_of_kept<T: Item>(versions: &BTreeMap<String, i64>) -> u32 {
    let kept = versions.iter().filter(|(name, _)| T::keeps(name));
    kept.map(|(_, version)| *version as u32).fold(0, u32::wrapping_add)
}

/// A column that the program keeps, but that these rows lack. It may have been renamed and renamed back since the last check.
pub(super) fn missing<T: Item>(table: &Table, sent: &[SentColumn]) -> Option<String> {
    let is_missing = |name: &&String| sent.iter().all(|column| column.name != **name) && T::keeps(name);
    table.definitions.keys().find(is_missing).cloned()
}
