//! Stands between serde_json and a type, and sees what the type asks for.

use std::any::type_name;
use std::cell::Cell;
use std::fmt::{self, Display};
use std::ops::Range;

use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, Error, IntoDeserializer, MapAccess,
    SeqAccess, VariantAccess, Visitor,
};
use serde_json::Value;

use super::decimals;
use super::numbers::{Float, Risks};
use super::objection::Objection;

/// In the changed part of a trial's text, this string stands for a value that no JSON has, so that each type refuses it.
pub(super) const POISON: &str = r#""!poison""#;

/// Each float holds the integers up to this one.
const SMALL_INTEGER_MAX: u64 = 1 << f32::MANTISSA_DIGITS;

/// The settings and the findings of one reading.
#[derive(Default)]
pub(super) struct Watch<'a> {
    pub(super) risks: Risks<'a>,
    /// The addresses of the bytes in which [`POISON`] counts.
    pub(super) changed: Range<usize>,
    /// The fields of the innermost object that is being read, or in which the reading has failed. Only a struct tells them.
    pub(super) fields: Cell<&'static [&'static str]>,
    /// Whether the type has skipped a value, or taken one without saying what it becomes.
    pub(super) has_doubt: Cell<bool>,
    /// Set while a float is being read.
    pub(super) asked: Cell<Option<Float>>,
}

impl Watch<'_> {
    /// Like `serde_json::from_slice`.
    pub(super) fn read<T: DeserializeOwned>(&self, json: &[u8]) -> serde_json::Result<T> {
        let mut deserializer = serde_json::Deserializer::from_slice(json);
        let value = T::deserialize(Watched(&mut deserializer, self)).map_err(|Objection(error)| error)?;
        deserializer.end().map(|()| value)
    }

    /// Puts this watch between a deserializer of the text and a type.
    pub(super) fn over<'de>(&self, deserializer: impl Deserializer<'de>) -> impl Deserializer<'de> {
        Watched(deserializer, self)
    }

    fn is_poison(&self, text: &[u8]) -> bool {
        // A `RawValue` gets the quotes, too.
        self.changed.contains(&text.as_ptr().addr())
            && [POISON, POISON.trim_matches('"')].iter().any(|poison| poison.as_bytes() == text)
    }

    /// Reads what may be an object with these fields.
    fn within<T, E: Display>(
        &self,
        fields: &'static [&'static str],
        read: impl FnOnce() -> Result<T, E>,
    ) -> Result<T, Objection> {
        let outer = self.fields.replace(fields);
        let value = read().map_err(Objection::custom)?;
        self.fields.set(outer);
        Ok(value)
    }

    fn check_integer(&self, integer: impl Display, size: u64) -> Result<(), String> {
        let asked = self.asked.get().filter(|_| size > SMALL_INTEGER_MAX);
        asked.map_or(Ok(()), |float| float.check(&integer.to_string()))
    }

    /// Rounds from the digits, because a cast would round a second time.
    fn as_asked(&self, float: f64) -> f64 {
        match self.asked.get() {
            Some(Float::Single) => format!("{float:e}").parse::<f32>().map_or(float, f64::from),
            _ => float,
        }
    }

    fn check_float(&self, float: f64) -> Result<(), String> {
        self.risks.check(float, self.asked.get())?;
        match self.asked.get() {
            Some(Float::Single) if f64::from(float as f32) != float => {
                Float::Single.check(&format!("{float:?}"))
            }
            _ => Ok(()),
        }
    }
}

/// Passes each call on to one of serde's objects, and wraps those that the call hands over. The type's side has the error [`Objection`].
/// serde_json finds the line and the column again in the text of a converted error.
struct Watched<'a, T>(T, &'a Watch<'a>);

macro_rules! pass_on_requests {
    ($($method:ident($($name:ident: $kind:ty),*))*) => {$(
        fn $method<V: Visitor<'de>>(self, $($name: $kind,)* visitor: V) -> Result<V::Value, Objection> {
            self.0.$method($($name,)* Watched(visitor, self.1)).map_err(Error::custom)
        }
    )*};
}

