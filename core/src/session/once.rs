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

    /// The same key with another request, or where only one of the two has a request. Only the leader asks.
    pub(crate) fn other_form(&self, id @ [high, low, _]: KeyId) -> Option<KeyId> {
        let mut others = self.ids.range([high, low, 0]..=[high, low, u32::MAX]).copied();
        others.find(|other| Once::is_bound(id) || Once::is_bound(*other)).filter(|_| !self.ids.contains(&id))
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

#[cfg(all(test, not(madsim), target_os = "linux"))]
mod tests {
    use super::*;

    fn resident_mib() -> u64 {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        status.split_whitespace().skip_while(|word| *word != "VmRSS:").nth(1).unwrap().parse::<u64>().unwrap()
            >> 10
    }

    #[test]
    #[ignore = "slow"]
    fn a_full_table_fits_into_256_mib_and_refuses_only_new_keys() {
        let key = |number: u32| Once {
            id: [number.wrapping_mul(0x9e37_79b1), number, 0],
            is_timed: false,
            seconds: 10 + number.min(1),
        };
        let (before, full) = (resident_mib(), ONCE_KEYS_MAX as u32);
        let (mut keys, mut replies) = (OnceKeys::default(), OnceReplies::default());
        for number in 0..full {
            keys.enter(key(number), 0);
            replies.keep(&keys, key(number).id, number.into(), &[7; 16]);
        }
        // A leader has a working copy, too.
        let mut working = keys.clone();
        let grown = resident_mib().saturating_sub(before);
        println!("{full} keys take {grown} MiB");
        assert!(grown <= 256);

        let mut admit_at = |second: u64| {
            working.advance(second * 1_000_000_000, |id| assert_eq!(id, key(0).id));
            [0, 1, full].map(|number| working.admit(key(number), second * 1_000_000_000))
        };
        assert_eq!(admit_at(10), [Admission::Duplicate, Admission::Duplicate, Admission::Full]);
        assert_eq!(admit_at(11), [Admission::New, Admission::Duplicate, Admission::New]);
    }
}
