//! How many keys and replies a group remembers, and how much of that is in use.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{KEY_BYTES_MAX, Number, ONCE_KEYS_MAX, REPLY_BYTES_MAX};

/// The budget for replies has at least this many bytes for each key.
const REPLY_BYTES_PER_KEY: u64 = 32;

/// A key with a reply of 8 bytes takes at most this much memory.
const MEMORY_BYTES_PER_KEY: u64 = 48;

/// The highest budgets. A budget never falls, so a number that can only be a mistake is refused.
const KEYS_LIMIT: u64 = 1 << 30;
const BYTES_LIMIT: u64 = 1 << 40;

/// The limits for the idempotency keys and the stored replies of one group. A group begins with the default,
/// and [`Operator::raise_key_budgets`](crate::client::operator::Operator::raise_key_budgets) raises them. A budget
/// takes memory only as far as it is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct KeyBudgets {
    /// [Keys](crate::client::OnceKey) need no budget, because they share a part of each node's memory. But if this is above its default,
    /// the group takes this many even when that part is full. Before version 9 of the library's rules, it refuses all further ones.
    pub keys: u64,
    /// If this is above its default, the group keeps replies of this total size for these keys even when memory is short.
    /// A group keeps this budget at 32 bytes or more for each key.
    pub reply_bytes: u64,
    /// The estimated memory of [numbered keys](crate::client::Key). Beyond it, new names are refused.
    pub name_bytes: u64,
    /// The total size of the replies to numbered keys and to the commands of sessions. Beyond it, the
    /// sessions that were idle for the longest time lose their replies.
    pub session_reply_bytes: u64,
}

impl Default for KeyBudgets {
    fn default() -> Self {
        KeyBudgets {
            keys: ONCE_KEYS_MAX as u64,
            reply_bytes: ONCE_KEYS_MAX as u64 * REPLY_BYTES_PER_KEY,
            name_bytes: KEY_BYTES_MAX as u64,
            session_reply_bytes: REPLY_BYTES_MAX as u64,
        }
    }
}

impl KeyBudgets {
    /// In a `Sessions` entry, the record with this number holds budgets. An opening never has a number.
    pub(crate) const NUMBER: Number = Number { session: 1, sequence: 1, window: 0 };

    /// The budgets for `per_second` new plain keys a second, each of which lasts for `expiry`. They leave room for half as many
    /// again, so that a group at this rate does not warn. They are never below the default.
    pub fn for_rate(per_second: u64, expiry: Duration) -> Self {
        let stored = expiry.as_millis().saturating_mul(per_second.into()).div_ceil(1000);
        let keys = u64::try_from(stored + stored / 2).unwrap_or(u64::MAX);
        KeyBudgets::default().raised_to(KeyBudgets::default().with_keys(keys))
    }

    /// The memory that one replica needs when [`KeyBudgets::keys`] is used up, if no reply has more than 8 encoded bytes. A
    /// longer reply adds its further bytes.
    pub fn key_memory_bytes(self) -> u64 {
        self.keys.saturating_mul(MEMORY_BYTES_PER_KEY)
    }

    /// Sets [`KeyBudgets::keys`].
    #[must_use]
    pub fn with_keys(self, keys: u64) -> Self {
        KeyBudgets { keys, ..self }
    }

    /// Sets [`KeyBudgets::reply_bytes`].
    #[must_use]
    pub fn with_reply_bytes(self, reply_bytes: u64) -> Self {
        KeyBudgets { reply_bytes, ..self }
    }

    /// Sets [`KeyBudgets::name_bytes`].
    #[must_use]
    pub fn with_name_bytes(self, name_bytes: u64) -> Self {
        KeyBudgets { name_bytes, ..self }
    }

    /// Sets [`KeyBudgets::session_reply_bytes`].
    #[must_use]
    pub fn with_session_reply_bytes(self, session_reply_bytes: u64) -> Self {
        KeyBudgets { session_reply_bytes, ..self }
    }

    /// The number of keys that the group takes however short memory is.
    pub(crate) fn assured_keys(self) -> u64 {
        if self.keys > KeyBudgets::default().keys { self.keys } else { 0 }
    }

    /// The size of the replies that the group keeps however short memory is.
    pub(crate) fn assured_reply_bytes(self) -> u64 {
        if self.reply_bytes > KeyBudgets::default().reply_bytes { self.reply_bytes } else { 0 }
    }

    /// Checks an operator's wish. The error is a sentence.
    #[doc(hidden)]
    pub fn check(self) -> Result<(), String> {
        let bytes = self.reply_bytes.max(self.name_bytes).max(self.session_reply_bytes);
        if self.keys > KEYS_LIMIT || bytes > BYTES_LIMIT {
            return Err(format!("a budget may be at most {KEYS_LIMIT} keys, or {BYTES_LIMIT} bytes"));
        }
        Ok(())
    }

    /// The budgets after a checked wish. None falls, so a repeated or late wish does no harm.
    pub(crate) fn raised_to(self, wish: KeyBudgets) -> KeyBudgets {
        KeyBudgets {
            keys: self.keys.max(wish.keys),
            reply_bytes: self
                .reply_bytes
                .max(wish.reply_bytes)
                .max(wish.keys.saturating_mul(REPLY_BYTES_PER_KEY)),
            name_bytes: self.name_bytes.max(wish.name_bytes),
            session_reply_bytes: self.session_reply_bytes.max(wish.session_reply_bytes),
        }
    }

    /// The form in the log and in snapshots: the four numbers, in little-endian order.
    pub(crate) fn encode(self) -> Vec<u8> {
        [self.keys, self.reply_bytes, self.name_bytes, self.session_reply_bytes]
            .map(u64::to_le_bytes)
            .concat()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<KeyBudgets> {
        let (numbers, []) = bytes.as_chunks::<8>() else { return None };
        let numbers = <[[u8; 8]; 4]>::try_from(numbers).ok()?;
        let [keys, reply_bytes, name_bytes, session_reply_bytes] = numbers.map(u64::from_le_bytes);
        Some(KeyBudgets { keys, reply_bytes, name_bytes, session_reply_bytes })
    }
}

/// How much of each budget a group uses. Keys expire with the next write, so an idle group still counts them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct KeyUsage {
    /// The budgets in force.
    pub budgets: KeyBudgets,
    /// The number of [keys](crate::client::OnceKey). It includes those that have expired in the last minutes.
    pub keys: u64,
    /// The size of their replies.
    pub reply_bytes: u64,
    /// The used part of [`KeyBudgets::name_bytes`].
    pub name_bytes: u64,
    /// The used part of [`KeyBudgets::session_reply_bytes`].
    pub session_reply_bytes: u64,
}
