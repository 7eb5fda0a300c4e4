//! The command of a table, its limits, and its reply.

use std::fmt;

use bytes::Bytes;
use lovebird_core::client::Keyed;
use lovebird_core::format::codec::{CodecError, Data};
use lovebird_core::format::directory::group_of;
use serde::de::Error as _;
use serde::ser::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::key::TableKey;
use super::packed::{Key, Packed};

const KEY_BYTES_MAX: usize = 4 << 10;

/// A piece of a changelog ends with a whole step, and must fit into an answer. Each change must fit into an event.
const STEP_BYTES_MAX: usize = 4 << 20;

const STEP_PARTS_MAX: usize = 10_000;

/// The command of a table: changes that take effect together, if all conditions hold. Conditions see the table before the step. Of
/// several changes of one key, only the last counts.
///
/// A step may have 10,000 changes and conditions, with 4 MiB of encoded keys and values. An encoded key may have 4 KiB. All keys must
/// belong to one group. Any other step is refused before it enters the log.
#[must_use = "a step does nothing until it is proposed"]
#[derive(Clone)]
#[doc(alias("transaction"))]
pub struct Step<K, V> {
    pub(super) conditions: Vec<Condition<K, V>>,
    pub(super) writes: Vec<Write<K, V>>,
    /// Why a key or a value could not be encoded.
    error: Option<CodecError>,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(bound = "K: TableKey, V: Data", rename_all = "snake_case", deny_unknown_fields)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema), schemars(rename = "{V}Condition"))]
pub(super) enum Condition<K, V> {
    Absent { key: Key<K> },
    Present { key: Key<K> },
    Version { key: Key<K>, is: u64 },
    Value { key: Key<K>, is: Packed<V> },
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(bound = "K: TableKey, V: Data", rename_all = "snake_case", deny_unknown_fields)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema), schemars(rename = "{V}Write"))]
pub(super) enum Write<K, V> {
    Put { key: Key<K>, value: Packed<V> },
    Delete { key: Key<K> },
}

/// The serde form of a [`Step`]. It begins like [`Write`], so a single change needs no lists.
#[derive(Serialize, Deserialize)]
#[serde(rename = "Step", rename_all = "snake_case", deny_unknown_fields)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema), schemars(rename = "{V}Step"))]
#[cfg_attr(feature = "schemas", schemars(description = "Changes that take effect together."))]
pub(super) enum Form<K, V, C: Default, W> {
    Put {
        key: K,
        value: V,
    },
    Delete {
        key: K,
    },
    Step {
        #[serde(default, rename = "if")]
        conditions: C,
        then: W,
    },
}

/// The reply to a [`Step`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema), schemars(rename = "StepOutcome"))]
pub enum Outcome {
    /// All changes have taken effect. The step's log index is the new version of its rows.
    Done,
    /// Nothing has changed, because a condition does not hold.
    Conflict {
        /// The number of the first such condition, from 0.
        condition: u32,
        /// The version of its row, or 0 if there is no row.
        version: u64,
    },
    /// Nothing has changed, because the step cannot be encoded or exceeds a limit. Only a direct call of `apply` returns this.
    Invalid,
}

impl<K, V> Condition<K, V> {
    pub(super) fn parts(&self) -> (&Key<K>, Option<&Packed<V>>) {
        match self {
            Self::Absent { key } | Self::Present { key } | Self::Version { key, .. } => (key, None),
            Self::Value { key, is } => (key, Some(is)),
        }
    }
}

impl<K, V> Write<K, V> {
    pub(super) fn parts(&self) -> (&Key<K>, Option<&Packed<V>>) {
        match self {
            Self::Put { key, value } => (key, Some(value)),
            Self::Delete { key } => (key, None),
        }
    }
}

impl<K: TableKey, V: Data> Step<K, V> {
    /// Creates a step without changes and conditions.
    pub fn new() -> Self {
        Step { conditions: Vec::new(), writes: Vec::new(), error: None }
    }

    /// Gives a key a value.
    pub fn put(self, key: &(impl ToOwned<Owned = K> + ?Sized), value: &V) -> Self {
        self.write(key.to_owned(), |key| Ok(Write::Put { key, value: Packed::new(value)? }))
    }

    /// Deletes a key, if it exists.
    pub fn delete(self, key: &(impl ToOwned<Owned = K> + ?Sized)) -> Self {
        self.write(key.to_owned(), |key| Ok(Write::Delete { key }))
    }

    /// A step with one change, for a key that cannot be cloned.
    #[doc(hidden)]
    pub fn of_change(key: K, value: Option<V>) -> Self {
        Step::new().write(key, |key| match &value {
            Some(value) => Ok(Write::Put { key, value: Packed::new(value)? }),
            None => Ok(Write::Delete { key }),
        })
    }

