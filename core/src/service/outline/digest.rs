//! Hashes an outline, so that two builds can compare their values through a file. **The result is stored, so it must not change.**
//!
//! The names of variants and fields count. In the self-describing encoding, the order of a struct's fields does not, and neither does a
//! field with an empty value. So there a build may move a field, or add one with a default.

use super::Outline;
use crate::format::codec::Encoding;
use crate::format::directory::mix;

/// Combines two digests. Their order counts.
pub(crate) fn chain(before: u64, next: u64) -> u64 {
    mix(before.rotate_left(1) ^ next).wrapping_add(0x9e37_79b9_7f4a_7c15)
}

pub(crate) fn digest_of_bytes(bytes: &[u8]) -> u64 {
    (bytes.len() as u64) << 32 | u64::from(crc32c::crc32c(bytes))
}

impl Outline {
    /// Returns the digest, and adds the number of hashed values to `values`.
    pub(crate) fn digest(&self, encoding: Encoding, values: &mut u64) -> u64 {
        *values += 1;
        let number = |kind, bits: u128| chain(chain(kind, bits as u64), (bits >> 64) as u64);
        let text = |kind, text: &str| chain(kind, digest_of_bytes(text.as_bytes()));
        let mut list = |start, items: &[Outline]| {
            items.iter().fold(start, |digest, item| chain(digest, item.digest(encoding, values)))
        };
        match self {
            Outline::Name(name) => text(1, name),
            Outline::Negative(negative) => number(2, negative.cast_unsigned()),
            Outline::Natural(natural) => number(3, *natural),
            Outline::Float(bits) => chain(4, *bits),
            Outline::Text(string) => text(5, string),
            Outline::Bytes(bytes) => chain(6, digest_of_bytes(bytes)),
            Outline::List(items) => list(7, items),
            Outline::Set(items) => list(8, items),
            Outline::Tuple(name, items) => list(text(9, name), items),
            Outline::Map(entries) => entries.iter().fold(10, |digest, (key, value)| {
                chain(chain(digest, key.digest(encoding, values)), value.digest(encoding, values))
            }),
            Outline::Struct(name, fields) if encoding == Encoding::Bincode => {
                let digests = fields
                    .iter()
                    .map(|(field, value)| chain(text(11, field), value.digest(encoding, values)));
                digests.fold(text(12, name), chain)
            }
            Outline::Struct(name, fields) => {
                let filled = fields.iter().filter(|(_, value)| !value.is_empty());
                let digests =
                    filled.map(|(field, value)| chain(text(11, field), value.digest(encoding, values)));
                chain(text(12, name), digests.fold(0, u64::wrapping_add))
            }
        }
    }

    /// Whether this is what `Default` gives for the usual types.
    fn is_empty(&self) -> bool {
        match self {
            Outline::Name(name) => matches!(*name, "None" | "false"),
            Outline::Natural(0) | Outline::Float(0) => true,
            Outline::Text(text) => text.is_empty(),
            Outline::Bytes(bytes) => bytes.is_empty(),
            Outline::List(items) | Outline::Set(items) => items.is_empty(),
            Outline::Map(entries) => entries.is_empty(),
            Outline::Struct("", fields) => fields.iter().all(|(_, value)| value.is_empty()),
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeSet, HashMap};

    use serde::Serialize;

    use super::*;

    fn digest(value: impl Serialize) -> u64 {
        Outline::of(&value).digest(Encoding::SelfDescribing, &mut 0)
    }

    #[derive(Serialize)]
    struct Old {
        debit: u32,
        credit: u32,
    }

    #[derive(Serialize)]
    struct New {
        credit: u32,
        note: Option<String>,
        debit: u32,
    }

    #[test]
    fn a_field_counts_by_its_name_and_only_if_it_has_a_value() {
        let old = digest(Old { debit: 1, credit: 2 });
        assert_eq!(old, digest(New { debit: 1, credit: 2, note: None }));
        assert_ne!(old, digest(New { debit: 1, credit: 2, note: Some(String::new()) }));
        assert_ne!(old, digest(New { debit: 2, credit: 1, note: None }));
        assert_ne!(digest(Old { debit: 1, credit: 0 }), digest(Old { debit: 0, credit: 1 }));
    }

    #[test]
    fn in_bincode_a_field_counts_by_its_place_too() {
        #[derive(Serialize)]
        struct Moved {
            credit: u32,
            debit: u32,
        }
        let outlines =
            [Outline::of(&Old { debit: 1, credit: 2 }), Outline::of(&Moved { debit: 1, credit: 2 })];
        let [old, moved] = outlines.map(|outline| outline.digest(Encoding::Bincode, &mut 0));
        assert_ne!(old, moved);
    }

    #[test]
    fn similar_values_have_different_digests() {
        let numbers =
            (-300..300).flat_map(|number| [digest(number), digest([number]), digest((number, 0, 0))]);
        let others =
            [digest(""), digest(None::<u8>), digest(Some(0)), digest(0.0), digest(vec![vec![0], vec![]])];
        let more = [digest(vec![vec![], vec![0]]), digest(Ok::<u8, u8>(0)), digest(Err::<u8, u8>(0))];
        let all: Vec<u64> = numbers.chain(others).chain(more).collect();
        assert_eq!(BTreeSet::from_iter(&all).len(), all.len());
    }

    #[test]
    fn the_order_of_a_hash_map_does_not_count() {
        let map = || HashMap::<u32, u32>::from_iter((0..100).map(|key| (key, key + 1)));
        assert_eq!(digest(map()), digest(map()));
    }
}
