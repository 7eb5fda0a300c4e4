//! Writes serde's values as CBOR.

use std::io::Write;

use serde::Serialize;
use serde::ser::{
    SerializeMap, SerializeSeq, SerializeStruct, SerializeStructVariant, SerializeTuple,
    SerializeTupleStruct, SerializeTupleVariant, Serializer,
};

use super::super::encoder::Error;
use super::*;

type Name = &'static str;
type Done<T = ()> = Result<T, Error>;

pub(super) struct Encoder<W> {
    out: W,
    /// Number of `Some` around the next item.
    somes: u32,
}

impl<W: Write> Encoder<W> {
    pub(super) fn new(out: W) -> Self {
        Encoder { out, somes: 0 }
    }

    #[inline]
    fn put(&mut self, bytes: &[u8]) -> Done {
        self.somes = 0;
        self.out.write_all(bytes).map_err(Error::Output)
    }

    #[inline]
    fn head(&mut self, major: u8, number: u64) -> Done {
        let (code, bytes) = match number {
            0..24 => return self.put(&[major | number as u8]),
            24..=0xff => return self.put(&[major | 24, number as u8]),
            0x100..=0xffff => (25, 2),
            0x1_0000..=0xffff_ffff => (26, 4),
            _ => (27, 8),
        };
        self.put(&[major | code])?;
        self.put(&number.to_be_bytes()[8 - bytes..])
    }

    #[inline]
    fn integer(&mut self, major: u8, big: u8, number: u128) -> Done {
        match u64::try_from(number) {
            Ok(number) => self.head(major, number),
            Err(_) => self.open(big)?.serialize_bytes(&number.to_be_bytes()),
        }
    }

    fn open(&mut self, first: u8) -> Done<&mut Self> {
        self.put(&[first]).map(|()| self)
    }

    fn open_variant(&mut self, name: Name) -> Done<&mut Self> {
        self.open(MAP)?.serialize_str(name).map(|()| self)
    }
}

macro_rules! widen {
    ($wide:ident: $($method:ident $type:ty),*) => {$(
        fn $method(self, value: $type) -> Done {
            self.$wide(value.into())
        }
    )*};
}

impl<W: Write> Serializer for &mut Encoder<W> {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    widen!(serialize_u128: serialize_u8 u8, serialize_u16 u16, serialize_u32 u32, serialize_u64 u64);
    widen!(serialize_i128: serialize_i8 i8, serialize_i16 i16, serialize_i32 i32, serialize_i64 i64);

    #[inline]
    fn serialize_u128(self, value: u128) -> Done {
        self.integer(UNSIGNED, BIG_UNSIGNED, value)
    }

    fn serialize_i128(self, value: i128) -> Done {
        match u128::try_from(value) {
            Ok(value) => self.serialize_u128(value),
            Err(_) => self.integer(NEGATIVE, BIG_NEGATIVE, !value as u128),
        }
    }

    fn serialize_bool(self, value: bool) -> Done {
        self.put(&[if value { TRUE } else { FALSE }])
    }

    fn serialize_f32(self, value: f32) -> Done {
        self.open(F32)?.put(&value.to_be_bytes())
    }

    fn serialize_f64(self, value: f64) -> Done {
        self.open(F64)?.put(&value.to_be_bytes())
    }

    fn serialize_char(self, value: char) -> Done {
        self.serialize_str(value.encode_utf8(&mut [0; 4]))
    }

    #[inline]
    fn serialize_str(self, value: &str) -> Done {
        self.head(TEXT, value.len() as u64)?;
        self.put(value.as_bytes())
    }

    fn serialize_bytes(self, value: &[u8]) -> Done {
        self.head(BYTES, value.len() as u64)?;
        self.put(value)
    }

    fn serialize_unit(self) -> Done {
        (0..self.somes).try_for_each(|_| self.head(TAG, SOME_TAG))?;
        self.put(&[NULL])
    }

    fn serialize_none(self) -> Done {
        self.serialize_unit()
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Done {
        self.somes += 1;
        value.serialize(self)
    }

    fn serialize_unit_struct(self, _: Name) -> Done {
        self.serialize_unit()
    }

    fn serialize_unit_variant(self, _: Name, _: u32, variant: Name) -> Done {
        self.serialize_str(variant)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: Name, value: &T) -> Done {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: Name,
        _: u32,
        variant: Name,
        value: &T,
    ) -> Done {
        value.serialize(self.open_variant(variant)?)?;
        self.put(&[END])
    }

    fn serialize_seq(self, _: Option<usize>) -> Done<Self> {
        self.open(ARRAY)
    }

    fn serialize_tuple(self, _: usize) -> Done<Self> {
        self.open(ARRAY)
    }

    fn serialize_tuple_struct(self, _: Name, _: usize) -> Done<Self> {
        self.open(ARRAY)
    }

    fn serialize_tuple_variant(self, _: Name, _: u32, variant: Name, _: usize) -> Done<Self> {
        self.open_variant(variant)?.open(ARRAY)
    }

    fn serialize_map(self, _: Option<usize>) -> Done<Self> {
        self.open(MAP)
    }

    fn serialize_struct(self, _: Name, _: usize) -> Done<Self> {
        self.open(MAP)
    }

    fn serialize_struct_variant(self, _: Name, _: u32, variant: Name, _: usize) -> Done<Self> {
        self.open_variant(variant)?.open(MAP)
    }
}

/// Implements the traits for values with parts. `$levels` is the number of arrays and maps that such a value has opened.
macro_rules! parts {
    ($($trait:ident $levels:literal: $($method:ident($($name:ident)?))*;)*) => {$(
        impl<W: Write> $trait for &mut Encoder<W> {
            type Ok = ();
            type Error = Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $($name: Name,)? value: &T) -> Done {
                $(self.serialize_str($name)?;)?
                value.serialize(&mut **self)
            })*

            fn end(self) -> Done {
                self.put(&[END; $levels])
            }
        }
    )*};
}

parts! {
    SerializeSeq 1: serialize_element();
    SerializeTuple 1: serialize_element();
    SerializeTupleStruct 1: serialize_field();
    SerializeTupleVariant 2: serialize_field();
    SerializeMap 1: serialize_key() serialize_value();
    SerializeStruct 1: serialize_field(name);
    SerializeStructVariant 2: serialize_field(name);
}
