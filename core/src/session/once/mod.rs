//! The [keys](crate::client::OnceKey) that a group remembers, each with the log index and the reply of its command.
//!
//! The keys lie in [blocks](block), in the order of the log. An index finds the blocks by a key's hash. A snapshot shares only the blocks,
//! of which new keys change just the last ones. The leader has no copy: it asks its replica, and adds the keys that it has in flight.
//!
//! A key is forgotten in one of two ways, and [`aging`] has the times for both:
//!
//! - Its *end* passes. A retry then counts as new.
//! - It *leaves early*, because memory is short. Only a key that carries its time can. The group keeps the range of the times that have
//!   left, and refuses each unknown key within it. So a retry still never runs twice.
//!
//! No decision depends on a stored reply, or on when memory is freed. So each replica drops replies and frees memory by itself.

mod aging;
mod block;
pub(super) mod encoding;
#[cfg(all(test, not(madsim)))]
mod tests;

use std::sync::Arc;

use bytes::Bytes;

use super::Kept;
use super::shared_map::{SharedMap, SharedSet};
use crate::format::once::{KeyId, Once};
pub(crate) use aging::{Aging, Evicted, Moment};
use block::{Block, Class, SPAN_SECONDS, Stored};

/// No key leaves early before it is this many seconds old, both by its first use and by the time that it carries.
const WINDOW_SECONDS_MIN: u32 = if cfg!(madsim) { 2 } else { 120 };

/// A key may leave early only if its time was at most this many seconds ahead of its first use, or behind it. A time far ahead would keep
/// younger keys from leaving. One far behind would make the group refuse more unknown keys than it must.
const AHEAD_SECONDS_MAX: u32 = 60;
const BEHIND_SECONDS_MAX: u32 = 3600;

/// The keys that may leave early share a block only within a slot of this many seconds. A young one would keep the old ones from leaving.
const SLOT_SECONDS: u32 = 16;

/// The memory of one entry of the index, with its part of the free room in the tree.
const INDEX_ENTRY_BYTES: usize = 9;

/// The index is swept while it has more than one outdated entry for this many keys.
const KEYS_PER_OUTDATED_ENTRY: usize = 16;

/// Number of entries at which one step of the sweep looks. On average, it finds more than one that is outdated.
const SWEEP_ENTRIES: usize = 2 * KEYS_PER_OUTDATED_ENTRY;

/// Names a block within one replica. The numbers rise with the log, and wrap around.
type BlockId = u32;

/// See the module.
#[derive(Clone, Debug, Default)]
pub(crate) struct OnceKeys {
    blocks: SharedMap<BlockId, Arc<Block>>,
    /// The blocks with each class and first end. New keys go to the last one.
    by_end: SharedMap<(Class, u32), Vec<BlockId>>,
    /// 32 bits of each key's hash, and then its block. The entries of a freed block stay until the sweep reaches them.
    index: SharedSet<u64>,
    /// The entry at which the sweep continues.
    swept: u64,
    next_id: BlockId,
    /// The block of the latest key.
    latest: BlockId,
    now: Moment,
    count: usize,
    block_bytes: usize,
    reply_bytes: usize,
}

/// What a group knows of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Known {
    Not,
    /// The key belongs to this batch, whose items up to this place are settled.
    Through(u16),
    /// The key belongs to a single command, or to another batch.
    Whole,
}

/// The results of the items of one batch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KeptBatch {
    /// The place, the log index and the reply of each item that still has its reply, in their order.
    items: Vec<(u16, u64, Bytes)>,
    last_place: u16,
    last_index: u64,
}

impl KeptBatch {
    pub(crate) fn item(&self, place: u16) -> Kept {
        match self.items.binary_search_by_key(&place, |item| item.0) {
            Ok(at) => Kept::Reply(self.items[at].1, self.items[at].2.clone()),
            Err(_) if place < self.last_place => Kept::Index(0),
            Err(_) if place == self.last_place => Kept::Index(self.last_index),
            Err(_) => Kept::Nothing,
        }
    }
}

fn index_entry(id: KeyId, block: BlockId) -> u64 {
    u64::from(id[1]) << 32 | u64::from(block)
}

impl Moment {
    /// Whether a new key can leave early, so that it needs its memory only for a while.
    pub(crate) fn may_evict(&self, key: &Once) -> bool {
        let oldest = self.log_second.saturating_sub(BEHIND_SECONDS_MAX).max(1);
        let newest = self.log_second.saturating_add(AHEAD_SECONDS_MAX);
        !Once::is_timed(key.id) && (oldest..=newest).contains(&key.note.stamp)
    }
}

