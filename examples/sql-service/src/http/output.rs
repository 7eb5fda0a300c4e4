//! Writes results in rqlite's form.

use std::num::NonZero;
use std::time::Instant;

use base64::prelude::{BASE64_STANDARD, Engine};
use lovebird::serve::axum::http::header::{CONTENT_TYPE, HeaderValue};
use lovebird::serve::axum::response::{IntoResponse, Response};
use serde::Serialize;
use serde_json::{Value as Json, json};

use super::Options;
use crate::{Outcome, Rows, Value};

#[derive(Serialize)]
struct Body {
    results: Vec<Item>,
    #[serde(skip_serializing_if = "Option::is_none")]
    time: Option<f64>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum Item {
    /// rqlite leaves zeros out.
    Changed {
        #[serde(skip_serializing_if = "Option::is_none")]
        last_insert_id: Option<NonZero<i64>>,
        #[serde(skip_serializing_if = "Option::is_none")]
        rows_affected: Option<NonZero<u64>>,
    },
    Table(Json),
    Error {
        error: String,
    },
}

pub(super) fn respond(outcomes: Vec<Outcome>, options: &Options, start: Instant) -> Response {
    let results = outcomes.into_iter().map(|outcome| match outcome {
        Outcome::Changed { rowid, rows } => {
            Item::Changed { last_insert_id: NonZero::new(rowid), rows_affected: NonZero::new(rows) }
        }
        Outcome::Rows(rows) => Item::Table(table(rows, options)),
        Outcome::Error(error) => Item::Error { error },
    });
    let body = Body {
        results: results.collect(),
        time: options.has("timings").then(|| start.elapsed().as_secs_f64()),
    };
    let text = if options.has("pretty") {
        serde_json::to_string_pretty(&body)
    } else {
        serde_json::to_string(&body)
    };
    let text = text.expect("all keys are strings") + "\n";
    ([(CONTENT_TYPE, HeaderValue::from_static("application/json"))], text).into_response()
}

fn table(Rows { columns, mut types, mut values }: Rows, options: &Options) -> Json {
    for (index, _) in
        types.iter().enumerate().filter(|(_, name)| *name == "timestamp" && !options.has("raw_times"))
    {
        values.iter_mut().for_each(|row| to_rfc_3339(&mut row[index]));
    }
    // Clients convert all values of a column by its type. So an expression gets a type only if its values agree.
    for (index, name) in types.iter_mut().enumerate().filter(|(_, name)| name.is_empty()) {
        let mut found = values
            .iter()
            .map(|row| &row[index])
            .filter(|value| **value != Value::Null)
            .map(|value| value.as_sql().data_type());
        if let Some(first) = found.next()
            && found.all(|other| other == first)
        {
            *name = first.to_string().to_ascii_lowercase();
        }
    }
    let (has_rows, blob_array) = (!values.is_empty(), options.has("blob_array"));
    let rows = values.into_iter().map(|row| row.into_iter().map(|one| value(one, blob_array)));
    if options.has("associative") {
        let rows: Json = rows.map(|row| columns.iter().zip(row).collect::<Json>()).collect();
        return Json::from_iter([("types", columns.iter().zip(types).collect()), ("rows", rows)]);
    }
    let mut table = json!({ "columns": columns, "types": types });
    if has_rows {
        table["values"] = rows.map(Iterator::collect::<Json>).collect();
    }
    table
}

/// rqlite's clients parse each value of a `TIMESTAMP` column, and only in this form. SQLite's times are in UTC.
fn to_rfc_3339(value: &mut Value) {
    let Value::Text(text) = value else { return };
    let shape = text.replace(|sign: char| sign.is_ascii_digit(), "0");
    if shape
        .strip_prefix("0000-00-00 00:00:00")
        .is_some_and(|rest| rest.is_empty() || rest.trim_end_matches('0') == ".")
    {
        *text = text.replace(' ', "T") + "Z";
    }
}

fn value(value: Value, blob_array: bool) -> Json {
    match value {
        Value::Null => Json::Null,
        Value::Integer(number) => number.into(),
        // JSON has no such number.
        Value::Real(f64::INFINITY) => "Infinity".into(),
        Value::Real(f64::NEG_INFINITY) => "-Infinity".into(),
        Value::Real(number) => number.into(),
        Value::Text(text) => text.into(),
        Value::Blob(bytes) if blob_array => bytes.into(),
        Value::Blob(bytes) => BASE64_STANDARD.encode(bytes).into(),
    }
}
