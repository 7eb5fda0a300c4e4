//! Compares two versions of the schema of a log's records.
//!
//! Old readers must accept the new records, and new readers the old ones. So a schema can become neither wider nor narrower, and
//! this walk only has to show that two schemas say the same. The one exception is a new optional field.

use std::collections::BTreeSet;
use std::ptr;

use serde_json::Value;

use super::schema::{ANNOTATIONS, resolve};
use super::{items, members};

/// The draft of a schema that names none.
const DRAFT: &str = "https://json-schema.org/draft/2020-12/schema";

/// Lists the changes from one JSON Schema to another that could break a reader of a log, as sentences. A log keeps records of both
/// schemas, and has readers of both. So an old reader must accept each new record, and a new reader each old one.
///
/// These changes are safe, and any other counts as a break:
///
/// - A new optional field, in an object that has accepted any unknown field. This assumes that no old record has used that field's
///   name for something else.
/// - Other annotations, such as `description`, `default`, `$id` and `x-…`.
/// - Another order within `type`, `enum` or `required`, and a `$ref` in place of its target.
pub fn breaks_for_readers(old: &Value, new: &Value) -> Vec<String> {
    let text = old.to_string();
    let has_unevaluated =
        [r#""unevaluatedProperties""#, r#""unevaluatedItems""#].iter().any(|it| text.contains(it));
    let mut walk = Walk { old, new, has_unevaluated, visited: BTreeSet::new(), breaks: Vec::new() };
    walk.schemas(&Place { path: String::new(), whole: old, may_grow: !has_unevaluated }, old, new);
    walk.breaks
}

/// The value in a record that a part of the schema is about.
#[derive(Clone)]
struct Place<'a> {
    path: String,
    /// The outermost part of the old schema that is about this value.
    whole: &'a Value,
    /// False where a value that stops fitting this part can begin to fit the whole schema, as under `not`.
    may_grow: bool,
}

impl<'a> Place<'a> {
    fn inner(&self, step: &str, whole: &'a Value) -> Self {
        Place { path: format!("{}{step}", self.path), whole, may_grow: self.may_grow }
    }

    fn growing_if(&self, may_grow: bool) -> Self {
        Place { may_grow: self.may_grow && may_grow, ..self.clone() }
    }
}

struct Walk<'a> {
    old: &'a Value,
    new: &'a Value,
    /// Whether the old schema has `unevaluatedProperties` or `unevaluatedItems`. One part of it then depends on what the others name.
    has_unevaluated: bool,
    /// The comparisons that have begun. Skipping them ends the walk through a recursive schema.
    visited: BTreeSet<([*const Value; 3], bool)>,
    breaks: Vec<String>,
}

impl<'a> Walk<'a> {
    fn report(&mut self, place: &Place<'_>, what: &str) {
        let path = place.path.strip_prefix('.').unwrap_or(&place.path);
        self.breaks.push(if path.is_empty() { what.to_owned() } else { format!("`{path}`: {what}") });
    }

    fn schemas(&mut self, place: &Place<'a>, old: &'a Value, new: &'a Value) {
        if !self.visited.insert(([old, new, place.whole].map(ptr::from_ref), place.may_grow)) {
            return;
        }
        if let Some(target) = target_of_mere_reference(self.old, old) {
            return self.schemas(place, target, new);
        }
        if let Some(target) = target_of_mere_reference(self.new, new) {
            return self.schemas(place, old, target);
        }
        if (*old == false) != (*new == false) {
            return self.report(place, if *new == false { "it is now refused" } else { "it is now allowed" });
        }
        for keyword in &keywords(old) | &keywords(new) {
            if !self.keyword(place, keyword, old, new) {
                let show = |part: &Value| part.get(keyword).map_or("not set".to_owned(), Value::to_string);
                self.report(place, &format!("`{keyword}` was {}, and is now {}", show(old), show(new)));
            }
        }
    }

    /// Reports the breaks below a keyword. Returns false if the keyword itself has changed.
    fn keyword(&mut self, place: &Place<'a>, keyword: &str, old: &'a Value, new: &'a Value) -> bool {
        let (before, after) = (&old[keyword], &new[keyword]);
        let has_both = !before.is_null() && !after.is_null();
        match keyword {
            "properties" => self.fields(place, old, new),
            "required" => return same_members(before, after),
            "type" | "enum" => return has_both && same_members(before, after),
            "$schema" => return before.as_str().unwrap_or(DRAFT) == after.as_str().unwrap_or(DRAFT),
            "additionalProperties" if !has_both => {
                return !self.has_unevaluated && takes_any(before) && takes_any(after);
            }
            "$ref" => {
                let targets = resolve(self.old, before).zip(resolve(self.new, after));
                let Some((before, after)) = targets else { return false };
                self.schemas(place, before, after);
            }
            "allOf" | "anyOf" | "oneOf" | "prefixItems" | "items" if before.is_array() => {
                if items(before).len() != items(after).len() {
                    return false;
                }
                let place = place.growing_if(keyword != "oneOf" || are_apart(self.old, items(before)));
                for (before, after) in items(before).iter().zip(items(after)) {
                    let place =
                        if keyword.ends_with("Of") { place.clone() } else { place.inner("[]", before) };
                    self.schemas(&place, before, after);
                }
            }
            "patternProperties" | "dependentSchemas" => {
                if members(before).count() != members(after).count() {
                    return false;
                }
                for (name, before) in members(before) {
                    let Some(after) = after.get(name) else { return false };
                    let place =
                        if keyword == "dependentSchemas" { place.clone() } else { place.inner(".*", before) };
                    self.schemas(&place, before, after);
                }
            }
            "items" | "unevaluatedItems" if has_both && !after.is_array() => {
                self.schemas(&place.inner("[]", before), before, after)
            }
            "additionalProperties" | "unevaluatedProperties" | "propertyNames" if has_both => {
                self.schemas(&place.inner(".*", before), before, after)
            }
            "then" | "else" if has_both => self.schemas(place, before, after),
            "if" | "not" | "contains" if has_both => self.schemas(&place.growing_if(false), before, after),
            // The target of a reference in an unknown keyword may be any part that has changed.
            _ if before.to_string().contains(r#""$ref""#) && self.old != self.new => {
                self.report(place, &format!("`{keyword}` has a `$ref`, which this check cannot follow"))
            }
            _ => return old.get(keyword) == new.get(keyword),
        }
        true
    }

