//! Shows a row to serde as a map from the names of its columns to their values.

use std::cell::Cell;
use std::fmt::{self, Display, Write};

use lovebird_core::format::codec::Data;
use serde::de::value::{MapAccessDeserializer, StrDeserializer};
use serde::de::{self, DeserializeOwned, DeserializeSeed, Deserializer, MapAccess, Visitor};
use thiserror::Error;

use super::budget::Budget;
use super::stored::StoredRow;
use super::tape::Stored;
use super::value::{Kind, Value};

/// An error shows at most so much of a value.
pub(crate) const SHOWN_BYTES_MAX: usize = 300;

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
    /// Whether the row has used up its [`Budget`].
    pub(crate) is_too_large: bool,
}

impl Unfit {
    pub(super) fn too_large(column: Option<String>) -> Unfit {
        Unfit { column, reason: String::new(), is_too_large: true }
    }
}

/// Keeps the beginning of a text. A reason can quote a whole value.
struct Shown(String);

impl Write for Shown {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let end = text.floor_char_boundary(SHOWN_BYTES_MAX - self.0.len());
        self.0.push_str(&text[..end]);
        if end < text.len() { Err(fmt::Error) } else { Ok(()) }
    }
}

impl de::Error for Unfit {
    fn custom<T: Display>(reason: T) -> Unfit {
        let mut shown = Shown(String::new());
        // This only fails in order to stop early.
        let _ = write!(shown, "{reason}");
        Unfit { column: None, reason: shown.0, is_too_large: false }
    }

    fn missing_field(field: &'static str) -> Unfit {
        Unfit { column: Some(field.to_owned()), ..de::Error::custom("the row has no such column") }
    }
}

/// Decodes a row. Generated columns come last, and have no values.
pub fn row<R: DeserializeOwned>(columns: &[Column], values: &[Option<&str>]) -> Result<R, Unfit> {
    row_within(columns, values, &Budget::new(usize::MAX))
}

pub(crate) fn row_within<R: DeserializeOwned>(
    columns: &[Column],
    values: &[Option<&str>],
    budget: &Budget,
) -> Result<R, Unfit> {
    read(columns, values, &[], budget)
}

/// Decodes a row that lacks the values at the ascending places `unchanged`. Returns `None` if the type reads one of them,
/// or does not fit.
pub(crate) fn row_without<R: DeserializeOwned>(
    columns: &[Column],
    values: &[Option<&str>],
    unchanged: &[usize],
    budget: &Budget,
) -> Option<R> {
    // An error would not be enough, because a type may replace it by a default.
    let was_read = Cell::new(false);
    let gaps: Vec<Gap<'_>> =
        unchanged.iter().map(|&place| Gap { place, filling: Filling::Unknown(&was_read) }).collect();
    read(columns, values, &gaps, budget).ok().filter(|_| !was_read.get())
}

/// Decodes a row, and takes the values at the places `unchanged` from its `stored` version.
pub(crate) fn completed_row<R: Data>(
    columns: &[Column],
    values: &[Option<&str>],
    unchanged: &[usize],
    stored: R,
    budget: &Budget,
) -> Result<R, Unfit> {
    let stored = StoredRow::of(stored, budget)?;
    let mut gaps = Vec::new();
    for (place, column) in columns.iter().enumerate().filter(|(place, _)| unchanged.contains(place)) {
        let filling = if ignores::<R>(&column.name) {
            Filling::Nothing
        } else {
            let field = stored.field_of::<R>(&column.name, budget);
            let field =
                field.map_err(|unfit| if unfit.is_too_large { unfit } else { column.blame(unfit) })?;
            field.map_or(Filling::Nothing, Filling::Stored)
        };
        gaps.push(Gap { place, filling });
    }
    read(columns, values, &gaps, budget)
}

pub(crate) fn ignores<R: DeserializeOwned>(column: &str) -> bool {
    let was_read = Cell::new(false);
    drop(read::<R>(
        &[Column { name: column.to_owned(), kind: Kind::Text }],
        &[None],
        &[Gap { place: 0, filling: Filling::Unknown(&was_read) }],
        &Budget::new(usize::MAX),
    ));
    !was_read.get()
}

/// Whether the type can do without the values of this column. Only a struct is trusted with that: another type may ignore
/// a column that comes alone, and yet read it in a whole row.
pub(crate) fn skips<R: DeserializeOwned>(column: &str) -> bool {
    let fields = Cell::new(None);
    drop(R::deserialize(Fields(&fields)));
    fields.get().is_some_and(|fields| !fields.contains(&column)) && ignores::<R>(column)
}

/// Notes the fields of a struct, and gives it nothing.
struct Fields<'a>(&'a Cell<Option<&'static [&'static str]>>);

