//! Changes that name their row by its key, and may lack a part of its new value.

use std::fmt;

use bytes::Bytes;
use lovebird_core::format::codec::{Data, from_cbor, to_cbor};
use lovebird_core::format::directory::group_of;
use lovebird_core::service::text::describe;

use super::completion::{Edit, Incomplete, RowAddress, RowWrite};
use super::reader::{Output, blame, encode_position};
use super::target::encode_step;
use super::{Lost, SourceError};
use crate::services::table::key::encoded;
use crate::services::table::{Step, TableKey};

/// A change of an outside table that does not report its old rows. See [`into_mirror`](super::Incoming::into_mirror).
///
/// `P` is the connector's position. The cluster may end a batch early at a position `before`. A new connector that
/// reads after that position must begin with the change that has named it.
#[derive(Debug)]
#[non_exhaustive]
pub enum KeyedChange<K, V, P> {
    /// A row is new, or has a new value. If its key has changed, delete the old key first.
    Put {
        /// The row's key.
        key: K,
        /// Its whole value.
        value: V,
    },
    /// A row is gone.
    Delete {
        /// The row's key.
        key: K,
    },
    /// See [`KeyedChange::patch`].
    Patch(Patch<K, V, P>),
    /// All rows are gone.
    Truncate {
        /// The position before this change.
        before: P,
    },
}

/// An update that needs the stored row. [`KeyedChange::patch`] creates it.
pub struct Patch<K, V, P> {
    old_key: K,
    key: K,
    before: P,
    complete: Box<dyn FnOnce(V) -> Result<V, SourceError> + Send>,
    /// See [`Connector::name_item`](super::Connector::name_item).
    name: Option<String>,
}

impl<K, V, P> KeyedChange<K, V, P> {
    /// An update that lacks a part of the new value. `complete` gets the value that `old_key` has after all earlier
    /// changes, and returns the value for `key`. If the keys differ, `old_key` is deleted.
    ///
    /// `before` is the position before this change. If the table has no row for `old_key`, the source makes
    /// [a fresh copy](Lost::with_fresh_copy).
    pub fn patch(
        old_key: K,
        key: K,
        before: P,
        complete: impl FnOnce(V) -> Result<V, SourceError> + Send + 'static,
    ) -> Self {
        KeyedChange::Patch(Patch { old_key, key, before, complete: Box::new(complete), name: None })
    }
}

impl<K: TableKey, V: Data, P: Data> KeyedChange<K, V, P> {
    pub(super) fn add_to(self, output: &mut Output) -> Result<(), String> {
        let groups = output.groups;
        let edit = match self {
            KeyedChange::Put { key, value } => Edit::Write(write(key, Some(value), groups)?),
            KeyedChange::Delete { key } => Edit::Write(write::<K, V>(key, None, groups)?),
            KeyedChange::Patch(patch) => {
                Edit::Patch { old: address(&patch.old_key, groups)?, update: Box::new(patch) }
            }
            KeyedChange::Truncate { before } => {
                output.clear_table();
                output.before_clearing = Some(encode_position(&before)?);
                return Ok(());
            }
        };
        output.edits.push(edit);
        Ok(())
    }
}

impl<K: TableKey, V: Data, P: Data> Incomplete for Patch<K, V, P> {
    fn set_name(&mut self, name: Option<String>) {
        self.name = name;
    }

    fn position_before(&self) -> Result<Bytes, String> {
        encode_position(&self.before)
    }

    fn complete(self: Box<Self>, stored: Option<Bytes>, groups: u32) -> Result<Vec<RowWrite>, SourceError> {
        let Patch { old_key, key, complete, name, .. } = *self;
        let need = || format!("an update needs the stored row {:.200}", describe(&old_key));
        let stored = stored
            .ok_or_else(|| Lost::new(format!("{}, which the table lacks", need())).with_fresh_copy())?;
        let stored = from_cbor(&stored).map_err(|error| {
            format!(
                "{}, which does not fit this program's type ({error}): deploy a type that fits, or reset the source",
                need()
            )
        })?;
        let value = complete(stored)?;

        let mut writes = Vec::new();
        if encoded(&old_key) != encoded(&key) {
            writes.push(write::<K, V>(old_key, None, groups)?);
        }
        writes.push(write(key, Some(value), groups).map_err(|error| blame(name.as_deref(), error))?);
        Ok(writes)
    }
}

fn address(key: &impl TableKey, groups: u32) -> Result<RowAddress, String> {
    let packed_key = to_cbor(key).map_err(|error| error.0)?.into();
    Ok(RowAddress { group: group_of(&key.route(), groups), key: encoded(key), packed_key })
}

fn write<K: TableKey, V: Data>(key: K, value: Option<V>, groups: u32) -> Result<RowWrite, String> {
    let encoded_key = encoded(&key);
    let step = Step::of_change(key, value);
    let (group, command) = encode_step(&step, groups)?;
    Ok(RowWrite { key: encoded_key, value: step.into_packed_value(), group, command })
}

impl<K: fmt::Debug, V, P> fmt::Debug for Patch<K, V, P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Patch")
            .field("old_key", &self.old_key)
            .field("key", &self.key)
            .finish_non_exhaustive()
    }
}
