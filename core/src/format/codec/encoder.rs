//! Encodes values in bincode 2's standard format.
//!
//! `tests` compares this encoder with bincode's own encoder. The two encoders differ in one case: a type can skip a field for some of its
//! values (serde's `skip_serializing_if`). Bincode's encoder then writes nothing for the skipped field. The resulting bytes cannot be
//! decoded, or are decoded to a wrong value. So this encoder refuses values with a skipped field.

use std::fmt;
use std::io::{self, Write};

use serde::Serialize;
use serde::ser::{
    self, SerializeMap, SerializeSeq, SerializeStruct, SerializeStructVariant, SerializeTuple,
    SerializeTupleStruct, SerializeTupleVariant,
};

use super::REMEDY;

/// The reason why a value was not encoded.
#[derive(Debug)]
pub(super) enum Error {
    /// Writing to the output failed.
    Output(io::Error),
    /// The format cannot hold the value.
    Value(String),
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Output(error) => error.fmt(f),
            Error::Value(reason) => f.write_str(reason),
        }
    }
}

impl std::error::Error for Error {}

impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        match error {
            Error::Output(error) => error,
            Error::Value(reason) => io::Error::new(io::ErrorKind::InvalidInput, reason),
        }
    }
}

impl ser::Error for Error {
    fn custom<T: fmt::Display>(text: T) -> Self {
        Error::Value(text.to_string())
    }
}

/// Writes one value to `W`.
pub(super) struct Encoder<W> {
    out: W,
    /// Sum of the numbers of all enum variants so far.
    pub(super) variant_sum: u64,
    /// Whether the value has a part that only a self-describing format can hold.
    pub(super) is_unfit: bool,
}

impl<W: Write> Encoder<W> {
    pub(super) fn new(out: W) -> Self {
        Encoder { out, variant_sum: 0, is_unfit: false }
    }

    fn variant(&mut self, number: u32) -> Result<(), Error> {
        self.variant_sum = self.variant_sum.wrapping_add(number.into());
        self.integer(number.into())
    }

    #[inline]
    fn put(&mut self, bytes: &[u8]) -> Result<(), Error> {
        self.out.write_all(bytes).map_err(Error::Output)
    }

    /// A small integer takes one byte. For a larger integer, the first byte says how many bytes follow.
    #[inline]
    fn integer(&mut self, value: u64) -> Result<(), Error> {
        match value {
            0..=250 => self.put(&[value as u8]),
            251..=0xffff => {
                let [a, b] = (value as u16).to_le_bytes();
                self.put(&[251, a, b])
            }
            0x1_0000..=0xffff_ffff => {
                let [a, b, c, d] = (value as u32).to_le_bytes();
                self.put(&[252, a, b, c, d])
            }
            _ => {
                self.put(&[253])?;
                self.put(&value.to_le_bytes())
            }
        }
    }

    fn large_integer(&mut self, value: u128) -> Result<(), Error> {
        if let Ok(value) = u64::try_from(value) {
            return self.integer(value);
        }
        self.put(&[254])?;
        self.put(&value.to_le_bytes())
    }

    fn length(&mut self, length: Option<usize>) -> Result<(), Error> {
        self.is_unfit |= length.is_none();
        match length {
            Some(length) => self.integer(length as u64),
            None => Err(Error::Value(format!(
                "bincode must know the number of elements in advance: remove `#[serde(flatten)]`, or {REMEDY}"
            ))),
        }
    }
}

/// Encodes a signed integer. The values 0, -1, 1, -2, 2, … become 0, 1, 2, 3, 4, …
fn unsigned(value: i64) -> u64 {
    ((value << 1) ^ (value >> 63)) as u64
}

macro_rules! integers {
    ($($method:ident $type:ty, $value:ident => $encoded:expr;)*) => {$(
        #[inline]
        fn $method(self, $value: $type) -> Result<(), Error> {
            self.integer($encoded)
        }
    )*};
}

impl<W: Write> ser::Serializer for &mut Encoder<W> {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    integers! {
        serialize_u16 u16, value => value.into();
        serialize_u32 u32, value => value.into();
        serialize_u64 u64, value => value;
        serialize_i16 i16, value => unsigned(value.into());
        serialize_i32 i32, value => unsigned(value.into());
        serialize_i64 i64, value => unsigned(value);
    }

    fn serialize_u128(self, value: u128) -> Result<(), Error> {
        self.large_integer(value)
    }

