//! Holds any serde value in one buffer. JSON would lose NaN, the types of a map's keys, and `Some(None)`. A tree would
//! take nearly as much memory as the user's own value.
//!
//! Each value is a tag, the length of its content, and that content. The content of a list or a map is further values.

use std::fmt;

use serde::de::value::{MapAccessDeserializer, MapDeserializer, SeqDeserializer};
use serde::de::{self, DeserializeSeed, Error as _, IntoDeserializer, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

use super::row::Unfit;

const NULL: u8 = 0;
const SOME: u8 = 1;
const BOOL: u8 = 2;
const U64: u8 = 3;
const I64: u8 = 4;
const U128: u8 = 5;
const I128: u8 = 6;
const F32: u8 = 7;
const F64: u8 = 8;
const TEXT: u8 = 9;
const BYTES: u8 = 10;
const LIST: u8 = 11;
const MAP: u8 = 12;

pub(super) struct Tape(Vec<u8>);

/// One value of a [`Tape`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Stored<'a> {
    tag: u8,
    content: &'a [u8],
}

impl Tape {
    pub(super) fn bytes(&self) -> usize {
        self.0.len()
    }

    /// Returns `None` unless the value is a map.
    pub(super) fn entries(&self) -> Option<Vec<(Stored<'_>, Stored<'_>)>> {
        values(&self.0).find(|value| value.tag == MAP).map(|map| map.entries().collect())
    }
}

fn values(mut bytes: &[u8]) -> impl Iterator<Item = Stored<'_>> {
    std::iter::from_fn(move || {
        let tag = *bytes.split_off_first()?;
        let (length, rest) = bytes.split_first_chunk()?;
        let (content, rest) = rest.split_at_checked(u32::from_ne_bytes(*length) as usize)?;
        bytes = rest;
        Some(Stored { tag, content })
    })
}

impl<'a> Stored<'a> {
    pub(super) fn of_text(text: &'a str) -> Self {
        Stored { tag: TEXT, content: text.as_bytes() }
    }

    pub(super) fn bytes(self) -> usize {
        self.content.len()
    }

    fn entries(self) -> impl Iterator<Item = (Stored<'a>, Stored<'a>)> {
        let mut values = values(self.content);
        std::iter::from_fn(move || values.next().zip(values.next()))
    }

    fn inner(self) -> Result<Stored<'a>, Unfit> {
        values(self.content).next().ok_or_else(|| Unfit::custom("an option has no content"))
    }

    pub(super) fn text(self) -> Result<&'a str, Unfit> {
        str::from_utf8(self.content).map_err(Unfit::custom)
    }

    fn number<const N: usize>(self) -> Result<[u8; N], Unfit> {
        self.content.try_into().map_err(Unfit::custom)
    }
}

impl<'de> Deserialize<'de> for Tape {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Tape, D::Error> {
        let mut bytes = Vec::new();
        Recorder(&mut bytes).deserialize(input)?;
        bytes.shrink_to_fit();
        Ok(Tape(bytes))
    }
}

/// Appends one value.
struct Recorder<'a>(&'a mut Vec<u8>);

impl Recorder<'_> {
    fn record<E: de::Error>(
        self,
        tag: u8,
        write: impl FnOnce(&mut Vec<u8>) -> Result<(), E>,
    ) -> Result<(), E> {
        self.0.extend([tag, 0, 0, 0, 0]);
        let start = self.0.len();
        write(self.0)?;
        let length = u32::try_from(self.0.len() - start).map_err(E::custom)?;
        self.0[start - size_of::<u32>()..start].copy_from_slice(&length.to_ne_bytes());
        Ok(())
    }

    fn record_bytes<E: de::Error>(self, tag: u8, content: &[u8]) -> Result<(), E> {
        self.record(tag, |bytes| {
            bytes.extend_from_slice(content);
            Ok(())
        })
    }
}

impl<'de> DeserializeSeed<'de> for Recorder<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, input: D) -> Result<(), D::Error> {
        input.deserialize_any(self)
    }
}

macro_rules! numbers {
    ($($method:ident($type:ty) $tag:ident),*) => {$(
        fn $method<E: de::Error>(self, value: $type) -> Result<(), E> {
            self.record_bytes($tag, &value.to_ne_bytes())
        }
    )*};
}

impl<'de> Visitor<'de> for Recorder<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    numbers!(
        visit_u64(u64) U64, visit_i64(i64) I64, visit_u128(u128) U128, visit_i128(i128) I128,
        visit_f32(f32) F32, visit_f64(f64) F64
    );

    fn visit_bool<E: de::Error>(self, value: bool) -> Result<(), E> {
        self.record_bytes(BOOL, &[value.into()])
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<(), E> {
        self.record_bytes(TEXT, text.as_bytes())
    }

    fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<(), E> {
        self.record_bytes(BYTES, bytes)
    }

    fn visit_unit<E: de::Error>(self) -> Result<(), E> {
        self.record_bytes(NULL, &[])
    }

    fn visit_some<D: Deserializer<'de>>(self, content: D) -> Result<(), D::Error> {
        self.record(SOME, |bytes| Recorder(bytes).deserialize(content))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<(), A::Error> {
        self.record(LIST, |bytes| {
            while elements.next_element_seed(Recorder(bytes))?.is_some() {}
            Ok(())
        })
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        self.record(MAP, |bytes| {
            while map.next_key_seed(Recorder(bytes))?.is_some() {
                map.next_value_seed(Recorder(bytes))?;
            }
            Ok(())
        })
    }
}

impl IntoDeserializer<'_, Unfit> for Stored<'_> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

impl<'de> Deserializer<'de> for Stored<'_> {
    type Error = Unfit;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Unfit> {
        match self.tag {
            SOME => visitor.visit_some(self.inner()?),
            BOOL => visitor.visit_bool(self.content == [1]),
            U64 => visitor.visit_u64(u64::from_ne_bytes(self.number()?)),
            I64 => visitor.visit_i64(i64::from_ne_bytes(self.number()?)),
            U128 => visitor.visit_u128(u128::from_ne_bytes(self.number()?)),
            I128 => visitor.visit_i128(i128::from_ne_bytes(self.number()?)),
            F32 => visitor.visit_f32(f32::from_ne_bytes(self.number()?)),
            F64 => visitor.visit_f64(f64::from_ne_bytes(self.number()?)),
            TEXT => visitor.visit_str(self.text()?),
            BYTES => visitor.visit_bytes(self.content),
            LIST => SeqDeserializer::new(values(self.content)).deserialize_any(visitor),
            MAP => MapDeserializer::new(self.entries()).deserialize_any(visitor),
            _ => visitor.visit_unit(),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Unfit> {
        match self.tag {
            NULL => visitor.visit_none(),
            SOME => visitor.visit_some(self.inner()?),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Unfit> {
        // `RawValue` writes a struct, but asks for a newtype.
        if name.starts_with("$serde_json") {
            return self.deserialize_any(visitor);
        }
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Unfit> {
        match self.tag {
            TEXT => visitor.visit_enum(self.text()?.into_deserializer()),
            MAP => visitor.visit_enum(MapAccessDeserializer::new(MapDeserializer::new(self.entries()))),
            _ => self.deserialize_any(visitor),
        }
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit unit_struct seq tuple
        tuple_struct map struct identifier ignored_any
    }
}