impl OnceKeys {
    /// Number of keys. It includes those that have ended in the last minutes.
    pub(crate) fn count(&self) -> u64 {
        self.count as u64
    }

    /// The memory of the keys and their replies.
    pub(crate) fn bytes(&self) -> u64 {
        (self.block_bytes + self.index.len() * INDEX_ENTRY_BYTES) as u64
    }

    /// The same after a restart, which leaves no outdated entry in the index.
    pub(crate) fn live_bytes(&self) -> u64 {
        (self.block_bytes + self.count * INDEX_ENTRY_BYTES) as u64
    }

    pub(crate) fn reply_bytes(&self) -> u64 {
        self.reply_bytes as u64
    }

    /// The moment of the latest entry.
    pub(crate) fn now(&self) -> Moment {
        self.now
    }

    /// The keys without what a snapshot does not need. New keys would soon copy all of the index, if it stayed shared with the replica.
    pub(super) fn only_for_writing(self) -> OnceKeys {
        OnceKeys { index: SharedSet::default(), by_end: SharedMap::default(), ..self }
    }

    fn oldest_first(&self) -> impl Iterator<Item = &(BlockId, Arc<Block>)> {
        self.blocks
            .iter_from(&self.next_id)
            .chain(self.blocks.iter().take_while(|(id, _)| *id < self.next_id))
    }

