//! Decodes bincode 2's standard format from untrusted bytes.
//!
//! `tests` compares this decoder with bincode's own decoder. Bincode's decoder is not safe for untrusted bytes: it does not limit nesting,
//! so a few bytes can overflow the stack. Also, bincode's memory limit counts the decoded size of every value, even of each number in a
//! list. So bincode refuses a list of a few million small numbers. With this decoder, the caller sets two limits: how deeply a value may be
//! nested, and how much memory the structs, tuples and enums in it may take.

use std::fmt;

use serde::de::{self, DeserializeSeed, IntoDeserializer, Visitor};

/// Maximum number of empty elements, such as `()`, in one value. An empty element takes no bytes in the input. So the length of the input
/// does not limit the number of empty elements.
const EMPTY_ELEMENTS_MAX: usize = 1 << 20;

// Integers up to 250 take one byte. For a larger integer, the first byte says how many bytes follow.
const U16_FOLLOWS: u8 = 251;
const U32_FOLLOWS: u8 = 252;
const U64_FOLLOWS: u8 = 253;
const U128_FOLLOWS: u8 = 254;

/// The reason why bytes could not be decoded.
#[derive(Debug)]
pub(super) struct Error(pub(super) String);

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Error {}

impl de::Error for Error {
    fn custom<T: fmt::Display>(text: T) -> Self {
        Error(text.to_string())
    }
}

/// The remaining input and its limits. Nested values count towards the same limits.
pub(super) struct Input<'de> {
    rest: &'de [u8],
    length: usize,
    empty_elements: usize,
    /// Bytes of memory that structs, tuples, enums and optional values may still take.
    memory: usize,
    /// Sum of the numbers of all enum variants so far.
    pub(super) variant_sum: u64,
    /// Whether a type has asked for what only a self-describing format can give.
    pub(super) is_unfit: bool,
}

impl<'de> Input<'de> {
    pub(super) fn new(bytes: &'de [u8], memory: usize) -> Self {
        Input { rest: bytes, length: bytes.len(), empty_elements: 0, memory, variant_sum: 0, is_unfit: false }
    }

    /// Number of remaining bytes.
    pub(super) fn left(&self) -> usize {
        self.rest.len()
    }

    /// A decoder for a value with at most `depth` levels.
    pub(super) fn decoder(&mut self, depth: u32) -> Decoder<'_, 'de> {
        Decoder { input: self, depth }
    }

    #[cold]
    fn fail<T>(&self, problem: impl fmt::Display) -> Result<T, Error> {
        Err(Error(format!("at byte {}: {problem}", self.length - self.rest.len())))
    }

    /// Counts the memory of a `T` that is about to be decoded. A value inside another value is counted twice: by itself, and as a part of
    /// the outer value.
    #[inline]
    fn reserve<T>(&mut self) -> Result<(), Error> {
        match self.memory.checked_sub(size_of::<T>()) {
            Some(left) => {
                self.memory = left;
                Ok(())
            }
            None => self.fail("the value takes too much memory"),
        }
    }

