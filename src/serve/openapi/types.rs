//! The schemas of one service, with its Rust types erased.

use schemars::JsonSchema;
use schemars::generate::SchemaSettings;
use serde_json::{Value, json};

use super::components::Components;
use crate::serve::json::{read, read_value};
use crate::tables::{Change, Row, Table, TableKey};
use crate::{Data, Service};

/// A service whose requests, commands, replies, queries and answers derive [`JsonSchema`]. Each such service has this
/// trait.
pub trait Described:
    Service<Proposal: JsonSchema, Command: JsonSchema, Reply: JsonSchema, Query: JsonSchema, Answer: JsonSchema>
{
}

impl<S> Described for S where
    S: Service<
            Proposal: JsonSchema,
            Command: JsonSchema,
            Reply: JsonSchema,
            Query: JsonSchema,
            Answer: JsonSchema,
        >
{
}

/// Returns a part of the document, and adds the schemas to which it refers.
pub(super) type Describe = fn(&mut Components) -> Value;

/// Each `_body` gives a whole `requestBody`, and the others give schemas.
#[derive(Clone, Copy)]
pub(in crate::serve) struct Types {
    pub(super) proposal_body: Describe,
    pub(super) command: Describe,
    pub(super) reply: Describe,
    pub(super) query_body: Describe,
    pub(super) answer: Describe,
    pub(super) event: Describe,
    pub(super) key_in_url: Describe,
    pub(super) value_body: Describe,
    pub(super) row: Describe,
    /// Whether the service's events have keys.
    pub(super) has_waits: bool,
}

impl Types {
    pub(super) const UNKNOWN: Types = Types {
        proposal_body: unknown_body,
        command: unknown,
        reply: unknown,
        query_body: unknown_body,
        answer: unknown,
        event: unknown,
        key_in_url: key_in_url::<String>,
        value_body: unknown_body,
        row: unknown,
        has_waits: false,
    };

    pub(super) fn of_queries<Q: Data + JsonSchema, A: JsonSchema>() -> Types {
        Types { query_body: body::<Q>, answer: Components::output::<A>, ..Types::UNKNOWN }
    }

    pub(super) fn of<S: Described, E: JsonSchema>() -> Types {
        Types {
            proposal_body: body::<S::Proposal>,
            command: Components::output::<S::Command>,
            reply: Components::output::<S::Reply>,
            event: Components::event::<E>,
            has_waits: S::EVENTS.is_typed(),
            ..Types::of_queries::<S::Query, S::Answer>()
        }
    }

    pub(super) fn of_table<K: TableKey + JsonSchema, V: Data + JsonSchema>() -> Types {
        Types {
            key_in_url: key_in_url::<K>,
            value_body: value_body::<V>,
            row: Components::output::<Row<K, V>>,
            ..Types::of::<Table<K, V>, Change<K, V>>()
        }
    }
}

fn body<T: Data + JsonSchema>(components: &mut Components) -> Value {
    json!({ "required": read::<T>(b"").is_err(), "content": content(components.input::<T>()) })
}

fn value_body<V: Data + JsonSchema>(components: &mut Components) -> Value {
    json!({ "required": read_value::<V>(b"").is_err(), "content": content(components.input::<V>()) })
}

/// A client writes a text, a number or a boolean as the server reads it. OpenAPI's forms of the others are not JSON.
fn key_in_url<K: Data + JsonSchema>(components: &mut Components) -> Value {
    let generator = SchemaSettings::draft2020_12().with(|it| it.inline_subschemas = true).into_generator();
    if is_scalar(generator.into_root_schema_for::<K>().as_value()) {
        components.input::<K>()
    } else if serde_json::from_value::<K>("[]".into()).is_ok() {
        // The server first tries a key as a text. So a type that takes any text never gets JSON.
        json!({ "type": "string" })
    } else {
        json_in_text(components.input::<K>())
    }
}

fn is_scalar(schema: &Value) -> bool {
    match schema["oneOf"].as_array() {
        Some(variants) => variants.iter().all(is_scalar),
        None => matches!(schema["type"].as_str(), Some("string" | "integer" | "boolean")),
    }
}

fn unknown(_: &mut Components) -> Value {
    json!({ "description": "The program has not described this type." })
}

fn unknown_body(components: &mut Components) -> Value {
    json!({ "content": content(unknown(components)) })
}

/// The `content` of a request or of a response.
pub(super) fn content(schema: Value) -> Value {
    json!({ "application/json": { "schema": schema } })
}

pub(super) fn json_in_text(schema: Value) -> Value {
    json!({ "type": "string", "contentMediaType": "application/json", "contentSchema": schema })
}
