//! The [plain and timed keys](crate::client::OnceKey) that a group remembers. Like the sessions, they have an applied copy and a working copy.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::replies::{KeptReply, ReplyBytes};
use super::{Admission, EXPIRY_MS_MAX, ONCE_KEYS_MAX};
use crate::format::once::{KeyId, Once};

/// Maximum total size of the replies to these keys.
const REPLY_BYTES_MAX: usize = 32 << 20;

/// The keys, by which a leader admits commands.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct OnceKeys {
    ids: BTreeSet<KeyId>,
    /// The last second in which each key is remembered.
    ends: BTreeSet<(u32, KeyId)>,
}

/// The second of a log time.
fn second(time: u64) -> u32 {
    u32::try_from(time / 1_000_000_000).unwrap_or(u32::MAX)
}

fn end(key: Once, time: u64) -> u32 {
    if key.is_timed { key.seconds } else { second(time).saturating_add(key.seconds) }
}

impl OnceKeys {
    /// Forgets the keys whose time is over.
    pub(crate) fn advance(&mut self, time: u64, mut on_forget: impl FnMut(KeyId)) {
        while let Some((_, id)) = self.ends.first().copied().filter(|(end, _)| *end < second(time)) {
            self.ends.pop_first();
            self.ids.remove(&id);
            on_forget(id);
        }
    }

    /// `Expired` says that the deadline has passed, and `Early` that the key would be remembered for too long.
    pub(crate) fn admit(&self, key: Once, time: u64) -> Admission {
        match end(key, time).checked_sub(second(time)) {
            _ if self.ids.contains(&key.id) => Admission::Duplicate,
            None => Admission::Expired,
            Some(seconds) if u64::from(seconds) > EXPIRY_MS_MAX / 1000 => Admission::Early,
            Some(_) if self.ids.len() >= ONCE_KEYS_MAX => Admission::Full,
            Some(_) => Admission::New,
        }
    }

    pub(crate) fn enter(&mut self, key: Once, time: u64) {
        self.ids.insert(key.id);
        self.ends.insert((end(key, time), key.id));
    }
}

impl Serialize for OnceKeys {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.ends.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for OnceKeys {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let ends: BTreeSet<(u32, KeyId)> = Deserialize::deserialize(deserializer)?;
        Ok(OnceKeys { ids: ends.iter().map(|(_, id)| *id).collect(), ends })
    }
}

/// The log index and the reply of each key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct OnceReplies {
    pub(super) kept: BTreeMap<KeyId, KeptReply>,
    bytes: usize,
}

impl OnceReplies {
    /// Beyond the limit, the keys that end first lose their replies, until half of the room is free.
    pub(super) fn keep(&mut self, keys: &OnceKeys, id: KeyId, index: u64, reply: &[u8]) {
        if self.bytes + reply.len() > REPLY_BYTES_MAX {
            let mut oldest = keys.ends.iter();
            while let Some((_, id)) = oldest.next().filter(|_| self.bytes > REPLY_BYTES_MAX / 2) {
                self.bytes -=
                    self.kept.get_mut(id).and_then(|kept| kept.bytes.take()).map_or(0, |bytes| bytes.len());
            }
        }
        self.bytes += reply.len();
        self.kept.insert(id, KeptReply { index, bytes: Some(ReplyBytes::of(reply)) });
    }

    pub(super) fn forget(&mut self, id: KeyId) {
        self.bytes -= self.kept.remove(&id).and_then(|kept| kept.bytes).map_or(0, |bytes| bytes.len());
    }
}
