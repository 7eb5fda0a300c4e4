//! A *block* holds keys that end at about the same time, in the order of the log. They share all that they can, and leave together.
//!
//! From version 9 on, a snapshot has each block in a [section](crate::session::sections) of its own, in little-endian order:
//!
//! | bytes | field |
//! |---:|---|
//! | 1 | class: 0 plain, 1 stamped, 2 timed |
//! | 4 | the first second in which a key of the block can end |
//! | 8 | log index of the first key |
//! | 4 | seen second of the last key |
//! | 2 × 4 | the oldest and the newest time that a key carries |
//! | 4 | number of rows |
//! | 24 each | the fields of each [`Row`], in their order |
//! | | the replies |

use std::sync::LazyLock;

use bytes::{Buf, BufMut, BytesMut};

use super::aging::Moment;
use crate::format::note::Item;
use crate::format::once::{KeyId, Once};
use crate::format::reply::{HEADER_BYTES, end_of_reply, header_of_reply, push_reply};
use crate::format::skip::SKIPPED_REPLY;

/// The ends of a block's keys lie within this many seconds.
pub(super) const SPAN_SECONDS: u32 = 256;

/// A block takes no further key once it has this many, or once its replies have this size. A search reads all its rows.
const ROWS_MAX: usize = if cfg!(madsim) { 4 } else { 256 };
const REPLY_BYTES_MAX: usize = 256 << 10;

/// The memory of an empty block, with its places in the maps that find it.
const EMPTY_BYTES: usize = 192;

/// Length of the fields before the rows.
const FIELDS_BYTES: usize = 29;

/// The reply to a skipped command.
static SKIPPED: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut reply = BytesMut::new();
    push_reply(&mut reply, Err(SKIPPED_REPLY));
    reply.into()
});

/// Says by which time the keys of a block end, and whether they may leave early.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Class {
    Plain = 0,
    /// The keys carry their time, and were first used near that time.
    Stamped = 1,
    Timed = 2,
}

impl Class {
    pub(super) const ALL: [Class; 3] = [Class::Plain, Class::Stamped, Class::Timed];

    pub(super) fn second(self, now: &Moment) -> u32 {
        if self == Class::Timed { now.log_second } else { now.seen_second }
    }
}

/// What a row has among the replies of its block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Content {
    Dropped = 0,
    /// An encoded value. The header of its reply follows from it.
    Value = 1,
    /// Any other reply, with its header.
    Reply = 2,
    /// For each of the last items of a batch: its place in two bytes, and its reply with its header.
    Items = 3,
    /// The command was skipped, and its reply is dropped. A retry must still not hear that it was applied.
    Skipped = 4,
    /// The same for the last item of a batch.
    SkippedItem = 5,
}

/// One command, or items of one batch that follow each other in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Row {
    pub(super) id: KeyId,
    /// The row's part of the replies ends here.
    reply_end: u32,
    pub(super) more_hash: u16,
    /// The place of the last item.
    pub(super) place: u16,
    /// The log index of the last command, counted from the block's first one.
    index: u16,
    /// The last second in which the key is remembered, counted from the block's first one.
    end: u8,
    content: Content,
}

impl Row {
    pub(super) fn is_batch(&self) -> bool {
        matches!(self.content, Content::Items | Content::SkippedItem)
    }
}

/// See the module.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Block {
    pub(super) class: Class,
    pub(super) first_end: u32,
    pub(super) first_index: u64,
    /// The seen second of the last key.
    pub(super) used: u32,
    pub(super) stamps: (u32, u32),
    rows: Vec<Row>,
    replies: Vec<u8>,
}

/// A row of a block.
#[derive(Clone, Copy)]
pub(super) struct Stored<'a> {
    pub(super) block: &'a Block,
    position: usize,
}

impl Block {
    pub(super) fn new(class: Class, first_end: u32, first_index: u64, stamps: (u32, u32)) -> Block {
        Block { class, first_end, first_index, used: 0, stamps, rows: Vec::new(), replies: Vec::new() }
    }

    pub(super) fn len(&self) -> usize {
        self.rows.len()
    }

    pub(super) fn reply_bytes(&self) -> usize {
        self.replies.len()
    }

