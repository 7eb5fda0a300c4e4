//! Checks schemas, their changes, and records.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use jsonschema::error::ValidationErrorKind;
use jsonschema::{PatternOptions, Validator};
use lovebird::schemas::breaks_for_readers;
use lovebird::serve::Failure;
use lovebird::serve::axum::http::StatusCode;
use serde_json::Value;

const BYTES_MAX: usize = 64 << 10;

// A short schema can refer to its own parts so often that no check of it ends. These limits count each part at each use.
const VALUES_MAX: usize = 5000;
const DEPTH_MAX: usize = 64;
const BRANCHES_MAX: usize = 32;
const CASES_MAX: usize = 1000;

/// PostgreSQL allows 1,600 columns.
const FIELDS_MAX: usize = 1000;

const PATTERN_BYTES_MAX: usize = 1 << 20;

/// An error quotes at most so many characters, and lists at most so many breaks.
const SHOWN_CHARS_MAX: usize = 300;
const SHOWN_BREAKS_MAX: usize = 20;

/// Returns the text to store, if a log may have this schema.
pub fn accept(schema: &Value) -> Result<String, Failure> {
    let text = schema.to_string();
    if !schema.is_object() {
        return Err(invalid("expected a JSON Schema as an object, such as {\"type\":\"object\"}"));
    }
    if text.len() > BYTES_MAX {
        return Err(invalid(format!("it may have {BYTES_MAX} bytes, not {}", text.len())));
    }
    Size { root: schema, values: 0, fields: 0 }.add(schema, 0)?;
    compile(schema)?;
    Ok(text)
}

/// Refuses a change that would break a reader.
pub fn check_change(old: &Value, new: &Value) -> Result<(), Failure> {
    let mut breaks = breaks_for_readers(old, new);
    breaks.truncate(SHOWN_BREAKS_MAX);
    let Some(first) = breaks.first() else { return Ok(()) };
    let text =
        format!("the new schema would break a reader: {}. Use a new name for such records", shortened(first));
    Err(Failure::new(StatusCode::CONFLICT, text).with("breaks", Vec::from_iter(breaks.iter().map(shortened))))
}

/// Refuses a value that does not fit, and names its field as a JSON pointer.
pub fn check_value(validator: &Validator, value: &Value) -> Result<(), Failure> {
    let Err(error) = validator.validate(value) else { return Ok(()) };
    let member = match error.kind() {
        ValidationErrorKind::Required { property } => property.as_str(),
        ValidationErrorKind::AdditionalProperties { unexpected }
        | ValidationErrorKind::UnevaluatedProperties { unexpected } => unexpected.first().map(String::as_str),
        _ => None,
    };
    let path = error.instance_path();
    let field = shortened(member.map_or_else(|| path.clone(), |member| path.join(member)));
    let place = if field.is_empty() { String::new() } else { format!(" at {field}") };
    let reason = shortened(error.masked_with("it"));
    Err(Failure::invalid(format!("the value does not fit the schema{place}: {reason}")).with("field", field))
}

pub fn compile(schema: &Value) -> Result<Validator, Failure> {
    // This engine needs no more time than the text has length, whatever the pattern.
    let patterns = PatternOptions::regex().size_limit(PATTERN_BYTES_MAX);
    let options =
        jsonschema::options().offline().should_validate_formats(true).with_pattern_options(patterns);
    options
        .build(schema)
        .map_err(|error| invalid(shortened(&error)).with("field", shortened(error.instance_path())))
}

pub fn parse(stored: &str) -> Result<Value, Failure> {
    serde_json::from_str(stored).map_err(|error| {
        Failure::new(StatusCode::INTERNAL_SERVER_ERROR, format!("the stored schema is no JSON: {error}"))
    })
}

fn invalid(reason: impl std::fmt::Display) -> Failure {
    Failure::invalid(format!("invalid schema: {reason}"))
}

fn shortened(text: impl ToString) -> String {
    text.to_string().chars().take(SHOWN_CHARS_MAX).collect()
}

/// The size of a schema, with each reference replaced by its target.
struct Size<'a> {
    root: &'a Value,
    values: usize,
    fields: usize,
}

/// The number of ways in which a value can fit a schema.
#[derive(Clone, Copy)]
struct Ways {
    /// By `anyOf` and `oneOf`.
    branches: usize,
    /// Also by `enum`.
    cases: usize,
}

impl Ways {
    const ONE: Ways = Ways { branches: 1, cases: 1 };

