//! Hashes a command, to bind a key to it. **Stored keys depend on the result, so never change it.**
//!
//! A retry may come from another process, or use another encoding. So the hash depends only on the value: neither on its bytes, nor on the
//! order in which a `HashMap` or a `HashSet` yields its members. A field that is `None` adds nothing, so a later build may add such a field.

use std::any::type_name;
use std::fmt;

use serde::ser::{self, Serialize, Serializer};

use super::directory::mix;

/// The hash of a value. If the value cannot be serialized, this covers its part before the error.
pub(crate) fn of(value: &impl Serialize) -> u32 {
    let mut hash = Hash::default();
    let _ = value.serialize(&mut hash);
    hash.0 as u32
}

#[derive(Default)]
struct Hash(u64);

type Done<T = ()> = Result<T, fmt::Error>;

impl Hash {
    fn of(value: &(impl Serialize + ?Sized)) -> Done<u64> {
        let mut hash = Hash::default();
        value.serialize(&mut hash).map(|()| hash.0)
    }

    fn add(&mut self, word: u64) -> Done {
        self.0 = mix(self.0.wrapping_add(0x9e37_79b9_7f4a_7c15)) ^ word;
        self.0 = mix(self.0);
        Ok(())
    }

    fn add_bytes(&mut self, bytes: &[u8]) -> Done {
        self.add((bytes.len() as u64) << 32 | u64::from(crc32c::crc32c(bytes)))
    }

    fn parts(&mut self) -> Done<Parts<'_>> {
        Ok(Parts { whole: self, count: 0, sum: 0 })
    }

    fn parts_of(&mut self, variant: &str) -> Done<Parts<'_>> {
        self.add_bytes(variant.as_bytes())?;
        self.parts()
    }
}

/// Sums the hashes of the parts of a value, each with its name: a position, a field or the key in a map.
struct Parts<'a> {
    whole: &'a mut Hash,
    /// The position of the next part, or the hash of its key.
    count: u64,
    sum: u64,
}

impl Parts<'_> {
    fn add(&mut self, name: u64, value: u64) -> Done {
        let mut part = Hash(name);
        part.add(value)?;
        self.sum = self.sum.wrapping_add(part.0);
        Ok(())
    }

    fn add_next(&mut self, value: &(impl Serialize + ?Sized)) -> Done {
        self.count += 1;
        self.add(self.count, Hash::of(value)?)
    }

    fn add_field(&mut self, name: &str, value: &(impl Serialize + ?Sized)) -> Done {
        match Hash::of(value)? {
            0 => Ok(()),
            value => self.add(Hash::of(name)?, value),
        }
    }
}

macro_rules! numbers {
    ($($method:ident: $type:ty),*) => {$(
        fn $method(self, value: $type) -> Done {
            self.add(value as u64)
        }
    )*};
}

impl<'a> Serializer for &'a mut Hash {
    type Ok = ();
    type Error = fmt::Error;
    type SerializeSeq = Parts<'a>;
    type SerializeTuple = Parts<'a>;
    type SerializeTupleStruct = Parts<'a>;
    type SerializeTupleVariant = Parts<'a>;
    type SerializeMap = Parts<'a>;
    type SerializeStruct = Parts<'a>;
    type SerializeStructVariant = Parts<'a>;

    numbers!(serialize_bool: bool, serialize_char: char);
    numbers!(serialize_i8: i8, serialize_i16: i16, serialize_i32: i32, serialize_i64: i64);
    numbers!(serialize_u8: u8, serialize_u16: u16, serialize_u32: u32, serialize_u64: u64);

    fn serialize_i128(self, value: i128) -> Done {
        self.serialize_u128(value as u128)
    }

    fn serialize_u128(self, value: u128) -> Done {
        self.add((value >> 64) as u64)?;
        self.add(value as u64)
    }

    fn serialize_f32(self, value: f32) -> Done {
        self.add(value.to_bits().into())
    }

    fn serialize_f64(self, value: f64) -> Done {
        self.add(value.to_bits())
    }

    fn serialize_str(self, value: &str) -> Done {
        self.add_bytes(value.as_bytes())
    }

    fn serialize_bytes(self, value: &[u8]) -> Done {
        self.add_bytes(value)
    }

    fn serialize_none(self) -> Done {
        Ok(())
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Done {
        self.add(1)?;
        value.serialize(self)
    }

    fn serialize_unit(self) -> Done {
        self.add(0)
    }

    fn serialize_unit_struct(self, _: &str) -> Done {
        self.add(0)
    }

    fn serialize_unit_variant(self, _: &str, _: u32, variant: &str) -> Done {
        self.add_bytes(variant.as_bytes())
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &str, value: &T) -> Done {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &str,
        _: u32,
        variant: &str,
        value: &T,
    ) -> Done {
        self.add_bytes(variant.as_bytes())?;
        value.serialize(self)
    }

    fn serialize_seq(self, _: Option<usize>) -> Done<Parts<'a>> {
        self.parts()
    }