    pub(super) fn bytes(&self) -> usize {
        EMPTY_BYTES + size_of_val(&self.rows[..]) + self.replies.len()
    }

    pub(super) fn last_index(&self) -> u64 {
        self.last().map_or(self.first_index, Stored::index)
    }

    pub(super) fn last_end(&self) -> u32 {
        self.all().map(Stored::end).max().unwrap_or(self.first_end)
    }

    pub(super) fn has_ended(&self, now: &Moment) -> bool {
        let second = self.class.second(now);
        self.first_end < second && self.last_end() < second
    }

    pub(super) fn all(&self) -> impl Iterator<Item = Stored<'_>> {
        (0..self.rows.len()).map(|position| Stored { block: self, position })
    }

    pub(super) fn last(&self) -> Option<Stored<'_>> {
        Some(Stored { block: self, position: self.rows.len().checked_sub(1)? })
    }

    /// Whether the block can take the command with this log index.
    pub(super) fn takes(&self, index: u64) -> bool {
        self.rows.len() < ROWS_MAX
            && self.replies.len() < REPLY_BYTES_MAX
            && (self.last_index()..=self.first_index.saturating_add(u16::MAX.into())).contains(&index)
    }

    /// Adds a row. A reply of `None` was dropped.
    pub(super) fn push(&mut self, key: &Once, end: u32, index: u64, reply: Option<&[u8]>) {
        let value = reply.and_then(|reply| {
            let (header, value) = reply.split_first_chunk::<HEADER_BYTES>()?;
            (*header == header_of_reply(value.len() as u32)).then_some(value)
        });
        let (content, bytes) = match (reply, value) {
            _ if key.item.is_some() => (Content::Items, &[][..]),
            (_, Some(value)) => (Content::Value, value),
            (Some(reply), None) => (Content::Reply, reply),
            (None, None) => (Content::Dropped, &[][..]),
        };
        reserve(&mut self.replies, bytes.len());
        self.replies.extend_from_slice(bytes);
        reserve(&mut self.rows, 1);
        self.rows.push(Row {
            id: key.id,
            reply_end: self.replies.len() as u32,
            more_hash: key.note.more_hash,
            place: 0,
            index: (index - self.first_index) as u16,
            end: (end - self.first_end) as u8,
            content,
        });
        if let Some((item, reply)) = key.item.zip(reply) {
            self.push_item(item, index, reply);
        }
    }

    /// Adds the next item to the batch in the last row.
    pub(super) fn push_item(&mut self, item: Item, index: u64, reply: &[u8]) {
        let position = self.rows.len() - 1;
        if !item.keeps_replies {
            self.replies.truncate(self.reply_start(position));
        }
        reserve(&mut self.replies, size_of::<u16>() + reply.len());
        self.replies.put_u16_le(item.place);
        self.replies.extend_from_slice(reply);
        let row = &mut self.rows[position];
        row.reply_end = self.replies.len() as u32;
        row.content = Content::Items;
        row.place = item.place;
        row.index = (index - self.first_index) as u16;
    }

    fn reply_start(&self, position: usize) -> usize {
        position.checked_sub(1).map_or(0, |before| self.rows[before].reply_end as usize)
    }

    /// Frees the room for further keys.
    pub(super) fn close(&mut self) {
        self.rows.shrink_to_fit();
        self.replies.shrink_to_fit();
    }

    pub(super) fn without_replies(&self) -> Block {
        let dropped = |stored: Stored<'_>| {
            let content = match stored.row().content {
                Content::Items if stored.items().last().is_some_and(|item| item.2 == *SKIPPED) => {
                    Content::SkippedItem
                }
                Content::Reply if stored.bytes() == *SKIPPED => Content::Skipped,
                Content::Value | Content::Reply => Content::Dropped,
                content => content,
            };
            Row { reply_end: 0, content, ..*stored.row() }
        };
        Block { rows: self.all().map(dropped).collect(), replies: Vec::new(), ..*self }
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.put_u8(self.class as u8);
        out.put_u32_le(self.first_end);
        out.put_u64_le(self.first_index);
        for word in [self.used, self.stamps.0, self.stamps.1, self.rows.len() as u32] {
            out.put_u32_le(word);
        }
        for row in &self.rows {
            out.extend_from_slice(row.id.map(u32::to_le_bytes).as_flattened());
            out.put_u32_le(row.reply_end);
            out.extend_from_slice([row.more_hash, row.place, row.index].map(u16::to_le_bytes).as_flattened());
            out.extend_from_slice(&[row.end, row.content as u8]);
        }
        out.extend_from_slice(&self.replies);
    }

    pub(super) fn decode(mut bytes: &[u8]) -> Option<Block> {
        let mut fields = bytes.split_off(..FIELDS_BYTES)?;
        let class = *Class::ALL.get(usize::from(fields.get_u8()))?;
        let first_end = fields.get_u32_le();
        let first_index = fields.get_u64_le();
        let used = fields.get_u32_le();
        let stamps = (fields.get_u32_le(), fields.get_u32_le());
        let mut fields = bytes.split_off(..(fields.get_u32_le() as usize).checked_mul(size_of::<Row>())?)?;
        let mut rows = Vec::with_capacity(fields.len() / size_of::<Row>());
        while !fields.is_empty() {
            rows.push(Row {
                id: [fields.get_u32_le(), fields.get_u32_le(), fields.get_u32_le()],
                reply_end: fields.get_u32_le(),
                more_hash: fields.get_u16_le(),
                place: fields.get_u16_le(),
                index: fields.get_u16_le(),
                end: fields.get_u8(),
                content: *[
                    Content::Dropped,
                    Content::Value,
                    Content::Reply,
                    Content::Items,
                    Content::Skipped,
                    Content::SkippedItem,
                ]
                .get(usize::from(fields.get_u8()))?,
            });
        }
        let is_valid =
            rows.is_sorted_by_key(|row| row.reply_end) && rows.last()?.reply_end as usize == bytes.len();
        is_valid.then(|| Block { class, first_end, first_index, used, stamps, rows, replies: bytes.to_vec() })
    }
}

