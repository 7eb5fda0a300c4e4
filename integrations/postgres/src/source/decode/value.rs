//! Shows one value to serde. The user's type says what it wants, and the column's type decides if it says nothing.

use std::any::type_name;
use std::borrow::Cow;
use std::str::FromStr;

use lovebird_input::json::numbers::Float;
use lovebird_input::json::{ExactNumbers, decimals};
use serde::Deserializer;
use serde::de::value::SeqDeserializer;
use serde::de::{DeserializeSeed, Error as _, IntoDeserializer, SeqAccess, Visitor};
use tokio_postgres::types::Type;

use super::budget::Budget;
use super::exact;
use super::forecast::{self, Shadow};
use super::row::Unfit;
use super::text::{self, Element, Elements};

/// What the text of a value means.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Kind {
    /// `t` or `f`.
    Bool,
    /// An integer of up to 64 bits.
    Integer,
    /// A floating-point number.
    Float,
    /// `json` or `jsonb`. A `serde_json::Value` gets it like `AnyJson`.
    Json,
    /// The same, but what a `serde_json::Value` would change or refuse is a string.
    AnyJson,
    /// `bytea`.
    Bytes,
    /// A timestamp with or without a zone.
    Timestamp,
    /// An array with any number of dimensions.
    Array {
        /// The kind of its elements.
        element: Box<Kind>,
        /// The letter between them.
        delimiter: char,
    },
    /// Any other type. `numeric` is among them, so that it loses no digit.
    Text,
    /// A column whose values are not in the stream.
    Generated,
}

impl Kind {
    /// For the OID of a type that is neither an array nor a domain.
    pub fn of_scalar(oid: u32) -> Kind {
        match Type::from_oid(oid) {
            Some(Type::BOOL) => Kind::Bool,
            Some(Type::INT2 | Type::INT4 | Type::INT8 | Type::OID) => Kind::Integer,
            Some(Type::FLOAT4 | Type::FLOAT8) => Kind::Float,
            Some(Type::JSON | Type::JSONB) => Kind::Json,
            Some(Type::BYTEA) => Kind::Bytes,
            Some(Type::TIMESTAMP | Type::TIMESTAMPTZ) => Kind::Timestamp,
            _ => Kind::Text,
        }
    }

    /// The kind for a row type that must take any value.
    pub fn for_any_value(self) -> Kind {
        match self {
            Kind::Json => Kind::AnyJson,
            Kind::Array { element, delimiter } => {
                Kind::Array { element: Box::new(element.for_any_value()), delimiter }
            }
            kind => kind,
        }
    }
}

#[derive(Clone, Copy)]
pub(super) struct Value<'a> {
    pub(super) kind: &'a Kind,
    pub(super) text: Option<&'a str>,
    /// Only the whole value of a column has this, for a [`forecast`].
    pub(super) budget: Option<&'a Budget>,
}

/// Passes a request on to serde_json, and fails where the type would round a number.
macro_rules! read_json {
    ($value:expr, $method:ident($($argument:expr),*)) => {{
        let json = $value.text()?.as_bytes();
        let numbers = ExactNumbers::of(json).map_err(Unfit::custom)?;
        let mut reader = serde_json::Deserializer::from_reader(json);
        numbers.over(&mut reader).$method($($argument),*).map_err(Unfit::custom)
    }};
}

/// For a text that has no number at risk, or a type that keeps nothing.
fn unchecked_json<'de, V: Visitor<'de>>(text: &str, visitor: V) -> Result<V::Value, Unfit> {
    let mut reader = serde_json::Deserializer::from_reader(text.as_bytes());
    reader.deserialize_any(visitor).map_err(Unfit::custom)
}

impl<'a> Value<'a> {
    fn is_null(self) -> bool {
        self.text.is_none() && *self.kind != Kind::Generated
    }

    fn text(self) -> Result<&'a str, Unfit> {
        self.text.ok_or_else(|| match self.kind {
            Kind::Generated => {
                Unfit::custom("PostgreSQL sends a generated column only from version 18 on, if it is STORED and the publication has \
                 publish_generated_columns, so leave it out of a struct")
            }
            _ => Unfit::custom("it has NULL, which needs an `Option`"),
        })
    }

    /// `what` names the result of `convert` for the error.
    fn read<T>(self, what: &str, convert: impl FnOnce(&'a str) -> Option<T>) -> Result<T, Unfit> {
        let text = self.text()?;
        convert(text).ok_or_else(|| Unfit::custom(format_args!("expected {what}, found {text:?}")))
    }

    fn number<T: FromStr>(self) -> Result<T, Unfit> {
        self.read(type_name::<T>(), |text| text.parse().ok())
    }

    fn float<T: FromStr>(self, float: Float) -> Result<T, Unfit> {
        let number = self.number()?;
        float.check(self.text()?).map(|()| number).map_err(Unfit::custom)
    }

    fn array<'de, V: Visitor<'de>>(
        self,
        element: &Kind,
        delimiter: char,
        visitor: V,
    ) -> Result<V::Value, Unfit> {
        let elements = self.read("an array", |text| text::elements(text, delimiter))?;
        let mut array = Array { kind: self.kind, element, elements };
        let value = visitor.visit_seq(&mut array)?;
        match array.elements.count() {
            0 => Ok(value),
            more => Err(Unfit::custom(format_args!("the array has {more} more elements than the type"))),
        }
    }
}