    /// serde has no sets. But a collection passes itself to this method, so its type tells.
    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, members: I) -> Done {
        let has_no_order = type_name::<I>().split('<').next().is_some_and(|name| name.ends_with("HashSet"));
        let mut parts = self.parts()?;
        for member in members {
            if has_no_order { parts.add(0, Hash::of(&member)?) } else { parts.add_next(&member) }?;
        }
        parts.whole.add(parts.sum)
    }

    fn serialize_tuple(self, _: usize) -> Done<Parts<'a>> {
        self.parts()
    }

    fn serialize_tuple_struct(self, _: &str, _: usize) -> Done<Parts<'a>> {
        self.parts()
    }

    fn serialize_tuple_variant(self, _: &str, _: u32, variant: &str, _: usize) -> Done<Parts<'a>> {
        self.parts_of(variant)
    }

    fn serialize_map(self, _: Option<usize>) -> Done<Parts<'a>> {
        self.parts()
    }

    fn serialize_struct(self, _: &str, _: usize) -> Done<Parts<'a>> {
        self.parts()
    }

    fn serialize_struct_variant(self, _: &str, _: u32, variant: &str, _: usize) -> Done<Parts<'a>> {
        self.parts_of(variant)
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

macro_rules! parts {
    ($($trait:ident { $($method:item)* })*) => {$(
        impl ser::$trait for Parts<'_> {
            type Ok = ();
            type Error = fmt::Error;

            $($method)*

            fn end(self) -> Done {
                self.whole.add(self.sum)
            }
        }
    )*};
}

parts! {
    SerializeSeq {
        fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Done { self.add_next(value) }
    }
    SerializeTuple {
        fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Done { self.add_next(value) }
    }
    SerializeTupleStruct {
        fn serialize_field<T: Serialize + ?Sized>(&mut self, value: &T) -> Done { self.add_next(value) }
    }
    SerializeTupleVariant {
        fn serialize_field<T: Serialize + ?Sized>(&mut self, value: &T) -> Done { self.add_next(value) }
    }
    SerializeMap {
        fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Done { Hash::of(key).map(|key| self.count = key) }
        fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Done { self.add(self.count, Hash::of(value)?) }
    }
    SerializeStruct {
        fn serialize_field<T: Serialize + ?Sized>(&mut self, name: &'static str, value: &T) -> Done { self.add_field(name, value) }
    }
    SerializeStructVariant {
        fn serialize_field<T: Serialize + ?Sized>(&mut self, name: &'static str, value: &T) -> Done { self.add_field(name, value) }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeSet, HashMap, HashSet};

    use serde::Serialize;

    use super::of;

    #[derive(Serialize)]
    enum Command {
        Pay { from: u8, to: u8 },
        Refund { from: u8, to: u8 },
        Lists(Vec<u8>, Vec<u8>),
        Texts(&'static str, &'static str),
        Maybe(Option<Option<u8>>),
        Map(HashMap<u8, u8>),
        Sets(Vec<HashSet<u8>>),
    }

    #[test]
    fn commands_that_differ_in_any_way_have_different_hashes() {
        let commands = [
            Command::Pay { from: 1, to: 2 },
            Command::Pay { from: 2, to: 1 },
            Command::Pay { from: 0, to: 0 },
            Command::Refund { from: 1, to: 2 },
            Command::Lists(vec![1, 2], vec![]),
            Command::Lists(vec![2, 1], vec![]),
            Command::Lists(vec![1], vec![2]),
            Command::Lists(vec![0], vec![]),
            Command::Lists(vec![0, 0], vec![]),
            Command::Texts("ab", ""),
            Command::Texts("a", "b"),
            Command::Maybe(None),
            Command::Maybe(Some(None)),
            Command::Maybe(Some(Some(0))),
            Command::Map([(1, 2), (3, 4)].into()),
            Command::Map([(1, 4), (3, 2)].into()),
            Command::Sets(vec![[1].into(), [2].into()]),
            Command::Sets(vec![[2].into(), [1].into()]),
        ];
        assert_eq!(BTreeSet::from_iter(commands.iter().map(of)).len(), commands.len());
        assert_eq!(of(&commands[0]), 3_874_518_126, "stored keys depend on this value");
    }

    #[test]
    fn neither_the_order_of_a_hash_table_nor_a_new_empty_field_changes_the_hash() {
        let tables = || (Command::Map((0..99).zip(1..).collect()), Command::Sets(vec![(0..99).collect()]));
        assert_eq!(of(&tables()), of(&tables()));

        #[derive(Serialize)]
        enum Later {
            Pay { from: u8, memo: Option<String>, to: u8 },
        }
        assert_eq!(of(&Later::Pay { from: 1, memo: None, to: 2 }), of(&Command::Pay { from: 1, to: 2 }));
    }
}
