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
//! of SHA-256.
//!
//! If a key is *bound* to a request, the first two bits of the sequence are `01`, and the hash of the request is mixed into the next 30.
//! Such a key is known by its first 60 bits, and by 16 more in its [note](super::note). Among 20 million keys, a new one meets another with
//! a chance of 1 in 10^15.
//!
//! Each *item* of a batch has the number of the batch's key, but begins with the bits `1001`. No session has such an id either, so a leader
//! without notes answers that the session has expired.

use sha2::{Digest, Sha256};
use uuid::Uuid;

use super::note::{Item, KeyNote, Note};
use super::record::Number;

const MARK: u64 = 0b101;
const TIMED: u64 = 1 << 60;

/// From this value on, the field `session` holds a key or a link.
pub(crate) const FIRST_MARKED: u64 = MARK << 61;

/// The bits of that field that hold a key's hash.
pub(crate) const HASH_MASK: u64 = TIMED - 1;

/// The first bits of an item.
const ITEM_MARK: u64 = 0b1001;

/// The key of one command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Once {
    pub(crate) id: KeyId,
    pub(crate) seconds: u32,
    /// The default stands for a key in the form of release 0.2.4.
    pub(crate) note: KeyNote,
    pub(crate) item: Option<Item>,
}

/// The hash of a key, in parts that need no padding.
pub(crate) type KeyId = [u32; 3];

impl Once {
    /// The number of a command, and its note. A deadline is a part of its key, but the time to remember a plain key is not.
    pub(crate) fn number(text: &str, is_timed: bool, seconds: u32) -> (Number, KeyNote) {
        let deadline = if is_timed { seconds } else { 0 };
        let hash = Sha256::new().chain_update(deadline.to_le_bytes()).chain_update(text).finalize();
        let word =
            |at: usize| u64::from_le_bytes(hash[at..at + 8].try_into().expect("the slice has this length"));
        let number = Number {
            session: MARK << 61 | if is_timed { TIMED } else { 0 } | word(0) >> 4,
            sequence: 1 << 47 | word(8) >> 33 << 16 | u64::from(seconds >> 16),
            window: seconds as u16,
        };
        let stamp = if is_timed { None } else { stamp_of(text) };
        (number, KeyNote { more_hash: (word(16) as u16).max(1), stamp: stamp.unwrap_or(0) })
    }

    /// The number of the same key, bound to a request with this hash.
    pub(crate) fn bound(number: Number, request: u32) -> Number {
        let mixed = number.sequence ^ u64::from(request) << 16;
        Number { sequence: mixed & !(1 << 47) | 1 << 46, ..number }
    }

    /// The number of each item of a batch whose key has this number.
    pub(crate) fn of_items(number: Number) -> Number {
        Number { session: ITEM_MARK << 60 | number.session & HASH_MASK, ..number }
    }

    /// Whether this is the number of a single command with a key.
    pub(crate) fn marks(number: Number) -> bool {
        number.session >> 61 == MARK
    }

    /// Whether this is the number of an item, even if its note is gone.
    #[inline]
    pub(crate) fn is_item(number: Number) -> bool {
        number.session >> 60 == ITEM_MARK
    }

    /// The key of a record, if it has one.
    #[inline]
    pub(crate) fn of(number: Number, note: Option<Note>) -> Option<Once> {
        let Number { session, sequence, window } = number;
        // A client binds the key of each batch, and gives all its bits. Otherwise the items of two batches could count as those of one.
        let is_of_batch = |note: KeyNote| sequence >> 47 & 1 == 0 && note.more_hash != 0;
        let (session, note, item) = match note {
            Some(Note::Item(note, item)) if Once::is_item(number) && is_of_batch(note) => {
                (MARK << 61 | session & HASH_MASK, note, Some(item))
            }
            _ if !Once::marks(number) => return None,
            Some(Note::Key(note)) => (session, note, None),
            _ => (session, KeyNote::default(), None),
        };
        let id = [(session >> 32) as u32, session as u32, (sequence >> 16) as u32];
        Some(Once { id, seconds: (sequence as u32) << 16 | u32::from(window), note, item })
    }

    pub(crate) fn is_timed(id: KeyId) -> bool {
        u64::from(id[0]) << 32 & TIMED != 0
    }

    fn is_bound(id: KeyId) -> bool {
        id[2] >> 31 == 0
    }

    /// Whether a stored key has the same text as this one.
    pub(crate) fn is(&self, id: KeyId, more_hash: u16) -> bool {
        let own = self.note.more_hash;
        id[..2] == self.id[..2]
            && (own == more_hash || own == 0 || more_hash == 0)
            && (id == self.id || Once::is_bound(id) || Once::is_bound(self.id))
    }

    /// Whether this is a retry of the command or the batch that has stored the same key. An unbound key repeats any single command.
    pub(crate) fn repeats(&self, id: KeyId, is_batch: bool) -> bool {
        is_batch == self.item.is_some() && (id == self.id || !Once::is_bound(id) || !Once::is_bound(self.id))
    }
}

/// The second at which a UUIDv7 or a ULID was made. The key of a further step of a request has that step in a second line.
///
/// A retry must get the same result as its first attempt, so never let this function know fewer forms.
fn stamp_of(text: &str) -> Option<u32> {
    let text = text.split('\n').next()?;
    let millis = match Uuid::try_parse(text) {
        Ok(uuid) => (uuid.get_version_num() == 7).then(|| (uuid.as_u128() >> 80) as u64),
        Err(_) => millis_of_ulid(text),
    };
    u32::try_from(millis? / 1000).ok()
}

/// A ULID has 26 digits of Crockford's base 32. The first ten are its time.
fn millis_of_ulid(text: &str) -> Option<u64> {
    const DIGITS: &[u8] = b"0123456789ABCDEFGHJKMNPQRSTVWXYZ";
    let digit = |byte: &u8| DIGITS.iter().position(|digit| digit.eq_ignore_ascii_case(byte));
    let text: &[u8; 26] = text.as_bytes().try_into().ok()?;
    text[10..].iter().try_for_each(|byte| digit(byte).map(drop))?;
    text[..10].iter().try_fold(0, |millis, byte| Some(millis << 5 | digit(byte)? as u64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_uuid_of_version_7_and_a_ulid_carry_their_time_in_each_usual_spelling() {
        // The example of RFC 9562, and a ULID of the same millisecond.
        for text in [
            "017F22E2-79B0-7CC3-98C4-DC0C0C07398F",
            "017f22e2-79b0-7cc3-98c4-dc0c0c07398f",
            "017f22e279b07cc398c4dc0c0c07398f",
            "urn:uuid:017f22e2-79b0-7cc3-98c4-dc0c0c07398f",
            "017f22e2-79b0-7cc3-98c4-dc0c0c07398f\n2",
            "01FWHE4YDGFK1SHH6W1G60EECF",
            "01fwhe4ydgfk1shh6w1g60eecf",
        ] {
            assert_eq!(stamp_of(text), Some(1_645_557_742), "{text}");
        }
        for text in [
            "",
            "order-17",
            "017f22e2-79b0-4cc3-98c4-dc0c0c07398f",
            "01FWHE4YDGFK1SHH6W1G60EEC-",
            &"Z".repeat(26),
        ] {
            assert_eq!(stamp_of(text), None, "{text}");
        }
    }
}
