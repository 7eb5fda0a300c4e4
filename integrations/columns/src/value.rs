//! Any value of serde. Unlike a JSON value, it keeps 128-bit integers, NaN, bytes, and keys that are not strings.

use std::fmt;

use lovebird_core::format::codec::{CodecError, from_cbor, to_cbor};
use serde::de::{MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Begins an escape. Unicode reserves this noncharacter for a program's own use, so ordinary text stays as it is.
const ESCAPE: char = '\u{fdd0}';

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Value {
    Null,
    /// `Some` around `Null`, or around another such `Some`. Any other value stands for its `Some`, too.
    Some(Box<Value>),
    Bool(bool),
    Integer(i128),
    /// An integer above `i128::MAX`.
    Huge(u128),
    F32(f32),
    F64(f64),
    Text(String),
    Bytes(Vec<u8>),
    List(Vec<Value>),
    /// A key that is not a string has become its JSON.
    Map(Vec<(String, Value)>),
}

impl Value {
    pub(crate) fn of(value: &impl Serialize) -> Result<Value, CodecError> {
        from_cbor(&to_cbor(value)?)
    }

    pub(crate) fn some(self) -> Value {
        if matches!(self, Value::Null | Value::Some(_)) { Value::Some(Box::new(self)) } else { self }
    }

    pub(crate) fn is_nan(&self) -> bool {
        matches!(self, Value::F32(number) if number.is_nan())
            || matches!(self, Value::F64(number) if number.is_nan())
    }

    /// Whether it has a `Some` that SQL and JSON cannot tell from `None`.
    pub(crate) fn has_some(&self) -> bool {
        match self {
            Value::Some(_) => true,
            Value::List(values) => values.iter().any(Value::has_some),
            Value::Map(entries) => entries.iter().any(|(_, value)| value.has_some()),
            _ => false,
        }
    }

    /// Turns each such `Some` into `{"Some": …}`.
    pub(crate) fn spelled_out(self) -> Value {
        match self {
            Value::Some(value) => Value::Map(vec![("Some".to_owned(), value.spelled_out())]),
            Value::List(values) => Value::List(values.into_iter().map(Value::spelled_out).collect()),
            Value::Map(entries) => {
                Value::Map(entries.into_iter().map(|(key, value)| (key, value.spelled_out())).collect())
            }
            other => other,
        }
    }

    pub(crate) fn json(&self) -> String {
        serde_json::to_string(self).expect("all keys are strings")
    }

    pub(crate) fn into_text(self) -> String {
        match self {
            Value::Text(text) => text,
            other => other.json(),
        }
    }

    /// Replaces each NUL in a way that can be undone. PostgreSQL refuses it in `text` and in `jsonb`.
    pub(crate) fn escape_nul(&mut self) {
        match self {
            Value::Text(text) => escape_nul(text),
            Value::List(values) => values.iter_mut().for_each(Value::escape_nul),
            Value::Map(entries) => {
                for (key, value) in entries {
                    escape_nul(key);
                    value.escape_nul();
                }
            }
            _ => {}
        }
    }
}

fn escape_nul(text: &mut String) {
    if text.contains('\0') || text.contains(ESCAPE) {
        *text = text.replace(ESCAPE, &format!("{ESCAPE}1")).replace('\0', &format!("{ESCAPE}0"));
    }
}

/// The form for JSON, in which a float that is not finite is a string. serde_json would write `null`.
impl Serialize for Value {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Value::Null | Value::Some(_) => serializer.serialize_unit(),
            Value::Bool(value) => value.serialize(serializer),
            Value::Integer(number) => number.serialize(serializer),
            Value::Huge(number) => number.serialize(serializer),
            Value::F32(number) if number.is_finite() => number.serialize(serializer),
            Value::F32(number) => Value::F64(f64::from(*number)).serialize(serializer),
            Value::F64(f64::INFINITY) => "Infinity".serialize(serializer),
            Value::F64(f64::NEG_INFINITY) => "-Infinity".serialize(serializer),
            Value::F64(number) if number.is_nan() => "NaN".serialize(serializer),
            Value::F64(number) => number.serialize(serializer),
            Value::Text(text) => text.serialize(serializer),
            Value::Bytes(bytes) => bytes.serialize(serializer),
            Value::List(values) => values.serialize(serializer),
            Value::Map(entries) => serializer.collect_map(entries.iter().map(|(key, value)| (key, value))),
        }
    }
}

impl<'de> Deserialize<'de> for Value {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Value, D::Error> {
        deserializer.deserialize_any(AnyValue)
    }
}

struct AnyValue;

macro_rules! scalars {
    ($($method:ident($type:ty) => $variant:ident,)*) => {$(
        fn $method<E>(self, value: $type) -> Result<Value, E> {
            Ok(Value::$variant(value.into()))
        }
    )*};
}

impl<'de> Visitor<'de> for AnyValue {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    scalars! {
        visit_bool(bool) => Bool,
        visit_i64(i64) => Integer,
        visit_u64(u64) => Integer,
        visit_i128(i128) => Integer,
        visit_f32(f32) => F32,
        visit_f64(f64) => F64,
        visit_str(&str) => Text,
        visit_bytes(&[u8]) => Bytes,
    }

    fn visit_u128<E>(self, number: u128) -> Result<Value, E> {
        Ok(i128::try_from(number).map_or(Value::Huge(number), Value::Integer))
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        Value::deserialize(deserializer).map(Value::some)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Value, A::Error> {
        let mut values = Vec::new();
        while let Some(value) = list.next_element()? {
            values.push(value);
        }
        Ok(Value::List(values))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Value, A::Error> {
        let mut entries = Vec::new();
        while let Some((key, value)) = map.next_entry::<Value, Value>()? {
            entries.push((key.spelled_out().into_text(), value));
        }
        Ok(Value::Map(entries))
    }
}
