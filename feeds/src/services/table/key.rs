//! The order of keys, and the group that a key belongs to.

use bytes::Bytes;
use lovebird_core::format::codec::Data;

/// A key of a table: a string, an integer, a `bool`, bytes, a tuple of up to four keys, or a type of yours.
///
/// For a struct, encode each field in turn. For an enum, encode a number for the variant first. Both methods must give the same bytes in
/// every build, because stored rows are found by them.
pub trait TableKey: Data {
    /// Appends bytes that sort as the keys do. The bytes of one key must never be the beginning of another key's bytes.
    fn encode(&self, out: &mut Vec<u8>);

    /// The bytes that choose the group, as [`Keyed`](lovebird_core::client::Keyed) does. Strings and bytes give their content, and unsigned
    /// integers `to_be_bytes`. A tuple goes by its first part, so keys with the same first part can change in one step.
    fn route(&self) -> Vec<u8> {
        encoded(self)
    }
}

pub(crate) fn encoded(key: &impl TableKey) -> Vec<u8> {
    let mut bytes = Vec::new();
    key.encode(&mut bytes);
    bytes
}

macro_rules! integers {
    ($($type:ty)*) => {$(
        impl TableKey for $type {
            fn encode(&self, out: &mut Vec<u8>) {
                // With the sign bit flipped, negative numbers come first.
                out.extend((self ^ <$type>::MIN).to_be_bytes());
            }
        }
    )*};
}

integers!(u8 u16 u32 u64 u128 i8 i16 i32 i64 i128);

impl TableKey for bool {
    fn encode(&self, out: &mut Vec<u8>) {
        out.push(u8::from(*self));
    }
}

impl<const N: usize> TableKey for [u8; N]
where
    Self: Data,
{
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend(self);
    }
}

macro_rules! strings {
    ($($type:ty),*) => {$(
        impl TableKey for $type {
            fn encode(&self, out: &mut Vec<u8>) {
                encode_string(self.as_ref(), out);
            }

            fn route(&self) -> Vec<u8> {
                <[u8]>::to_vec(self.as_ref())
            }
        }
    )*};
}

strings!(String, Vec<u8>, Bytes);

/// The end is `0, 0`, and a zero in the content is `0, 1`. So a string sorts before all strings that continue it.
fn encode_string(content: &[u8], out: &mut Vec<u8>) {
    for part in content.split_inclusive(|byte| *byte == 0) {
        out.extend(part);
        out.extend(part.ends_with(&[0]).then_some(1));
    }
    out.extend([0, 0]);
}

macro_rules! tuples {
    ($($($type:ident $field:tt)*;)*) => {$(
        impl<$($type: TableKey),*> TableKey for ($($type),*) {
            fn encode(&self, out: &mut Vec<u8>) {
                $(self.$field.encode(out);)*
            }

            fn route(&self) -> Vec<u8> {
                self.0.route()
            }
        }
    )*};
}

tuples!(A 0 B 1; A 0 B 1 C 2; A 0 B 1 C 2 D 3;);
