//! The committed offsets, as an ordinary state machine. Its types are stored in bincode, and its limits decide what a command does: they
//! change only with a new version of the service.

use std::collections::BTreeMap;
use std::time::UNIX_EPOCH;

use lovebird_core::client::Client;
use lovebird_core::format::directory::KAFKA_NAME;
use lovebird_core::format::position::Position;
use lovebird_core::ports::transport::Read;
use lovebird_core::service::context::Context;
use lovebird_core::service::state_machine::StateMachine;
use serde::{Deserialize, Serialize};

use crate::broker::GROUP_ID_BYTES_MAX;

/// Limits for all offsets, and for those of one group id.
const BYTES_MAX: usize = 32 << 20;
const CONSUMER_BYTES_MAX: usize = 2 << 20;

/// What an offset and a group id count beside their texts.
const OFFSET_BYTES: usize = 128;
const CONSUMER_BYTES: usize = 1024;

/// When the state is full, a group id loses its offsets after this time without a commit.
const KEEP_S: u64 = 7 * 24 * 3600;

/// Stores the offsets that clients commit. `lovebird::serve` adds it by itself. Other programs call this on all nodes:
/// `builder.groups(Offsets::NAME, 1, |_| Offsets::default())`.
#[derive(Debug, Default)]
pub struct Offsets {
    consumers: BTreeMap<String, Consumer>,
    bytes: usize,
}

impl Offsets {
    /// The name of its one group.
    pub const NAME: &str = KAFKA_NAME;

    /// All group ids that have offsets. Older nodes share the types of queries, so this asks with an impossible id.
    pub(crate) async fn ids(client: &Client<Offsets>, read: Read) -> Option<Vec<String>> {
        let answered = client.query("*".repeat(GROUP_ID_BYTES_MAX + 1), read).await.ok()?;
        Some(answered.answer.into_keys().map(|(id, _)| id).collect())
    }
}

/// The offsets of one `group.id`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Consumer {
    pub(crate) committed_s: u64,
    pub(crate) offsets: ByPartition,
}

pub(crate) type ByPartition = BTreeMap<(String, i32), Committed>;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Committed {
    pub(crate) offset: i64,
    pub(crate) metadata: String,
    /// The record before the offset. After a restore, it shows whether the offset still means the same.
    pub(crate) after: Position,
}

#[derive(Debug, Serialize, Deserialize)]
#[doc(hidden)]
pub enum Command {
    Commit(String, ByPartition),
    Delete(String),
}

impl Consumer {
    fn bytes(&self, id: &str) -> usize {
        let each = self.offsets.iter().map(|((topic, _), at)| OFFSET_BYTES + topic.len() + at.metadata.len());
        CONSUMER_BYTES + id.len() + each.sum::<usize>()
    }
}

impl Offsets {
    fn commit(&mut self, id: String, offsets: ByPartition, now_s: u64) -> bool {
        let old = self.consumers.get(&id);
        let mut new =
            Consumer { committed_s: now_s, offsets: old.map(|old| old.offsets.clone()).unwrap_or_default() };
        new.offsets.extend(offsets);
        let (old_bytes, new_bytes) = (old.map_or(0, |old| old.bytes(&id)), new.bytes(&id));
        if new_bytes > CONSUMER_BYTES_MAX {
            return false;
        }
        while self.bytes - old_bytes + new_bytes > BYTES_MAX {
            let others = self.consumers.iter().filter(|(other, _)| **other != id);
            match others.min_by_key(|(_, consumer)| consumer.committed_s) {
                Some((oldest, consumer)) if now_s.saturating_sub(consumer.committed_s) > KEEP_S => {
                    self.delete(&oldest.clone())
                }
                _ => return false,
            };
        }
        self.bytes = self.bytes - old_bytes + new_bytes;
        self.consumers.insert(id, new);
        true
    }

    fn delete(&mut self, id: &str) -> bool {
        self.consumers.remove(id).inspect(|consumer| self.bytes -= consumer.bytes(id)).is_some()
    }
}

#[doc(hidden)]
impl StateMachine for Offsets {
    type Command = Command;
    /// Whether the command has had an effect.
    type Reply = bool;
    type Query = String;
    type Answer = ByPartition;
    type Snapshot = BTreeMap<String, Consumer>;

    fn apply(&mut self, context: &Context, command: Command) -> bool {
        let now_s = context.time().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        match command {
            Command::Commit(id, offsets) => self.commit(id, offsets, now_s),
            Command::Delete(id) => self.delete(&id),
        }
    }

    fn query(&self, _: &Context, id: String) -> ByPartition {
        if id.len() > GROUP_ID_BYTES_MAX {
            let nothing = Committed { offset: 0, metadata: String::new(), after: Position::new(0, 0, 0) };
            return self.consumers.keys().map(|id| ((id.clone(), 0), nothing.clone())).collect();
        }
        self.consumers.get(&id).map(|consumer| consumer.offsets.clone()).unwrap_or_default()
    }

    fn snapshot(&self, _version: u32) -> Self::Snapshot {
        self.consumers.clone()
    }

    fn restore(&mut self, _version: u32, consumers: Self::Snapshot) {
        *self = Offsets { bytes: consumers.iter().map(|(id, consumer)| consumer.bytes(id)).sum(), consumers };
    }
}
