//! Reads the JSON of a request through [`lovebird_input::json`], and turns a mistake into a response.

use axum::http::StatusCode;
use lovebird_core::ports::access::Rejection;
use lovebird_input::json::{Mistake, from_slice};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::Failure;

/// The search for a wrong field reads the body once for each field, and at most this many bytes in all.
const SEARCH_BYTES_MAX: usize = 1 << 20;

pub(super) fn without_mark(body: &[u8]) -> &[u8] {
    body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body)
}

/// An empty body counts as `null`, which is the JSON of `()`.
pub(super) fn read<T: DeserializeOwned>(body: &[u8]) -> Result<T, Failure> {
    let body = without_mark(body);
    from_slice(if body.trim_ascii().is_empty() { b"null" } else { body })
        .map_err(|mistake| explain(body, mistake, |body| serde_json::from_slice::<T>(body).err()))
        .map_err(|failure| failure.counted_as(Rejection::Malformed, "the body of a request is invalid"))
}

/// Reads the value of a row. An empty body is a mistake here, such as an unset variable in a script, and must not overwrite the row.
/// Only a type without content, such as `()`, needs none.
pub(super) fn read_value<T: DeserializeOwned>(body: &[u8]) -> Result<T, Failure> {
    if size_of::<T>() > 0 && without_mark(body).trim_ascii().is_empty() {
        let text = "the body is empty: send the row's value as JSON, or use DELETE";
        return Err(Failure::refusal(StatusCode::BAD_REQUEST, Rejection::Malformed, text));
    }
    read(body)
}

type Check = fn(&[u8]) -> Option<serde_json::Error>;

fn explain(body: &[u8], Mistake { error, field, misspelt }: Mistake, check: Check) -> Failure {
    let slip = misspelt.map(|name| format!(" (is `{name}` misspelt?)")).unwrap_or_default();
    let hint = match body.trim_ascii() {
        [] => " (the body is empty)",
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [0, ..] | [_, 0, ..] => " (the body is UTF-16: send UTF-8)",
        _ if str::from_utf8(body).is_err() => " (the body is not UTF-8)",
        _ => &slip,
    };
    if error.line() > 0 {
        let failure = Failure::invalid(format!("invalid JSON{hint}: {error}"))
            .with("line", error.line())
            .with("column", error.column());
        return field.into_iter().fold(failure, |failure, field| failure.with("field", field));
    }
    match wrong_field(body, check) {
        Some(field) => {
            Failure::invalid(format!("invalid JSON in the field `{field}`: {error}")).with("field", field)
        }
        None => Failure::invalid(format!("invalid JSON{hint}: {error}")),
    }
}

/// Inside a tagged enum, serde knows no place. But without the wrong field, the error changes. That is also true of the tag, whose absence
/// gives the error of an empty object.
fn wrong_field(body: &[u8], check: Check) -> Option<String> {
    let error_of = |fields: &Map<String, Value>| {
        let error = check(&serde_json::to_vec(fields).ok()?)?.to_string();
        error.split(" at line ").next().map(str::to_owned)
    };
    let fields: Map<String, Value> = serde_json::from_slice(body).ok()?;
    let known = [check(body).map(|error| error.to_string()), error_of(&Map::new())];
    // The map may have another order than the body, and so show another error first.
    if known[0] != error_of(&fields) || known[0].as_ref()?.starts_with("missing field") {
        return None;
    }
    fields
        .keys()
        .take(SEARCH_BYTES_MAX / body.len())
        .find(|name| {
            let mut others = fields.clone();
            others.retain(|other, _| other != *name);
            !known.contains(&error_of(&others))
        })
        .cloned()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests;
