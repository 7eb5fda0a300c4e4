//! Turns a schema into a flat list of variants, so that two spellings of the same JSON look the same.

use std::collections::{BTreeMap, BTreeSet};
use std::ptr;

use serde_json::Value;

use super::{items, members};

/// Keywords that allow and forbid no value.
pub(super) const ANNOTATIONS: &[&str] = &[
    "title",
    "summary",
    "description",
    "example",
    "examples",
    "externalDocs",
    "deprecated",
    "readOnly",
    "writeOnly",
    "default",
    "x-default",
    "$comment",
    "$schema",
    "$defs",
];

/// Keywords that are used up when a schema is split into variants.
pub(super) const COMBINATORS: &[&str] = &["$ref", "allOf", "anyOf", "oneOf"];

const TYPES: [&str; 6] = ["null", "boolean", "number", "string", "array", "object"];

/// The values that satisfy all of `parts`. Without parts, that is any value.
#[derive(Clone)]
pub(super) struct Schema<'a> {
    /// What references point into.
    pub(super) root: &'a Value,
    pub(super) parts: Vec<&'a Value>,
}

/// One alternative of a schema, with a single JSON type.
#[derive(Clone)]
pub(super) struct Variant<'a> {
    pub(super) kind: &'a str,
    /// Its only value, if it has only one.
    pub(super) constant: Option<&'a Value>,
    /// The fields that tell it from the other variants of an enum. An external tag is a name without a fixed value.
    pub(super) tags: BTreeMap<&'a str, Option<&'a Value>>,
    pub(super) schema: Schema<'a>,
}

/// A reference that leads nowhere, or something else that is no schema.
pub(super) struct Unreadable<'a>(pub(super) &'a Value);

impl<'a> Schema<'a> {
    pub(super) fn with(&self, parts: impl IntoIterator<Item = &'a Value>) -> Self {
        Self { root: self.root, parts: parts.into_iter().collect() }
    }

    /// The values that the parts give a keyword.
    pub(super) fn get(&self, keyword: &str) -> impl Iterator<Item = &'a Value> {
        self.parts.iter().filter_map(move |part| part.get(keyword))
    }

    /// A server's document has `x-default`, so that generated clients do not send the value.
    pub(super) fn default_value(&self) -> Option<&'a Value> {
        self.get("default").chain(self.get("x-default")).next()
    }

    /// The schema under a keyword such as `items`.
    pub(super) fn child(&self, keyword: &str) -> Self {
        self.with(self.get(keyword))
    }

    /// The schemas under a keyword such as `properties`, by name.
    pub(super) fn children(&self, keyword: &str) -> BTreeMap<&'a str, Self> {
        let mut children = BTreeMap::new();
        for (name, part) in self.get(keyword).flat_map(members) {
            children.entry(name).or_insert_with(|| self.with([])).parts.push(part);
        }
        children
    }

    pub(super) fn keywords(&self) -> BTreeSet<&'a str> {
        let all = self.parts.iter().flat_map(|part| members(part)).map(|(keyword, _)| keyword);
        all.filter(|keyword| !ANNOTATIONS.contains(keyword)).collect()
    }

    /// The values of a keyword and all that they refer to. If these are equal, it means the same, whatever it means.
    pub(super) fn with_references(&self, keyword: &str) -> Vec<&'a Value> {
        let mut found = Vec::from_iter(self.get(keyword));
        let mut pending = found.clone();
        while let Some(value) = pending.pop() {
            pending.extend(members(value).map(|(_, member)| member).chain(items(value)));
            if let Some(target) = resolve(self.root, &value["$ref"]).filter(|it| !found.contains(it)) {
                found.push(target);
                pending.push(target);
            }
        }
        found
    }

    pub(super) fn variants(&self) -> Result<Vec<Variant<'a>>, Unreadable<'a>> {
        let any =
            TYPES.map(|kind| Variant { kind, constant: None, tags: BTreeMap::new(), schema: self.with([]) });
        self.parts.iter().try_fold(any.to_vec(), |variants, part| self.narrow(variants, part, &[]))
    }

    /// What is left of `variants` if `part` must hold too. `outer` are the schemas that have led to `part`.
    fn narrow(
        &self,
        variants: Vec<Variant<'a>>,
        part: &'a Value,
        outer: &[*const Value],
    ) -> Result<Vec<Variant<'a>>, Unreadable<'a>> {
        // An untagged enum that contains itself gains no value by that.
        if *part == false || outer.contains(&ptr::from_ref(part)) {
            return Ok(Vec::new());
        }
        let is_type = |name: &Value| name == "integer" || TYPES.iter().any(|known| name == known);
        if !(part.is_object() || *part == true) || !types(part).iter().all(is_type) {
            return Err(Unreadable(part));
        }
        let outer = [outer, &[ptr::from_ref(part)]].concat();
        let mut variants = Vec::from_iter(variants.into_iter().flat_map(|variant| variant.narrow(part)));
        if let Some(reference) = part.get("$ref") {
            let target = resolve(self.root, reference).ok_or(Unreadable(reference))?;
            variants = self.narrow(variants, target, &outer)?;
        }
        for further in items(&part["allOf"]) {
            variants = self.narrow(variants, further, &outer)?;
        }
        // serde takes the first variant that fits, so the branches of `oneOf` need not exclude each other.
        for keyword in ["oneOf", "anyOf"] {
            let Some(branches) = part.get(keyword) else { continue };
            let common = std::mem::take(&mut variants);
            for branch in items(branches) {
                let resolved = resolve(self.root, &branch["$ref"]).unwrap_or(branch);
                // One untagged variant turns the `oneOf` of a tagged enum into `anyOf`.
                let is_tagged = keyword == "oneOf" || resolved["additionalProperties"] == false;
                let tag = only_field(resolved);
                for mut variant in self.narrow(common.clone(), branch, &outer)? {
                    if let Some(tag) = tag.filter(|_| is_tagged) {
                        variant.tags.entry(tag).or_insert(None);
                    }
                    variants.push(variant);
                }
            }
        }
        Ok(variants)
    }
}

