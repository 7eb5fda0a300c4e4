//! Compares two versions of the schema of a log's records.
//!
//! Old readers must accept the new records, and new readers the old ones. So a schema can become neither wider nor narrower, and
//! this walk only has to show that two schemas say the same. The one exception is a new optional field.

use std::collections::BTreeSet;
use std::ptr;

use serde_json::Value;

use super::schema::{ANNOTATIONS, Schema, resolve};
use super::{items, members};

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
    let has_unevaluated = old.to_string().contains(r#""unevaluated"#);
    let mut walk = Walk { old, new, has_unevaluated, visited: BTreeSet::new(), breaks: Vec::new() };
    walk.schemas("", old, new, !has_unevaluated);
    walk.breaks
}

struct Walk<'a> {
    old: &'a Value,
    new: &'a Value,
    /// With `unevaluatedProperties`, one part of a schema depends on which fields the others name.
    has_unevaluated: bool,
    /// This ends recursion.
    visited: BTreeSet<(*const Value, *const Value, bool)>,
    breaks: Vec<String>,
}

impl<'a> Walk<'a> {
    fn report(&mut self, path: &str, what: &str) {
        let place = path.strip_prefix('.').unwrap_or(path);
        self.breaks.push(if place.is_empty() { what.to_owned() } else { format!("`{place}`: {what}") });
    }

    /// `may_grow` is false where a value that stops fitting this part can begin to fit the whole, as under `not`.
    fn schemas(&mut self, path: &str, old: &'a Value, new: &'a Value, may_grow: bool) {
        if !self.visited.insert((ptr::from_ref(old), ptr::from_ref(new), may_grow)) {
            return;
        }
        if let Some(target) = target_of_mere_reference(self.old, old) {
            return self.schemas(path, target, new, may_grow);
        }
        if let Some(target) = target_of_mere_reference(self.new, new) {
            return self.schemas(path, old, target, may_grow);
        }
        if (*old == false) != (*new == false) {
            return self.report(path, if *new == false { "it is now refused" } else { "it is now allowed" });
        }
        for keyword in &keywords(old) | &keywords(new) {
            if !self.keyword(path, keyword, old, new, may_grow) {
                let show = |part: &Value| part.get(keyword).map_or("not set".to_owned(), Value::to_string);
                self.report(path, &format!("`{keyword}` was {}, and is now {}", show(old), show(new)));
            }
        }
    }

    /// Reports the breaks below a keyword. Returns false if the keyword itself has changed.
    fn keyword(&mut self, path: &str, keyword: &str, old: &'a Value, new: &'a Value, may_grow: bool) -> bool {
        let (before, after) = (&old[keyword], &new[keyword]);
        let has_both = !before.is_null() && !after.is_null();
        match keyword {
            "properties" => self.fields(path, old, new, may_grow),
            "required" => return same_members(before, after),
            "type" | "enum" => return has_both && same_members(before, after),
            "additionalProperties" if !has_both => {
                return !self.has_unevaluated && takes_any(before) && takes_any(after);
            }
            "$ref" => {
                let targets = resolve(self.old, before).zip(resolve(self.new, after));
                let Some((before, after)) = targets else { return false };
                self.schemas(path, before, after, may_grow);
            }
            "allOf" | "anyOf" | "oneOf" | "prefixItems" | "items" if before.is_array() => {
                if items(before).len() != items(after).len() {
                    return false;
                }
                let may_grow = may_grow && (keyword != "oneOf" || has_tag(self.old, items(before)));
                for (before, after) in items(before).iter().zip(items(after)) {
                    self.schemas(path, before, after, may_grow);
                }
            }
            "items" if has_both && !after.is_array() => {
                self.schemas(&format!("{path}[]"), before, after, may_grow)
            }
            "additionalProperties" => self.schemas(&format!("{path}.*"), before, after, may_grow),
            "then" | "else" if has_both => self.schemas(path, before, after, may_grow),
            "if" | "not" | "contains" if has_both => self.schemas(path, before, after, false),
            _ => {
                let meaning = |root, part| Schema { root, parts: vec![part] }.with_references(keyword);
                return meaning(self.old, old) == meaning(self.new, new);
            }
        }
        true
    }

    fn fields(&mut self, path: &str, old: &'a Value, new: &'a Value, may_grow: bool) {
        for (name, before) in members(&old["properties"]) {
            match new["properties"].get(name) {
                Some(after) => self.schemas(&format!("{path}.{name}"), before, after, may_grow),
                None => self.report(&format!("{path}.{name}"), "the field was removed or renamed"),
            }
        }
        for (name, _) in members(&new["properties"]).filter(|(name, _)| old["properties"].get(name).is_none())
        {
            let reason = if items(&old["required"]).iter().any(|required| required == name) {
                "the field gets a schema, but old records have it with any value"
            } else if !takes_any(&old["additionalProperties"]) || old.get("patternProperties").is_some() {
                "the field is new, but the old schema has a rule for unknown fields"
            } else if !may_grow {
                "the field is new, which is not safe with `unevaluatedProperties`, in a condition, or in a `oneOf` without a tag"
            } else {
                continue;
            };
            self.report(&format!("{path}.{name}"), reason);
        }
    }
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

/// Whether all branches require one field, each with a constant of its own. Then no object fits two of them.
fn has_tag(root: &Value, branches: &[Value]) -> bool {
    let branches = Vec::from_iter(branches.iter().map(|it| target_of_mere_reference(root, it).unwrap_or(it)));
    let is_tag = |name: &str| {
        let requiring = branches.iter().filter(|it| items(&it["required"]).iter().any(|field| field == name));
        let values = requiring.filter_map(|branch| branch["properties"][name]["const"].as_str());
        BTreeSet::from_iter(values).len() == branches.len()
    };
    branches.iter().take(1).flat_map(|first| members(&first["properties"])).any(|(name, _)| is_tag(name))
}
