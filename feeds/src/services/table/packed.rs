//! Keys, values, rows and changes as bytes.
//!
//! The writer encodes a value once, as CBOR. Replicas only copy these bytes. So they agree even on a `HashMap`, and an older build keeps
//! the fields that it does not know. A readable format, such as JSON, gets the value itself in place of the bytes.

use std::marker::PhantomData;

use bytes::Bytes;
use lovebird_core::format::codec::{CodecError, from_cbor, to_cbor};
use serde::de::{DeserializeOwned, Error as _};
use serde::ser::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::key::{TableKey, encoded};

/// An encoded `T`.
pub(super) struct Packed<T>(pub(super) Bytes, PhantomData<fn() -> T>);

impl<T> Clone for Packed<T> {
    fn clone(&self) -> Self {
        Packed(self.0.clone(), PhantomData)
    }
}

impl<T: Serialize> Packed<T> {
    pub(super) fn new(value: &T) -> Result<Self, CodecError> {
        Ok(Packed(to_cbor(value)?.into(), PhantomData))
    }
}

impl<T: DeserializeOwned> Packed<T> {
    pub(super) fn unpack(&self) -> Result<T, CodecError> {
        from_cbor(&self.0)
    }
}

impl<T: Serialize + DeserializeOwned> Serialize for Packed<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match serializer.is_human_readable() {
            true => self.unpack().map_err(S::Error::custom)?.serialize(serializer),
            false => self.0.serialize(serializer),
        }
    }
}

impl<'de, T: Serialize + DeserializeOwned> Deserialize<'de> for Packed<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match deserializer.is_human_readable() {
            true => Packed::new(&T::deserialize(deserializer)?).map_err(D::Error::custom),
            false => Ok(Packed(Bytes::deserialize(deserializer)?, PhantomData)),
        }
    }
}

/// A key with the results of [`TableKey`]. They are computed during decoding, where a panic only makes the leader refuse the command.
pub(super) struct Key<K> {
    pub(super) packed: Packed<K>,
    pub(super) order: Vec<u8>,
    pub(super) route: Vec<u8>,
}

impl<K> Clone for Key<K> {
    fn clone(&self) -> Self {
        Key { packed: self.packed.clone(), order: self.order.clone(), route: self.route.clone() }
    }
}

impl<K: TableKey> Key<K> {
    pub(super) fn new(key: &K) -> Result<Self, CodecError> {
        Ok(Key { packed: Packed::new(key)?, order: encoded(key), route: key.route() })
    }

    pub(super) fn of(packed: Packed<K>) -> Result<Self, CodecError> {
        packed.unpack().map(|key| Key { packed, order: encoded(&key), route: key.route() })
    }
}

impl<K: TableKey> Serialize for Key<K> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.packed.serialize(serializer)
    }
}

impl<'de, K: TableKey> Deserialize<'de> for Key<K> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Key::of(Packed::deserialize(deserializer)?).map_err(D::Error::custom)
    }
}

/// The place of a row's last write: a log index, and the number of the event in that record. Its width is fixed, so a row does not grow
/// with the log. A readable format gets only the index.
#[derive(Clone, Copy)]
pub(super) struct Stamp {
    pub(super) index: u64,
    pub(super) number: u16,
}

impl Serialize for Stamp {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match serializer.is_human_readable() {
            true => self.index.serialize(serializer),
            false => (self.index.to_be_bytes(), self.number.to_be_bytes()).serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for Stamp {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            return Ok(Stamp { index: u64::deserialize(deserializer)?, number: 0 });
        }
        let (index, number) = Deserialize::deserialize(deserializer)?;
        Ok(Stamp { index: u64::from_be_bytes(index), number: u16::from_be_bytes(number) })
    }
}

/// A row in a store, in a snapshot and in an answer.
#[derive(Clone, Serialize, Deserialize)]
#[serde(bound = "K: TableKey, V: Serialize + DeserializeOwned")]
pub(super) struct PackedRow<K, V> {
    pub(super) key: Packed<K>,
    pub(super) value: Packed<V>,
    pub(super) version: Stamp,
}

impl<K: TableKey, V: DeserializeOwned> PackedRow<K, V> {
    pub(super) fn unpack(&self) -> Result<Row<K, V>, CodecError> {
        Ok(Row { key: self.key.unpack()?, value: self.value.unpack()?, version: self.version.index })
    }

    /// The encoded size, roughly.
    pub(super) fn bytes(&self) -> usize {
        self.key.0.len() + self.value.0.len() + 12
    }
}

/// A key with its value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema), schemars(rename = "{V}Row"))]
pub struct Row<K, V> {
    /// The key.
    pub key: K,
    /// The value.
    pub value: V,
    /// The log index of the row's last write, in its group.
    pub version: u64,
}

/// The event of a table: a key has got a value, or was deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema), schemars(rename = "{V}Change"))]
pub struct Change<K, V> {
    /// The key.
    pub key: K,
    /// The new value, or `None` after a delete.
    pub value: Option<V>,
}

impl<K, V> Change<K, V> {
    /// Creates a change, for example for the test of a job.
    pub fn new(key: K, value: Option<V>) -> Self {
        Change { key, value }
    }
}

/// The serde form of a [`Change`], whose parts are packed or plain.
#[derive(Serialize, Deserialize)]
#[serde(rename = "Change")]
pub(super) struct Event<K, V> {
    pub(super) key: K,
    pub(super) value: Option<V>,
}

impl<K: Serialize, V: Serialize> Serialize for Change<K, V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            return Event { key: &self.key, value: self.value.as_ref() }.serialize(serializer);
        }
        let key = Packed::new(&self.key).map_err(S::Error::custom)?.0;
        let value = self.value.as_ref().map(Packed::new).transpose().map_err(S::Error::custom)?;
        Event { key, value: value.map(|value| value.0) }.serialize(serializer)
    }
}

impl<'de, K: DeserializeOwned, V: DeserializeOwned> Deserialize<'de> for Change<K, V> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            return Event::deserialize(deserializer).map(|Event { key, value }| Change { key, value });
        }
        let Event::<Bytes, Bytes> { key, value } = Event::deserialize(deserializer)?;
        let value = value.as_deref().map(from_cbor).transpose().map_err(D::Error::custom)?;
        Ok(Change { key: from_cbor(&key).map_err(D::Error::custom)?, value })
    }
}
