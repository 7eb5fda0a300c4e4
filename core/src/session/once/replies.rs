//! The log index and the reply of each plain or timed key.

use std::sync::Arc;

use super::{OnceKeys, second};
use crate::format::once::KeyId;
use crate::format::reply::{HEADER_BYTES, header_of_reply};
use crate::session::shared_map::SharedMap;
use crate::session::{Kept, KeyBudgets};

/// An encoded value up to this length needs no allocation.
const SHORT_BYTES_MAX: usize = 14;

/// The room that a raised budget frees at a time. Freeing half of it would stop the commands for too long.
const STEP_BYTES: u64 = 256 << 10;

/// Each entry of the log and each new key frees the memory of this many ended keys.
const FREED_AT_ONCE: usize = 16;

/// The end of a key, and its id. In this order, new keys are neighbours, so they copy little of a shared map.
pub(super) type Place = (u32, KeyId);

/// A reply in the format of [`crate::format::reply`], in 16 bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum StoredReply {
    Dropped,
    /// The length and the bytes of the value. The header follows from them.
    Short(u8, [u8; SHORT_BYTES_MAX]),
    Long(Arc<Vec<u8>>),
}

impl StoredReply {
    pub(super) fn of(reply: &[u8]) -> Self {
        match reply.split_first_chunk::<HEADER_BYTES>() {
            Some((header, value))
                if value.len() <= SHORT_BYTES_MAX && *header == header_of_reply(value.len() as u32) =>
            {
                let mut bytes = [0; SHORT_BYTES_MAX];
                bytes[..value.len()].copy_from_slice(value);
                StoredReply::Short(value.len() as u8, bytes)
            }
            _ => StoredReply::Long(Arc::new(reply.to_vec())),
        }
    }

    /// The size of the reply with its header, or `None` if it was dropped.
    pub(super) fn size(&self) -> Option<u32> {
        match self {
            StoredReply::Dropped => None,
            StoredReply::Short(length, _) => Some(HEADER_BYTES as u32 + u32::from(*length)),
            StoredReply::Long(reply) => Some(reply.len() as u32),
        }
    }

    pub(super) fn append_to(&self, out: &mut Vec<u8>) {
        match self {
            StoredReply::Dropped => {}
            StoredReply::Short(length, bytes) => {
                out.extend_from_slice(&header_of_reply(u32::from(*length)));
                out.extend_from_slice(&bytes[..usize::from(*length)]);
            }
            StoredReply::Long(reply) => out.extend_from_slice(reply),
        }
    }

    pub(super) fn to_vec(&self) -> Option<Vec<u8>> {
        let mut bytes = Vec::with_capacity(self.size()? as usize);
        self.append_to(&mut bytes);
        Some(bytes)
    }
}

/// What the command of a key has returned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Stored {
    pub(super) index: u64,
    pub(super) reply: StoredReply,
}

/// The results of all keys. A snapshot needs nothing else, because the [`OnceKeys`] follow from them.
#[derive(Clone, Debug, Default)]
pub(crate) struct OnceReplies {
    /// Begins with the ended keys whose memory is not freed yet.
    stored: SharedMap<Place, Stored>,
    /// The size of the replies with each end. Ends whose replies are all dropped are left out.
    sizes: SharedMap<u32, u64>,
    bytes: u64,
    /// The second of the latest entry.
    now: u32,
}

impl OnceReplies {
    /// Total size of the replies.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Forgets the keys whose time is over.
    pub(crate) fn advance(&mut self, time: u64) {
        self.now = self.now.max(second(time));
        while let Some(bytes) = self.sizes.pop_below(&self.now) {
            self.bytes -= bytes;
        }
        self.free_ended();
    }

    pub(crate) fn kept(&self, place: Place) -> Kept {
        let Some(Stored { index, reply }) = self.stored.get(&place) else { return Kept::Nothing };
        reply.to_vec().map_or(Kept::Index(*index), |reply| Kept::Reply(*index, reply.into()))
    }

    /// All replies that are not dropped.
    pub(crate) fn all(&self) -> impl Iterator<Item = Vec<u8>> {
        self.stored.iter().filter_map(|(_, stored)| stored.reply.to_vec())
    }

    /// Beyond the budget, the keys that end first lose their replies.
    pub(crate) fn keep(&mut self, place: Place, index: u64, reply: &[u8], budget: u64) {
        let size = reply.len() as u64;
        if self.bytes + size > budget {
            // Logs from before version 6 have the default budget, and free half of it.
            let is_raised = budget > KeyBudgets::default().reply_bytes;
            self.drop_down_to(if is_raised { budget.saturating_sub(size + STEP_BYTES) } else { budget / 2 });
        }
        self.insert(place, Stored { index, reply: StoredReply::of(reply) });
        self.free_ended();
    }

    pub(super) fn insert(&mut self, place @ (end, _): Place, stored: Stored) {
        if let Some(size) = stored.reply.size() {
            *self.sizes.get_or_default(end) += u64::from(size);
            self.bytes += u64::from(size);
        }
        self.stored.insert(place, stored);
    }

    /// Drops the first replies, until the others have at most this size.
    fn drop_down_to(&mut self, bytes: u64) {
        let mut from: Place = (0, [0; 3]);
        while self.bytes > bytes
            && let Some(first_end) = self.sizes.first_key().copied()
        {
            from = from.max((first_end, [0; 3]));
            let next = self
                .stored
                .iter_from(&from)
                .find_map(|(place, stored)| Some((*place, stored.index, stored.reply.size()?)));
            let Some((place @ (end, _), index, size)) = next else { return };
            self.stored.insert(place, Stored { index, reply: StoredReply::Dropped });
            self.bytes -= u64::from(size);
            let left = self.sizes.get_or_default(end);
            *left -= u64::from(size);
            if *left == 0 {
                self.sizes.remove(&end);
            }
            from = place;
        }
    }

    fn free_ended(&mut self) {
        for _ in 0..FREED_AT_ONCE {
            if self.stored.pop_below(&(self.now, [0; 3])).is_none() {
                break;
            }
        }
    }

    /// The keys that have not ended, in the order of their ends.
    pub(super) fn remembered(&self) -> impl Iterator<Item = &(Place, Stored)> {
        self.stored.iter_from(&(self.now, [0; 3]))
    }

    /// The keys to which these replies belong.
    pub(crate) fn keys(&self) -> OnceKeys {
        let mut ends: Vec<(KeyId, u32)> = self.remembered().map(|((end, id), _)| (*id, *end)).collect();
        // Insertions in order are much faster than random ones.
        ends.sort_unstable();
        let mut keys = OnceKeys::default();
        for (id, end) in ends {
            keys.insert(id, end);
        }
        keys
    }
}

impl PartialEq for OnceReplies {
    fn eq(&self, other: &Self) -> bool {
        self.remembered().eq(other.remembered())
    }
}

impl Eq for OnceReplies {}
