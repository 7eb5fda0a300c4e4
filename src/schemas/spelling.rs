//! Spells the schemas of an OpenAPI document so that the clients of openapi-generator work. They still allow the same JSON.
//!
//! A second pass changes nothing. So a document that a test has saved with an earlier release can be brought into the same spelling.

use serde_json::{Map, Value, json};

pub(crate) fn respell(document: &mut Value) {
    for (keyword, value) in members(document) {
        match keyword.as_str() {
            "schemas" => members(value).for_each(|(_, schema)| respell_schema(schema)),
            "schema" => respell_schema(value),
            "parameters" if value.is_array() => items(value).for_each(respell),
            // Generators ignore extensions.
            _ if keyword.starts_with("x-") => {}
            _ => respell(value),
        }
    }
}

fn respell_schema(schema: &mut Value) {
    let Value::Object(keywords) = schema else { return };
    inline_optional(keywords);
    widen_format(keywords);
    merge_strings(keywords);
    replace_null_type(keywords);
    // Other keywords, such as `default`, may hold a user's data.
    for (keyword, value) in keywords {
        match keyword.as_str() {
            "properties" | "patternProperties" => members(value).for_each(|(_, it)| respell_schema(it)),
            "items" | "additionalProperties" => respell_schema(value),
            "allOf" | "prefixItems" => items(value).for_each(respell_schema),
            // As one of several alternatives, the type `null` is understood.
            "anyOf" | "oneOf" => items(value).filter(|it| it["type"] != "null").for_each(respell_schema),
            _ => {}
        }
    }
}

/// Turns an `anyOf` of a scalar and `null` into one schema with both types. The generator's parser shares equal schemas. If one of them
/// stands beside `null`, it makes all of them optional.
fn inline_optional(schema: &mut Map<String, Value>) {
    let Some([Value::Object(inner), null]) = schema.get("anyOf").and_then(Value::as_array).map(Vec::as_slice)
    else {
        return;
    };
    let kind = inner.get("type").and_then(Value::as_str);
    let is_scalar = matches!(kind, Some("integer" | "number" | "string" | "boolean"));
    if is_scalar && null["type"] == "null" && !inner.contains_key("enum") && !inner.contains_key("const") {
        let mut merged = inner.clone();
        merged.insert("type".into(), json!([kind, "null"]));
        schema.remove("anyOf");
        merged.append(schema);
        *schema = merged;
    }
}

/// Gives wide integers the format `int64`, because Java's client uses 32 bits with a sign for any other. The bounds still give the true
/// range.
fn widen_format(schema: &mut Map<String, Value>) {
    let is_bounded = schema.contains_key("minimum") && schema.contains_key("maximum");
    if is_bounded
        && let Some(format) = schema.get_mut("format")
        && matches!(format.as_str(), Some("uint32" | "uint64" | "uint" | "int"))
    {
        *format = "int64".into();
    }
}

/// Replaces the type `null`, which is that of `()`, with `const: null`. The generators take that type for the name of a class that does not
/// exist.
fn replace_null_type(schema: &mut Map<String, Value>) {
    let are_all_null = |list: &Value| {
        list.as_array().is_some_and(|alternatives| alternatives.iter().all(|it| it["type"] == "null"))
    };
    if schema.get("type").is_some_and(|kind| kind == "null") {
        schema.remove("type");
    } else if schema.get("anyOf").is_some_and(are_all_null) {
        schema.remove("anyOf");
    } else {
        return;
    }
    schema.insert("const".into(), Value::Null);
}

/// Merges the alternatives of a `oneOf` that are fixed strings into one `enum`. Each variant without fields has its own alternative if it
/// has a comment. A client that ignores `const` finds that all of these match, and refuses the value.
fn merge_strings(schema: &mut Map<String, Value>) {
    let Some(Value::Array(alternatives)) = schema.get_mut("oneOf") else { return };
    if alternatives.iter().filter_map(strings_of).count() < 2 {
        return;
    }
    let mut strings = Vec::new();
    let mut comments = Vec::new();
    alternatives.retain(|alternative| {
        let Some(own) = strings_of(alternative) else { return true };
        strings.extend_from_slice(own);
        if let ([string], Some(comment)) = (own, alternative["description"].as_str()) {
            comments.push(format!("{string}: {comment}"));
        }
        false
    });
    if alternatives.is_empty() {
        schema.remove("oneOf");
        schema.insert("type".into(), "string".into());
        schema.insert("enum".into(), strings.into());
    } else {
        alternatives.insert(0, json!({ "type": "string", "enum": strings }));
    }
    if !comments.is_empty() {
        let general = schema.get("description").and_then(Value::as_str).map(str::to_owned);
        let paragraphs: Vec<String> = general.into_iter().chain(comments).collect();
        schema.insert("description".into(), paragraphs.join("\n\n").into());
    }
}

/// The values of a schema that allows only certain strings.
fn strings_of(schema: &Value) -> Option<&[Value]> {
    let listed = || schema["enum"].as_array().map(Vec::as_slice);
    schema.get("const").map(std::slice::from_ref).or_else(listed).filter(|_| schema["type"] == "string")
}

fn members(object: &mut Value) -> impl Iterator<Item = (&String, &mut Value)> {
    object.as_object_mut().into_iter().flatten()
}

fn items(array: &mut Value) -> impl Iterator<Item = &mut Value> {
    array.as_array_mut().into_iter().flatten()
}
