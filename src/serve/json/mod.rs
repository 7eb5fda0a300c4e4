//! Reads the JSON of a request without any loss, or says where it is wrong. A record in the log is never read here.
//!
//! 1. A scan of the [tokens](mod@tokens) refuses serde_json's private names, and finds the [`numbers`] that a float would round.
//! 2. serde_json reads the text, [`watched`] by a wrapper. For plain structs and enums, that is all.
//! 3. If the type has skipped a value, or hidden one in a buffer, a [`survey`] finds out by [`trials`] what has become of each part.

mod numbers;
mod objection;
mod survey;
mod tokens;
mod trials;
mod watched;

use std::any::type_name;
use std::fmt::Display;

use axum::http::StatusCode;
use lovebird_core::ports::access::Rejection;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::Failure;
use crate::embed::names;
use numbers::Risks;
use objection::{Reason, recording};
use tokens::{as_number, is_name, tokens, unquoted};
use trials::{Reader, Trials};
use watched::Watch;

/// serde_json turns an object with such a name into another value, here or when a replica decodes it.
const PRIVATE_PREFIX: &str = "$serde_json::private::";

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

/// Why a text is refused.
pub(super) struct Mistake {
    /// It has a line and a column, if they are known.
    pub(super) error: serde_json::Error,
    field: Option<String>,
    /// A name in the text that is near to that of a missing field.
    misspelt: Option<String>,
}

impl Mistake {
    /// A mistake at this byte of `json`.
    fn at(json: &[u8], at: usize, text: impl Display) -> Mistake {
        let lines = json[..at].split(|byte| *byte == b'\n');
        let (line, column) = lines.fold((0, 0), |(count, _), line| (count + 1, line.len() + 1));
        let error = serde::de::Error::custom(format_args!("{text} at line {line} column {column}"));
        Mistake { error, field: None, misspelt: None }
    }
}

/// Like `serde_json::from_slice`, but fails if the value would lack anything that the text says.
pub(super) fn from_slice<T: DeserializeOwned>(json: &[u8]) -> Result<T, Mistake> {
    let watch = Watch { risks: scan(json)?, ..Watch::default() };
    let (result, reasons) = recording(|| watch.read::<T>(json));
    let value = result.map_err(|error| Mistake { error, field: None, misspelt: misspelt(json, &reasons) })?;
    if watch.has_doubt.get() {
        let reader: Reader = |watch, json| watch.read::<T>(json).is_ok();
        // Two types can have one name, and two functions one address.
        let kind = (type_name::<T>(), reader as usize);
        survey::check(kind, Trials { json, reader, usual: &reasons, count: 0 })?;
    }
    Ok(value)
}

fn scan(json: &[u8]) -> Result<Risks<'_>, Mistake> {
    let mut risks = Risks::default();
    for token in tokens(json) {
        let text = &json[token.clone()];
        if let Some(number) = as_number(text) {
            risks.add(number);
        } else if matches!(text, [b'"', b'$' | b'\\', ..])
            && is_name(json, &token)
            && unquoted(text).starts_with(PRIVATE_PREFIX)
        {
            let text = format!("the names that begin with `{PRIVATE_PREFIX}` are reserved");
            return Err(Mistake::at(json, token.start, text));
        }
    }
    risks.count_harmless(json);
    Ok(risks)
}

fn misspelt(json: &[u8], reasons: &[Reason]) -> Option<String> {
    let Reason::Missing(missing) = reasons.iter().rfind(|reason| **reason != Reason::Other)? else {
        return None;
    };
    let mut given = tokens(json).filter(|token| is_name(json, token)).map(|token| unquoted(&json[token]));
    given.find(|name| names::is_slip(name, missing)).map(String::from)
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