impl<'a> Variant<'a> {
    /// Applies the keywords of `part` other than its combinators.
    fn narrow(mut self, part: &'a Value) -> Vec<Self> {
        let allows = |kind: &str| types(part).is_empty() || types(part).iter().any(|name| name == kind);
        match self.kind {
            kind if allows(kind) => {}
            "integer" | "number" if allows("integer") || allows("number") => self.kind = "integer",
            _ => return Vec::new(),
        }
        // A mere reference is left out, so that a recursive type has the same parts wherever it appears.
        if members(part).any(|(key, _)| !ANNOTATIONS.contains(&key) && !COMBINATORS.contains(&key)) {
            self.schema.parts.push(part);
        }
        for (name, field) in members(&part["properties"]).filter(|_| self.kind == "object") {
            self.tags.extend(field.get("const").map(|value| (name, Some(value))));
        }
        match part.get("const").map(std::slice::from_ref).or(part.get("enum").map(items)) {
            Some(values) => {
                let allowed = values.iter().filter(|value| self.may_be(value));
                allowed.map(|value| Self { constant: Some(value), ..self.clone() }).collect()
            }
            None => vec![self],
        }
    }

    fn may_be(&self, value: &Value) -> bool {
        let has_kind = match value {
            Value::Null => self.kind == "null",
            Value::Bool(_) => self.kind == "boolean",
            Value::Number(_) => matches!(self.kind, "integer" | "number"),
            Value::String(_) => self.kind == "string",
            Value::Array(_) => self.kind == "array",
            Value::Object(_) => self.kind == "object",
        };
        has_kind && self.constant.is_none_or(|constant| constant == value)
    }

    /// Whether this could be the counterpart of `sent`, going by types and tags alone.
    pub(super) fn may_accept(&self, sent: &Self) -> bool {
        let has_kind = self.kind == sent.kind || (self.kind == "number" && sent.kind == "integer");
        let has_value = self.kind == "null" || self.constant.is_none() || self.constant == sent.constant;
        let has_tags = sent.tags.iter().all(|(name, value)| match self.tags.get(name) {
            Some(own) => own == value,
            None => value.is_some() || self.tags.is_empty(),
        });
        has_kind && has_value && has_tags
    }

    pub(super) fn describe(&self) -> String {
        let tags = self.tags.iter().map(|(name, value)| value.map_or((*name).to_owned(), text_of));
        match (self.constant, self.kind) {
            (_, "null") => "null".to_owned(),
            (Some(value), _) => format!("the value {value}"),
            _ if !self.tags.is_empty() => format!("the variant `{}`", Vec::from_iter(tags).join(" ")),
            (_, "integer" | "array" | "object") => format!("an {}", self.kind),
            (_, "number") => "a number with a fraction".to_owned(),
            (_, kind) => format!("a {kind}"),
        }
    }
}

pub(super) fn text_of(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

fn types(part: &Value) -> &[Value] {
    match &part["type"] {
        Value::Null => &[],
        Value::Array(names) => names,
        name => std::slice::from_ref(name),
    }
}

fn only_field(part: &Value) -> Option<&str> {
    match items(&part["required"]) {
        [name] if members(&part["properties"]).count() == 1 => name.as_str(),
        _ => None,
    }
}

/// Follows a reference within the document. It is a JSON pointer in the fragment of a URL, so it has percent escapes.
pub(super) fn resolve<'a>(root: &'a Value, reference: &Value) -> Option<&'a Value> {
    let mut pieces = reference.as_str()?.strip_prefix('#')?.split('%');
    let mut pointer = Vec::from(pieces.next()?);
    for piece in pieces {
        let (hex, rest) = piece.split_at_checked(2)?;
        pointer.push(u8::from_str_radix(hex, 16).ok()?);
        pointer.extend(rest.bytes());
    }
    root.pointer(str::from_utf8(&pointer).ok()?)
}
