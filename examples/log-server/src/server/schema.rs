//! Checks schemas, their changes, and records.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use jsonschema::error::ValidationErrorKind;
use jsonschema::{PatternOptions, Validator};
use lovebird::schemas::breaks_for_readers;
use lovebird::serve::Failure;
use lovebird::serve::axum::http::StatusCode;
use serde_json::{Value, json};

const BYTES_MAX: usize = 64 << 10;

// A short schema can refer to its own parts so often that no check of it ends. These limits count each part at each use.
const VALUES_MAX: usize = 5000;
const DEPTH_MAX: usize = 64;

/// The highest number of nested schemas with `unevaluatedProperties` or `unevaluatedItems`. These keywords make the validator check
/// everything below them again, so each such level more than doubles the time.
const RECHECKS_MAX: usize = 4;

/// The highest number of properties. A load makes columns of them: a row in PostgreSQL has 8,160 bytes, and a column can take 24.
const FIELDS_MAX: usize = 300;

const PATTERNS_MAX: usize = 100;

/// The memory for one compiled pattern, and for all of a schema.
const PATTERN_BYTES_MAX: usize = 1 << 20;
const ALL_PATTERNS_BYTES_MAX: usize = 4 << 20;

/// The validator knows these formats only in later drafts. They are checked in all.
const LATER_FORMATS: [&str; 8] = [
    "duration",
    "iri",
    "iri-reference",
    "json-pointer",
    "relative-json-pointer",
    "uri-reference",
    "uri-template",
    "uuid",
];

/// These standard formats need Unicode's tables for host names, which this program lacks.
const UNCHECKED_FORMATS: [&str; 2] = ["idn-email", "idn-hostname"];

/// The highest number of characters that an error quotes, and of breaking changes that it lists.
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
    // A schema that is stored with such a format must go on working, so `compile` takes it.
    if let Some(format) = Size::of(schema)?.unchecked_format {
        return Err(invalid(format!(
            "the server cannot check the format `{format}`: leave it out, or use a `pattern`"
        )));
    }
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
    let size = Size::of(schema)?;
    let pattern_bytes = PATTERN_BYTES_MAX.min(ALL_PATTERNS_BYTES_MAX / size.patterns.max(1));
    // This regex engine takes time linear in the length of the text, whatever the pattern.
    let patterns = PatternOptions::regex().size_limit(pattern_bytes).dfa_size_limit(pattern_bytes);
    let plain = || jsonschema::options().offline().should_validate_formats(true);
    let mut options = plain().with_pattern_options(patterns);
    for format in LATER_FORMATS {
        let latest = plain().build(&json!({ "format": format })).map_err(invalid)?;
        options = options.with_format(format, move |text: &str| latest.is_valid(&text.into()));
    }
    options.build(schema).map_err(|error| {
        let reason = match error.kind() {
            ValidationErrorKind::Format { format } if format == "regex" => format!(
                "{} is no regex that this server runs: a pattern may have no look-around, such as `(?!…)` or `(?=…)`, and no \
                 back-reference, and must not be too large. Remove that part",
                shortened(error.instance())
            ),
            _ => shortened(&error),
        };
        invalid(reason).with("field", shortened(error.instance_path()))
    })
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
    patterns: usize,
    unchecked_format: Option<&'a str>,
}

/// What the names in an object mean.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Names {
    Keywords,
    /// They are the user's, and each has a schema.
    OfSchemas,
    /// The object is a value, such as an example.
    Data,
}

impl Names {
    /// What the names mean within the member `name`.
    fn within(self, name: &str) -> Names {
        match (self, name) {
            (Names::Data, _) | (Names::Keywords, "const" | "default" | "enum" | "example" | "examples") => {
                Names::Data
            }
            (Names::Keywords, _) if name.starts_with("x-") => Names::Data,
            (
                Names::Keywords,
                "properties" | "patternProperties" | "$defs" | "definitions" | "dependentSchemas"
                | "dependencies",
            ) => Names::OfSchemas,
            _ => Names::Keywords,
        }
    }
}

impl<'a> Size<'a> {
    fn of(root: &'a Value) -> Result<Self, Failure> {
        let mut size = Size { root, values: 0, fields: 0, patterns: 0, unchecked_format: None };
        size.add(root, Names::Keywords, 0, 0)?;
        Ok(size)
    }

    /// `rechecks` counts the schemas around this value that have an `unevaluated` keyword.
    fn add(
        &mut self,
        value: &'a Value,
        names: Names,
        depth: usize,
        mut rechecks: usize,
    ) -> Result<(), Failure> {
        self.values += 1;
        if names == Names::Keywords {
            self.unchecked_format = self
                .unchecked_format
                .or(value["format"].as_str().filter(|format| UNCHECKED_FORMATS.contains(format)));
            self.fields += value["properties"].as_object().map_or(0, |fields| fields.len());
            rechecks +=
                usize::from(value.get("unevaluatedProperties").or(value.get("unevaluatedItems")).is_some());
            self.patterns += usize::from(value["pattern"].is_string());
            self.patterns += value["patternProperties"].as_object().map_or(0, |patterns| patterns.len());
        }
        if depth > DEPTH_MAX {
            return Err(invalid(format!("it contains itself, or has more than {DEPTH_MAX} levels")));
        }
        if rechecks > RECHECKS_MAX {
            return Err(invalid(format!(
                "it may have {RECHECKS_MAX} levels with `unevaluatedProperties` or `unevaluatedItems`"
            )));
        }
        if self.values > VALUES_MAX || self.fields > FIELDS_MAX || self.patterns > PATTERNS_MAX {
            return Err(invalid(format!(
                "it may have {VALUES_MAX} JSON values, {FIELDS_MAX} properties and {PATTERNS_MAX} patterns, with each `$ref` counted as its target"
            )));
        }
        for item in value.as_array().into_iter().flatten() {
            self.add(item, names, depth + 1, rechecks)?;
        }
        for (keyword, member) in value.as_object().into_iter().flatten() {
            let meaning =
                if names == Names::Keywords { self.meaning_of(keyword, member, depth)? } else { member };
            self.add(meaning, names.within(keyword), depth + 1, rechecks)?;
        }
        Ok(())
    }

    /// The target of a reference, or else the member itself.
    fn meaning_of(&self, keyword: &str, member: &'a Value, depth: usize) -> Result<&'a Value, Failure> {
        match (keyword, member) {
            ("$ref", Value::String(reference)) => {
                let pointer = reference.strip_prefix('#').map(percent_encoding::percent_decode_str);
                pointer.and_then(|pointer| self.root.pointer(&pointer.decode_utf8_lossy())).ok_or_else(|| {
                    let reference = shortened(member);
                    invalid(format!(
                        "nothing is fetched, so {reference} must name a part of it, such as \"#/$defs/address\""
                    ))
                })
            }
            // Generators for draft 7 give each part such an id, which changes no reference.
            ("$id", Value::String(id)) if id.starts_with('#') => Ok(member),
            // These would give a reference another target than the one that was counted.
            ("$dynamicRef" | "$recursiveRef" | "$id" | "id", Value::String(_))
                if keyword.ends_with("Ref") || (depth > 0 && self.has_ids_named(keyword)) =>
            {
                Err(invalid(format!("`{keyword}` is not supported within a schema: use `$ref` and `$defs`")))
            }
            _ => Ok(member),
        }
    }

    /// Whether `keyword` gives an id in this schema's draft. Only draft 4 uses `id`.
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