    /// Requires that the key has no value.
    pub fn if_absent(self, key: &(impl ToOwned<Owned = K> + ?Sized)) -> Self {
        self.require(key.to_owned(), |key| Ok(Condition::Absent { key }))
    }

    /// Requires that the key has a value.
    pub fn if_present(self, key: &(impl ToOwned<Owned = K> + ?Sized)) -> Self {
        self.require(key.to_owned(), |key| Ok(Condition::Present { key }))
    }

    /// Requires this [version](super::Row::version). A key without a value has version 0.
    pub fn if_version(self, key: &(impl ToOwned<Owned = K> + ?Sized), version: u64) -> Self {
        self.require(key.to_owned(), |key| Ok(Condition::Version { key, is: version }))
    }

    /// Requires a value with the same serde form. The order within maps does not count, and floats are compared by their bits. If the
    /// value has a `HashSet`, or its type has gained fields since the write, use [`Step::if_version`].
    pub fn if_value(self, key: &(impl ToOwned<Owned = K> + ?Sized), value: &V) -> Self {
        self.require(key.to_owned(), |key| Ok(Condition::Value { key, is: Packed::new(value)? }))
    }

    fn write(mut self, key: K, make: impl FnOnce(Key<K>) -> Result<Write<K, V>, CodecError>) -> Self {
        match Key::new(&key).and_then(make) {
            Ok(write) => self.writes.push(write),
            Err(error) => self.error = Some(error),
        }
        self
    }

    pub(super) fn require(
        mut self,
        key: K,
        make: impl FnOnce(Key<K>) -> Result<Condition<K, V>, CodecError>,
    ) -> Self {
        match Key::new(&key).and_then(make) {
            Ok(condition) => self.conditions.push(condition),
            Err(error) => self.error = Some(error),
        }
        self
    }

    fn parts(&self) -> impl Iterator<Item = (&Key<K>, Option<&Packed<V>>)> {
        self.writes.iter().map(Write::parts).chain(self.conditions.iter().map(Condition::parts))
    }

    pub(crate) fn first_key(&self) -> Option<K> {
        self.parts().next()?.0.packed.unpack().ok()
    }

    /// The value of the last change in CBOR, unless that is a delete.
    pub(crate) fn into_packed_value(mut self) -> Option<Bytes> {
        match self.writes.pop()? {
            Write::Put { value, .. } => Some(value.0),
            Write::Delete { .. } => None,
        }
    }

    pub(super) fn check(&self) -> Result<(), CodecError> {
        let longest = self.parts().map(|(key, _)| key.order.len()).max().unwrap_or(0);
        let bytes =
            self.parts().map(|(key, value)| key.packed.0.len() + value.map_or(0, |value| value.0.len()));
        let limits = [
            (longest, KEY_BYTES_MAX, "bytes in a key"),
            (self.parts().count(), STEP_PARTS_MAX, "changes and conditions in a step"),
            (bytes.sum(), STEP_BYTES_MAX, "bytes of keys and values in a step"),
        ];
        match limits.into_iter().find(|(size, limit, _)| size > limit) {
            Some((size, limit, what)) => {
                Err(CodecError::new(format!("a table allows {limit} {what}, not {size}")))
            }
            None => self.error.clone().map_or(Ok(()), Err),
        }
    }
}

impl<K: TableKey, V: Data> Default for Step<K, V> {
    fn default() -> Self {
        Step::new()
    }
}

impl<K: TableKey, V: Data> Keyed for Step<K, V> {
    fn key(&self) -> &[u8] {
        self.parts().next().map_or(&[], |(key, _)| &key.route)
    }

    fn spans_groups(&self, count: u32) -> bool {
        let first = group_of(self.key(), count);
        self.parts().skip(1).any(|(key, _)| group_of(&key.route, count) != first)
    }
}

impl<K: TableKey, V: Data> Serialize for Step<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.check().map_err(S::Error::custom)?;
        match (&self.conditions[..], &self.writes[..]) {
            ([], [write]) => write.serialize(serializer),
            (conditions, then) => Form::<(), (), _, _>::Step { conditions, then }.serialize(serializer),
        }
    }
}

impl<'de, K: TableKey, V: Data> Deserialize<'de> for Step<K, V> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (conditions, writes) = match Form::deserialize(deserializer)? {
            Form::Put { key, value } => (Vec::new(), vec![Write::Put { key, value }]),
            Form::Delete { key } => (Vec::new(), vec![Write::Delete { key }]),
            Form::Step { conditions, then } => (conditions, then),
        };
        let step = Step::<K, V> { conditions, writes, error: None };
        step.check().map_err(D::Error::custom)?;
        // A value of another type would stop every reader of the changelog.
        for value in step.parts().filter_map(|(_, value)| value) {
            value.unpack().map_err(D::Error::custom)?;
        }
        Ok(step)
    }
}

impl<K: TableKey, V: Data> fmt::Debug for Step<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&lovebird_core::service::text::describe(self))
    }
}
