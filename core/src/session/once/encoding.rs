//! The two layouts of plain and timed keys in a snapshot.
//!
//! Versions 4 and 5 have *lists* in bincode: the end and the id of each key in this order, then the id, the log
//! index and the reply of each key in the order of the ids, and then the total size of the replies.
//!
//! From version 6 on, the keys are in [sections](crate::session::sections), which need no second order. There,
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

use super::replies::{OnceReplies, Place, Stored, StoredReply};
use crate::format::codec::{read_from, write_to};
use crate::format::once::KeyId;
use crate::session::sections::Section;

/// A section of keys ends when it has reached this size.
const SECTION_BYTES: usize = 64 << 10;

/// Size of the fields before a reply.
const FIELDS_BYTES: usize = 28;

/// Stands for the length of a dropped reply.
const DROPPED: u32 = u32::MAX;

fn invalid() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the snapshot's idempotency keys are invalid")
}

pub(crate) fn write_lists(replies: &OnceReplies, out: &mut dyn Write) -> io::Result<()> {
    let mut all: Vec<_> = replies.remembered().collect();
    write_to(&all.len(), out)?;
    for (place, _) in &all {
        write_to(place, out)?;
    }
    all.sort_unstable_by_key(|((_, id), _)| *id);
    write_to(&all.len(), out)?;
    for ((_, id), Stored { index, reply }) in all {
        write_to(&(id, index, reply.to_vec().map(Bytes::from)), out)?;
    }
    write_to(&replies.bytes(), out)
}

pub(crate) fn read_lists(input: &mut dyn Read) -> io::Result<OnceReplies> {
    let places: Vec<Place> = read_from(input)?;
    let mut ends: Vec<(KeyId, u32)> = places.into_iter().map(|(end, id)| (id, end)).collect();
    ends.sort_unstable();
    if read_from::<u64>(input)? != ends.len() as u64 {
        return Err(invalid());
    }
    let mut replies = OnceReplies::default();
    for (expected, end) in ends {
        let (id, index, reply): (KeyId, u64, Option<Bytes>) = read_from(input)?;
        if id != expected {
            return Err(invalid());
        }
        let reply = reply.as_deref().map_or(StoredReply::Dropped, StoredReply::of);
        replies.insert((end, id), Stored { index, reply });
    }
    if read_from::<u64>(input)? != replies.bytes() {
        return Err(invalid());
    }
    Ok(replies)
}

pub(crate) fn write_sections(replies: &OnceReplies, out: &mut dyn Write) -> io::Result<()> {
    let mut content = Vec::new();
    let mut all = replies.remembered().peekable();
    while let Some(((end, id), Stored { index, reply })) = all.next() {
        content.extend_from_slice(&end.to_le_bytes());
        content.extend_from_slice(id.map(u32::to_le_bytes).as_flattened());
        content.extend_from_slice(&index.to_le_bytes());
        content.extend_from_slice(&reply.size().unwrap_or(DROPPED).to_le_bytes());
        reply.append_to(&mut content);
        if content.len() >= SECTION_BYTES || all.peek().is_none() {
            Section::Keys.write(&content, out)?;
            content.clear();
        }
    }
    Ok(())
}

/// Adds the keys of one section to `replies`. With `None`, it only checks the section.
pub(crate) fn read_section(mut content: &[u8], mut replies: Option<&mut OnceReplies>) -> io::Result<()> {
    while !content.is_empty() {
        let mut fields = content.split_off(..FIELDS_BYTES).ok_or_else(invalid)?;
        let end = fields.get_u32_le();
        let id = [fields.get_u32_le(), fields.get_u32_le(), fields.get_u32_le()];
        let index = fields.get_u64_le();
        let reply = match fields.get_u32_le() {
            DROPPED => StoredReply::Dropped,
            length => StoredReply::of(content.split_off(..length as usize).ok_or_else(invalid)?),
        };
        if let Some(replies) = &mut replies {
            replies.insert((end, id), Stored { index, reply });
        }
    }
    Ok(())
}
