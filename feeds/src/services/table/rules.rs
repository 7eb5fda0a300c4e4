//! What steps and queries do, on any sorted map of bytes.
//!
//! | entry | content |
//! |---|---|
//! | `k`, the encoded key | the row |
//! | `v`, the row's [`Stamp`] | the encoded key |
//!
//! Invariant: each row has exactly one entry of each kind. A deleted key has none.

use std::collections::BTreeMap;

use lovebird_core::format::codec::{Bincode, Codec, Data, is_same_cbor};
use lovebird_core::service::context::Context;
use lovebird_core::service::on_disk::Result;
use lovebird_core::service::reshaping::OwnedKeys;

use super::command::{Condition, Outcome, Step, Write};
use super::key::TableKey;
use super::packed::{Event, PackedRow, Stamp};
use super::query::{Answer, PAGE_BYTES, PAGE_ROWS, Query, Question};

pub(super) const BY_KEY: &[u8] = b"k";
const BY_VERSION: &[u8] = b"v";

/// Gets a key and its value, and returns whether it wants the next entry.
pub type Visit<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> Result<bool>;

/// A sorted map of bytes, which holds a table. Implement this to keep tables in a `Store` of yours. Return an error only if the store fails.
pub trait TableStore {
    /// The store's `Transaction`.
    type Writer;
    /// The store's `View`.
    type Reader;

    /// Creates the empty map in a new store.
    fn create(transaction: &mut Self::Writer) -> Result<()>;

    /// The value of a key, with the changes of this transaction.
    fn get(transaction: &Self::Writer, key: &[u8]) -> Result<Option<Vec<u8>>>;

    /// Gives a key a value, or removes the key.
    fn set(transaction: &mut Self::Writer, key: &[u8], value: Option<&[u8]>) -> Result<()>;

