//! The three layouts of the keys in a snapshot. From version 9 on, it has their [blocks](super::block).
//!
//! Versions 4 and 5 have *lists* in bincode: the end and the id of each key in this order, then the id, the log
//! index and the reply of each key in the order of the ids, and then the total size of the replies.
//!
//! In versions 6 to 8, the keys are in [sections](crate::session::sections), in any order. There,
//! each key has these little-endian fields:
//!
//! | bytes | field |
//! |---:|---|
//! | 4 | end |
//! | 3 × 4 | id |
//! | 8 | log index |
//! | 4 | length of the reply; all bits are set if the reply was dropped |
//! | | the reply |

use std::io::{self, Read, Write};

use bytes::{Buf, Bytes};

use super::OnceKeys;
use super::block::{Block, Class, Stored};
use crate::format::codec::{read_from, write_to};
use crate::format::note::KeyNote;
use crate::format::once::{KeyId, Once};
use crate::session::sections::Section;

/// A section of keys ends when it has reached this size.
const SECTION_BYTES: usize = 64 << 10;

/// Size of the fields before a reply.
const FIELDS_BYTES: usize = 28;

/// Stands for the length of a dropped reply.
const DROPPED: u32 = u32::MAX;

/// A key in a layout before version 9.
struct Listed {
    end: u32,
    id: KeyId,
    index: u64,
    reply: Option<Bytes>,
}

/// Collects the keys of a snapshot.
#[derive(Default)]
pub(crate) struct Reader {
    keys: OnceKeys,
    /// Keys with the same end. A block needs them in the order of the log.
    pending: Vec<Listed>,
}

fn invalid() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the snapshot's idempotency keys are invalid")
}

impl Reader {
    fn push(&mut self, key: Listed) {
        if self.pending.last().is_some_and(|last| last.end != key.end) {
            self.store_pending();
        }
        self.pending.push(key);
    }

    fn store_pending(&mut self) {
        self.pending.sort_unstable_by_key(|key| key.index);
        for Listed { end, id, index, reply } in self.pending.drain(..) {
            let key = Once { id, seconds: 0, note: KeyNote::default(), item: None };
            let class = if Once::is_timed(id) { Class::Timed } else { Class::Plain };
            self.keys.insert(&key, (class, end), (0, 0), index, reply.as_deref());
        }
    }

    pub(crate) fn finish(mut self) -> OnceKeys {
        self.store_pending();
        self.keys
    }
}

fn remembered(keys: &OnceKeys) -> impl Iterator<Item = Stored<'_>> {
    keys.oldest_first().flat_map(|(_, block)| block.all()).filter(|stored| stored.is_remembered(&keys.now))
}

pub(crate) fn write_lists(keys: &OnceKeys, out: &mut dyn Write) -> io::Result<()> {
    let mut all: Vec<_> = remembered(keys).collect();
    all.sort_unstable_by_key(|stored| (stored.end(), stored.row().id));
    write_to(&all.len(), out)?;
    for stored in &all {
        write_to(&(stored.end(), stored.row().id), out)?;
    }
    all.sort_unstable_by_key(|stored| stored.row().id);
    write_to(&all.len(), out)?;
    let mut bytes = 0;
    for stored in all {
        let reply = stored.reply().map(Bytes::from);
        bytes += reply.as_ref().map_or(0, Bytes::len);
        write_to(&(stored.row().id, stored.index(), reply), out)?;
    }
    write_to(&bytes, out)
}

/// Adds the keys of the lists to `reader`. With `None`, it only checks them.
pub(crate) fn read_lists(input: &mut dyn Read, reader: Option<&mut Reader>) -> io::Result<()> {
    let mut ends: Vec<(u32, KeyId)> = read_from(input)?;
    ends.sort_unstable_by_key(|(_, id)| *id);
    if read_from::<u64>(input)? != ends.len() as u64 {
        return Err(invalid());
    }
    let mut all = Vec::with_capacity(ends.len());
    for (end, expected) in ends {
        let (id, index, reply): (KeyId, u64, Option<Bytes>) = read_from(input)?;
        if id != expected {
            return Err(invalid());
        }
        all.push(Listed { end, id, index, reply });
    }
    if read_from::<usize>(input)? != all.iter().flat_map(|key| &key.reply).map(Bytes::len).sum::<usize>() {
        return Err(invalid());
    }
    if let Some(reader) = reader {
        all.sort_unstable_by_key(|key| key.end);
        all.into_iter().for_each(|key| reader.push(key));
    }
    Ok(())
}

pub(crate) fn write_sections(keys: &OnceKeys, out: &mut dyn Write) -> io::Result<()> {
    let mut content = Vec::new();
    let mut all = remembered(keys).peekable();
    while let Some(stored) = all.next() {
        let reply = stored.reply();
        content.extend_from_slice(&stored.end().to_le_bytes());
        content.extend_from_slice(stored.row().id.map(u32::to_le_bytes).as_flattened());
        content.extend_from_slice(&stored.index().to_le_bytes());
        content.extend_from_slice(&reply.as_ref().map_or(DROPPED, |reply| reply.len() as u32).to_le_bytes());
        content.extend_from_slice(&reply.unwrap_or_default());
        if content.len() >= SECTION_BYTES || all.peek().is_none() {
            Section::Keys.write(&content, out)?;
            content.clear();
        }
    }
    Ok(())
}

/// Adds the keys of one section to `reader`. With `None`, it only checks the section.
pub(crate) fn read_section(mut content: &[u8], mut reader: Option<&mut Reader>) -> io::Result<()> {
    while !content.is_empty() {
        let mut fields = content.split_off(..FIELDS_BYTES).ok_or_else(invalid)?;
        let end = fields.get_u32_le();
        let id = [fields.get_u32_le(), fields.get_u32_le(), fields.get_u32_le()];
        let index = fields.get_u64_le();
        let reply = match fields.get_u32_le() {
            DROPPED => None,
            length => Some(content.split_off(..length as usize).ok_or_else(invalid)?),
        };
        if let Some(reader) = &mut reader {
            reader.push(Listed { end, id, index, reply: reply.map(Bytes::copy_from_slice) });
        }
    }
    Ok(())
}

pub(crate) fn write_blocks(keys: &OnceKeys, out: &mut dyn Write) -> io::Result<()> {
    let mut content = Vec::new();
    for (_, block) in keys.oldest_first() {
        content.clear();
        block.encode(&mut content);
        Section::KeyBlock.write(&content, out)?;
    }
    Ok(())
}

/// Adds one block to `reader`. With `None`, it only checks the block.
pub(crate) fn read_block(content: &[u8], reader: Option<&mut Reader>) -> io::Result<()> {
    let block = Block::decode(content).ok_or_else(invalid)?;
    if let Some(reader) = reader {
        reader.keys.add(block);
    }
    Ok(())
}