    #[inline]
    fn take(&mut self, count: usize) -> Result<&'de [u8], Error> {
        match self.rest.split_at_checked(count) {
            Some((taken, rest)) => {
                self.rest = rest;
                Ok(taken)
            }
            None => self.fail(format_args!("expected {count} bytes, found {}", self.rest.len())),
        }
    }

    #[inline]
    fn array<const N: usize>(&mut self) -> Result<[u8; N], Error> {
        let mut array = [0; N];
        array.copy_from_slice(self.take(N)?);
        Ok(array)
    }

    #[inline]
    fn byte(&mut self) -> Result<u8, Error> {
        match self.rest.split_first() {
            Some((first, rest)) => {
                self.rest = rest;
                Ok(*first)
            }
            None => self.fail("expected a byte, found the end"),
        }
    }

    /// Decodes an integer of at most `bytes` bytes.
    fn integer(&mut self, bytes: u32) -> Result<u128, Error> {
        let first = self.byte()?;
        let (value, needed) = match first {
            U16_FOLLOWS => (u16::from_le_bytes(self.array()?).into(), 2),
            U32_FOLLOWS => (u32::from_le_bytes(self.array()?).into(), 4),
            U64_FOLLOWS => (u64::from_le_bytes(self.array()?).into(), 8),
            U128_FOLLOWS => (u128::from_le_bytes(self.array()?), 16),
            u8::MAX => return self.fail("expected an integer, found the reserved byte 255"),
            small => return Ok(small.into()),
        };
        if needed > bytes {
            return self.fail(format_args!("expected an integer of {bytes} bytes, found one of {needed}"));
        }
        Ok(value)
    }

    #[inline]
    fn u64(&mut self) -> Result<u64, Error> {
        match self.rest.split_first() {
            Some((first, rest)) if *first < U16_FOLLOWS => {
                self.rest = rest;
                Ok((*first).into())
            }
            // The integer has at most eight bytes, so it fits into a `u64`.
            _ => self.integer(8).map(|value| value as u64),
        }
    }

    fn length(&mut self) -> Result<usize, Error> {
        let length = self.u64()?;
        usize::try_from(length).or_else(|_| self.fail(format_args!("found a length of {length}")))
    }

    fn bytes(&mut self) -> Result<&'de [u8], Error> {
        let length = self.length()?;
        self.take(length)
    }

    fn text(&mut self) -> Result<&'de str, Error> {
        let bytes = self.bytes()?;
        std::str::from_utf8(bytes)
            .or_else(|error| self.fail(format_args!("found text that is not UTF-8: {error}")))
    }

    fn character(&mut self) -> Result<char, Error> {
        let Some(first) = self.rest.first() else { return self.fail("expected a character, found the end") };
        let width = match first {
            0x00..=0x7f => 1,
            0xc2..=0xdf => 2,
            0xe0..=0xef => 3,
            0xf0..=0xf4 => 4,
            _ => return self.fail("expected a character, found invalid UTF-8"),
        };
        let taken = self.take(width)?;
        match std::str::from_utf8(taken).ok().and_then(|text| text.chars().next()) {
            Some(character) => Ok(character),
            None => self.fail("expected a character, found invalid UTF-8"),
        }
    }
}

#[cold]
fn needs_names(name: &str) -> Error {
    let is_serdes_own = name.contains("::__") || name.contains("private");
    Error(super::unfit(if is_serdes_own { "#[serde(tag)]`, `untagged` or `flatten" } else { name }))
}

/// Decodes a signed integer. The input 0, 1, 2, 3, 4, … stands for 0, -1, 1, -2, 2, …
fn signed(value: u128) -> i128 {
    (value >> 1) as i128 ^ -((value & 1) as i128)
}

/// Decodes one value.
pub(super) struct Decoder<'a, 'de> {
    input: &'a mut Input<'de>,
    /// Number of levels that are allowed below the current level.
    depth: u32,
}

impl<'a, 'de> Decoder<'a, 'de> {
    /// A decoder for the next lower level.
    #[inline]
    fn deeper(self) -> Result<Self, Error> {
        match self.depth.checked_sub(1) {
            Some(depth) => Ok(Decoder { input: self.input, depth }),
            None => self.input.fail("the value is nested too deeply"),
        }
    }

    /// The parts of a value. The type of the value says how many parts follow.
    fn fields<T>(self, left: usize) -> Result<Elements<'a, 'de>, Error> {
        self.input.reserve::<T>()?;
        let Decoder { input, depth } = self.deeper()?;
        Ok(Elements { input, depth, left, is_bounded: true })
    }

    /// The elements of a list or a map. The input says how many elements follow.
    fn elements(self) -> Result<Elements<'a, 'de>, Error> {
        let left = self.input.length()?;
        let Decoder { input, depth } = self.deeper()?;
        Ok(Elements { input, depth, left, is_bounded: false })
    }
}

macro_rules! unsigned {
    ($($method:ident $visit:ident $type:ty;)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            // `integer` never returns a value that is too large for this type.
            visitor.$visit(self.input.integer(size_of::<$type>() as u32)? as $type)
        }
    )*};
}

macro_rules! signed {
    ($($method:ident $visit:ident $type:ty;)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            visitor.$visit(signed(self.input.integer(size_of::<$type>() as u32)?) as $type)
        }
    )*};
}

impl<'de> de::Deserializer<'de> for Decoder<'_, 'de> {
    type Error = Error;

    unsigned! {
        deserialize_u16 visit_u16 u16;
        deserialize_u32 visit_u32 u32;
        deserialize_u128 visit_u128 u128;
    }

