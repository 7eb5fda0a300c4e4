//! The parameters and errors that operations refer to.

use serde_json::{Value, json};

use super::types::content;
use crate::embed::parameters::TIMEOUT_MS_MAX;
use crate::embed::wait::WAIT_MS_DEFAULT;
use crate::serve::call::TIMEOUT_MS_DEFAULT;
use crate::serve::mounts::PAGE_ROWS_MAX;

/// No Rust type has a dot in its name.
pub(super) const FAILURE: &str = "lovebird.Failure";
pub(super) const CONDITION: &str = "lovebird.Condition";

const ERRORS: [(u16, &str); 10] = [
    (400, "The request is invalid, or the leader has rejected it."),
    (403, "The caller or its web page may not do this, or the service was deleted."),
    (404, "The key is empty, or there is no such row to read."),
    (410, "The cluster no longer has the record, this idempotency key, or its reply."),
    (413, "The body is too large."),
    (415, "The body is compressed."),
    (422, "Another request has run under this idempotency key, or the command was skipped."),
    (
        500,
        "A value cannot be encoded or decoded, a query has panicked, or a command with a key was rejected.",
    ),
    (503, "The request has had no effect. Try again, on any node."),
    (504, "The outcome is unknown. Repeat the request only with its idempotency key."),
];

pub(super) fn components() -> Value {
    json!({ "parameters": parameters(), "responses": errors(), "schemas": { FAILURE: failure(), CONDITION: condition() } })
}

pub(super) fn reference(section: &str, name: &str) -> Value {
    json!({ "$ref": format!("#/components/{section}/{name}") })
}

pub(super) fn parameter(place: &str, name: &str, schema: Value, description: &str) -> Value {
    json!({ "in": place, "name": name, "required": place == "path", "schema": schema, "description": description })
}

pub(super) fn uint64() -> Value {
    json!({ "type": "integer", "format": "uint64", "minimum": 0, "maximum": u64::MAX })
}

pub(super) fn uint32() -> Value {
    json!({ "type": "integer", "format": "uint32", "minimum": 0, "maximum": u32::MAX })
}

fn parameters() -> Value {
    let query = |name, schema, description| (name, parameter("query", name, schema, description));
    let header = |name, schema, description| (name, parameter("header", name, schema, description));
    let text = || json!({ "type": "string" });
    Value::from_iter([
        header(
            "Idempotency-Key",
            json!({ "type": "string", "minLength": 1 }),
            "A repeated request with this key takes effect once, and gets the first reply. \
             Send a new UUIDv7. Any other text in ASCII works too, and NAME/NUMBER needs numbers that grow from 1.",
        ),
        query(
            "timeout_ms",
            json!({ "type": "integer", "minimum": 1, "maximum": TIMEOUT_MS_MAX, "default": TIMEOUT_MS_DEFAULT }),
            "How long the server tries.",
        ),
        (
            "wait_timeout_ms",
            parameter(
                "query",
                "timeout_ms",
                json!({ "type": "integer", "minimum": 1, "maximum": TIMEOUT_MS_MAX, "default": WAIT_MS_DEFAULT }),
                "How long the server waits for the condition.",
            ),
        ),
        // A generated client would send a `default` also beside `at`.
        query(
            "read",
            json!({ "type": "string", "enum": ["linearizable", "lease", "stale"] }),
            "The consistency level, by default linearizable. Give only one of `read`, `at-least` and `at`.",
        ),
        query("at-least", uint64(), "Reads a state that includes this log index."),
        query("at", uint64(), "Reads the state as it was at this log index."),
        query(
            "keep-replies",
            json!({ "type": "boolean" }),
            "With false, an idempotency key takes less memory, but a retry gets no results for the items that were applied.",
        ),
        query("group", uint32(), "Chooses a shard by its number, if the service is sharded."),
        query("key", text(), "Chooses a shard by a key. A sharded service needs this or `group`."),
        query(
            "limit",
            json!({ "type": "integer", "minimum": 1, "maximum": PAGE_ROWS_MAX, "default": PAGE_ROWS_MAX }),
            "The most rows of the page.",
        ),
        query(
            "from",
            json!({ "type": "string", "pattern": "^(now|[1-9][0-9]*)?$" }),
            "`now`, or the first log index. An index above 1 needs a single shard. The default is the oldest record.",
        ),
        query(
            "event_key",
            text(),
            "Sends only the events with this key, and `null` for each command and reply. `from` is then `now` by default.",
        ),
        query("after", text(), "Resumes after the message with this id. It overrides `from`."),
        header("Last-Event-ID", text(), "Like `after`, which it overrides."),
    ])
}

pub(super) fn errors() -> Value {
    let mut errors = json!({});
    for (status, description) in ERRORS {
        errors[status.to_string()] =
            json!({ "description": description, "content": content(reference("schemas", FAILURE)) });
    }
    errors["503"]["headers"]["Retry-After"] =
        json!({ "description": "The seconds to wait.", "required": true, "schema": { "type": "integer" } });
    errors
}

pub(super) fn failure() -> Value {
    let field = |mut schema: Value, description: &str| {
        schema["description"] = description.into();
        schema
    };
    let outcome = json!({ "type": "string", "enum": ["not-committed", "unknown", "expired", "settled"] });
    json!({
        "type": "object",
        "required": ["error"],
        "properties": {
            "error": field(json!({ "type": "string" }), "A sentence for people."),
            "outcome": field(outcome, "Only `not-committed` says that the request has had no effect, and never will."),
            "group": field(uint32(), "The shard."),
            "index": field(or_null(uint64()), "The log index of the command, or the last one that the node has applied."),
            "first": field(uint64(), "The oldest log index that is kept."),
            "line": field(uint64(), "The line of a mistake in the body."),
            "column": field(uint64(), "Its column."),
            "field": field(json!({ "type": "string" }), "The field with a mistake, if its line is not known."),
        },
    })
}

fn condition() -> Value {
    let test = |kind: &str, description: &str| json!({ "type": kind, "description": description });
    json!({
        "type": "object",
        "description": "Tests of an answer or a reply. Give at least one. All of them must hold.",
        "properties": {
            "field": {
                "type": "string",
                "pattern": "^(/.*)?$",
                "description": "A JSON pointer to the part that is tested, by default the whole. A missing part counts as null.",
            },
            "is": { "description": "The part equals this value." },
            "is_not": { "description": "The part differs from this value." },
            "at_least": test("number", "The part is a number, and not below this one."),
            "at_most": test("number", "The part is a number, and not above this one."),
            "changed_from": test("string", "The whole differs from the answer that had this `tag`. An empty text always holds."),
        },
    })
}

pub(super) fn or_null(schema: Value) -> Value {
    json!({ "anyOf": [schema, { "type": "null" }] })
}
