//! Pairs the routes of two documents, and their parameters, bodies and responses.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

use super::Direction::{self, Input, Output};
use super::schema::{Schema, resolve, text_of};
use super::values::{Break, Comparison};
use super::{INPUTS, OUTPUTS, items, members};

const METHODS: &[&str] = &["get", "put", "post", "delete", "options", "head", "patch", "trace"];

/// Where OpenAPI has the schema of a value, or of each item of a stream.
const SCHEMAS: &[&str] = &["schema", "itemSchema", "x-itemSchema"];

/// The other keywords that are compared here, or that do not reach the wire.
const KEYWORDS: &[&str] = &[
    "openapi",
    "info",
    "servers",
    "tags",
    "paths",
    "components",
    "operationId",
    "parameters",
    "name",
    "in",
    "required",
    "requestBody",
    "responses",
    "headers",
    "content",
    "links",
    INPUTS,
    OUTPUTS,
];

/// The document, or something in it that callers rely on: a route, a parameter, a body, a response or a header.
struct Element<'a> {
    name: String,
    direction: Direction,
    role: Role,
    /// The objects of OpenAPI that declare it.
    declaration: Schema<'a>,
    schemas: BTreeMap<&'static str, Schema<'a>>,
    children: BTreeMap<String, Element<'a>>,
}

#[derive(Clone, Copy, PartialEq)]
enum Role {
    Optional,
    Required,
    /// A response that callers expect by its status.
    Success,
    /// A response that may come and go, because callers must expect any error from HTTP.
    Error,
}

pub(in crate::schemas) fn has_routes(document: &Value) -> bool {
    !Element::document(document).children.is_empty()
}

/// One line for each break.
pub(in crate::schemas) fn breaks(old: &Value, new: &Value) -> Vec<String> {
    let mut lines = Vec::new();
    compare(&[], &Element::document(old), &Element::document(new), &mut lines);
    // Routes name security schemes without a `$ref`, so the walk does not reach them.
    let scheme = |root, name| Schema { root, parts: vec![&root["components"]["securitySchemes"][name]] };
    for (name, _) in members(&old["components"]["securitySchemes"]) {
        let mut comparison = Comparison::new(Input);
        comparison.unknown_keywords("", &scheme(old, name), &scheme(new, name), &[]);
        lines.extend(comparison.breaks.iter().map(|it| line(&["security schemes"], name, &it.what)));
    }
    let mut seen = BTreeSet::new();
    lines.retain(|line| seen.insert(line.clone()));
    lines
}

fn compare<'a>(place: &[&str], old: &Element<'a>, new: &Element<'a>, lines: &mut Vec<String>) {
    lines.extend(own_breaks(old, new).iter().map(|Break { path, what }| line(place, path, what)));
    for (key, old) in &old.children {
        let place = [place, &[&old.name]].concat();
        match new.children.get(key) {
            Some(new) => compare(&place, old, new, lines),
            None if old.role == Role::Error => {}
            None => lines.push(line(&place, "", "it was removed or renamed")),
        }
    }
    for (_, added) in new.children.iter().filter(|(key, _)| !old.children.contains_key(*key)) {
        let what = match (added.direction, added.role) {
            (Input, Role::Required) => "it is now required",
            (Output, Role::Success) => "it is new, and old callers do not expect it",
            _ => continue,
        };
        lines.push(line(&[place, &[&added.name]].concat(), "", what));
    }
}

fn own_breaks<'a>(old: &Element<'a>, new: &Element<'a>) -> Vec<Break> {
    let sent = old.direction.choose(old, new);
    let accepted = old.direction.choose(new, old);
    let mut comparison = Comparison::new(old.direction);
    comparison.presence("", sent.role == Role::Required, accepted.role == Role::Required);
    comparison.unknown_keywords(
        "",
        &old.declaration,
        &new.declaration,
        &[KEYWORDS, METHODS, SCHEMAS].concat(),
    );
    let any_value = sent.declaration.with([]);
    for (keyword, accepted_schema) in &accepted.schemas {
        let sent_schema = sent.schemas.get(keyword).unwrap_or(&any_value);
        if sent.role == Role::Optional && accepted.role == Role::Optional {
            comparison.defaults("", sent_schema, accepted_schema);
        }
        comparison.schemas("", sent_schema, accepted_schema);
    }
    comparison.breaks
}