    fn fields(&mut self, place: &Place<'a>, old: &'a Value, new: &'a Value) {
        for (name, before) in members(&old["properties"]) {
            let field = place.inner(&format!(".{name}"), before);
            match new["properties"].get(name) {
                Some(after) => self.schemas(&field, before, after),
                None => self.report(&field, "the field was removed or renamed"),
            }
        }
        for (name, after) in
            members(&new["properties"]).filter(|(name, _)| old["properties"].get(name).is_none())
        {
            let reason = if is_used_otherwise(self.old, place.whole, name, after) {
                "the field gets a schema, but old records have it with other values"
            } else if !takes_any(&old["additionalProperties"]) || old.get("patternProperties").is_some() {
                "the field is new, but the old schema has a rule for unknown fields"
            } else if !place.may_grow {
                "the field is new, which is not safe with `unevaluatedProperties`, in a condition, or in a `oneOf` without a tag"
            } else {
                continue;
            };
            self.report(&place.inner(&format!(".{name}"), after), reason);
        }
    }
}

/// Whether a part of an object's schema gives this field another schema, or requires it without any.
fn is_used_otherwise(root: &Value, whole: &Value, name: &str, schema: &Value) -> bool {
    let mut parts = vec![whole];
    let mut next = 0;
    while let Some(part) = parts.get(next).copied() {
        let listed = ["allOf", "anyOf", "oneOf"].into_iter().flat_map(|keyword| items(&part[keyword]));
        let conditional = ["then", "else"].into_iter().filter_map(|keyword| part.get(keyword));
        let dependent = members(&part["dependentSchemas"]).map(|(_, inner)| inner);
        for inner in listed.chain(conditional).chain(dependent).chain(resolve(root, &part["$ref"])) {
            if !parts.iter().any(|known| ptr::eq(*known, inner)) {
                parts.push(inner);
            }
        }
        next += 1;
    }
    let described = Vec::from_iter(parts.iter().filter_map(|part| part["properties"].get(name)));
    described.iter().any(|other| *other != schema)
        || (described.is_empty() && parts.iter().any(|part| requires(part, name)))
}

fn requires(part: &Value, name: &str) -> bool {
    items(&part["required"]).iter().any(|required| required == name)
}

/// The keywords that allow or forbid a value.
fn keywords(part: &Value) -> BTreeSet<&str> {
    // The draft says what the other keywords mean.
    let is_annotation = |keyword: &str| {
        (ANNOTATIONS.contains(&keyword) && keyword != "$schema")
            || ["$id", "definitions"].contains(&keyword)
            || keyword.starts_with("x-")
    };
    members(part).map(|(keyword, _)| keyword).filter(|keyword| !is_annotation(keyword)).collect()
}

fn takes_any(part: &Value) -> bool {
    *part != false && keywords(part).is_empty()
}

fn target_of_mere_reference<'a>(root: &'a Value, part: &Value) -> Option<&'a Value> {
    resolve(root, &part["$ref"]).filter(|_| keywords(part).len() == 1)
}

/// Compares two lists as sets. A single value counts as a list of one.
fn same_members(one: &Value, other: &Value) -> bool {
    let set = |list: &Value| match list {
        Value::Null | Value::Array(_) => BTreeSet::from_iter(items(list).iter().map(Value::to_string)),
        single => BTreeSet::from([single.to_string()]),
    };
    set(one) == set(other)
}

/// Whether no value with fields fits two branches: only one takes such values, or all require a tag with a constant of their own.
fn are_apart(root: &Value, branches: &[Value]) -> bool {
    let is_scalar =
        |branch: &Value| branch["type"].as_str().is_some_and(|name| !["object", "array"].contains(&name));
    let branches = branches.iter().map(|it| target_of_mere_reference(root, it).unwrap_or(it));
    let branches = Vec::from_iter(branches.filter(|branch| !is_scalar(branch)));
    let [first, _, ..] = branches[..] else { return true };
    members(&first["properties"]).any(|(name, _)| {
        let tags =
            branches.iter().filter(|branch| requires(branch, name)).map(|branch| &branch["properties"][name]);
        let values = tags.filter_map(|tag| match items(&tag["enum"]) {
            [only] => only.as_str(),
            _ => tag["const"].as_str(),
        });
        BTreeSet::from_iter(values).len() == branches.len()
    })
}
