//! The [plain and timed keys](crate::client::OnceKey) that a group remembers. Like the sessions, they have an applied copy and a working copy.
//!
//! The *end* of a key is the last second in which it is remembered. Millions of keys may end together. So a key
//! stops counting at once, but its memory is freed in small steps. Replicas take these steps at different
//! times, so no decision and no snapshot depends on them.

mod replies;
pub(super) mod encoding;
#[cfg(all(test, not(madsim)))]
mod tests;

use super::shared_map::SharedMap;
use super::{Admission, EXPIRY_MS_MAX};
use crate::format::once::{KeyId, Once};
pub(super) use replies::OnceReplies;

/// The sweep runs while there is more than one ended key for this many remembered ones.
const KEYS_PER_ENDED_KEY: usize = 16;

/// Number of keys at which one step of the sweep looks. On average, it finds more than one ended key.
const SWEEP_KEYS: usize = 2 * KEYS_PER_ENDED_KEY;

/// The keys, by which a leader admits commands.
#[derive(Clone, Debug, Default)]
pub(crate) struct OnceKeys {
    /// The end of each key, and of the ended keys that the sweep has not reached.
    ends: SharedMap<KeyId, u32>,
    /// The number of remembered keys with each end.
    counts: SharedMap<u32, u32>,
    count: usize,
    /// The second of the latest entry. All keys with an earlier end are forgotten.
    now: u32,
    /// The key at which the sweep continues.
    swept: KeyId,
}

/// The second of a log time.
fn second(time: u64) -> u32 {
    u32::try_from(time / 1_000_000_000).unwrap_or(u32::MAX)
}

fn end(key: Once, time: u64) -> u32 {
    if key.is_timed { key.seconds } else { second(time).saturating_add(key.seconds) }
}

impl OnceKeys {
    /// Number of remembered keys.
    pub(crate) fn count(&self) -> u64 {
        self.count as u64
    }

    /// Forgets the keys whose time is over.
    pub(crate) fn advance(&mut self, time: u64) {
        self.now = self.now.max(second(time));
        while let Some(count) = self.counts.pop_below(&self.now) {
            self.count -= count as usize;
        }
        self.sweep();
    }

    /// The end of a key, if the key is remembered.
    pub(super) fn end_of(&self, id: KeyId) -> Option<u32> {
        self.ends.get(&id).copied().filter(|end| *end >= self.now)
    }

    /// `Expired` says that the deadline has passed, and `Early` that the key would be remembered for too long.
    pub(super) fn admit(&self, key: Once, time: u64, budget: u64) -> Admission {
        match end(key, time).checked_sub(second(time)) {
            _ if self.end_of(key.id).is_some() => Admission::Duplicate,
            None => Admission::Expired,
            Some(seconds) if u64::from(seconds) > EXPIRY_MS_MAX / 1000 => Admission::Early,
            Some(_) if self.count() >= budget => Admission::Full,
            Some(_) => Admission::New,
        }
    }

    /// The same key with another request, or where only one of the two has a request. Only the leader asks.
    pub(crate) fn other_form(&self, id @ [high, low, _]: KeyId) -> Option<KeyId> {
        let forms = self.ends.iter_from(&[high, low, 0]).take_while(|(other, _)| other[..2] == id[..2]);
        let mut others = forms.filter(|(_, end)| *end >= self.now).map(|(other, _)| *other);
        others
            .find(|other| Once::is_bound(id) || Once::is_bound(*other))
            .filter(|_| self.end_of(id).is_none())
    }

    /// Remembers an admitted key, and returns its end.
    pub(crate) fn enter(&mut self, key: Once, time: u64) -> u32 {
        let end = end(key, time);
        self.insert(key.id, end);
        self.sweep();
        end
    }

    fn insert(&mut self, id: KeyId, end: u32) {
        self.ends.insert(id, end);
        *self.counts.get_or_default(end) += 1;
        self.count += 1;
    }

    /// Frees the memory of a few ended keys.
    fn sweep(&mut self) {
        if self.ends.len() <= self.count + self.count / KEYS_PER_ENDED_KEY {
            return;
        }
        let mut keys = self.ends.iter_from(&self.swept);
        let seen = keys.by_ref().take(SWEEP_KEYS);
        let ended: Vec<KeyId> = seen.filter(|(_, end)| *end < self.now).map(|(id, _)| *id).collect();
        self.swept = keys.next().map_or([0; 3], |(id, _)| *id);
        for id in ended {
            self.ends.remove(&id);
        }
    }

    fn remembered(&self) -> impl Iterator<Item = &(KeyId, u32)> {
        self.ends.iter().filter(|(_, end)| *end >= self.now)
    }
}

impl PartialEq for OnceKeys {
    fn eq(&self, other: &Self) -> bool {
        self.remembered().eq(other.remembered())
    }
}

impl Eq for OnceKeys {}
