//! Reads the parameters and the statements of a request.

use std::collections::HashMap;
use std::fmt;

use lovebird::Read;
use lovebird::serve::axum::http::HeaderMap;
use lovebird::serve::axum::http::header::CONTENT_TYPE;
use lovebird::serve::{Call, Failure};
use serde::de::value::MapAccessDeserializer;
use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::Value as Json;

use crate::{Statement, Value};

/// The parameters of the URL.
pub(super) struct Options(HashMap<String, String>);

/// The parameters of rqlite. Its clients send some of them to every route.
#[rustfmt::skip]
const NAMES: &[&str] = &[
    "q", "transaction", "atomic", "level", "freshness", "associative", "blob_array", "raw_times", "timings", "pretty", "fmt", "compress",
    "noleader", "nonvoters", "ver",
    // These have no effect.
    "queue", "wait", "timeout", "db_timeout", "linearizable_timeout", "freshness_strict", "redirect", "retries", "noparse",
    "norwrandom", "norwtime", "raft_index", "qualify_columns", "vacuum", "sync", "vtypes", "errors", "bypass",
];

/// Reads a map, but tells `Parameters` its names as a struct does.
impl<'de> Deserialize<'de> for Options {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Options, D::Error> {
        deserializer.deserialize_struct("Options", NAMES, Options(HashMap::new()))
    }
}

impl<'de> Visitor<'de> for Options {
    type Value = Options;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("parameters")
    }

    fn visit_map<A: MapAccess<'de>>(self, pairs: A) -> Result<Options, A::Error> {
        HashMap::deserialize(MapAccessDeserializer::new(pairs)).map(Options)
    }
}

impl Options {
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    pub(super) fn has(&self, flag: &str) -> bool {
        self.get(flag).is_some_and(|value| !value.eq_ignore_ascii_case("false"))
    }

    pub(super) fn read(&self, call: &Call) -> Result<Read, Failure> {
        match self.get("level").unwrap_or_default().to_ascii_lowercase().as_str() {
            "" => Ok(call.read()),
            "none" if !self.has("freshness") => Ok(Read::Stale),
            "none" | "weak" | "auto" | "linearizable" | "strong" => Ok(Read::Linearizable),
            other => Err(Failure::invalid(format!(
                "invalid level {other}: expected none, weak, auto, linearizable or strong"
            ))),
        }
    }
}

pub(super) fn statements(headers: &HeaderMap, call: &Call) -> Result<Vec<Statement>, Failure> {
    let text = str::from_utf8(call.body()).ok().filter(|text| !text.contains('\0'));
    let text = text
        .ok_or_else(|| Failure::invalid("the body is not text in UTF-8: convert it"))?
        .trim_start_matches('\u{feff}');
    let is_plain = headers
        .get(CONTENT_TYPE)
        .is_some_and(|kind| kind.as_bytes().to_ascii_lowercase().starts_with(b"text/plain"));
    // JavaScript's `fetch` labels JSON as plain text by default. No SQL begins with a bracket.
    if is_plain && text.trim_start().starts_with(|first| first != '[') {
        return Ok(vec![Statement::new(text, [])]);
    }
    if !text.trim_start().starts_with('[') {
        return Err(Failure::invalid(
            "the body is no array: send a JSON array of statements, or SQL as text/plain",
        ));
    }
    // This also refuses a number that a float would round.
    let list: Vec<Json> = call.json()?;
    if list.is_empty() {
        return Err(Failure::invalid("the array is empty: give at least one statement"));
    }
    (1..)
        .zip(list)
        .map(|(number, json)| {
            statement(json).map_err(|reason| Failure::invalid(format!("statement {number}: {reason}")))
        })
        .collect()
}

fn statement(json: Json) -> Result<Statement, &'static str> {
    let mut parts = if let Json::Array(parts) = json { parts } else { vec![json] }.into_iter().peekable();
    // Clients may announce `RETURNING` with a leading `true`.
    parts.next_if(Json::is_boolean);
    let Some(Json::String(sql)) = parts.next() else {
        return Err("expected SQL as a string, or an array of SQL and its parameters");
    };
    let mut statement = Statement::new(sql, []);
    for part in parts {
        match part {
            Json::Object(named) => {
                for (name, json) in named {
                    statement.named.insert(name, value(json)?);
                }
            }
            json => statement.values.push(value(json)?),
        }
    }
    Ok(statement)
}

fn value(json: Json) -> Result<Value, &'static str> {
    Ok(match json {
        Json::Null => Value::Null,
        Json::Bool(is_true) => Value::Integer(is_true.into()),
        Json::Number(number) => match (number.as_i64(), number.as_f64()) {
            (Some(integer), _) => Value::Integer(integer),
            (None, Some(real)) if number.is_f64() => Value::Real(real),
            _ => return Err("an integer is too large for SQLite: send it as a string"),
        },
        Json::String(text) => blob_literal(&text).map_or(Value::Text(text), Value::Blob),
        Json::Array(_) => Value::Blob(
            serde_json::from_value(json).map_err(|_| "an array is a blob: expected numbers from 0 to 255")?,
        ),
        Json::Object(_) => return Err("a value cannot be an object: send its JSON as a string"),
    })
}

fn blob_literal(text: &str) -> Option<Vec<u8>> {
    let digits = text.strip_prefix(['x', 'X'])?.strip_prefix('\'')?.strip_suffix('\'')?;
    let digit = |byte: &u8| char::from(*byte).to_digit(16);
    digits
        .as_bytes()
        .chunks(2)
        .map(|pair| u8::try_from(digit(&pair[0])? * 16 + digit(pair.get(1)?)?).ok())
        .collect()
}
