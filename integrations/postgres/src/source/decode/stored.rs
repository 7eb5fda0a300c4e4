//! The row that the cluster has stored, as the source of the large values that an update has not changed.
//!
//! The stored row has the user's type, so PostgreSQL's text for it is gone. Its fields are taken in the form in which a
//! table stores them, because the type must be able to read that form anyway.

use lovebird_core::format::codec::{Data, from_cbor, is_same_cbor, to_cbor};
use serde::de::Error as _;
use serde::de::value::{MapAccessDeserializer, MapDeserializer};

use super::budget::Budget;
use super::row::Unfit;
use super::tape::{Stored, Tape};

pub(super) struct StoredRow {
    encoded: Vec<u8>,
    tape: Tape,
}

impl StoredRow {
    pub(super) fn of<R: Data>(row: R, budget: &Budget) -> Result<StoredRow, Unfit> {
        let encoded = to_cbor(&row).map_err(Unfit::custom)?;
        // The typed row can be many times larger, so only one exists at a time.
        drop(row);
        let tape: Tape = from_cbor(&encoded).map_err(Unfit::custom)?;
        let stored = StoredRow { encoded, tape };
        budget.spend::<Unfit>(stored.encoded.len() + stored.tape.bytes()).map_err(|_| stored.too_large())?;
        Ok(stored)
    }

    /// Blames the largest field.
    fn too_large(&self) -> Unfit {
        let largest = self.tape.entries().into_iter().flatten().max_by_key(|(_, value)| value.bytes());
        Unfit::too_large(largest.and_then(|(name, _)| name.text().ok()).map(str::to_owned))
    }

    /// The field that has come from this column. Returns `None` if the type has left it out, as with `skip_serializing_if`.
    pub(super) fn field_of<R: Data>(
        &self,
        column: &str,
        budget: &Budget,
    ) -> Result<Option<Stored<'_>>, Unfit> {
        let fields = self
            .tape
            .entries()
            .ok_or_else(|| Unfit::custom("the type is not stored as a struct or a map"))?;
        let column = Stored::of_text(column);
        if let Some((_, value)) = fields.iter().find(|(name, _)| *name == column) {
            return Ok(Some(*value));
        }
        // serde does not tell the aliases of a field. But under an alias, the field gives the same row as under its name.
        for (renamed, (_, value)) in fields.iter().enumerate() {
            let fields = fields.iter().enumerate();
            let fields =
                fields.map(|(index, (name, value))| (if index == renamed { column } else { *name }, *value));
            if self.is_result_of::<R>(fields, budget)? {
                return Ok(Some(*value));
            }
        }
        // That search proves nothing for a type that encodes equal rows differently.
        if self.is_result_of::<R>(fields.into_iter(), budget)? {
            return Ok(None);
        }
        Err(Unfit::custom(
            "the stored row has no field of that name, and its form varies, as with a HashSet. Use ordered collections \
             such as BTreeSet, or do without flatten and alias",
        ))
    }

    fn is_result_of<'a, R: Data>(
        &self,
        fields: impl Iterator<Item = (Stored<'a>, Stored<'a>)>,
        budget: &Budget,
    ) -> Result<bool, Unfit> {
        // This row is dropped at once, so it only borrows from the budget.
        match budget.clone().decode::<R>(MapAccessDeserializer::new(MapDeserializer::<_, Unfit>::new(fields)))
        {
            Ok(row) => Ok(to_cbor(&row).is_ok_and(|encoded| is_same_cbor(&encoded, &self.encoded))),
            Err(unfit) if unfit.is_too_large => Err(self.too_large()),
            Err(_) => Ok(false),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::{Deserialize, Deserializer, Serialize};

    use super::super::{Column, Kind, completed_row, row, row_without};
    use super::*;

    fn ample() -> Budget {
        Budget::new(usize::MAX)
    }

    fn columns(kind: Kind) -> [Column; 2] {
        [Column { name: "count".into(), kind: Kind::Integer }, Column { name: "body".into(), kind }]
    }

    /// An update of `count` must give the same row as if PostgreSQL had sent `body` too.
    fn assert_completes<R: Data>(kind: Kind, body: &str) {
        let columns = columns(kind);
        let stored: R = row(&columns, &[Some("1"), Some(body)]).unwrap();
        let expected: R = row(&columns, &[Some("2"), Some(body)]).unwrap();
        assert!(row_without::<R>(&columns, &[Some("2"), None], &[1], &ample()).is_none());
        let completed = completed_row(&columns, &[Some("2"), None], &[1], stored, &ample()).unwrap();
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
        assert_eq!(
            row_without::<Count>(&columns(Kind::Text), &[Some("2"), None], &[1], &ample()).unwrap().count,
            2
        );
    }
}
