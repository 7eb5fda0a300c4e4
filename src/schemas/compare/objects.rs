//! Compares the fields of structs and the entries of maps.
//!
//! This departs from JSON Schema in two ways. A struct sends only the fields that it names, although its schema allows more. And
//! a removed field is a break even where the JSON stays valid, because its value would be lost without an error.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::schema::Schema;
use super::values::Comparison;
use super::{Direction, items};

pub(super) const KEYWORDS: &[&str] = &[
    "properties",
    "required",
    "additionalProperties",
    "unevaluatedProperties",
    "patternProperties",
    "propertyNames",
];

/// How schemars describes integers as the keys of a map.
const UNSIGNED_KEYS: &str = r"^\d+$";
const SIGNED_KEYS: &str = r"^-?\d+$";

struct Object<'a> {
    fields: BTreeMap<&'a str, Schema<'a>>,
    required: BTreeSet<&'a str>,
    patterns: BTreeMap<&'a str, Schema<'a>>,
    other_keys: OtherKeys<'a>,
}

enum OtherKeys<'a> {
    Ignored,
    Refused,
    Kept(Schema<'a>),
}

impl<'a> Object<'a> {
    fn of(schema: &Schema<'a>) -> Self {
        let rest = schema.with(schema.get("additionalProperties").chain(schema.get("unevaluatedProperties")));
        let is_any_value = schema.get("type").chain(schema.get("properties")).next().is_none();
        let other_keys = if rest.parts.contains(&&Value::Bool(false)) {
            OtherKeys::Refused
        } else if rest.parts.is_empty() && !is_any_value {
            OtherKeys::Ignored
        } else {
            OtherKeys::Kept(rest)
        };
        Self {
            fields: schema.children("properties"),
            required: schema.get("required").flat_map(items).filter_map(Value::as_str).collect(),
            patterns: schema.children("patternProperties"),
            other_keys,
        }
    }
}

impl<'a> Comparison<'a> {
    pub(super) fn objects(&mut self, path: &str, sent: &Schema<'a>, accepted: &Schema<'a>) {
        if accepted.get("propertyNames").next().is_some() {
            self.key_names(path, sent, accepted);
        }
        let sent = Object::of(sent);
        let accepted = Object::of(accepted);
        for name in
            BTreeSet::from_iter(sent.fields.keys().chain(accepted.fields.keys()).chain(&accepted.required))
        {
            self.field(&format!("{path}.{name}"), name, &sent, &accepted);
        }
        self.entries(path, &sent, &accepted);
    }

    fn key_names(&mut self, path: &str, sent: &Schema<'a>, accepted: &Schema<'a>) {
        let promised = sent.with_references("propertyNames");
        let demanded = accepted.with_references("propertyNames");
        let is_wider = promised == [&json!({"pattern": UNSIGNED_KEYS})]
            && demanded == [&json!({"pattern": SIGNED_KEYS})];
        if promised != demanded && !is_wider {
            self.report_unaccepted(path, &format!("a key that does not fit {}", demanded[0]));
        }
    }

    fn field(&mut self, path: &str, name: &str, sent: &Object<'a>, accepted: &Object<'a>) {
        let old = self.direction.choose(sent, accepted);
        let new = self.direction.choose(accepted, sent);
        let is_now_a_map = new.fields.is_empty() && matches!(new.other_keys, OtherKeys::Kept(_));
        if old.fields.contains_key(name) && !new.fields.contains_key(name) && !is_now_a_map {
            return self.report(path, "the field was removed or renamed");
        }
        self.presence(path, sent.required.contains(name), accepted.required.contains(name));
        match (sent.fields.get(name), accepted.fields.get(name)) {
            (Some(sent_field), Some(accepted_field)) => {
                if !sent.required.contains(name) && !accepted.required.contains(name) {
                    self.defaults(path, sent_field, accepted_field);
                }
                self.schemas(path, sent_field, accepted_field);
            }
            (Some(field), None) => match &accepted.other_keys {
                OtherKeys::Ignored => {}
                OtherKeys::Refused => {
                    self.report(path, "the field is new, and old readers refuse unknown fields")
                }
                OtherKeys::Kept(values) => self.schemas(path, field, values),
            },
            (None, Some(field)) => {
                if let OtherKeys::Kept(values) = &sent.other_keys {
                    self.schemas(path, values, field);
                }
            }
            (None, None) => {}
        }
    }

