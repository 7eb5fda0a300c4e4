//! The row that the cluster has stored, as the source of the large values that an update has not changed.
//!
//! The stored row has the user's type, so PostgreSQL's text for it is gone. Its fields are taken in the form in which a
//! table stores them, because the type must be able to read that form anyway.

use std::fmt;

use lovebird_core::format::codec::{Data, from_cbor, is_same_cbor, to_cbor};
use serde::de::value::{MapAccessDeserializer, MapDeserializer, SeqDeserializer};
use serde::de::{self, Error as _, IntoDeserializer, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

use super::row::Unfit;

pub(super) struct StoredRow {
    encoded: Vec<u8>,
    fields: Vec<(Stored, Stored)>,
}

/// Any value. JSON would lose NaN, the types of a map's keys, and `Some(None)`.
pub(super) enum Stored {
    Null,
    Some(Box<Stored>),
    Bool(bool),
    U64(u64),
    I64(i64),
    U128(u128),
    I128(i128),
    F32(f32),
    F64(f64),
    Text(String),
    Bytes(Vec<u8>),
    Array(Vec<Stored>),
    Map(Vec<(Stored, Stored)>),
}

impl StoredRow {
    pub(super) fn of<R: Data>(row: &R) -> Result<StoredRow, Unfit> {
        let encoded = to_cbor(row).map_err(Unfit::custom)?;
        match from_cbor(&encoded).map_err(Unfit::custom)? {
            Stored::Map(fields) => Ok(StoredRow { encoded, fields }),
            _ => Err(Unfit::custom("the type is not stored as a struct or a map")),
        }
    }

    /// The field that has come from this column. Returns `None` if the type has left it out, as with `skip_serializing_if`.
    pub(super) fn field_of<R: Data>(&self, column: &str) -> Result<Option<&Stored>, Unfit> {
        let is_column = |name: &Stored| matches!(name, Stored::Text(name) if name == column);
        if let Some((_, value)) = self.fields.iter().find(|(name, _)| is_column(name)) {
            return Ok(Some(value));
        }
        // serde does not tell the aliases of a field. But under an alias, the field gives the same row as under its name.
        let alias = Stored::Text(column.to_owned());
        for (renamed, (_, value)) in self.fields.iter().enumerate() {
            let fields = self.fields.iter().enumerate();
            let fields =
                fields.map(|(index, (name, value))| (if index == renamed { &alias } else { name }, value));
            if self.is_result_of::<R>(fields) {
                return Ok(Some(value));
            }
        }
        // That search proves nothing for a type that encodes equal rows differently.
        if self.is_result_of::<R>(entries(&self.fields)) {
            return Ok(None);
        }
        Err(Unfit::custom(
            "the stored row has no field of that name, and its form varies, as with a HashSet. Use ordered collections \
             such as BTreeSet, or do without flatten and alias",
        ))
    }

    fn is_result_of<'a, R: Data>(&self, fields: impl Iterator<Item = (&'a Stored, &'a Stored)>) -> bool {
        let row = R::deserialize(MapAccessDeserializer::new(MapDeserializer::<_, Unfit>::new(fields)));
        row.is_ok_and(|row| to_cbor(&row).is_ok_and(|encoded| is_same_cbor(&encoded, &self.encoded)))
    }
}

fn entries(map: &[(Stored, Stored)]) -> impl Iterator<Item = (&Stored, &Stored)> {
    map.iter().map(|(key, value)| (key, value))
}

impl<'de> Deserialize<'de> for Stored {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Stored, D::Error> {
        deserializer.deserialize_any(StoredVisitor)
    }
}

struct StoredVisitor;

macro_rules! scalars {
    ($($method:ident($type:ty) $variant:ident),*) => {$(
        fn $method<E: de::Error>(self, value: $type) -> Result<Stored, E> {
            Ok(Stored::$variant(value.into()))
        }
    )*};
}

impl<'de> Visitor<'de> for StoredVisitor {
    type Value = Stored;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    scalars!(
        visit_bool(bool) Bool, visit_u64(u64) U64, visit_i64(i64) I64, visit_u128(u128) U128, visit_i128(i128) I128,
        visit_f32(f32) F32, visit_f64(f64) F64, visit_str(&str) Text, visit_bytes(&[u8]) Bytes
    );

    fn visit_unit<E: de::Error>(self) -> Result<Stored, E> {
        Ok(Stored::Null)
    }

    fn visit_some<D: Deserializer<'de>>(self, content: D) -> Result<Stored, D::Error> {
        Box::deserialize(content).map(Stored::Some)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, elements: A) -> Result<Stored, A::Error> {
        Vec::deserialize(de::value::SeqAccessDeserializer::new(elements)).map(Stored::Array)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Stored, A::Error> {
        let mut entries = Vec::new();
        while let Some(entry) = map.next_entry()? {
            entries.push(entry);
        }
        Ok(Stored::Map(entries))
    }
}

impl IntoDeserializer<'_, Unfit> for &Stored {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