    /// The remembered rows of a key. Only a batch can have several.
    fn rows_of<'a>(&'a self, key: &'a Once, now: &'a Moment) -> impl Iterator<Item = Stored<'a>> {
        let entries = self.index.iter_from(&index_entry(key.id, 0));
        let entries = entries.take_while(|(entry, ())| *entry <= index_entry(key.id, BlockId::MAX));
        let blocks = entries.filter_map(|(entry, ())| self.blocks.get(&(*entry as BlockId)));
        let rows = blocks.flat_map(|block| block.all());
        rows.filter(|stored| key.is(stored.row().id, stored.row().more_hash) && stored.is_remembered(now))
    }

    fn last_row_of<'a>(&'a self, key: &'a Once, now: &'a Moment) -> Option<Stored<'a>> {
        self.rows_of(key, now).max_by_key(|stored| stored.index())
    }

    /// What the group knows of a key at the moment `now`, which may be after the latest entry.
    pub(crate) fn known(&self, key: &Once, now: &Moment) -> Known {
        match self.last_row_of(key, now).map(Stored::row) {
            None => Known::Not,
            Some(row) if row.is_batch() && key.repeats(row.id, true) => Known::Through(row.place),
            Some(_) => Known::Whole,
        }
    }

    /// The stored result for a duplicate.
    pub(super) fn kept(&self, key: &Once) -> Kept {
        let Some(last) = self.last_row_of(key, &self.now) else { return Kept::Nothing };
        if !key.repeats(last.row().id, last.row().is_batch()) {
            return Kept::OtherRequest;
        }
        if !last.row().is_batch() {
            return last
                .reply()
                .map_or(Kept::Index(last.index()), |reply| Kept::Reply(last.index(), reply.into()));
        }
        let items = self.rows_of(key, &self.now).flat_map(Stored::items);
        let mut items: Vec<_> =
            items.map(|(place, index, reply)| (place, index, Bytes::copy_from_slice(reply))).collect();
        items.sort_unstable_by_key(|item| item.0);
        Kept::Batch(KeptBatch { items, last_place: last.row().place, last_index: last.index() })
    }

    /// All replies that are not dropped.
    pub(super) fn replies(&self) -> impl Iterator<Item = Vec<u8>> {
        let rows = self.blocks.iter().flat_map(|(_, block)| block.all());
        rows.flat_map(|stored| stored.items().into_iter().map(|item| item.2.to_vec()).chain(stored.reply()))
    }

    /// Stores a command that was just applied. Returns `false` if the group has applied it before.
    #[must_use]
    pub(super) fn keep(&mut self, key: &Once, index: u64, reply: &[u8]) -> bool {
        let now = self.now;
        let mut end = now.end_of(key);
        // Most items of a batch follow the one before them.
        if let Some(item) = key.item
            && let Some(block) = self.blocks.get(&self.latest).filter(|block| block.takes(index))
            && block.last().is_some_and(|last| {
                let row = last.row();
                row.is_batch()
                    && row.id == key.id
                    && row.place < item.place
                    && last.index() + 1 == index
                    && last.end() >= end
                    && last.is_remembered(&now)
            })
        {
            self.change(self.latest, |block| block.push_item(item, index, reply));
            return true;
        }

        let mut stamps = (key.note.stamp, key.note.stamp);
        let mut class = match Once::is_timed(key.id) {
            true => Class::Timed,
            false if now.may_evict(key) => Class::Stamped,
            false => Class::Plain,
        };
        // Old logs may have one text both with and without a request. So only the very same key is a fault.
        let earlier = self.rows_of(key, &now).filter(|stored| stored.row().id == key.id);
        if let Some(earlier) = earlier.max_by_key(|stored| stored.index()) {
            if !key.item.is_some_and(|item| earlier.row().is_batch() && earlier.row().place < item.place) {
                return false;
            }
            // The last row says how far a batch has come. So it must not be forgotten before an earlier one.
            end = end.max(earlier.end());
            class = earlier.block.class;
            stamps = earlier.block.stamps;
        }
        self.insert(key, (class, end), stamps, index, Some(reply));
        self.sweep(SWEEP_ENTRIES);
        true
    }

    fn insert(
        &mut self,
        key: &Once,
        (class, end): (Class, u32),
        stamps: (u32, u32),
        index: u64,
        reply: Option<&[u8]>,
    ) {
        let first_end = end - end % SPAN_SECONDS;
        let used = self.now.seen_second;
        let last = self.by_end.get(&(class, first_end)).and_then(|ids| ids.last().copied());
        let fits = |block: &Block| {
            block.takes(index)
                && (class != Class::Stamped || used / SLOT_SECONDS == block.used / SLOT_SECONDS)
        };
        self.latest = match last.filter(|id| self.blocks.get(id).is_some_and(|block| fits(block))) {
            Some(id) => id,
            None => {
                last.into_iter().for_each(|id| self.change(id, Block::close));
                self.add(Block::new(class, first_end, index, stamps))
            }
        };
        self.change(self.latest, |block| {
            block.used = used;
            block.stamps = (block.stamps.0.min(stamps.0), block.stamps.1.max(stamps.1));
            block.push(key, end, index, reply);
        });
        self.index.insert(index_entry(key.id, self.latest), ());
    }

    /// Adds a block after all others.
    fn add(&mut self, block: Block) -> BlockId {
        while self.blocks.contains_key(&self.next_id) {
            self.next_id = self.next_id.wrapping_add(1);
        }
        let id = self.next_id;
        self.next_id = id.wrapping_add(1);
        for stored in block.all() {
            self.index.insert(index_entry(stored.row().id, id), ());
        }
        self.by_end.get_or_default((block.class, block.first_end)).push(id);
        self.count += block.len();
        self.block_bytes += block.bytes();
        self.reply_bytes += block.reply_bytes();
        self.blocks.insert(id, Arc::new(block));
        id
    }

    fn change(&mut self, id: BlockId, change: impl FnOnce(&mut Block)) {
        let block = Arc::make_mut(self.blocks.get_mut(&id).expect("each listed block exists"));
        self.count -= block.len();
        self.block_bytes -= block.bytes();
        self.reply_bytes -= block.reply_bytes();
        change(block);
        self.count += block.len();
        self.block_bytes += block.bytes();
        self.reply_bytes += block.reply_bytes();
    }

    /// Frees a block that `by_end` no longer lists.
    fn free(&mut self, id: BlockId) {
        let block = self.blocks.remove(&id).expect("each listed block exists");
        self.count -= block.len();
        self.block_bytes -= block.bytes();
        self.reply_bytes -= block.reply_bytes();
        if self.count == 0 {
            self.index = SharedSet::default();
        }
    }

    /// Moves to the moment of an entry, and frees the blocks whose keys are all forgotten.
    #[inline]
    pub(super) fn advance(&mut self, now: Moment) {
        let before = std::mem::replace(&mut self.now, now);
        if now.log_second != before.log_second || now.seen_second != before.seen_second {
            while let Some((list, count)) = self.first_ended(&now) {
                self.free_first(list, count);
            }
        }
        if now.evicted.through != before.evicted.through {
            self.free_evicted();
        }
    }

    /// A list of `by_end`, and the number of its first blocks whose keys have all ended.
    fn first_ended(&self, now: &Moment) -> Option<((Class, u32), usize)> {
        let firsts = Class::ALL.into_iter().filter_map(|class| self.by_end.iter_from(&(class, 0)).next());
        let has_ended = |id: &&BlockId| self.blocks.get(id).is_some_and(|block| block.has_ended(now));
        firsts
            .map(|(list, ids)| (*list, ids.iter().take_while(has_ended).count()))
            .find(|(_, count)| *count > 0)
    }

    fn free_first(&mut self, list: (Class, u32), count: usize) {
        let mut ids = self.by_end.remove(&list).unwrap_or_default();
        ids.drain(..count).for_each(|id| self.free(id));
        if !ids.is_empty() {
            self.by_end.insert(list, ids);
        }
    }

    fn free_evicted(&mut self) {
        let lists =
            self.by_end.iter_from(&(Class::Stamped, 0)).take_while(|(end, _)| end.0 == Class::Stamped);
        let has_left =
            |id: &BlockId| self.blocks.get(id).is_some_and(|it| it.last_index() <= self.now.evicted.through);
        // The blocks of one list are in the order of the log.
        let counts: Vec<_> = lists.map(|(end, ids)| (*end, ids.partition_point(has_left))).collect();
        for (list, count) in counts.into_iter().filter(|(_, count)| *count > 0) {
            self.free_first(list, count);
        }
    }

    /// Removes the outdated ones among the next `entries` of the index, if it has many.
    pub(super) fn sweep(&mut self, entries: usize) {
        if self.index.len() <= self.count + self.count / KEYS_PER_OUTDATED_ENTRY {
            return;
        }
        let mut next = self.index.iter_from(&self.swept).map(|(entry, ())| *entry);
        let seen = next.by_ref().take(entries);
        let outdated: Vec<u64> =
            seen.filter(|entry| !self.blocks.contains_key(&(*entry as BlockId))).collect();
        self.swept = next.next().unwrap_or(0);
        for entry in outdated {
            self.index.remove(&entry);
        }
    }

    /// Drops at least `bytes` of the oldest replies, or all of them. Their keys stay.
    pub(super) fn drop_replies(&mut self, bytes: u64) {
        if bytes == 0 {
            return;
        }
        let mut left = bytes;
        let with_replies = self.oldest_first().filter(|(_, block)| block.reply_bytes() > 0);
        let oldest = with_replies.take_while(|(_, block)| {
            let is_needed = left > 0;
            left = left.saturating_sub(block.reply_bytes() as u64);
            is_needed
        });
        for (id, block) in oldest.cloned().collect::<Vec<_>>() {
            self.block_bytes -= block.reply_bytes();
            self.reply_bytes -= block.reply_bytes();
            self.blocks.insert(id, Arc::new(block.without_replies()));
        }
    }

    /// Whether an entry at the moment `now` would free memory, or could if it let keys leave.
    pub(crate) fn can_shrink(&self, now: &Moment) -> bool {
        self.first_ended(now).is_some() || self.eviction(now, 1) != now.evicted
    }

    /// Chooses the oldest keys that may leave, until they have `bytes` of memory. The result includes those that have left before.
    pub(crate) fn eviction(&self, now: &Moment, mut bytes: u64) -> Evicted {
        let Evicted { mut through, mut until, .. } = now.evicted;
        let mut stamps = now.evicted_stamps().unwrap_or((u32::MAX, 0));
        // No key may leave unless the range has its time. So the log index stays below all blocks that are not chosen.
        let mut limit = u64::MAX;
        let blocks = self.oldest_first().map(|(_, block)| block);
        for block in
            blocks.filter(|block| block.class == Class::Stamped && block.last_index() > now.evicted.through)
        {
            let is_old = block.used.saturating_add(WINDOW_SECONDS_MIN) < now.seen_second
                && block.stamps.1.saturating_add(WINDOW_SECONDS_MIN) < now.log_second;
            // Blocks with different ends overlap in the log. Those that reach into a chosen one lose their first keys.
            if is_old && (bytes > 0 || block.first_index <= through) && block.first_index <= limit {
                if bytes > 0 {
                    through = through.max(block.last_index());
                }
                bytes = bytes.saturating_sub((block.bytes() + block.len() * INDEX_ENTRY_BYTES) as u64);
                stamps = (stamps.0.min(block.stamps.0), stamps.1.max(block.stamps.1));
                until = until.max(block.last_end());
            } else {
                limit = limit.min(block.first_index.saturating_sub(1));
            }
        }
        let through = through.min(limit);
        if through > now.evicted.through { Evicted { through, stamps, until } } else { now.evicted }
    }
}

impl PartialEq for OnceKeys {
    fn eq(&self, other: &Self) -> bool {
        self.oldest_first().map(|(_, block)| block).eq(other.oldest_first().map(|(_, block)| block))
    }
}

impl Eq for OnceKeys {}