    fn or(self, other: Ways) -> Ways {
        Ways { branches: self.branches + other.branches, cases: self.cases + other.cases }
    }

    fn and(self, other: Ways) -> Result<Ways, Failure> {
        let both = Ways { branches: self.branches * other.branches, cases: self.cases * other.cases };
        if both.branches > BRANCHES_MAX || both.cases > CASES_MAX {
            return Err(invalid(format!(
                "one value may have {BRANCHES_MAX} combinations of `anyOf` and `oneOf`, and {CASES_MAX} together with `enum`"
            )));
        }
        Ok(both)
    }
}

impl Size<'_> {
    fn add(&mut self, value: &Value, depth: usize) -> Result<Ways, Failure> {
        self.values += 1;
        self.fields += value["properties"].as_object().map_or(0, |fields| fields.len());
        if depth > DEPTH_MAX {
            return Err(invalid(format!("it contains itself, or has more than {DEPTH_MAX} levels")));
        }
        if self.values > VALUES_MAX || self.fields > FIELDS_MAX {
            return Err(invalid(format!(
                "it may have {VALUES_MAX} JSON values and {FIELDS_MAX} properties, with each `$ref` counted as its target"
            )));
        }
        for item in value.as_array().into_iter().flatten() {
            self.add(item, depth + 1)?;
        }
        let mut ways = Ways::ONE;
        for (keyword, member) in value.as_object().into_iter().flatten() {
            let more = self.add_member(keyword, member, depth)?;
            ways = ways.and(more)?;
        }
        Ok(ways)
    }

    fn add_member(&mut self, keyword: &str, member: &Value, depth: usize) -> Result<Ways, Failure> {
        let mut each = |parts: &[Value]| {
            parts.iter().map(|part| self.add(part, depth + 1)).collect::<Result<Vec<Ways>, Failure>>()
        };
        match (keyword, member) {
            ("anyOf" | "oneOf", Value::Array(parts)) => {
                Ok(each(parts)?.into_iter().reduce(Ways::or).unwrap_or(Ways::ONE))
            }
            ("allOf", Value::Array(parts)) => each(parts)?.into_iter().try_fold(Ways::ONE, Ways::and),
            ("enum", Value::Array(values)) => Ok(Ways { branches: 1, cases: each(values)?.len().max(1) }),
            ("$ref", Value::String(reference)) => {
                let pointer = reference.strip_prefix('#').map(percent_encoding::percent_decode_str);
                let target = pointer.and_then(|pointer| self.root.pointer(&pointer.decode_utf8_lossy()));
                let unknown = || {
                    let reference = shortened(member);
                    invalid(format!(
                        "nothing is fetched, so {reference} must name a part of it, such as \"#/$defs/address\""
                    ))
                };
                self.add(target.ok_or_else(unknown)?, depth + 1)
            }
            // These would give a reference another target than the one that was counted.
            ("$dynamicRef" | "$recursiveRef" | "$id" | "id", Value::String(_))
                if keyword.ends_with("Ref") || (depth > 0 && self.has_ids_named(keyword)) =>
            {
                Err(invalid(format!("`{keyword}` is not supported within a schema: use `$ref` and `$defs`")))
            }
            _ => self.add(member, depth + 1).map(|_| Ways::ONE),
        }
    }

    /// Only draft 4 calls the keyword `id`. In any other, that is a field of an example or a default.
    fn has_ids_named(&self, keyword: &str) -> bool {
        keyword == "$id" || self.root["$schema"].as_str().is_some_and(|draft| draft.contains("draft-04"))
    }
}

/// The validator for the last seen schema of each log.
#[derive(Default)]
pub struct Cache(Mutex<BTreeMap<String, (String, Arc<Validator>)>>);

impl Cache {
    pub fn validator(&self, name: &str, stored: &str) -> Result<Arc<Validator>, Failure> {
        if let Some((_, validator)) = self.known().get(name).filter(|(known, _)| known == stored) {
            return Ok(validator.clone());
        }
        let validator = Arc::new(tokio::task::block_in_place(|| compile(&parse(stored)?))?);
        self.known().insert(name.to_owned(), (stored.to_owned(), validator.clone()));
        Ok(validator)
    }

    pub fn retain(&self, exists: impl Fn(&str) -> bool) {
        self.known().retain(|name, _| exists(name));
    }

    fn known(&self) -> MutexGuard<'_, BTreeMap<String, (String, Arc<Validator>)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
