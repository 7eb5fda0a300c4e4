//! Reads JSON, and refuses an integer that would lose digits.
//!
//! serde_json reads an integer beyond 64 bits as a float, unless the type asks for 128 bits or ignores the field. Only the text shows
//! the digits, and only the type decides. So a scan finds the integers at risk, and a wrapper of the deserializer looks out for their floats.

use std::cell::Cell;
use std::collections::HashMap;
use std::fmt;

use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, Error, MapAccess, SeqAccess, VariantAccess,
    Visitor,
};

/// The digits of the shortest integer that does not fit into 64 bits.
const HUGE_DIGITS_MIN: usize = 19;

/// Like `serde_json::from_slice`.
pub(super) fn from_slice<T: DeserializeOwned>(json: &[u8]) -> serde_json::Result<T> {
    let mut deserializer = serde_json::Deserializer::from_slice(json);
    let value = T::deserialize(Watched(&mut deserializer, &Risks::of(json)))?;
    deserializer.end().map(|()| value)
}

/// The integers of a JSON text that would lose digits as floats. The key is the bit pattern of the rounded float.
struct Risks<'a>(HashMap<u64, Risk<'a>>);

struct Risk<'a> {
    integer: &'a str,
    /// How often the text has the same float written as a float. Each of these may pass.
    harmless: Cell<usize>,
}

impl<'a> Risks<'a> {
    fn of(json: &'a [u8]) -> Self {
        let mut risks = HashMap::new();
        for integer in numbers(json).filter(|number| loses_digits(number)) {
            if let Ok(float) = integer.parse::<f64>() {
                risks.entry(float.to_bits()).or_insert(Risk { integer, harmless: Cell::new(0) });
            }
        }
        if !risks.is_empty() {
            let harmless = numbers(json).filter(|number| !is_integer(number));
            for float in harmless.filter_map(|number| number.parse::<f64>().ok()) {
                risks.entry(float.to_bits()).and_modify(|risk| *risk.harmless.get_mut() += 1);
            }
        }
        Risks(risks)
    }

    /// Called for each float that the type has taken.
    fn check<E: Error>(&self, float: f64) -> Result<(), E> {
        let Some(Risk { integer, harmless }) = self.0.get(&float.to_bits()) else { return Ok(()) };
        let left = harmless.get().checked_sub(1).ok_or_else(|| {
            E::custom(format!(
                "the integer {integer} would be rounded to {float:e}: send it as a string, or as that float"
            ))
        })?;
        harmless.set(left);
        Ok(())
    }
}

/// The numbers of a JSON text, as they are written.
fn numbers(json: &[u8]) -> impl Iterator<Item = &str> {
    let mut is_in_string = false;
    let mut is_escaped = false;
    let is_separator = move |byte: &u8| {
        is_in_string ^= *byte == b'"' && !is_escaped;
        is_escaped = *byte == b'\\' && !is_escaped;
        is_in_string || !matches!(byte, b'0'..=b'9' | b'-' | b'+' | b'.' | b'e' | b'E')
    };
    json.split(is_separator).filter(|word| !word.is_empty()).filter_map(|word| str::from_utf8(word).ok())
}

fn is_integer(number: &str) -> bool {
    !number.contains(['.', 'e', 'E'])
}

fn loses_digits(number: &str) -> bool {
    if number.len() < HUGE_DIGITS_MIN
        || !is_integer(number)
        || number.parse::<i64>().is_ok()
        || number.parse::<u64>().is_ok()
    {
        return false;
    }
    // JavaScript and Go write a large float as its shortest digits with zeros. Others write its exact value.
    number.parse::<f64>().is_ok_and(|float| format!("{float}") != number && format!("{float:.0}") != number)
}

/// Passes each call on to one of serde's objects, and wraps those that the call hands over.
struct Watched<'a, T>(T, &'a Risks<'a>);

macro_rules! pass_on_requests {
    ($($method:ident($($name:ident: $kind:ty),*))*) => {$(
        fn $method<V: Visitor<'de>>(self, $($name: $kind,)* visitor: V) -> Result<V::Value, Self::Error> {
            self.0.$method($($name,)* Watched(visitor, self.1))
        }
    )*};
}

impl<'de, T: Deserializer<'de>> Deserializer<'de> for Watched<'_, T> {
    type Error = T::Error;