fn line(place: &[&str], path: &str, what: &str) -> String {
    // Nearly every body is JSON, so that is named only if the line is about the body as a whole.
    let place = match place {
        [] => "the document".to_owned(),
        [outer @ .., "application/json"] if !path.is_empty() => outer.join(", "),
        place => place.join(", "),
    };
    match path.strip_prefix('.').unwrap_or(path) {
        "" => format!("{place}: {what}"),
        path => format!("{place}, `{path}`: {what}"),
    }
}

impl<'a> Element<'a> {
    fn new(root: &'a Value, name: String, direction: Direction, object: &'a Value) -> Self {
        let object = follow(root, object);
        let declaration = Schema { root, parts: vec![object] };
        let keywords = SCHEMAS.iter().filter(|keyword| object.get(keyword).is_some());
        let schemas = keywords.map(|keyword| (*keyword, declaration.child(keyword))).collect();
        let role = if object["required"] == true { Role::Required } else { Role::Optional };
        let mut element = Self { name, direction, role, declaration, schemas, children: BTreeMap::new() };
        for (media_type, content) in members(&object["content"]) {
            element.add(Self::new(root, media_type.to_owned(), direction, content));
        }
        for (name, header) in members(&object["headers"]) {
            element
                .children
                .insert(name.to_lowercase(), Self::new(root, format!("header `{name}`"), direction, header));
        }
        element
    }

    fn add(&mut self, child: Self) {
        self.children.insert(child.name.clone(), child);
    }

    fn document(root: &'a Value) -> Self {
        let mut document = Self::new(root, String::new(), Input, root);
        for (path, item) in members(&root["paths"]) {
            let item = follow(root, item);
            // The name of a parameter in the path is not sent.
            let shape = Vec::from_iter(path.split(['{', '}']).step_by(2)).join("{}");
            for method in METHODS.iter().filter(|method| item.get(method).is_some()) {
                document.children.insert(format!("{shape} {method}"), Self::route(root, method, path, item));
            }
        }
        for direction in [Input, Output] {
            for (name, schema) in members(&root[direction.choose(INPUTS, OUTPUTS)]) {
                let name = format!("{} `{name}`", direction.choose("input", "output"));
                let mut element = Self::new(root, name, direction, &Value::Null);
                element.schemas.insert("schema", Schema { root: schema, parts: vec![schema] });
                document.add(element);
            }
        }
        document
    }

    fn route(root: &'a Value, method: &str, path: &str, item: &'a Value) -> Self {
        let operation = &item[method];
        let mut route = Self::new(root, format!("{} {path}", method.to_uppercase()), Input, operation);
        route.declaration.parts.push(item);
        for parameter in items(&item["parameters"]).iter().chain(items(&operation["parameters"])) {
            let name = text_of(&follow(root, parameter)["name"]);
            let location = text_of(&follow(root, parameter)["in"]);
            let key = match location.as_str() {
                "path" => path.split(['{', '}']).skip(1).take_while(|it| *it != name).count().to_string(),
                "header" => name.to_lowercase(),
                _ => name.clone(),
            };
            let element = Self::new(root, format!("{location} parameter `{name}`"), Input, parameter);
            route.children.insert(format!("{location} {key}"), element);
        }
        if let Some(body) = operation.get("requestBody") {
            route.add(Self::new(root, "request".to_owned(), Input, body));
        }
        for (status, response) in members(&operation["responses"]) {
            let role = if status.starts_with(['1', '2', '3']) { Role::Success } else { Role::Error };
            route.add(Self { role, ..Self::new(root, format!("response {status}"), Output, response) });
        }
        route
    }
}

/// A reference that leads nowhere stays, and is then compared as an unknown keyword.
fn follow<'a>(root: &'a Value, object: &'a Value) -> &'a Value {
    resolve(root, &object["$ref"]).unwrap_or(object)
}