impl<'de> Deserializer<'de> for Fields<'_> {
    type Error = Unfit;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Unfit> {
        Err(de::Error::custom("there is no row"))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Unfit> {
        self.0.set(Some(fields));
        self.deserialize_any(visitor)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}

fn read<R: DeserializeOwned>(
    columns: &[Column],
    values: &[Option<&str>],
    gaps: &[Gap<'_>],
    budget: &Budget,
) -> Result<R, Unfit> {
    let mut sent = columns;
    while let [others @ .., Column { kind: Kind::Generated, .. }] = sent {
        sent = others;
    }
    if sent.len() != values.len() {
        return Err(de::Error::custom("the row has other columns than its table"));
    }
    let decoded =
        budget.decode(MapAccessDeserializer::new(Columns { columns, values, gaps, budget, next: 0 }));
    decoded.map_err(|unfit| match budget.costliest() {
        Some(place) if unfit.is_too_large => columns[place].blame(unfit),
        _ => unfit,
    })
}

/// A value that PostgreSQL has not sent.
struct Gap<'a> {
    place: usize,
    filling: Filling<'a>,
}

#[derive(Clone, Copy)]
enum Filling<'a> {
    /// The flag is set if the type asks for the value.
    Unknown(&'a Cell<bool>),
    Stored(Stored<'a>),
    /// The type does not see the column.
    Nothing,
}

/// What the type has yet to read of a row.
struct Columns<'a> {
    columns: &'a [Column],
    values: &'a [Option<&'a str>],
    /// In the order of their places.
    gaps: &'a [Gap<'a>],
    budget: &'a Budget,
    /// The place of the first of `columns` in the row.
    next: usize,
}

impl<'a> Columns<'a> {
    /// Returns `None` unless the next column is a gap.
    fn filling(&self) -> Option<Filling<'a>> {
        match self.gaps {
            [gap, ..] if gap.place == self.next => Some(gap.filling),
            _ => None,
        }
    }

    /// Passes the next column, and returns its text.
    fn advance(&mut self) -> Option<&'a str> {
        if let [gap, gaps @ ..] = self.gaps
            && gap.place == self.next
        {
            self.gaps = gaps;
        }
        if let [_, columns @ ..] = self.columns {
            self.columns = columns;
        }
        self.next += 1;
        let [text, values @ ..] = self.values else { return None };
        self.values = values;
        *text
    }
}

impl Column {
    fn blame(&self, unfit: Unfit) -> Unfit {
        Unfit { column: Some(self.name.clone()), ..unfit }
    }
}

impl<'de> MapAccess<'de> for Columns<'_> {
    type Error = Unfit;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, Unfit> {
        while matches!(self.filling(), Some(Filling::Nothing)) {
            self.advance();
        }
        let [column, ..] = self.columns else { return Ok(None) };
        seed.deserialize(StrDeserializer::new(&column.name)).map(Some).map_err(|unfit| column.blame(unfit))
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Unfit> {
        let [column, ..] = self.columns else {
            return Err(de::Error::custom("the type reads more values than names"));
        };
        let filling = self.filling();
        let place = self.next;
        let text = self.advance();
        let value = self.budget.for_value(place, || match filling {
            Some(Filling::Unknown(was_read)) => seed.deserialize(Unknown { was_read }),
            Some(Filling::Stored(value)) => seed.deserialize(value),
            _ => seed.deserialize(Value { kind: &column.kind, text, budget: Some(self.budget) }),
        });
        value.map_err(|unfit| column.blame(unfit))
    }
}

/// A value that can only be ignored.
struct Unknown<'a> {
    was_read: &'a Cell<bool>,
}

impl<'de> Deserializer<'de> for Unknown<'_> {
    type Error = Unfit;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Unfit> {
        self.was_read.set(true);
        Err(de::Error::custom("PostgreSQL has not sent the value"))
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Unfit> {
        visitor.visit_unit()
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map struct enum identifier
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
    fn a_float_in_json_keeps_its_last_digit() {
        assert_eq!(
            read(Kind::Json, Some("[0.10000000000000003, 212.91890726713459]")),
            Ok(["0.10000000000000003", "212.91890726713459"].map(|text| text.parse::<f64>().unwrap()))
        );
    }

    #[test]
    fn a_json_value_keeps_the_digits_of_each_number() {
        use serde_json::{Map, Value, json};

        let text = r#"{"wei": 25000000000000000001, "more": [1e-400, 0.1, 2.9802322387695312e-8]}"#;
        let expected =
            json!({"wei": "25000000000000000001", "more": ["1e-400", 0.1, 1.0 / f64::from(1_u32 << 25)]});
        assert_eq!(read(Kind::Json, Some(text)), Ok(Some(expected.clone())));
        assert_eq!(read::<Map<String, Value>>(Kind::Json, Some(text)).map(Value::Object), Ok(expected));
        assert_eq!(read(array_of(Kind::Json), Some("{1e-400}")), Ok(vec![json!("1e-400")]));
        assert_eq!(read(Kind::Json, Some("[25000000000000000001]")), Ok([25_000_000_000_000_000_001_u128]));
        let private = r#"{"$serde_json::private::RawValue": "1"}"#;
        assert_eq!(read(Kind::Json, Some(private)), Ok(json!(private)));
    }

    #[test]
    fn only_a_struct_skips_a_column_and_only_one_that_no_field_has() {
        #[derive(Deserialize)]
        #[expect(dead_code, reason = "only the names count")]
        struct Aliased {
            #[serde(alias = "old")]
            new: u8,
        }
        assert_eq!(["new", "old", "other"].map(skips::<Aliased>), [false, false, true]);
        assert!(!skips::<std::collections::BTreeMap<String, u8>>("other"));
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