    /// Compares the keys that no field names.
    fn entries(&mut self, path: &str, sent: &Object<'a>, accepted: &Object<'a>) {
        let entry = format!("{path}.*");
        for (pattern, values) in &sent.patterns {
            let wider = accepted.patterns.get(SIGNED_KEYS).filter(|_| *pattern == UNSIGNED_KEYS);
            match accepted.patterns.get(pattern).or(wider) {
                Some(accepted) => self.schemas(&entry, values, accepted),
                None => self.other_key(path, &format!("a key that matches `{pattern}`"), values, accepted),
            }
        }
        match (&sent.other_keys, &accepted.other_keys) {
            (OtherKeys::Kept(values), _) => {
                self.other_key(path, "an arbitrary key", values, accepted);
                for (pattern, accepted) in &accepted.patterns {
                    if !sent.patterns.contains_key(pattern) {
                        self.schemas(&entry, values, accepted);
                    }
                }
            }
            (OtherKeys::Ignored, OtherKeys::Refused) if self.direction == Direction::Input => {
                self.report_unaccepted(path, "an unknown field");
            }
            _ => {}
        }
    }

    fn other_key(&mut self, path: &str, key: &str, values: &Schema<'a>, accepted: &Object<'a>) {
        match &accepted.other_keys {
            OtherKeys::Kept(accepted) => self.schemas(&format!("{path}.*"), values, accepted),
            OtherKeys::Ignored if self.direction == Direction::Output => {}
            OtherKeys::Ignored | OtherKeys::Refused => self.report_unaccepted(path, key),
        }
    }

    pub(super) fn presence(&mut self, path: &str, is_always_sent: bool, is_required: bool) {
        if is_required && !is_always_sent {
            self.report(path, self.direction.choose("it is now required", "it may now be missing"));
        }
    }

    /// A value that is left out must mean the same to both sides.
    pub(super) fn defaults(&mut self, path: &str, sent: &Schema<'a>, accepted: &Schema<'a>) {
        let old_schema = self.direction.choose(sent, accepted);
        let new_schema = self.direction.choose(accepted, sent);
        let old = old_schema.default_value();
        let new = new_schema.default_value();
        let is_kept = match (old, new) {
            (Some(old), Some(new)) => is_same_default(old, new, new_schema),
            // schemars shows no default for an `Option`, nor one that `skip_serializing_if` would skip.
            (Some(only), None) | (None, Some(only)) => {
                items(&json!([null, false, 0, "", [], {}])).contains(only)
            }
            (None, None) => true,
        };
        if !is_kept {
            let show = |default: Option<&Value>| default.map_or("not set".to_owned(), Value::to_string);
            self.report(path, format!("the default was {}, and is now {}", show(old), show(new)));
        }
    }
}

/// The default of a struct gains a member when the struct gains a field. That changes nothing for the old fields.
fn is_same_default(old: &Value, new: &Value, schema: &Schema<'_>) -> bool {
    let (Value::Object(old), Value::Object(new)) = (old, new) else { return old == new };
    let variants = schema.variants().unwrap_or_default();
    let fields =
        BTreeMap::from_iter(variants.iter().flat_map(|variant| variant.schema.children("properties")));
    old.keys().all(|name| new.contains_key(name))
        && new.iter().all(|(name, value)| match fields.get(name.as_str()) {
            Some(field) => old.get(name).is_none_or(|old| is_same_default(old, value, field)),
            None => old.get(name) == Some(value),
        })
}
