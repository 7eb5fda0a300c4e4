//! Reads the CBOR that `encoder` writes, from untrusted bytes or from a stream.

use std::borrow::Cow;
use std::io::Read;

use serde::de::{
    DeserializeSeed, Deserializer, EnumAccess, Error as _, IgnoredAny, MapAccess, SeqAccess, VariantAccess,
    Visitor,
};

use super::super::decoder::Error;
use super::*;

type Name = &'static str;
type Done<T = ()> = Result<T, Error>;

/// The first byte of [`SOME_TAG`].
const SOME: u8 = TAG | 25;

pub(super) struct Decoder<'de> {
    rest: &'de [u8],
    /// The input, if it is not in memory.
    stream: Option<&'de mut dyn Read>,
    peeked: Option<u8>,
    /// Levels that are still allowed.
    depth: u32,
    /// Bytes of memory that values may still take.
    memory: usize,
}

/// A value without parts, or the beginning of one with parts.
enum Item<'de> {
    Unsigned(u64),
    Signed(i64),
    BigUnsigned(u128),
    BigSigned(i128),
    F32(f32),
    F64(f64),
    Bool(bool),
    Bytes(Cow<'de, [u8]>),
    Text(Cow<'de, str>),
    Null,
    Some,
    Array,
    Map,
}

#[cold]
fn fail<T>(problem: &str) -> Done<T> {
    Err(Error::custom(problem))
}

impl<'de> Decoder<'de> {
    pub(super) fn new(rest: &'de [u8], stream: Option<&'de mut dyn Read>, depth: u32, memory: usize) -> Self {
        Decoder { rest, stream, peeked: None, depth, memory }
    }

    pub(super) fn left(&self) -> usize {
        self.rest.len() + usize::from(self.peeked.is_some())
    }

    #[inline]
    fn array<const N: usize>(&mut self) -> Done<[u8; N]> {
        if let Some((array, rest)) = self.rest.split_first_chunk() {
            self.rest = rest;
            return Ok(*array);
        }
        let mut array = [0; N];
        self.fill(&mut array).map(|()| array)
    }

    fn fill(&mut self, bytes: &mut [u8]) -> Done {
        let Some(stream) = &mut self.stream else { return fail("the value ends too early") };
        stream.read_exact(bytes).map_err(Error::custom)
    }

    #[inline]
    fn bytes(&mut self, first: u8) -> Done<Cow<'de, [u8]>> {
        let length = usize::try_from(self.number(first)?).unwrap_or(usize::MAX);
        match self.rest.split_off(..length) {
            Some(bytes) => Ok(Cow::Borrowed(bytes)),
            None => self.read_bytes(length).map(Cow::Owned),
        }
    }

    /// Allocates only as the bytes arrive, because the length may be wrong.
    fn read_bytes(&mut self, length: usize) -> Done<Vec<u8>> {
        let mut bytes = Vec::new();
        while bytes.len() < length {
            let filled = bytes.len();
            let more = (length - filled).min(filled.max(4096));
            bytes.reserve_exact(more);
            bytes.resize(filled + more, 0);
            self.fill(&mut bytes[filled..])?;
        }
        Ok(bytes)
    }

    #[inline]
    fn byte(&mut self) -> Done<u8> {
        self.peeked.take().map_or_else(|| self.array().map(|[byte]| byte), Ok)
    }

    #[inline]
    fn peek(&mut self) -> Done<u8> {
        self.byte().map(|byte| *self.peeked.insert(byte))
    }

    /// The number in the head of an item.
    #[inline]
    fn number(&mut self, first: u8) -> Done<u64> {
        Ok(match first & 0x1f {
            small @ 0..24 => small.into(),
            24 => u8::from_be_bytes(self.array()?).into(),
            25 => u16::from_be_bytes(self.array()?).into(),
            26 => u32::from_be_bytes(self.array()?).into(),
            27 => u64::from_be_bytes(self.array()?),
            _ => return fail("found an invalid number"),
        })
    }

    fn bignum(&mut self) -> Done<u128> {
        match self.byte()? == BYTES | 16 {
            true => self.array().map(u128::from_be_bytes),
            false => fail("expected an integer of 16 bytes"),
        }
    }

    #[inline]
    fn text(&mut self, first: u8) -> Done<Cow<'de, str>> {
        match self.bytes(first)? {
            Cow::Borrowed(bytes) => str::from_utf8(bytes).map(Cow::Borrowed).map_err(Error::custom),
            Cow::Owned(bytes) => String::from_utf8(bytes).map(Cow::Owned).map_err(Error::custom),
        }
    }

    fn item(&mut self) -> Done<Item<'de>> {
        let first = self.byte()?;
        Ok(match (first & 0xe0, first) {
            (UNSIGNED, _) => Item::Unsigned(self.number(first)?),
            (NEGATIVE, _) => {
                let number = !i128::from(self.number(first)?);
                i64::try_from(number).map_or(Item::BigSigned(number), Item::Signed)
            }
            (BYTES, _) => Item::Bytes(self.bytes(first)?),
            (TEXT, _) => Item::Text(self.text(first)?),
            (_, ARRAY) => Item::Array,
            (_, MAP) => Item::Map,
            (_, BIG_UNSIGNED) => Item::BigUnsigned(self.bignum()?),
            (_, BIG_NEGATIVE) => Item::BigSigned(!i128::try_from(self.bignum()?).map_err(Error::custom)?),
            (_, SOME) if self.number(first)? == SOME_TAG => Item::Some,
            (_, FALSE | TRUE) => Item::Bool(first == TRUE),
            (_, NULL) => Item::Null,
            (_, F32) => Item::F32(f32::from_be_bytes(self.array()?)),
            (_, F64) => Item::F64(f64::from_be_bytes(self.array()?)),
            _ => return fail(&format!("expected a value, found the byte {first:#04x}")),
        })
    }

    #[inline]
    fn reserve(&mut self, bytes: usize) -> Done {
        let Some(left) = self.memory.checked_sub(bytes) else {
            return fail("the value takes too much memory");
        };
        self.memory = left;
        Ok(())
    }

    /// Decodes the parts of a `T`, one level deeper.
    #[inline]
    fn within<T>(&mut self, decode: impl FnOnce(&mut Self) -> Done<T>) -> Done<T> {
        let Some(depth) = self.depth.checked_sub(1) else { return fail("the value is nested too deeply") };
        self.reserve(size_of::<T>())?;
        self.depth = depth;
        let value = decode(self);
        self.depth += 1;
        value
    }

    /// Reads the end of the array or map that holds `value`.
    #[inline]
    fn close<T>(&mut self, value: T) -> Done<T> {
        if self.byte()? == END { Ok(value) } else { fail("found more elements than the type has") }
    }

    /// Takes the next byte if it begins an item of this major type.
    #[inline]
    fn next_of(&mut self, major: u8) -> Done<Option<u8>> {
        self.peek().map(|first| self.peeked.take_if(|_| first & 0xe0 == major))
    }
}