    pass_on_requests! {
        deserialize_any() deserialize_ignored_any() deserialize_identifier() deserialize_bool()
        deserialize_i8() deserialize_i16() deserialize_i32() deserialize_i64() deserialize_i128()
        deserialize_u8() deserialize_u16() deserialize_u32() deserialize_u64() deserialize_u128()
        deserialize_f32() deserialize_f64() deserialize_char() deserialize_str() deserialize_string()
        deserialize_bytes() deserialize_byte_buf() deserialize_option() deserialize_unit()
        deserialize_seq() deserialize_map()
        deserialize_unit_struct(name: &'static str)
        deserialize_newtype_struct(name: &'static str)
        deserialize_tuple(length: usize)
        deserialize_tuple_struct(name: &'static str, length: usize)
        deserialize_struct(name: &'static str, fields: &'static [&'static str])
        deserialize_enum(name: &'static str, variants: &'static [&'static str])
    }
}

macro_rules! pass_on_values {
    ($($method:ident($($value:ident: $kind:ty)?))*) => {$(
        fn $method<E: Error>(self $(, $value: $kind)?) -> Result<T::Value, E> {
            self.0.$method($($value)?)
        }
    )*};
}

impl<'de, T: Visitor<'de>> Visitor<'de> for Watched<'_, T> {
    type Value = T::Value;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.expecting(formatter)
    }

    fn visit_f64<E: Error>(self, float: f64) -> Result<T::Value, E> {
        // A type that takes no float has the better error.
        let value = self.0.visit_f64::<E>(float)?;
        self.1.check(float).map(|()| value)
    }

    pass_on_values! {
        visit_none() visit_unit() visit_bool(value: bool) visit_char(value: char) visit_f32(value: f32)
        visit_i8(value: i8) visit_i16(value: i16) visit_i32(value: i32) visit_i64(value: i64) visit_i128(value: i128)
        visit_u8(value: u8) visit_u16(value: u16) visit_u32(value: u32) visit_u64(value: u64) visit_u128(value: u128)
        visit_str(value: &str) visit_borrowed_str(value: &'de str) visit_string(value: String)
        visit_bytes(value: &[u8]) visit_borrowed_bytes(value: &'de [u8]) visit_byte_buf(value: Vec<u8>)
    }

    fn visit_some<D: Deserializer<'de>>(self, inner: D) -> Result<T::Value, D::Error> {
        self.0.visit_some(Watched(inner, self.1))
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, inner: D) -> Result<T::Value, D::Error> {
        self.0.visit_newtype_struct(Watched(inner, self.1))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, items: A) -> Result<T::Value, A::Error> {
        self.0.visit_seq(Watched(items, self.1))
    }

    fn visit_map<A: MapAccess<'de>>(self, entries: A) -> Result<T::Value, A::Error> {
        self.0.visit_map(Watched(entries, self.1))
    }

    fn visit_enum<A: EnumAccess<'de>>(self, variant: A) -> Result<T::Value, A::Error> {
        self.0.visit_enum(Watched(variant, self.1))
    }
}

impl<'de, T: DeserializeSeed<'de>> DeserializeSeed<'de> for Watched<'_, T> {
    type Value = T::Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<T::Value, D::Error> {
        self.0.deserialize(Watched(deserializer, self.1))
    }
}

impl<'de, T: SeqAccess<'de>> SeqAccess<'de> for Watched<'_, T> {
    type Error = T::Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, T::Error> {
        self.0.next_element_seed(Watched(seed, self.1))
    }
}

impl<'de, T: MapAccess<'de>> MapAccess<'de> for Watched<'_, T> {
    type Error = T::Error;

    /// A key is a string, in which the scan does not look.
    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, T::Error> {
        self.0.next_key_seed(seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, T::Error> {
        self.0.next_value_seed(Watched(seed, self.1))
    }
}

impl<'a, 'de, T: EnumAccess<'de>> EnumAccess<'de> for Watched<'a, T> {
    type Error = T::Error;
    type Variant = Watched<'a, T::Variant>;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self::Variant), T::Error> {
        let (name, content) = self.0.variant_seed(seed)?;
        Ok((name, Watched(content, self.1)))
    }
}

impl<'de, T: VariantAccess<'de>> VariantAccess<'de> for Watched<'_, T> {
    type Error = T::Error;

    fn unit_variant(self) -> Result<(), T::Error> {
        self.0.unit_variant()
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, T::Error> {
        self.0.newtype_variant_seed(Watched(seed, self.1))
    }

    pass_on_requests! {
        tuple_variant(length: usize)
        struct_variant(fields: &'static [&'static str])
    }
}
