//! The numbers of commands that have a [`OnceKey`](crate::client::OnceKey). Such a command has these bits in the [`Number`] of its record:
//!
//! | field | bits | content |
//! |---|---:|---|
//! | session | 3 | `101`. No session and no link has such an id |
//! | | 1 | whether the key is timed |
//! | | 60 | the hash of the key |
//! | sequence | 1 | set, so that subscribers of older releases accept the number |
//! | | 31 | more of the hash |
//! | | 16 | the seconds: bits 16 to 31 |
//! | window | 16 | the same: bits 0 to 15 |
//!
//! The seconds say how long a plain key is remembered, or give the deadline of a timed key, since the Unix epoch. The hash is the beginning
//! of SHA-256. With a million keys in a group, a new key meets the hash of another one with a chance of less than 1 in 10^21.
//!
//! If a key is *bound* to a request, the first two bits of the sequence are `01`, and the hash of the request is mixed into the next 30. A
//! leader compares such a key with others by its first 60 bits. A new key meets another one there with a chance of 1 in 10^12.

use sha2::{Digest, Sha256};

use super::record::Number;

const MARK: u64 = 0b101;
const TIMED: u64 = 1 << 60;

/// From this value on, the field `session` holds a key or a link.
pub(crate) const FIRST_MARKED: u64 = MARK << 61;

/// The bits of that field that hold a key's hash.
pub(crate) const HASH_MASK: u64 = TIMED - 1;

/// The key of one command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Once {
    pub(crate) id: KeyId,
    pub(crate) is_timed: bool,
    pub(crate) seconds: u32,
}

/// The hash of a key, in parts that need no padding.
pub(crate) type KeyId = [u32; 3];

impl Once {
    /// The number of a command. A deadline is a part of its key, but the time to remember a plain key is not.
    pub(crate) fn number(text: &str, is_timed: bool, seconds: u32) -> Number {
        let deadline = if is_timed { seconds } else { 0 };
        let hash = Sha256::new().chain_update(deadline.to_le_bytes()).chain_update(text).finalize();
        let word =
            |at: usize| u64::from_le_bytes(hash[at..at + 8].try_into().expect("the slice has this length"));
        Number {
            session: MARK << 61 | if is_timed { TIMED } else { 0 } | word(0) >> 4,
            sequence: 1 << 47 | word(8) >> 33 << 16 | u64::from(seconds >> 16),
            window: seconds as u16,
        }
    }

    /// The number of the same key, bound to a request with this hash.
    pub(crate) fn bound(number: Number, [a, b, c, d, ..]: &[u8; 32]) -> Number {
        let mixed = number.sequence ^ u64::from(u32::from_le_bytes([*a, *b, *c, *d])) << 16;
        Number { sequence: mixed & !(1 << 47) | 1 << 46, ..number }
    }

    pub(crate) fn is_bound(id: KeyId) -> bool {
        id[2] >> 31 == 0
    }

    /// The number under which the group remembers another form of the same key.
    pub(crate) fn as_stored(number: Number, id: KeyId) -> Number {
        Number { sequence: u64::from(id[2]) << 16 | number.sequence & 0xffff, ..number }
    }

    /// The key of a record, if it has one.
    #[inline]
    pub(crate) fn of(Number { session, sequence, window }: Number) -> Option<Once> {
        (session >> 61 == MARK).then(|| Once {
            id: [(session >> 32) as u32, session as u32, (sequence >> 16) as u32],
            is_timed: session & TIMED != 0,
            seconds: (sequence as u32) << 16 | u32::from(window),
        })
    }
}