fn visit_text<'de, V: Visitor<'de>>(text: Cow<'de, str>, visitor: V) -> Done<V::Value> {
    match text {
        Cow::Borrowed(text) => visitor.visit_borrowed_str(text),
        Cow::Owned(text) => visitor.visit_string(text),
    }
}

/// Implements methods that take a short cut if the next item has the expected type.
macro_rules! usually {
    ($major:ident, $read:ident, $visit:expr => $($method:ident)*) => {$(
        #[inline]
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Done<V::Value> {
            match self.next_of($major)? {
                Some(first) => $visit(self.$read(first)?, visitor),
                None => self.deserialize_any(visitor),
            }
        }
    )*};
}

impl<'de> Deserializer<'de> for &mut Decoder<'de> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Done<V::Value> {
        match self.item()? {
            Item::Unsigned(value) => visitor.visit_u64(value),
            Item::Signed(value) => visitor.visit_i64(value),
            Item::BigUnsigned(value) => visitor.visit_u128(value),
            Item::BigSigned(value) => visitor.visit_i128(value),
            Item::F32(value) => visitor.visit_f32(value),
            Item::F64(value) => visitor.visit_f64(value),
            Item::Bool(value) => visitor.visit_bool(value),
            Item::Bytes(Cow::Borrowed(bytes)) => visitor.visit_borrowed_bytes(bytes),
            Item::Bytes(Cow::Owned(bytes)) => visitor.visit_byte_buf(bytes),
            Item::Text(text) => visit_text(text, visitor),
            Item::Null => visitor.visit_unit(),
            Item::Some => self.within(|this| visitor.visit_some(this)),
            Item::Array => self.within(|this| visitor.visit_seq(this)).and_then(|value| self.close(value)),
            Item::Map => self.within(|this| visitor.visit_map(this)).and_then(|value| self.close(value)),
        }
    }

    usually!(TEXT, text, visit_text => deserialize_identifier deserialize_str deserialize_string);
    usually!(UNSIGNED, number, |number, visitor: V| visitor.visit_u64(number) => deserialize_u8 deserialize_u32 deserialize_u64);

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Done<V::Value> {
        if matches!(self.peek()?, NULL | SOME) && matches!(self.item()?, Item::Null) {
            return visitor.visit_none();
        }
        self.within(|this| visitor.visit_some(this))
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, name: Name, visitor: V) -> Done<V::Value> {
        // `RawValue` writes a struct, but asks for a newtype.
        if name.starts_with("$serde_json") {
            return self.deserialize_any(visitor);
        }
        self.within(|this| visitor.visit_newtype_struct(this))
    }

    fn deserialize_enum<V: Visitor<'de>>(self, _: Name, _: &[Name], visitor: V) -> Done<V::Value> {
        let has_content = self.peek()? == MAP;
        self.peeked.take_if(|_| has_content);
        let value = self.within(|decoder| visitor.visit_enum(Variant { decoder, has_content }))?;
        if has_content { self.close(value) } else { Ok(value) }
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u16 u128 f32 f64 char bytes byte_buf unit unit_struct seq tuple tuple_struct map struct ignored_any
    }
}

