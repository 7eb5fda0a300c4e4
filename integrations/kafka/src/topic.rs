//! Says which log a topic shows, and how its records become messages.

use std::{fmt, io};

use bytes::Bytes;
use lovebird_core::client::Keyed;
use lovebird_core::client::subscription::reader::RawRecord;
use lovebird_core::format::codec::{CodecError, Data};
use lovebird_core::format::entry::EntryKind;
use lovebird_core::format::reply::{Reply, replies};
use lovebird_core::service::Service;
use lovebird_core::service::encoding::Values;
use lovebird_feeds::table::{AnyTable, Change};
use serde::Serialize;
use serde_json::Value;

/// By default, in a topic of events, each record has this many offsets. Clients store offsets, so it never changes.
const OFFSETS_PER_RECORD: i64 = 1_000_000;

/// The same for a table. One step has no more changes.
const OFFSETS_PER_STEP: i64 = 10_000;

/// Kafka's own limit.
const NAME_BYTES_MAX: usize = 249;

type Write<T> = Box<dyn Fn(&T, &mut Message) -> serde_json::Result<()> + Send + Sync>;
type WriteKey<T> = Box<dyn Fn(&T, &mut Vec<u8>) + Send + Sync>;
type Render = Box<dyn Fn(Reply, &mut Message) -> Result<(), CodecError> + Send + Sync>;

/// The commands or the events of a service, as the messages of a topic. They have no key unless you choose one.
#[must_use = "no client sees these messages until a port has them"]
pub struct Messages<T> {
    name: String,
    groups: String,
    has_events: bool,
    is_compacted: bool,
    stride: i64,
    base: u64,
    write: Write<T>,
    decode: fn(Reply) -> Result<T, CodecError>,
    key: Option<WriteKey<T>>,
}

/// The commands of the groups of `name`, as the topic `name`. A message's offset is its log index.
///
/// The empty name, `feeds::FIRST`, stands for the first state machine. Its topic needs [`Messages::named`].
pub fn commands<S: Service>(name: impl Into<String>) -> Messages<S::Command> {
    let decode = |item| match item {
        Reply::Reply(bytes) => Values::<S>::decode(&bytes),
        Reply::Undecodable(reason) => Err(CodecError::new(reason)),
    };
    let groups = name.into();
    Messages {
        name: groups.clone(),
        groups,
        has_events: false,
        is_compacted: false,
        stride: 1,
        base: 0,
        write: Box::new(write_json),
        decode,
        key: None,
    }
}

/// Like [`commands`], for the events, as the topic `name.events`. All of them must have the type `E`. The events of record 17 have the
/// offsets from 17,000,000 on.
pub fn events<S: Service, E: Data>(name: impl Into<String>) -> Messages<E> {
    let groups = name.into();
    let name = if groups.is_empty() { String::new() } else { format!("{groups}.events") };
    Messages {
        name,
        groups,
        has_events: true,
        is_compacted: false,
        stride: OFFSETS_PER_RECORD,
        base: 0,
        write: Box::new(write_json),
        decode: Values::<S>::decode_reply,
        key: None,
    }
}

/// The table `name` as a compacted topic of that name. A new reader gets all rows, however old they are.
///
/// A message has the row's value as JSON, or no value after a delete. A key that is a text stays as it is, and any
/// other key becomes JSON. Each record has 10,000 offsets.
pub fn table<T: AnyTable>(name: impl Into<String>) -> Messages<Change<T::Key, T::Value>> {
    let name = name.into();
    Messages {
        is_compacted: true,
        stride: OFFSETS_PER_STEP,
        write: Box::new(write_row),
        ..events::<T, _>(&name).named(name)
    }
}

fn write_json<T: Serialize>(value: &T, message: &mut Message) -> serde_json::Result<()> {
    serde_json::to_writer(&mut message.value, value)
}

fn write_row<K: Data, V: Data>(change: &Change<K, V>, message: &mut Message) -> serde_json::Result<()> {
    message.key = Some(match serde_json::to_value(&change.key) {
        Ok(Value::String(text)) => text.into_bytes(),
        _ => serde_json::to_vec(&change.key)?,
    });
    change.value.as_ref().map_or(Ok(()), |value| write_json(value, message))
}

impl<T: Data> Messages<T> {
    /// Gives each record this many offsets, from 1 to a million. Choose the largest number of events or changes that one
    /// command can have. With 1, offsets count records, so the clients' lag figures and rate limits work.
    ///
    /// Readers stop at a record with more. If you change the number later, the committed offsets follow, but running
    /// clients and offsets that are stored elsewhere do not. So stop the clients first, or use a new topic name.
    pub fn offsets_per_record(self, count: u32) -> Self {
        Messages { stride: i64::from(count).clamp(1, OFFSETS_PER_RECORD), ..self }
    }