    signed! {
        deserialize_i16 visit_i16 i16;
        deserialize_i32 visit_i32 i32;
        deserialize_i64 visit_i64 i64;
        deserialize_i128 visit_i128 i128;
    }

    #[inline]
    fn deserialize_u64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_u64(self.input.u64()?)
    }

    #[inline]
    fn deserialize_u8<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_u8(self.input.byte()?)
    }

    fn deserialize_i8<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_i8(self.input.byte()? as i8)
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.input.byte()? {
            0 => visitor.visit_bool(false),
            1 => visitor.visit_bool(true),
            other => self.input.fail(format_args!("expected 0 or 1, found {other}")),
        }
    }

    fn deserialize_f32<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_f32(f32::from_le_bytes(self.input.array()?))
    }

    fn deserialize_f64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_f64(f64::from_le_bytes(self.input.array()?))
    }

    fn deserialize_char<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_char(self.input.character()?)
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_borrowed_str(self.input.text()?)
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_string(self.input.text()?.to_owned())
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_borrowed_bytes(self.input.bytes()?)
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_byte_buf(self.input.bytes()?.to_owned())
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.input.reserve::<V::Value>()?;
        match self.input.byte()? {
            0 => visitor.visit_none(),
            1 => visitor.visit_some(self.deeper()?),
            other => self.input.fail(format_args!("expected 0 or 1 before an optional value, found {other}")),
        }
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self.deeper()?)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(self.elements()?)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(self.fields::<V::Value>(length)?)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_seq(self.fields::<V::Value>(length)?)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_map(self.elements()?)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_seq(self.fields::<V::Value>(fields.len())?)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.input.reserve::<V::Value>()?;
        visitor.visit_enum(self.deeper()?)
    }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        self.input.is_unfit = true;
        Err(needs_names(std::any::type_name::<V::Value>()))
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        self.input.is_unfit = true;
        Err(needs_names(std::any::type_name::<V::Value>()))
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        self.input.fail("the type skips a field, but the format does not encode its length")
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

impl<'de> de::EnumAccess<'de> for Decoder<'_, 'de> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Self), Error> {
        // The integer has at most four bytes, so it fits into a `u32`.
        let variant = self.input.integer(4)? as u32;
        self.input.variant_sum = self.input.variant_sum.wrapping_add(variant.into());
        Ok((seed.deserialize(IntoDeserializer::<Error>::into_deserializer(variant))?, self))
    }
}

impl<'de> de::VariantAccess<'de> for Decoder<'_, 'de> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, Error> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(self.fields::<V::Value>(length)?)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_seq(self.fields::<V::Value>(fields.len())?)
    }
}

/// The elements of a sequence, or the keys and values of a map.
struct Elements<'a, 'de> {
    input: &'a mut Input<'de>,
    depth: u32,
    left: usize,
    /// Whether the number of elements is known from the type.
    is_bounded: bool,
}

impl<'de> Elements<'_, 'de> {
    #[inline]
    fn next<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, Error> {
        let Some(left) = self.left.checked_sub(1) else { return Ok(None) };
        self.left = left;
        let before = self.input.left();
        let element = seed.deserialize(Decoder { input: self.input, depth: self.depth })?;
        if !self.is_bounded && self.input.left() == before {
            self.input.empty_elements += 1;
            if self.input.empty_elements > EMPTY_ELEMENTS_MAX {
                return self
                    .input
                    .fail(format_args!("found over {EMPTY_ELEMENTS_MAX} elements without bytes"));
            }
        }
        Ok(Some(element))
    }

    fn hint(&self) -> Option<usize> {
        // The length in the input may be wrong. So never reserve memory for more elements than the input has bytes.
        Some(self.left.min(self.input.left()))
    }
}

impl<'de> de::SeqAccess<'de> for Elements<'_, 'de> {
    type Error = Error;

    #[inline]
    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, Error> {
        self.next(seed)
    }

    fn size_hint(&self) -> Option<usize> {
        self.hint()
    }
}

impl<'de> de::MapAccess<'de> for Elements<'_, 'de> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, Error> {
        self.next(seed)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Error> {
        seed.deserialize(Decoder { input: self.input, depth: self.depth })
    }

    fn size_hint(&self) -> Option<usize> {
        self.hint()
    }
}