impl<'de> Deserializer<'de> for &Stored {
    type Error = Unfit;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Unfit> {
        match self {
            Stored::Null => visitor.visit_unit(),
            Stored::Some(content) => visitor.visit_some(&**content),
            Stored::Bool(value) => visitor.visit_bool(*value),
            Stored::U64(value) => visitor.visit_u64(*value),
            Stored::I64(value) => visitor.visit_i64(*value),
            Stored::U128(value) => visitor.visit_u128(*value),
            Stored::I128(value) => visitor.visit_i128(*value),
            Stored::F32(value) => visitor.visit_f32(*value),
            Stored::F64(value) => visitor.visit_f64(*value),
            Stored::Text(text) => visitor.visit_str(text),
            Stored::Bytes(bytes) => visitor.visit_bytes(bytes),
            Stored::Array(elements) => SeqDeserializer::new(elements.iter()).deserialize_any(visitor),
            Stored::Map(map) => MapDeserializer::new(entries(map)).deserialize_any(visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Unfit> {
        match self {
            Stored::Null => visitor.visit_none(),
            Stored::Some(content) => visitor.visit_some(&**content),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Unfit> {
        // `RawValue` writes a struct, but asks for a newtype.
        if name.starts_with("$serde_json") {
            return self.deserialize_any(visitor);
        }
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Unfit> {
        match self {
            Stored::Text(variant) => visitor.visit_enum(variant.as_str().into_deserializer()),
            Stored::Map(map) => {
                visitor.visit_enum(MapAccessDeserializer::new(MapDeserializer::new(entries(map))))
            }
            _ => self.deserialize_any(visitor),
        }
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit unit_struct seq tuple
        tuple_struct map struct identifier ignored_any
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::Serialize;

    use super::super::{Column, Kind, completed_row, row, row_without};
    use super::*;

    fn columns(kind: Kind) -> [Column; 2] {
        [Column { name: "count".into(), kind: Kind::Integer }, Column { name: "body".into(), kind }]
    }

    /// An update of `count` must give the same row as if PostgreSQL had sent `body` too.
    fn assert_completes<R: Data>(kind: Kind, body: &str) {
        let columns = columns(kind);
        let stored: R = row(&columns, &[Some("1"), Some(body)]).unwrap();
        let expected: R = row(&columns, &[Some("2"), Some(body)]).unwrap();
        assert!(row_without::<R>(&columns, &[Some("2"), None], &[1]).is_none());
        let completed = completed_row(&columns, &[Some("2"), None], &[1], &stored).unwrap();
        assert_eq!(to_cbor(&completed), to_cbor(&expected), "{body}");
    }

    #[derive(Serialize, Deserialize)]
    struct Plain<T> {
        count: u8,
        body: T,
    }

    #[derive(Serialize, Deserialize)]
    enum Shape {
        Point,
        Line { length: i128 },
    }

    #[test]
    fn a_value_survives_whatever_its_stored_form() {
        let floats = Kind::Array { element: Box::new(Kind::Float), delimiter: ',' };
        assert_completes::<Plain<Vec<Option<f32>>>>(floats, "{NaN,-Infinity,NULL,0.1}");
        assert_completes::<Plain<Option<Vec<u8>>>>(Kind::Bytes, "\\x00ff");
        assert_completes::<Plain<String>>(Kind::Json, "\"quoted\"");
        assert_completes::<Plain<BTreeMap<u8, Shape>>>(
            Kind::Json,
            r#"{"1":"Point","2":{"Line":{"length":-7}}}"#,
        );
        assert_completes::<BTreeMap<String, serde_json::Value>>(Kind::Json, "[null,1.5]");
    }

    #[derive(Serialize, Deserialize)]
    struct Aliased {
        other: Option<String>,
        #[serde(default, alias = "body", skip_serializing_if = "String::is_empty")]
        text: String,
    }

    #[derive(Serialize, Deserialize)]
    struct Flattened {
        count: u8,
        #[serde(flatten)]
        rest: Aliased,
    }

    #[test]
    fn a_field_is_found_under_its_alias_or_gets_its_default() {
        for body in ["large", ""] {
            assert_completes::<Aliased>(Kind::Text, body);
            assert_completes::<Flattened>(Kind::Text, body);
        }
    }

    #[test]
    fn a_type_that_forgives_errors_still_gets_its_value() {
        fn or_empty<'de, D: Deserializer<'de>>(text: D) -> Result<String, D::Error> {
            Ok(String::deserialize(text).unwrap_or_default())
        }
        #[derive(Serialize, Deserialize)]
        struct Lenient(#[serde(deserialize_with = "or_empty")] String);
        assert_completes::<Plain<Lenient>>(Kind::Text, "large");
    }

    #[test]
    fn a_type_without_the_column_needs_no_stored_row() {
        #[derive(Deserialize)]
        struct Count {
            count: u8,
        }
        assert_eq!(row_without::<Count>(&columns(Kind::Text), &[Some("2"), None], &[1]).unwrap().count, 2);
    }
}
