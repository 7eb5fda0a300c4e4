//! What topics and tables store.

use lovebird::Keyed;
use lovebird::tables::{DiskTable, TableKey};
use lovebird_sqlite::SqliteStore;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

pub type Topic = lovebird::topics::Topic<Record>;
pub type Table = DiskTable<Key, Value, SqliteStore>;

#[derive(Serialize, Deserialize)]
pub struct Record {
    pub key: String,
    pub value: Value,
}

impl Keyed for Record {
    fn key(&self) -> &[u8] {
        self.key.as_bytes()
    }
}

/// The key of a row. It is a text, but can be read from any primary key of PostgreSQL: `17`, or `["eu",17]` for two columns.
#[derive(Clone, Serialize)]
pub struct Key(pub String);

impl<'de> Deserialize<'de> for Key {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Key(match Value::deserialize(deserializer)? {
            Value::String(text) => text,
            other => other.to_string(),
        }))
    }
}

impl TableKey for Key {
    fn encode(&self, out: &mut Vec<u8>) {
        self.0.encode(out);
    }

    fn route(&self) -> Vec<u8> {
        self.0.route()
    }
}