struct Array<'a> {
    kind: &'a Kind,
    element: &'a Kind,
    elements: Elements<'a>,
}

impl<'de> SeqAccess<'de> for Array<'_> {
    type Error = Unfit;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Unfit> {
        let Some(next) = self.elements.next() else { return Ok(None) };
        let next = next.ok_or_else(|| Unfit::custom("expected an array"))?;
        let value = match &next {
            Element::Null => Value { kind: self.element, text: None, budget: None },
            Element::Text(text) => Value { kind: self.element, text: Some(text), budget: None },
            Element::Array(text) => Value { kind: self.kind, text: Some(text), budget: None },
        };
        seed.deserialize(value).map(Some)
    }
}

impl IntoDeserializer<'_, Unfit> for Value<'_> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

macro_rules! numbers {
    ($($method:ident $visit:ident),*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Unfit> {
            visitor.$visit(self.number()?)
        }
    )*};
}

impl<'de> Deserializer<'de> for Value<'_> {
    type Error = Unfit;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Unfit> {
        if let Some(budget) = self.budget
            && self.text.is_some_and(forecast::applies::<V::Value>)
        {
            budget.rehearse::<Shadow>(Value { budget: None, ..self })?;
        }
        match self.kind {
            _ if self.is_null() => visitor.visit_unit().map_err(|other| self.text().err().unwrap_or(other)),
            Kind::Bool => visitor.visit_bool(self.text()? == "t"),
            Kind::Integer => visitor.visit_i64(self.number()?),
            // JSON would turn NaN and the infinities into null.
            Kind::Float if self.number::<f64>()?.is_finite() => visitor.visit_f64(self.number()?),
            Kind::Json if forecast::is_shadow::<V::Value>() => unchecked_json(self.text()?, visitor),
            Kind::Json if !forecast::keeps_all::<V::Value>() => read_json!(self, deserialize_any(visitor)),
            Kind::Json | Kind::AnyJson => match exact::respelled(self.text()?) {
                Some(text) => unchecked_json(&text, visitor),
                None => visitor.visit_str(self.text()?),
            },
            Kind::Array { element, delimiter } => self.array(element, *delimiter, visitor),
            _ => self.deserialize_str(visitor),
        }
    }

    numbers!(
        deserialize_i8 visit_i8, deserialize_i16 visit_i16, deserialize_i32 visit_i32, deserialize_i64 visit_i64,
        deserialize_u8 visit_u8, deserialize_u16 visit_u16, deserialize_u32 visit_u32, deserialize_u64 visit_u64,
        deserialize_i128 visit_i128, deserialize_u128 visit_u128
    );

    fn deserialize_f32<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Unfit> {
        visitor.visit_f32(self.float(Float::Single)?)
    }

    fn deserialize_f64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Unfit> {
        visitor.visit_f64(self.float(Float::Double)?)
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Unfit> {
        let text = self.text()?;
        decimals::check_string::<V::Value>(text).map_err(Unfit::custom)?;
        let timestamp = if *self.kind == Kind::Timestamp { text::rfc_3339(text) } else { None };
        visitor.visit_str(&timestamp.map_or(Cow::Borrowed(text), Cow::Owned))
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Unfit> {
        self.deserialize_str(visitor)
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Unfit> {
        match self.kind {
            Kind::Bytes => visitor.visit_byte_buf(self.read("bytes", text::bytes)?),
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Unfit> {
        self.deserialize_bytes(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Unfit> {
        let is_json_null = *self.kind == Kind::Json && self.text.map(str::trim) == Some("null");
        if self.is_null() || is_json_null { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Unfit> {
        match (self.kind, self.text) {
            (Kind::Json, Some(_)) => read_json!(self, deserialize_newtype_struct(name, visitor)),
            _ => visitor.visit_newtype_struct(self),
        }
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Unfit> {
        match self.kind {
            Kind::Bytes => {
                SeqDeserializer::new(self.read("bytes", text::bytes)?.into_iter()).deserialize_any(visitor)
            }
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, Unfit> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Unfit> {
        if (self.kind, name) != (&Kind::Timestamp, "SystemTime") {
            return self.deserialize_any(visitor);
        }
        let parts = self.read("a time from 1970 to 9999", text::unix_time)?;
        SeqDeserializer::new(parts.into_iter()).deserialize_any(visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Unfit> {
        match self.kind {
            Kind::Json => read_json!(self, deserialize_enum(name, variants, visitor)),
            _ => visitor.visit_enum(self.text()?.into_deserializer()),
        }
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Unfit> {
        visitor.visit_unit()
    }

    serde::forward_to_deserialize_any!(bool char unit unit_struct tuple_struct map identifier);
}