impl<'de> SeqAccess<'de> for Decoder<'de> {
    type Error = Error;

    #[inline]
    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Done<Option<T::Value>> {
        if self.peek()? == END { Ok(None) } else { self.next_value_seed(seed).map(Some) }
    }
}

impl<'de> MapAccess<'de> for Decoder<'de> {
    type Error = Error;

    #[inline]
    fn next_key_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Done<Option<T::Value>> {
        self.next_element_seed(seed)
    }

    #[inline]
    fn next_value_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Done<T::Value> {
        self.reserve(size_of::<T::Value>())?;
        seed.deserialize(self)
    }
}

struct Variant<'a, 'de> {
    decoder: &'a mut Decoder<'de>,
    has_content: bool,
}

impl<'a, 'de> Variant<'a, 'de> {
    fn content(self) -> Done<&'a mut Decoder<'de>> {
        if self.has_content {
            Ok(self.decoder)
        } else {
            fail("expected a variant with content, found only its name")
        }
    }
}

impl<'de> EnumAccess<'de> for Variant<'_, 'de> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Done<(T::Value, Self)> {
        Ok((seed.deserialize(&mut *self.decoder)?, self))
    }
}

/// A variant without fields may gain some in a later version. So each of the two forms reads the other.
impl<'de> VariantAccess<'de> for Variant<'_, 'de> {
    type Error = Error;

    fn unit_variant(self) -> Done {
        if self.has_content { IgnoredAny::deserialize(self.decoder).map(drop) } else { Ok(()) }
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Done<T::Value> {
        seed.deserialize(self.content()?)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Done<V::Value> {
        self.content()?.deserialize_any(visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, _: &[Name], visitor: V) -> Done<V::Value> {
        match self.has_content {
            true => self.decoder.deserialize_any(visitor),
            false => visitor.visit_map(&mut Decoder::new(&[END], None, 0, 0)),
        }
    }
}