    /// Visits the entries whose keys are at least `from`, in the order of their bytes. `visit` may begin another scan.
    fn scan(view: &Self::Reader, from: &[u8], visit: Visit<'_>) -> Result<()>;

    /// The first entry whose key is at least `from`, with the changes of this transaction. Only a reshape into more
    /// groups needs this. By default, it returns an error.
    fn first_from(_transaction: &Self::Writer, _from: &[u8]) -> Result<Option<(Vec<u8>, Vec<u8>)>> {
        Err("this store does not implement `TableStore::first_from`".into())
    }
}

fn by_key(order: &[u8]) -> Vec<u8> {
    [BY_KEY, order].concat()
}

fn by_version(stamp: Stamp) -> Vec<u8> {
    [BY_VERSION, &stamp.index.to_be_bytes(), &stamp.number.to_be_bytes()].concat()
}

pub(super) fn apply<S: TableStore, K: TableKey, V: Data>(
    map: &mut S::Writer,
    context: &Context,
    step: &Step<K, V>,
) -> Result<Outcome> {
    let row_of = |map: &S::Writer, order: &[u8]| -> Result<Option<PackedRow<K, V>>> {
        Ok(S::get(map, &by_key(order))?.as_deref().map(Bincode::decode).transpose()?)
    };
    if step.check().is_err() {
        return Ok(Outcome::Invalid);
    }
    // A row may be large, so it is read once for all its conditions.
    let mut conditions = BTreeMap::<_, Vec<_>>::new();
    for (number, condition) in (0..).zip(&step.conditions) {
        conditions.entry(&condition.parts().0.order).or_default().push((number, condition));
    }
    let mut conflicts = Vec::new();
    for (order, conditions) in conditions {
        let row = row_of(map, order)?;
        let version = row.as_ref().map_or(0, |row| row.version.index);
        let failed = conditions.into_iter().find(|(_, condition)| match condition {
            Condition::Absent { .. } => row.is_some(),
            Condition::Present { .. } => row.is_none(),
            Condition::Version { is, .. } => *is != version,
            Condition::Value { is, .. } => row.as_ref().is_none_or(|row| !is_same_cbor(&row.value.0, &is.0)),
        });
        conflicts.extend(failed.map(|(number, _)| (number, version)));
    }
    if let Some((condition, version)) = conflicts.into_iter().min() {
        return Ok(Outcome::Conflict { condition, version });
    }

    // Readers must not see a value that the table never had, so only the last change of a key counts.
    let mut writes = BTreeMap::new();
    writes.extend(step.writes.iter().map(Write::parts).map(|write| (&write.0.order, write)));
    let mut version = Stamp { index: context.index(), number: 0 };
    for (key, value) in writes.into_values() {
        match row_of(map, &key.order)? {
            Some(old) => S::set(map, &by_version(old.version), None)?,
            None if value.is_none() => continue,
            None => {}
        }
        match value.cloned().map(|value| PackedRow { key: key.packed.clone(), value, version }) {
            Some(row) => insert::<S, K, V>(map, &key.order, &row)?,
            None => S::set(map, &by_key(&key.order), None)?,
        }
        context.emit(&Event { key, value });
        version.number += 1;
    }
    Ok(Outcome::Done)
}

pub(super) fn insert<S: TableStore, K: TableKey, V: Data>(
    map: &mut S::Writer,
    order: &[u8],
    row: &PackedRow<K, V>,
) -> Result<()> {
    S::set(map, &by_key(order), Some(&Bincode::encode(row)?))?;
    S::set(map, &by_version(row.version), Some(order))
}

/// Removes the rows of other keys.
pub(super) fn retain<S: TableStore, K: TableKey, V: Data>(
    map: &mut S::Writer,
    keys: &OwnedKeys,
) -> Result<()> {
    let mut from = BY_KEY.to_vec();
    while let Some((entry, row)) = S::first_from(map, &from)?.filter(|(entry, _)| entry.starts_with(BY_KEY)) {
        let row: PackedRow<K, V> = Bincode::decode(&row)?;
        if !keys.contains(row.key.unpack()?.route()) {
            S::set(map, &entry, None)?;
            S::set(map, &by_version(row.version), None)?;
        }
        from = entry;
        from.push(0);
    }
    Ok(())
}

pub(super) fn answer<S: TableStore, K: TableKey, V: Data>(
    map: &S::Reader,
    query: Query<K>,
) -> Result<Answer<K, V>> {
    let row_of = |order: &[u8]| -> Result<Option<PackedRow<K, V>>> {
        let (wanted, mut found) = (by_key(order), None);
        S::scan(map, &wanted, &mut |entry, row| {
            found = (entry == wanted).then(|| Bincode::decode(row)).transpose()?;
            Ok(false)
        })?;
        Ok(found)
    };
    let (mut rows, mut bytes, mut more) = (Vec::new(), 0, false);
    match query.0? {
        Question::Get { key } => rows.extend(row_of(&key.order)?),
        Question::Range(range) => S::scan(map, &by_key(&range.start()), &mut |entry, row| {
            if !entry.strip_prefix(BY_KEY).is_some_and(|order| range.reaches(order)) {
                return Ok(false);
            }
            more = bytes >= PAGE_BYTES || rows.len() >= range.limit.unwrap_or(PAGE_ROWS) as usize;
            if !more {
                bytes += row.len();
                rows.push(Bincode::decode(row)?);
            }
            Ok(!more)
        })?,
        Question::Changed { after, through } => {
            // No step has that many changes, so this stamp lies between two records.
            let start = by_version(Stamp { index: after, number: u16::MAX });
            S::scan(map, &start, &mut |_, order| {
                let row = row_of(order)?.ok_or("the table's index of versions names a missing row")?;
                if row.version.index > through {
                    return Ok(false);
                }
                more = bytes >= PAGE_BYTES
                    && rows.last().is_some_and(|last| last.version.index != row.version.index);
                if !more {
                    bytes += row.bytes();
                    rows.push(row);
                }
                Ok(!more)
            })?;
        }
    }
    Ok(Answer { rows, more })
}
