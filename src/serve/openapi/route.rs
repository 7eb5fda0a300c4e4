//! `GET /openapi.json`: the operations that the caller may use, and only their types.

use std::future::ready;
use std::sync::Arc;

use axum::http::{Method, StatusCode};
use axum::routing::get;
use axum::{Extension, Json, Router};
use lovebird_core::ports::access::Rejection;
use serde_json::{Value, json};

use super::document::drop_unused_components;
use crate::security::Caller;
use crate::serve::Failure;
use crate::serve::access::Access;

const PATH: &str = "/openapi.json";

/// Adds the route, if there is a document.
pub(in crate::serve) fn publish(
    document: Option<Value>,
    router: Router,
    mut access: Access,
) -> (Router, Access) {
    let Some(document) = document else { return (router, access) };
    access.document_path = Some(PATH);
    // The route must know its caller.
    access.probe_paths.retain(|path| *path != PATH);
    let rules = Arc::new(access.clone());
    let document = Arc::new(document);
    let handler =
        move |Extension(caller): Extension<Caller>| ready(part_for(&caller, &document, &rules).map(Json));
    (router.route(PATH, get(handler)), access)
}

fn part_for(caller: &Caller, document: &Value, access: &Access) -> Result<Value, Failure> {
    let mut paths = json!({});
    for (path, operations) in document["paths"].as_object().into_iter().flatten() {
        for (name, operation) in operations.as_object().into_iter().flatten() {
            let method: Method = name.to_uppercase().parse().expect("a path has only methods");
            if access.judge(caller, &method, path).is_ok() {
                paths[path][name] = operation.clone();
            }
        }
    }
    if paths == json!({}) {
        let text =
            format!("{caller} may use none of the routes in this document: use a client's certificate");
        return Err(Failure::refusal(StatusCode::FORBIDDEN, Rejection::Denied, text));
    }
    let mut part = document.clone();
    part["paths"] = paths;
    drop_unused_components(&mut part);
    Ok(part)
}
