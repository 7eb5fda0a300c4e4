//! The queries of a table, and their answers.

use std::fmt;
use std::ops::{Bound, RangeBounds};

use bytes::Bytes;
use lovebird_core::client::Keyed;
use lovebird_core::format::codec::{CodecError, Data};
use lovebird_core::service::text::describe;
use serde::ser::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::key::TableKey;
use super::packed::{Key, PackedRow, Row};

/// A page or a piece ends when it has reached this size.
pub(super) const PAGE_BYTES: usize = 1 << 20;

/// The number of rows in a page, unless the caller chooses one.
pub(super) const PAGE_ROWS: u32 = 1000;

/// A query to one group of a table. [`TableClient`](super::TableClient) makes these for you.
#[derive(Clone)]
pub struct Query<K>(pub(super) Result<Question<K>, CodecError>);

#[derive(Clone, Serialize, Deserialize)]
#[serde(bound = "K: TableKey", rename_all = "snake_case", deny_unknown_fields)]
#[allow(clippy::large_enum_variant, reason = "a question lives only for one call")]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema), schemars(rename = "{K}Query"))]
pub(super) enum Question<K> {
    Get { key: Key<K> },
    Range(Range<K>),
    Changed { after: u64, through: u64 },
}

/// The keys that meet all given bounds.
#[derive(Serialize, Deserialize)]
#[serde(bound = "K: TableKey", deny_unknown_fields)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema), schemars(rename = "{K}Range"))]
pub(super) struct Range<K> {
    pub(super) from: Option<Key<K>>,
    pub(super) after: Option<Key<K>>,
    pub(super) through: Option<Key<K>>,
    pub(super) before: Option<Key<K>>,
    /// The first bytes of [`TableKey::encode`].
    #[serde(default)]
    pub(super) encoded_prefix: Vec<u8>,
    pub(super) limit: Option<u32>,
}

impl<K: TableKey> Range<K> {
    pub(super) fn new(keys: impl RangeBounds<K>) -> Result<Self, CodecError> {
        let split = |bound| match bound {
            Bound::Included(key) => Key::new(key).map(|key| (Some(key), None)),
            Bound::Excluded(key) => Key::new(key).map(|key| (None, Some(key))),
            Bound::Unbounded => Ok((None, None)),
        };
        let ((from, after), (through, before)) = (split(keys.start_bound())?, split(keys.end_bound())?);
        Ok(Range { from, after, through, before, encoded_prefix: Vec::new(), limit: None })
    }

    /// The lowest bytes that a key of the range can have.
    pub(super) fn start(&self) -> Vec<u8> {
        let from = self.from.iter().map(|key| key.order.clone());
        let after = self.after.iter().map(|key| [&key.order[..], &[0]].concat());
        from.chain(after).fold(self.encoded_prefix.clone(), Ord::max)
    }

    /// Whether a key at or after [`Range::start`] is in the range.
    pub(super) fn reaches(&self, order: &[u8]) -> bool {
        order.starts_with(&self.encoded_prefix)
            && self.through.as_ref().is_none_or(|key| *order <= *key.order)
            && self.before.as_ref().is_none_or(|key| *order < *key.order)
    }
}

impl<K> Clone for Range<K> {
    fn clone(&self) -> Self {
        let [from, after, through, before] =
            [&self.from, &self.after, &self.through, &self.before].map(Clone::clone);
        Range { from, after, through, before, encoded_prefix: self.encoded_prefix.clone(), limit: self.limit }
    }
}

impl<K: TableKey> Query<K> {
    /// Asks for the row of a key.
    pub fn get(key: &(impl ToOwned<Owned = K> + ?Sized)) -> Self {
        Query::of_key(&key.to_owned())
    }

    /// Like [`Query::get`], for a key that cannot be cloned.
    #[doc(hidden)]
    pub fn of_key(key: &K) -> Self {
        Query(Key::new(key).map(|key| Question::Get { key }))
    }

    /// Asks for the first rows of a range, in the order of their keys: at most `limit`, and about 1 MiB.
    pub fn range(keys: impl RangeBounds<K>, limit: u32) -> Self {
        Query(Range::new(keys).map(|range| Question::Range(Range { limit: Some(limit), ..range })))
    }

    /// Asks for the first rows with `after < version <= through`, in the order of their versions. The answer has about 1 MiB, and all
    /// rows of its last version.
    pub fn changed(after: u64, through: u64) -> Self {
        Query(Ok(Question::Changed { after, through }))
    }
}

impl<K> Keyed for Query<K> {
    fn key(&self) -> &[u8] {
        if let Ok(Question::Get { key }) = &self.0 { &key.route } else { &[] }
    }

    fn spans_groups(&self, count: u32) -> bool {
        count > 1 && matches!(self.0, Ok(Question::Range(_) | Question::Changed { .. }))
    }
}

impl<K: TableKey> Serialize for Query<K> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.as_ref().map_err(S::Error::custom)?.serialize(serializer)
    }
}

impl<'de, K: TableKey> Deserialize<'de> for Query<K> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Query(Ok(Question::deserialize(deserializer)?)))
    }
}

impl<K: TableKey> fmt::Debug for Query<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&describe(self))
    }
}

/// The rows that a [`Query`] has found.
#[derive(Clone, Serialize, Deserialize)]
#[serde(bound = "K: TableKey, V: Data")]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema), schemars(rename = "{V}Rows"))]
pub struct Answer<K, V> {
    pub(super) rows: Vec<PackedRow<K, V>>,
    pub(super) more: bool,
}

impl<K: TableKey, V: Data> Answer<K, V> {
    /// Decodes the rows.
    ///
    /// # Errors
    /// Fails if a row was written with types that this build cannot read.
    pub fn rows(&self) -> Result<Vec<Row<K, V>>, CodecError> {
        self.rows.iter().map(PackedRow::unpack).collect()
    }

    pub(crate) fn keys(&self) -> Result<Vec<K>, CodecError> {
        self.rows.iter().map(|row| row.key.unpack()).collect()
    }

    /// The value of the last row in CBOR.
    pub(crate) fn into_packed_value(mut self) -> Option<Bytes> {
        self.rows.pop().map(|row| row.value.0)
    }

    /// Whether more rows follow. Ask again, after the last row.
    pub fn has_more(&self) -> bool {
        self.more
    }
}

impl<K: TableKey, V: Data> fmt::Debug for Answer<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&describe(self))
    }
}