/// Grows a list by an eighth, where `Vec` would double it. Most blocks of a quiet group never become full.
fn reserve<T>(list: &mut Vec<T>, more: usize) {
    if list.capacity() - list.len() < more {
        list.reserve_exact(more.max(4 + list.len() / 8));
    }
}

impl<'a> Stored<'a> {
    pub(super) fn row(self) -> &'a Row {
        &self.block.rows[self.position]
    }

    pub(super) fn index(self) -> u64 {
        self.block.first_index.saturating_add(self.row().index.into())
    }

    pub(super) fn end(self) -> u32 {
        self.block.first_end.saturating_add(self.row().end.into())
    }

    /// A key stops counting at once, although its memory is freed only with its whole block.
    pub(super) fn is_remembered(self, now: &Moment) -> bool {
        let class = self.block.class;
        self.end() >= class.second(now) && (class != Class::Stamped || self.index() > now.evicted.through)
    }

    fn bytes(self) -> &'a [u8] {
        &self.block.replies[self.block.reply_start(self.position)..self.row().reply_end as usize]
    }

    /// The reply to a single command, with its header. `None` if it was dropped.
    pub(super) fn reply(self) -> Option<Vec<u8>> {
        let bytes = self.bytes();
        match self.row().content {
            Content::Value => Some([&header_of_reply(bytes.len() as u32), bytes].concat()),
            Content::Reply => Some(bytes.to_vec()),
            Content::Skipped => Some(SKIPPED.clone()),
            Content::Dropped | Content::Items | Content::SkippedItem => None,
        }
    }

    /// The place, the log index and the reply of each item of a batch that still has its reply.
    pub(super) fn items(self) -> Vec<(u16, u64, &'a [u8])> {
        if self.row().content == Content::SkippedItem {
            return vec![(self.row().place, self.index(), &SKIPPED[..])];
        }
        let mut rest = if self.row().is_batch() { self.bytes() } else { &[] };
        let mut items = Vec::new();
        while let Ok(place) = rest.try_get_u16_le()
            && let Some(reply) = end_of_reply(rest, 0).and_then(|end| rest.split_off(..end))
        {
            items.push((place, 0, reply));
        }
        for (item, before_last) in items.iter_mut().rev().zip(0..) {
            item.1 = self.index().saturating_sub(before_last);
        }
        items
    }
}