    /// Gives out offsets as if so many records had come before the log's first one.
    ///
    /// Use this when a topic's name passes to a new log, with a number that the old log has never reached. All offsets of the old
    /// log are then out of range, also the committed ones. So its consumers follow their `auto.offset.reset`, and none goes on in
    /// the middle of the new log.
    pub fn offsets_after(self, records: u64) -> Self {
        Messages { base: records, ..self }
    }

    /// Makes this part of each command or event the message's value, in place of the whole.
    ///
    /// # Panics
    /// If the messages are those of a [`table`].
    pub fn value<V: Serialize + 'static>(self, part: fn(&T) -> &V) -> Self {
        assert!(!self.is_compacted, "the messages of a table have the values of its rows");
        Messages { write: Box::new(move |whole, message| write_json(part(whole), message)), ..self }
    }

    /// Sets the name of the topic: up to 249 letters, digits, `.`, `_` and `-`.
    pub fn named(self, topic: impl Into<String>) -> Self {
        Messages { name: topic.into(), ..self }
    }

    /// Gives each message the key of its value.
    pub fn keyed(self) -> Self
    where
        T: Keyed,
    {
        Messages { key: Some(Box::new(|value, out| out.extend_from_slice(value.key()))), ..self }
    }

    /// Gives each message the key that this function returns.
    pub fn key<K: AsRef<[u8]>>(self, key: impl Fn(&T) -> K + Send + Sync + 'static) -> Self {
        Messages { key: Some(Box::new(move |value, out| out.extend_from_slice(key(value).as_ref()))), ..self }
    }

    pub(crate) fn erase(self) -> Topic {
        let Messages { name, groups, has_events, is_compacted, stride, base, write, decode, key } = self;
        let render = move |item, message: &mut Message| {
            let value = decode(item)?;
            message.value.clear();
            write(&value, message).map_err(|error| CodecError::new(error.to_string()))?;
            if let Some(key) = &key {
                let out = message.key.get_or_insert_default();
                out.clear();
                key(&value, out);
            }
            Ok(())
        };
        Topic { name, groups, has_events, is_compacted, stride, base, render: Box::new(render) }
    }
}

impl<T> fmt::Debug for Messages<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Messages").field("topic", &self.name).finish_non_exhaustive()
    }
}

/// Buffers that the messages of one topic use in turn.
#[derive(Default)]
pub(crate) struct Message {
    pub(crate) key: Option<Vec<u8>>,
    /// Empty for a tombstone. No JSON is empty.
    pub(crate) value: Vec<u8>,
}

pub(crate) struct Topic {
    pub(crate) name: String,
    /// Empty for the first state machine.
    pub(crate) groups: String,
    pub(crate) has_events: bool,
    /// Whether the rows of a table stand in for purged records.
    pub(crate) is_compacted: bool,
    /// The offsets of each record.
    pub(crate) stride: i64,
    /// The number of records that count as being before the first one.
    base: u64,
    pub(crate) render: Render,
}

impl Topic {
    pub(crate) fn check_name(&self) -> io::Result<()> {
        let name = &self.name;
        if (1..=NAME_BYTES_MAX).contains(&name.len())
            && name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
        {
            return Ok(());
        }
        let text =
            format!("invalid topic {name:?}: call `named` with 1 to 249 letters, digits, `.`, `_` and `-`");
        Err(io::Error::new(io::ErrorKind::InvalidInput, text))
    }

    /// Whether an offset belongs to a log that had this name before. Offset 0 stands for the beginning of any log.
    pub(crate) fn is_of_earlier_log(&self, offset: i64) -> bool {
        (1..self.offset_of(0)).contains(&offset)
    }

    /// The first offset of a record.
    pub(crate) fn offset_of(&self, index: u64) -> i64 {
        i64::try_from(index.saturating_add(self.base)).unwrap_or(i64::MAX).saturating_mul(self.stride)
    }

    /// The record to which an offset belongs.
    pub(crate) fn index_of(&self, offset: i64) -> u64 {
        u64::try_from(offset / self.stride).unwrap_or(0).saturating_sub(self.base)
    }

    /// The values of a record's messages, still encoded.
    pub(crate) fn items(&self, record: RawRecord) -> Items {
        match record.kind {
            _ if self.has_events && !record.events.is_empty() => {
                Items::Events(Box::new(replies(record.events)))
            }
            kind => Items::Command((!self.has_events && kind != EntryKind::Wake).then_some(record.payload)),
        }
    }
}

pub(crate) enum Items {
    Command(Option<Bytes>),
    Events(Box<dyn Iterator<Item = Reply> + Send>),
}

impl Iterator for Items {
    type Item = Reply;

    fn next(&mut self) -> Option<Reply> {
        match self {
            Items::Command(command) => command.take().map(Reply::Reply),
            Items::Events(events) => events.next(),
        }
    }
}
