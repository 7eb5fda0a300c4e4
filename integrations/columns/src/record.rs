//! Reads the items of a feed as they were written. Their Rust type would drop the fields that this build does not know.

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
    pub(crate) fn of(item: &impl Serialize) -> Item {
        Ok(Record { key: None, value: Some(Value::of(item)?) })
    }

    pub(crate) fn change(key: &impl TableKey, value: Option<Value>) -> Item {
        let mut row = Vec::new();
        key.encode(&mut row);
        if row.len() >= Sha256::output_size() {
            row = Sha256::digest(&row).to_vec();
        }
        Ok(Record { key: Some(Key { row, value: Value::of(key)? }), value })
    }
}

#[derive(Serialize)]
#[serde(untagged)]
enum Written<T> {
    SelfDescribing(Value),
    /// Only its type can read bincode. Such a type never gains a field.
    Bincode(T),
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Written<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match deserializer.is_human_readable() {
            true => Value::deserialize(deserializer).map(Written::SelfDescribing),
            false => T::deserialize(deserializer).map(Written::Bincode),
        }
    }
}

/// The source of a load that adds a row for each item.
pub fn records<S: Service, T: Data>(source: Source<S, T>) -> Source<S, Item> {
    source.decoded_as(
        |written: Written<T>| match written {
            Written::SelfDescribing(value) => Ok(Record { key: None, value: Some(value) }),
            Written::Bincode(item) => Record::of(&item),
        },
        |item| Record::of(&item),
    )
}

/// The source of a load that keeps a row for each key.
pub fn changes<S: Service, K: TableKey, V: Data>(source: Source<S, Change<K, V>>) -> Source<S, Item> {
    source.decoded_as(
        |change: Change<K, Value>| Record::change(&change.key, change.value),
        |change| Record::change(&change.key, change.value.as_ref().map(Value::of).transpose()?),
    )
}