impl<'de, T: Deserializer<'de>> Watched<'_, T> {
    /// Asks for an `f64` in any case, because serde_json would round an `f32` unseen.
    fn float<V: Visitor<'de>>(self, float: Float, visitor: V) -> Result<V::Value, Objection> {
        self.1.asked.set(Some(float));
        let result = self.0.deserialize_f64(Watched(visitor, self.1));
        self.1.asked.set(None);
        result.map_err(Error::custom)
    }
}

impl<'de, T: Deserializer<'de>> Deserializer<'de> for Watched<'_, T> {
    type Error = Objection;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Objection> {
        // A `Value` keeps all that it gets. Any other type may be one of serde's buffers.
        if type_name::<V::Value>() != type_name::<Value>() {
            self.1.has_doubt.set(true);
        }
        self.1.within(&[], || self.0.deserialize_any(Watched(visitor, self.1)))
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Objection> {
        self.1.within(&[], || self.0.deserialize_map(Watched(visitor, self.1)))
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Objection> {
        self.1.has_doubt.set(true);
        self.1.within(&[], || self.0.deserialize_ignored_any(visitor))
    }

    fn deserialize_f32<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Objection> {
        self.float(Float::Single, visitor)
    }

    fn deserialize_f64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Objection> {
        self.float(Float::Double, visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Objection> {
        self.1.within(fields, || self.0.deserialize_struct(name, fields, Watched(visitor, self.1)))
    }

    pass_on_requests! {
        deserialize_identifier() deserialize_bool()
        deserialize_i8() deserialize_i16() deserialize_i32() deserialize_i64() deserialize_i128()
        deserialize_u8() deserialize_u16() deserialize_u32() deserialize_u64() deserialize_u128()
        deserialize_char() deserialize_str() deserialize_string()
        deserialize_bytes() deserialize_byte_buf() deserialize_option() deserialize_unit()
        deserialize_seq()
        deserialize_unit_struct(name: &'static str)
        deserialize_newtype_struct(name: &'static str)
        deserialize_tuple(length: usize)
        deserialize_tuple_struct(name: &'static str, length: usize)
        deserialize_enum(name: &'static str, variants: &'static [&'static str])
    }
}

macro_rules! pass_on_values {
    ($($method:ident($($value:ident: $kind:ty)?))*) => {$(
        fn $method<E: Error>(self $(, $value: $kind)?) -> Result<T::Value, E> {
            self.0.$method::<Objection>($($value)?).map_err(E::custom)
        }
    )*};
}

impl<'de, T: Visitor<'de>> Watched<'_, T> {
    /// Gives the visitor a newtype around nested lists of bytes. serde's buffers hold that, and pass it on to the real type.
    fn poison<E: Error>(self) -> Result<T::Value, E> {
        let inner = IntoDeserializer::<Objection>::into_deserializer(vec![vec![&b"\xff"[..]]]);
        self.0.visit_newtype_struct(inner).map_err(E::custom)
    }
}

impl<'de, T: Visitor<'de>> Visitor<'de> for Watched<'_, T> {
    type Value = T::Value;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.expecting(formatter)
    }

    fn visit_f64<E: Error>(self, float: f64) -> Result<T::Value, E> {
        // A type that takes no float has the better error.
        let value = self.0.visit_f64::<Objection>(self.1.as_asked(float)).map_err(E::custom)?;
        self.1.check_float(float).map_err(E::custom)?;
        decimals::check_float::<T::Value>(float).map(|()| value).map_err(E::custom)
    }

    fn visit_u64<E: Error>(self, integer: u64) -> Result<T::Value, E> {
        self.1.check_integer(integer, integer).map_err(E::custom)?;
        self.0.visit_u64::<Objection>(integer).map_err(E::custom)
    }

    fn visit_i64<E: Error>(self, integer: i64) -> Result<T::Value, E> {
        self.1.check_integer(integer, integer.unsigned_abs()).map_err(E::custom)?;
        self.0.visit_i64::<Objection>(integer).map_err(E::custom)
    }

    fn visit_borrowed_str<E: Error>(self, text: &'de str) -> Result<T::Value, E> {
        if self.1.is_poison(text.as_bytes()) {
            return self.poison();
        }
        let value = self.0.visit_borrowed_str::<Objection>(text).map_err(E::custom)?;
        decimals::check_string::<T::Value>(text).map(|()| value).map_err(E::custom)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<T::Value, E> {
        let value = self.0.visit_str::<Objection>(text).map_err(E::custom)?;
        decimals::check_string::<T::Value>(text).map(|()| value).map_err(E::custom)
    }

    fn visit_borrowed_bytes<E: Error>(self, bytes: &'de [u8]) -> Result<T::Value, E> {
        if self.1.is_poison(bytes) {
            return self.poison();
        }
        self.0.visit_borrowed_bytes::<Objection>(bytes).map_err(E::custom)
    }

    pass_on_values! {
        visit_none() visit_unit() visit_bool(value: bool) visit_char(value: char) visit_f32(value: f32)
        visit_i8(value: i8) visit_i16(value: i16) visit_i32(value: i32) visit_i128(value: i128)
        visit_u8(value: u8) visit_u16(value: u16) visit_u32(value: u32) visit_u128(value: u128)
        visit_string(value: String) visit_bytes(value: &[u8]) visit_byte_buf(value: Vec<u8>)
    }

    fn visit_some<D: Deserializer<'de>>(self, inner: D) -> Result<T::Value, D::Error> {
        self.0.visit_some(Watched(inner, self.1)).map_err(Error::custom)
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, inner: D) -> Result<T::Value, D::Error> {
        self.0.visit_newtype_struct(Watched(inner, self.1)).map_err(Error::custom)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<T::Value, A::Error> {
        self.0.visit_seq(Watched(items, self.1)).map_err(Error::custom)
    }

    fn visit_map<A: MapAccess<'de>>(self, entries: A) -> Result<T::Value, A::Error> {
        self.0.visit_map(Watched(entries, self.1)).map_err(Error::custom)
    }

    fn visit_enum<A: EnumAccess<'de>>(self, variant: A) -> Result<T::Value, A::Error> {
        self.0.visit_enum(Watched(variant, self.1)).map_err(Error::custom)
    }
}

impl<'de, T: DeserializeSeed<'de>> DeserializeSeed<'de> for Watched<'_, T> {
    type Value = T::Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<T::Value, D::Error> {
        self.0.deserialize(Watched(deserializer, self.1)).map_err(Error::custom)
    }
}

impl<'de, T: SeqAccess<'de>> SeqAccess<'de> for Watched<'_, T> {
    type Error = Objection;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Objection> {
        self.0.next_element_seed(Watched(seed, self.1)).map_err(Error::custom)
    }
}

impl<'de, T: MapAccess<'de>> MapAccess<'de> for Watched<'_, T> {
    type Error = Objection;

    /// A key is a string, in which the scan for numbers does not look.
    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Objection> {
        self.0.next_key_seed(seed).map_err(Error::custom)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Objection> {
        self.0.next_value_seed(Watched(seed, self.1)).map_err(Error::custom)
    }
}

impl<'a, 'de, T: EnumAccess<'de>> EnumAccess<'de> for Watched<'a, T> {
    type Error = Objection;
    type Variant = Watched<'a, T::Variant>;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self::Variant), Objection> {
        let (name, content) = self.0.variant_seed(Watched(seed, self.1)).map_err(Objection::custom)?;
        Ok((name, Watched(content, self.1)))
    }
}

impl<'de, T: VariantAccess<'de>> VariantAccess<'de> for Watched<'_, T> {
    type Error = Objection;

    fn unit_variant(self) -> Result<(), Objection> {
        self.0.unit_variant().map_err(Error::custom)
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Objection> {
        self.0.newtype_variant_seed(Watched(seed, self.1)).map_err(Error::custom)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Objection> {
        self.1.within(fields, || self.0.struct_variant(fields, Watched(visitor, self.1)))
    }

    pass_on_requests! {
        tuple_variant(length: usize)
    }
}
