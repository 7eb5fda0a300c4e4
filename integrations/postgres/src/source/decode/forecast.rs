//! Finds out that a value is too large before anything of it is built. That is possible if the user's type is one of
//! serde_json's, because these keep everything.

use std::any::type_name;
use std::fmt;

use serde::de::{self, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};

/// Only a text of at least this size gets a forecast. A shorter one cannot grow enough to be worth a second pass.
const TEXT_BYTES_MIN: usize = 256 << 10;

/// Whether [`Shadow`] can stand in for a `T` that is decoded from this text.
pub(super) fn applies<T>(text: &str) -> bool {
    text.len() >= TEXT_BYTES_MIN && keeps_all::<T>()
}

/// Whether `T` is one of serde_json's types.
pub(super) fn keeps_all<T>() -> bool {
    [type_name::<Value>(), type_name::<Vec<Value>>(), type_name::<Map<String, Value>>()]
        .contains(&type_name::<T>())
}

/// Whether `T` is the type of a forecast.
pub(super) fn is_shadow<T>() -> bool {
    type_name::<T>() == type_name::<Shadow>()
}

/// Has the size of a [`Value`], and reads what that would read. So it costs the same budget, but it allocates nothing.
#[derive(Default)]
pub(super) struct Shadow {
    _room: Value,
}

struct ShadowKey {
    _room: String,
}

impl<'de> Deserialize<'de> for Shadow {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Shadow, D::Error> {
        input.deserialize_any(Shadow::default())
    }
}

impl<'de> Deserialize<'de> for ShadowKey {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<ShadowKey, D::Error> {
        input.deserialize_str(Shadow::default()).map(|_| ShadowKey { _room: String::new() })
    }
}

macro_rules! scalars {
    ($($method:ident($($type:ty)?))*) => {$(
        fn $method<E: de::Error>(self, $(_: $type)?) -> Result<Shadow, E> {
            Ok(self)
        }
    )*};
}

impl<'de> Visitor<'de> for Shadow {
    type Value = Shadow;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    scalars!(visit_unit() visit_bool(bool) visit_i64(i64) visit_u64(u64) visit_f64(f64) visit_str(&str));

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Shadow, A::Error> {
        while elements.next_element::<Shadow>()?.is_some() {}
        Ok(self)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Shadow, A::Error> {
        while entries.next_entry::<ShadowKey, Shadow>()?.is_some() {}
        Ok(self)
    }
}
