//! Shows a primary key to serde: as a single value, as a tuple, or as a struct.

use serde::Deserializer;
use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{DeserializeOwned, Error as _, Visitor};

use super::row::{Column, Unfit};
use super::value::Value;

/// Decodes the columns at these places of a row. The type must read them all, or two rows could get the same key.
pub(crate) fn key<K: DeserializeOwned>(
    columns: &[Column],
    values: &[Option<&str>],
    places: &[usize],
) -> Result<K, Unfit> {
    let parts = Parts { columns, values, places };
    match places {
        [only] => {
            K::deserialize(parts.value(*only)).or_else(|unfit| K::deserialize(parts).map_err(|_| unfit))
        }
        _ => K::deserialize(parts),
    }
}

#[derive(Clone, Copy)]
struct Parts<'a> {
    columns: &'a [Column],
    values: &'a [Option<&'a str>],
    places: &'a [usize],
}

impl<'a> Parts<'a> {
    fn value(self, place: usize) -> Value<'a> {
        Value {
            kind: &self.columns[place].kind,
            text: self.values.get(place).copied().flatten(),
            budget: None,
        }
    }

    fn values(self) -> impl Iterator<Item = Value<'a>> {
        self.places.iter().map(move |place| self.value(*place))
    }
}

impl<'de> Deserializer<'de> for Parts<'_> {
    type Error = Unfit;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Unfit> {
        SeqDeserializer::new(self.values()).deserialize_any(visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Unfit> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Unfit> {
        let names = self.places.iter().map(|place| self.columns[*place].name.as_str());
        if let Some(name) = names.clone().find(|name| !fields.contains(name)) {
            return Err(Unfit::custom(format!("it has no field {name}")));
        }
        MapDeserializer::new(names.zip(self.values())).deserialize_any(visitor)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit unit_struct seq
        tuple tuple_struct map enum identifier ignored_any
    }
}

#[cfg(test)]
mod tests {
    use super::super::Kind;
    use super::*;

    #[derive(Debug, PartialEq, serde::Deserialize)]
    struct Named {
        a: u8,
        b: u8,
    }

    fn read<K: DeserializeOwned>(places: &[usize]) -> Option<K> {
        let columns = ["a", "b", "c"].map(|name| Column { name: name.into(), kind: Kind::Integer });
        key(&columns, &[Some("1"), Some("2"), Some("3")], places).ok()
    }

    #[test]
    fn a_key_is_a_value_a_tuple_or_a_struct() {
        assert_eq!(read(&[2]), Some(3));
        assert_eq!(read(&[1, 0]), Some((2, "1".to_owned())));
        assert_eq!(read(&[1, 0]), Some(Named { a: 1, b: 2 }));
    }

    #[test]
    fn a_key_that_leaves_out_a_column_is_refused() {
        assert_eq!(read::<u8>(&[0, 1]), None);
        assert_eq!(read::<(u8, u8)>(&[0, 1, 2]), None);
        assert_eq!(read::<Named>(&[0, 1, 2]), None);
    }
}
