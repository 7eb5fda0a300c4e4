//! Finds a number in a URL parameter that its field would round.

use std::{fmt, iter};

use serde::de::value::MapDeserializer;
use serde::de::{self, DeserializeOwned, Deserializer, IntoDeserializer, Visitor};

use crate::json::decimals;
use crate::json::numbers::Float;

/// Fails if the field `name` of `T` would round the number in `text`.
pub fn check_number<T: DeserializeOwned>(name: &str, text: &str) -> Result<(), String> {
    if text.parse::<f64>().is_err() {
        return Ok(());
    }
    let only_this = MapDeserializer::<_, Checked>::new(iter::once((name, Number(text))));
    T::deserialize(only_this).err().map_or(Ok(()), |Checked(result)| result)
}

/// As a deserializer, this gives a type nothing. It checks the number against what the type asks for, and fails with the result.
struct Number<'a>(&'a str);

#[derive(Debug)]
struct Checked(Result<(), String>);

impl<'de> Deserializer<'de> for Number<'_> {
    type Error = Checked;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Checked> {
        Err(Checked(decimals::check_string::<V::Value>(self.0)))
    }

    fn deserialize_f32<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Checked> {
        Err(Checked(Float::Single.check(self.0)))
    }

    fn deserialize_f64<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Checked> {
        Err(Checked(Float::Double.check(self.0)))
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Checked> {
        visitor.visit_some(self)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Checked> {
        visitor.visit_newtype_struct(self)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 char str string bytes byte_buf unit unit_struct seq tuple tuple_struct map
        struct enum identifier ignored_any
    }
}

impl IntoDeserializer<'_, Checked> for Number<'_> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

/// The real reading reports any other mistake.
impl de::Error for Checked {
    fn custom<T: fmt::Display>(_: T) -> Checked {
        Checked(Ok(()))
    }
}

impl fmt::Display for Checked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

impl std::error::Error for Checked {}
