//! Changes of an OpenAPI document outside of its schemas.

use serde_json::{Value, json};

use crate::schemas::compare::breaks;

fn document() -> Value {
    let body = json!({"application/json": {"schema": {"$ref": "#/components/schemas/Row"}}});
    let event = json!({"type": "string", "contentSchema": {"$ref": "#/components/schemas/Row"}});
    json!({
        "paths": {
            "/events": {"get": {"responses": {"200": {"content": {"text/event-stream": {"x-itemSchema": event}}}}}},
            "/rows/{key}": {
                "parameters": [{"name": "key", "in": "path", "required": true}],
                "put": {
                    "parameters": [
                        {"$ref": "#/components/parameters/Wait"},
                        {"name": "Idempotency-Key", "in": "header"},
                    ],
                    "requestBody": {"content": body},
                    "responses": {"200": {"content": body, "headers": {"ETag": {}}}, "503": {}},
                },
            },
        },
        "components": {
            "schemas": {"Row": {"type": "object", "properties": {"paid": {"type": "boolean"}}}},
            "parameters": {"Wait": {"name": "wait", "in": "query", "schema": {"default": 7}}},
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
        },
    })
}

fn after_replacing(from: &str, to: &str) -> Vec<String> {
    let text = document().to_string();
    assert!(text.contains(from), "{from}");
    breaks(&document(), &serde_json::from_str(&text.replace(from, to)).unwrap())
}

#[test]
fn a_changed_type_is_named_in_each_route() {
    let expected = [
        "GET /events, response 200, text/event-stream, `paid`: a string may now be sent, which old readers do not expect",
        "PUT /rows/{key}, request, `paid`: a boolean is no longer accepted",
        "PUT /rows/{key}, response 200, `paid`: a string may now be sent, which old readers do not expect",
    ];
    assert_eq!(after_replacing("boolean", "string"), expected);
}

#[test]
fn routes_parameters_and_responses_must_stay() {
    for [from, to, expected] in [
        ["/events", "/news", "GET /events: it was removed or renamed"],
        ["put", "post", "PUT /rows/{key}: it was removed"],
        ["wait", "delay", "PUT /rows/{key}, query parameter `wait`: it was removed"],
        [r#""wait""#, r#""wait","required":true"#, "`wait`: it is now required"],
        [r#"Wait"}"#, r#"Wait"},{"name":"a","in":"query","required":true}"#, "`a`: it is now required"],
        [r#""wait""#, r#""wait","explode":false"#, "`wait`: `explode` has changed"],
        ["7", "8", "`wait`: the default was 7, and is now 8"],
        ["ETag", "Version", "response 200, header `ETag`: it was removed"],
        ["503", "202", "response 202: it is new"],
        ["event-stream", "plain", "text/event-stream: it was removed"],
        [r#""paths""#, r#""security":[{"token":[]}],"paths""#, "the document: `security` has changed"],
        ["bearer", "basic", "`token`: `scheme` has changed"],
    ] {
        let found = after_replacing(from, to);
        assert!(found.len() == 1 && found[0].contains(expected), "{expected}: {found:?}");
    }
}

#[test]
fn additions_and_names_that_are_not_sent_break_nobody() {
    for [from, to] in [
        ["key", "id"],
        ["Row", "Line"],
        ["Idempotency-Key", "idempotency-key"],
        ["503", "429"],
        [r#""get""#, r#""post":{},"get""#],
        [r#"Wait"}"#, r#"Wait"},{"name":"a","in":"query"}"#],
    ] {
        assert_eq!(after_replacing(from, to), [""; 0], "{from}");
    }
}