    fn serialize_i128(self, value: i128) -> Result<(), Error> {
        self.large_integer(((value << 1) ^ (value >> 127)) as u128)
    }

    #[inline]
    fn serialize_u8(self, value: u8) -> Result<(), Error> {
        self.put(&[value])
    }

    fn serialize_i8(self, value: i8) -> Result<(), Error> {
        self.put(&value.to_le_bytes())
    }

    fn serialize_bool(self, value: bool) -> Result<(), Error> {
        self.put(&[value.into()])
    }

    fn serialize_f32(self, value: f32) -> Result<(), Error> {
        self.put(&value.to_le_bytes())
    }

    fn serialize_f64(self, value: f64) -> Result<(), Error> {
        self.put(&value.to_le_bytes())
    }

    fn serialize_char(self, value: char) -> Result<(), Error> {
        self.put(value.encode_utf8(&mut [0; 4]).as_bytes())
    }

    fn serialize_str(self, value: &str) -> Result<(), Error> {
        self.serialize_bytes(value.as_bytes())
    }

    fn serialize_bytes(self, value: &[u8]) -> Result<(), Error> {
        self.integer(value.len() as u64)?;
        self.put(value)
    }

    fn serialize_none(self) -> Result<(), Error> {
        self.put(&[0])
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Error> {
        self.put(&[1])?;
        value.serialize(self)
    }

    fn serialize_unit(self) -> Result<(), Error> {
        Ok(())
    }

    fn serialize_unit_struct(self, _: &'static str) -> Result<(), Error> {
        Ok(())
    }

    fn serialize_unit_variant(self, _: &'static str, variant: u32, _: &'static str) -> Result<(), Error> {
        self.variant(variant)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        value: &T,
    ) -> Result<(), Error> {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        variant: u32,
        _: &'static str,
        value: &T,
    ) -> Result<(), Error> {
        self.variant(variant)?;
        value.serialize(self)
    }

    fn serialize_seq(self, length: Option<usize>) -> Result<Self, Error> {
        self.length(length)?;
        Ok(self)
    }

    fn serialize_tuple(self, _: usize) -> Result<Self, Error> {
        Ok(self)
    }

    fn serialize_tuple_struct(self, _: &'static str, _: usize) -> Result<Self, Error> {
        Ok(self)
    }

    fn serialize_tuple_variant(
        self,
        _: &'static str,
        variant: u32,
        _: &'static str,
        _: usize,
    ) -> Result<Self, Error> {
        self.variant(variant)?;
        Ok(self)
    }

    fn serialize_map(self, length: Option<usize>) -> Result<Self, Error> {
        self.length(length)?;
        Ok(self)
    }

    fn serialize_struct(self, _: &'static str, _: usize) -> Result<Self, Error> {
        Ok(self)
    }

    fn serialize_struct_variant(
        self,
        _: &'static str,
        variant: u32,
        _: &'static str,
        _: usize,
    ) -> Result<Self, Error> {
        self.variant(variant)?;
        Ok(self)
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

/// Implements serde's traits for the parts of a value, such as its fields and elements. If the fields have names, serde also reports
/// skipped fields. The encoder then refuses the value.
macro_rules! parts {
    ($($trait:ident $method:ident $(($name:ty) $skip:ident)?;)*) => {$(
        impl<W: Write> $trait for &mut Encoder<W> {
            type Ok = ();
            type Error = Error;

            #[inline]
            fn $method<T: Serialize + ?Sized>(&mut self, $(_: $name,)? value: &T) -> Result<(), Error> {
                value.serialize(&mut **self)
            }

            $(fn $skip(&mut self, name: $name) -> Result<(), Error> {
                self.is_unfit = true;
                Err(Error::Value(format!(
                    "the field {name:?} was skipped, which bincode does not support: remove `#[serde(skip_serializing_if)]`, or {REMEDY}"
                )))
            })?

            fn end(self) -> Result<(), Error> {
                Ok(())
            }
        }
    )*};
}

parts! {
    SerializeSeq serialize_element;
    SerializeTuple serialize_element;
    SerializeTupleStruct serialize_field;
    SerializeTupleVariant serialize_field;
    SerializeStruct serialize_field (&'static str) skip_field;
    SerializeStructVariant serialize_field (&'static str) skip_field;
}

impl<W: Write> SerializeMap for &mut Encoder<W> {
    type Ok = ();
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        key.serialize(&mut **self)
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        value.serialize(&mut **self)
    }

    fn end(self) -> Result<(), Error> {
        Ok(())
    }
}
