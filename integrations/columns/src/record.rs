//! Reads the items of a feed as they were written. Their Rust type would drop the fields that this build does not know.

use std::any::type_name;

use lovebird_core::format::codec::{CodecError, Data};
use lovebird_feeds::table::{Change, TableKey};
use lovebird_feeds::{Service, Source};
use serde::{Deserialize, Deserializer, Serialize};
use sha2::{Digest, Sha256};

use crate::value::Value;

/// What the sink of a load gets.
pub type Item = Result<Record, CodecError>;

/// A command, an event, or the change of a table.
#[derive(Debug)]
pub struct Record {
    pub(crate) key: Option<Key>,
    /// The key of a topic's item. It gets a column, but does not identify the row.
    pub(crate) shard_key: Option<String>,
    /// `None` for a delete.
    pub(crate) value: Option<Value>,
}

#[derive(Debug)]
pub(crate) struct Key {
    /// Identifies the key in at most 32 bytes, because an index limits the size of its entries. **Tables store this.**
    pub(crate) row: Vec<u8>,
    pub(crate) value: Value,
}

impl Record {
    fn new(value: Value) -> Record {
        Record { key: None, shard_key: None, value: Some(value) }
    }

    /// An item for a [`Layout::of_json`](crate::Layout::of_json) that has a row for each item.
    pub fn of_json(key: String, value: &serde_json::Value) -> Item {
        Ok(Record { shard_key: Some(key), ..Record::of(value)? })
    }

    /// The same for a layout that has a row for each key.
    pub fn of_json_change(key: &impl TableKey, value: Option<&serde_json::Value>) -> Item {
        Record::change(key, value.map(Value::of).transpose()?)
    }

    pub(crate) fn of(item: &impl Serialize) -> Item {
        Value::of(item).map(Record::new)
    }

    pub(crate) fn change(key: &impl TableKey, value: Option<Value>) -> Item {
        let mut row = Vec::new();
        key.encode(&mut row);
        if row.len() >= Sha256::output_size() {
            row = Sha256::digest(&row).to_vec();
        }
        Ok(Record { key: Some(Key { row, value: Value::of(key)? }), shard_key: None, value })
    }
}

#[derive(Serialize)]
#[serde(untagged)]
pub(crate) enum Written<T> {
    SelfDescribing(Value),
    /// Only its type can read bincode. Such a type never gains a field.
    Bincode(T),
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Written<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            return Value::deserialize(deserializer).map(Written::SelfDescribing);
        }
        if !is_change::<T>() {
            return T::deserialize(deserializer).map(Written::Bincode);
        }
        let change = Change::<Value, Value>::deserialize(deserializer)?;
        let value = change.value.map_or(Value::Null, Value::some);
        let fields = vec![("key".to_owned(), change.key), ("value".to_owned(), value)];
        Ok(Written::SelfDescribing(Value::Map(fields)))
    }
}

impl<T: Serialize> Written<T> {
    pub(crate) fn into_value(self) -> Result<Value, CodecError> {
        match self {
            Written::SelfDescribing(value) => Ok(value),
            Written::Bincode(item) => Value::of(&item),
        }
    }
}

/// The parts of a [`Change`] describe themselves even within bincode. A `TypeId` cannot ignore a type's parameters.
fn is_change<T>() -> bool {
    type_name::<T>().split('<').next() == type_name::<Change<(), ()>>().split('<').next()
}

/// The source of a load that adds a row for each item.
pub fn records<S: Service, T: Data>(source: Source<S, T>) -> Source<S, Item> {
    source
        .decoded_as(|written: Written<T>| written.into_value().map(Record::new), |item| Record::of(&item))
        .link_replies_decoded_as(|(command, reply): (Written<S::Command>, Written<S::Reply>)| {
            Ok(Record::new(Value::List(vec![command.into_value()?, reply.into_value()?])))
        })
}

/// The source of a load that keeps a row for each key.
pub fn changes<S: Service, K: TableKey, V: Data>(source: Source<S, Change<K, V>>) -> Source<S, Item> {
    source.decoded_as(
        |change: Change<K, Value>| Record::change(&change.key, change.value),
        |change| Record::change(&change.key, change.value.as_ref().map(Value::of).transpose()?),
    )
}
