//! The routes, and how each finds its topic or table.

mod logs;
mod pipelines;
mod read;
mod rows;
mod write;

use std::collections::BTreeMap;
use std::sync::Arc;

use lovebird::security::Caller;
use lovebird::serve::axum::body::{Body, to_bytes};
use lovebird::serve::axum::extract::{FromRequestParts, Path, Query, Request};
use lovebird::serve::axum::http::header::{CONTENT_LENGTH, CONTENT_TYPE, IF_MATCH, IF_NONE_MATCH};
use lovebird::serve::axum::http::request::Parts;
use lovebird::serve::axum::http::{HeaderValue, Method, StatusCode};
use lovebird::serve::axum::middleware::{map_request, map_response};
use lovebird::serve::axum::response::Response;
use lovebird::serve::axum::routing::get;
use lovebird::serve::axum::{Extension, Router};
use lovebird::serve::{App, Call, Failure};
use lovebird::{GroupClient, Read, Service};

use super::{Shared, tenants};
use crate::catalog::{Catalog, Kind, Log, Refusal, check_name};

pub(super) fn routes(shared: Arc<Shared>) -> Router<App<Catalog>> {
    let of_kind = |kind: Kind| {
        let path = |rest: &str| format!("/{}s{rest}", kind.noun());
        Router::new()
            .route(&path(""), get(logs::list))
            .route(&path("/{name}"), get(logs::show).put(logs::put).delete(logs::delete))
            .route(&path("/{name}/records"), get(read::read).post(write::write))
    };
    let tables = of_kind(Kind::Table)
        .route("/tables/{name}/rows", get(rows::page))
        .route("/tables/{name}/rows/{*key}", get(rows::one));
    Router::new()
        .merge(of_kind(Kind::Topic).layer(Extension(Kind::Topic)))
        .merge(tables.layer(Extension(Kind::Table)))
        .route("/pipelines", get(pipelines::list))
        .layer(Extension(shared))
        .layer(map_request(refuse_unused))
        .layer(map_response(with_line_break))
}

/// Refuses what a caller may expect to work, but no route of this server looks at.
async fn refuse_unused(request: Request) -> Result<Request, Failure> {
    // A `Call` takes these parameters.
    const UNUSED: [&str; 6] = ["read", "at-least", "at_least", "at", "group", "key"];
    let Query(given) = Query::<BTreeMap<String, String>>::try_from_uri(request.uri()).unwrap_or_default();
    if let Some(name) = UNUSED.iter().find(|name| given.contains_key(**name)) {
        return Err(Failure::invalid(format!(
            "unknown parameter `{name}`: all reads are linearizable, a reader chooses with `shard` and `from`, and a writer with `key-field`"
        )));
    }
    // Nothing here has an ETag, so only `*` can match. A deletion needs its target in any case.
    let is_met = |tag: &HeaderValue| tag == "*" && request.method() == Method::DELETE;
    let has_condition = request.headers().contains_key(IF_NONE_MATCH)
        || !request.headers().get_all(IF_MATCH).iter().all(is_met);
    if has_condition && !request.method().is_safe() {
        let text = "nothing was changed: this server has no ETags for If-Match or If-None-Match. A DELETE takes ?generation=";
        return Err(Failure::new(StatusCode::PRECONDITION_FAILED, text));
    }
    Ok(request)
}

/// Ends a JSON answer with a line break. In a terminal, the next prompt would otherwise follow in the same line.
async fn with_line_break(response: Response) -> Response {
    if response.headers().get(CONTENT_TYPE).is_none_or(|kind| kind != "application/json") {
        return response;
    }
    let (mut head, body) = response.into_parts();
    head.headers.remove(CONTENT_LENGTH);
    let json = to_bytes(body, usize::MAX).await.expect("a JSON answer is in memory");
    Response::from_parts(head, Body::from([&json, &b"\n"[..]].concat()))
}

/// Turns a 403 into a 410. A node's own client has all rights, so shards deny it only if they were deleted during the request.
fn or_deleted(failure: Failure) -> Failure {
    match failure.status() {
        StatusCode::FORBIDDEN => Failure::new(StatusCode::GONE, "the topic or table was deleted"),
        _ => failure,
    }
}

impl Shared {
    fn allows(&self, caller: &Caller, name: &str) -> bool {
        !self.has_tenants || tenants::owns(caller, name)
    }
}

/// The topic or table in a request's path. Its name is valid, and the caller may use it.
struct Named {
    app: App<Catalog>,
    shared: Arc<Shared>,
    kind: Kind,
    name: String,
    /// The key of a row, if the path has one.
    key: Option<String>,
}

impl FromRequestParts<App<Catalog>> for Named {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, app: &App<Catalog>) -> Result<Named, Failure> {
        let path = Path::<BTreeMap<String, String>>::from_request_parts(parts, app).await;
        let Path(mut path) = path.map_err(|rejection| Failure::invalid(rejection.body_text()))?;
        let name = path.remove("name").unwrap_or_default();
        check_name(&name)?;
        let shared: &Arc<Shared> = parts.extensions.get().expect("the router adds it");
        let caller: &Caller = parts.extensions.get().expect("the server adds it");
        if !shared.allows(caller, &name) {
            let text = format!(
                "{caller} may not use {name}: a client uses its own name, and those that begin with it and a dot. Its own name must have no dot"
            );
            return Err(Failure::new(StatusCode::FORBIDDEN, text));
        }
        let kind = *parts.extensions.get().expect("the router adds it");
        Ok(Named { app: app.clone(), shared: shared.clone(), kind, name, key: path.remove("key") })
    }
}

impl Named {
    /// Looks the log up in the catalog. The read is linearizable, so no request uses a schema that was replaced, or a log that was deleted,
    /// before it began.
    async fn find(&self, call: &Call) -> Result<Option<Log>, Failure> {
        let catalog = self.app.node().client().with_timeout(call.time_left());
        match catalog.query(Some(self.name.clone()), Read::Linearizable).await?.answer.pop() {
            Some(log) if log.id.kind != self.kind => {
                let text = format!("{0} is a {1}: it is at /{1}s/{0}", self.name, log.id.kind.noun());
                Err(Failure::new(StatusCode::CONFLICT, text))
            }
            found => Ok(found),
        }
    }

    async fn log(&self, call: &Call) -> Result<Log, Failure> {
        self.find(call).await?.ok_or_else(|| {
            let text =
                format!("there is no {0} {1}: create it with PUT /{0}s/{1}", self.kind.noun(), self.name);
            Failure::new(StatusCode::NOT_FOUND, text)
        })
    }

    async fn shards<S: Service>(&self, log: &Log, call: &Call) -> Result<GroupClient<S>, Failure> {
        let shards = self.app.node().lazy_groups::<S>(&log.id.groups()).with_timeout(call.time_left());
        Ok(shards.connected().await?.with_timeout(call.time_left()))
    }
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Failure {
        let is_invalid = matches!(refusal, Refusal::InvalidName | Refusal::InvalidShards);
        Failure::new(if is_invalid { StatusCode::BAD_REQUEST } else { StatusCode::CONFLICT }, refusal)
    }
}
