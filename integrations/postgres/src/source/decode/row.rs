//! Shows a row to serde as a map from the names of its columns to their values.

use std::fmt::Display;

use serde::de::value::{MapAccessDeserializer, StrDeserializer};
use serde::de::{self, DeserializeOwned, DeserializeSeed, MapAccess};
use thiserror::Error;

use super::value::{Kind, Value};

/// A column of a table.
#[derive(Clone, Debug)]
pub struct Column {
    /// Its name.
    pub name: String,
    /// What its text means.
    pub kind: Kind,
}

/// A row does not fit the user's type.
#[derive(Debug, PartialEq, Eq, Error)]
#[error("{reason}")]
pub struct Unfit {
    /// serde does not tell it for a flattened field.
    pub(crate) column: Option<String>,
    pub(crate) reason: String,
}

impl de::Error for Unfit {
    fn custom<T: Display>(reason: T) -> Unfit {
        Unfit { column: None, reason: reason.to_string() }
    }

    fn missing_field(field: &'static str) -> Unfit {
        Unfit { column: Some(field.to_owned()), reason: "the row has no such column".to_owned() }
    }
}

/// Decodes a row. Generated columns come last, and have no values.
pub fn row<R: DeserializeOwned>(columns: &[Column], values: &[Option<&str>]) -> Result<R, Unfit> {
    if columns.iter().filter(|column| column.kind != Kind::Generated).count() != values.len() {
        return Err(de::Error::custom("the row has other columns than its table"));
    }
    R::deserialize(MapAccessDeserializer::new(Columns { columns, values }))
}

/// The rest of a row.
struct Columns<'a> {
    columns: &'a [Column],
    values: &'a [Option<&'a str>],
}

impl Column {
    fn blame(&self, unfit: Unfit) -> Unfit {
        Unfit { column: Some(self.name.clone()), ..unfit }
    }
}

impl<'de> MapAccess<'de> for Columns<'_> {
    type Error = Unfit;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, Unfit> {
        let Some(column) = self.columns.first() else { return Ok(None) };
        seed.deserialize(StrDeserializer::new(&column.name)).map(Some).map_err(|unfit| column.blame(unfit))
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Unfit> {
        let Some(column) = self.columns.split_off_first() else {
            return Err(de::Error::custom("the type reads more values than names"));
        };
        let text = self.values.split_off_first().copied().flatten();
        seed.deserialize(Value { kind: &column.kind, text }).map_err(|unfit| column.blame(unfit))
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use serde::Deserialize;

    use super::*;

    #[derive(Deserialize)]
    struct One<T> {
        value: T,
    }

    fn read<T: DeserializeOwned>(kind: Kind, text: Option<&str>) -> Result<T, Unfit> {
        let columns =
            [Column { name: "value".into(), kind }, Column { name: "unused".into(), kind: Kind::Generated }];
        row(&columns, &[text]).map(|one: One<T>| one.value)
    }

    fn array_of(element: Kind) -> Kind {
        Kind::Array { element: Box::new(element), delimiter: ',' }
    }

    #[test]
    fn arrays_keep_their_nulls_quotes_and_dimensions() {
        let texts = read(array_of(Kind::Text), Some(r#"[0:4]={a,NULL,"NULL","","},\"\\é"}"#));
        let expected = [Some("a"), None, Some("NULL"), Some(""), Some("},\"\\é")];
        assert_eq!(texts, Ok(expected.map(|text| text.map(String::from))));
        assert_eq!(read(array_of(Kind::Integer), Some("{{1,2},{3,4}}")), Ok(vec![[1, 2], [3, 4]]));
        assert_eq!(read(array_of(Kind::Integer), Some("{}")), Ok(Vec::<u8>::new()));
    }

    #[test]
    fn the_null_of_json_fits_an_option() {
        assert_eq!(read(Kind::Json, Some("null")), Ok(None::<Vec<u8>>));
        assert_eq!(read(Kind::Text, Some("null")), Ok(Some("null".to_owned())));
    }

    #[test]
    fn a_timestamp_is_rfc_3339_or_a_system_time() {
        let text = Some("2001-09-09 01:46:40.25+00");
        assert_eq!(read(Kind::Timestamp, text), Ok("2001-09-09T01:46:40.25Z".to_owned()));
        assert_eq!(
            read(Kind::Timestamp, text),
            Ok(SystemTime::UNIX_EPOCH + Duration::from_millis(1_000_000_000_250))
        );
    }

    #[test]
    fn a_value_that_would_lose_something_names_its_column() {
        for unfit in [
            read::<u8>(Kind::Integer, Some("256")).unwrap_err(),
            read::<i64>(Kind::Text, Some("1.5")).unwrap_err(),
            read::<String>(Kind::Text, None).unwrap_err(),
            read::<[u8; 1]>(array_of(Kind::Integer), Some("{1,2}")).unwrap_err(),
            read::<SystemTime>(Kind::Timestamp, Some("infinity")).unwrap_err(),
            read::<SystemTime>(Kind::Timestamp, Some("2001-01-01 00:00:00+00 BC")).unwrap_err(),
            row::<One<u8>>(&[], &[]).err().unwrap(),
            row::<One<Option<u8>>>(&[Column { name: "value".into(), kind: Kind::Generated }], &[])
                .err()
                .unwrap(),
        ] {
            assert_eq!(unfit.column.as_deref(), Some("value"), "{unfit}");
        }
    }
}
