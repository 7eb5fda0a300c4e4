//! The service over HTTP. Every node serves the same requests. Requests are text. All replies are JSON, even error replies.
//!
//! | status | body | reason |
//! |---|---|---|
//! | 200 | `index`, `value` | success |
//! | 400 | `error`; if a statement or a name is wrong, also `position` and `expected` | invalid request, or a command that the leader refuses for good |
//! | 404, 405, 413 | `error` | unknown path, wrong method, body larger than [`BODY_BYTES_MAX`] |
//! | 410 | `error`; `outcome`: `expired` or `settled` | the `Idempotency-Key` is too old: the reply is gone, and nothing is executed |
//! | 410 | `error`, `first` | the log no longer holds the record (`log.rs`), or no node keeps the state for `at` |
//! | 422 | `index`, `error` | the command is in the log, but the service refused it |
//! | 500 | `error`, sometimes `index` | the client and the nodes use different types, the service panicked during the query, or a retry under a key was refused |
//! | 503 | `error`; `outcome`: `not-committed`; if the request was a read, also `index` | no majority answered in time. The command never takes effect |
//! | 504 | `error`; `outcome`: `unknown` | no majority answered in time. The command may take effect, so repeat it only with its `Idempotency-Key` |
//!
//! With `--groups`, each `index` counts within the log of the variable's group, and the reply also has that `group`.

use std::time::Duration;

use axum::body::Bytes;
use axum::extract::rejection::{BytesRejection, PathRejection, QueryRejection};
use axum::extract::{DefaultBodyLimit, Path, Query, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use imbl::OrdMap;
use lovebird::{
    Key, Member, NAME_BYTES_MAX, OnceKey, Primary, ProposeError, QueryError, Read, Service, Standing,
};
use metrics_exporter_prometheus::PrometheusHandle;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::groups::{Variables, in_group};
use crate::parse::{self, ParseError, Statement};
use crate::service::{Arithmetic, Command};
use crate::{log, monitoring};

/// Maximum size of a statement.
const BODY_BYTES_MAX: usize = 4 << 10;

/// If the server closes a connection while the client is still sending, the client may never see the error reply. So the server first reads
/// the whole body, up to this size.
const BODY_BYTES_READ: usize = 1 << 20;

/// Maximum timeout of a request.
const TIMEOUT_MS_MAX: u64 = lovebird::limits::TIMEOUT_MAX.as_millis() as u64;

/// The arithmetic service, in the state machine model or in the primary-backup model.
pub trait Calculator:
    Service<
        Proposal = Command,
        Command = Command,
        Reply = Result<i64, String>,
        Query = String,
        Answer = i64,
        Snapshot = OrdMap<String, i64>,
    >
{
}

impl Calculator for Arithmetic {}
impl Calculator for Primary<Arithmetic> {}

/// Query parameters of the URL.
#[derive(Deserialize)]
struct Parameters {
    #[serde(default = "default_timeout_ms")]
    timeout_ms: u64,
    read: Option<Freshness>,
    #[serde(rename = "at-least")]
    at_least: Option<u64>,
    at: Option<u64>,
}

pub fn default_timeout_ms() -> u64 {
    5000
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Freshness {
    Linearizable,
    Lease,
    Stale,
}

impl Parameters {
    /// Required freshness of a read.
    fn read(&self) -> Result<Read, &'static str> {
        if let Some(index) = self.at {
            let is_alone = self.at_least.is_none() && self.read.is_none();
            return is_alone
                .then_some(Read::AsOf(index))
                .ok_or("at names one state: leave out at-least and read");
        }
        match (self.at_least, self.read) {
            (Some(index), None | Some(Freshness::Stale)) => Ok(Read::AtLeast(index)),
            (Some(_), Some(_)) => Err("at-least and read contradict each other: give only one of them"),
            (None, None | Some(Freshness::Linearizable)) => Ok(Read::Linearizable),
            (None, Some(Freshness::Lease)) => Ok(Read::Lease),
            (None, Some(Freshness::Stale)) => Ok(Read::Stale),
        }
    }
}

/// Routes HTTP requests to the node of `variables`.
pub fn router<S: Calculator>(variables: Variables<S>, metrics: PrometheusHandle) -> Router {
    monitoring::routes(metrics)
        .with_state(variables.node.clone())
        .route("/", post(statement::<S>))
        .route("/variables/{name}", get(variable::<S>))
        .route("/status", get(status::<S>))
        .route("/log", get(log::log::<S>))
        .route("/snapshot", get(log::snapshot::<S>))
        .fallback(|| async {
            failure(
                StatusCode::NOT_FOUND,
                "unknown path: use /, /variables/x, /log, /snapshot, /status, /metrics, /health or /ready",
            )
        })
        .method_not_allowed_fallback(|| async {
            let text = "wrong method: use POST for /, and GET for all other paths";
            failure(StatusCode::METHOD_NOT_ALLOWED, text)
        })
        .layer(DefaultBodyLimit::max(BODY_BYTES_READ))
        .with_state(variables)
}

async fn statement<S: Calculator>(
    State(variables): State<Variables<S>>,
    parameters: Result<Query<Parameters>, QueryRejection>,
    headers: HeaderMap,
    body: Result<Bytes, BytesRejection>,
) -> Response {
    let body = match body {
        Ok(body) if body.len() <= BODY_BYTES_MAX => body,
        Err(rejection) if rejection.status() != StatusCode::PAYLOAD_TOO_LARGE => {
            return failure(rejection.status(), &rejection.body_text());
        }
        Ok(_) | Err(_) => {
            let text = format!("statement too long: at most {BODY_BYTES_MAX} bytes are allowed");
            return failure(StatusCode::PAYLOAD_TOO_LARGE, &text);
        }
    };
    let (timeout, read) = match check(parameters) {
        Ok(checked) => checked,
        Err(text) => return failure(StatusCode::BAD_REQUEST, &text),
    };
    let key = match key(&headers) {
        Ok(key) => key,
        Err(text) => return failure(StatusCode::BAD_REQUEST, &text),
    };
    match parse::statement(&body) {
        Ok(Statement::Command(_)) if matches!(read, Read::AsOf(_)) => {
            failure(StatusCode::BAD_REQUEST, "a command cannot change the past: leave out at")
        }
        Ok(Statement::Command(command)) => propose(&variables, timeout, key, command).await,
        Ok(Statement::Query(name)) => query(&variables, timeout, name, read).await,
        Err(error) => malformed(&error, "invalid statement"),
    }
}

async fn variable<S: Calculator>(
    State(variables): State<Variables<S>>,
    parameters: Result<Query<Parameters>, QueryRejection>,
    name: Result<Path<String>, PathRejection>,
) -> Response {
    let (timeout, read) = match check(parameters) {
        Ok(checked) => checked,
        Err(text) => return failure(StatusCode::BAD_REQUEST, &text),
    };
    match name {
        Ok(Path(name)) => match parse::name(&name) {
            Ok(name) => query(&variables, timeout, name, read).await,
            Err(error) => malformed(&error, "invalid variable name"),
        },
        Err(rejection) => failure(rejection.status(), &rejection.body_text()),
    }
}

/// Returns the request's timeout, and the required freshness of reads.
fn check(parameters: Result<Query<Parameters>, QueryRejection>) -> Result<(Duration, Read), String> {
    let Query(parameters) = parameters.map_err(|rejection| rejection.body_text())?;
    Ok((timeout(parameters.timeout_ms)?, parameters.read()?))
}

pub fn timeout(timeout_ms: u64) -> Result<Duration, String> {
    if !(1..=TIMEOUT_MS_MAX).contains(&timeout_ms) {
        return Err(format!("invalid timeout_ms {timeout_ms}: expected 1 to {TIMEOUT_MS_MAX}"));
    }
    Ok(Duration::from_millis(timeout_ms))
}

/// A shorter key without a number is probably a name whose number was forgotten.
const PLAIN_KEY_BYTES_MIN: usize = 16;

enum AnyKey {
    Numbered(Key),
    Plain(OnceKey),
}

/// Returns the request's idempotency key, if it has one. If a client repeats a request with the same key, the command is executed only
/// once.
fn key(headers: &HeaderMap) -> Result<Option<AnyKey>, String> {
    let Some(value) = headers.get("idempotency-key") else { return Ok(None) };
    let wrong =
        || format!("invalid Idempotency-Key {value:?}: expected NAME/NUMBER, such as alice/17, or a UUID");
    if let Some(text) =
        value.to_str().ok().filter(|text| text.len() >= PLAIN_KEY_BYTES_MIN && !text.contains('/'))
    {
        return Ok(Some(AnyKey::Plain(OnceKey::plain(text.trim_matches('"')))));
    }
    let (name, number) = value.to_str().ok().and_then(|text| text.rsplit_once('/')).ok_or_else(wrong)?;
    let number = number.parse::<u64>().ok().filter(|number| *number > 0).ok_or_else(wrong)?;
    if name.is_empty() {
        return Err(wrong());
    }
    if name.len() > NAME_BYTES_MAX {
        return Err(format!("name in Idempotency-Key too long: at most {NAME_BYTES_MAX} bytes are allowed"));
    }
    Ok(Some(AnyKey::Numbered(Key { name: name.to_owned(), number })))
}

async fn propose<S: Calculator>(
    variables: &Variables<S>,
    timeout: Duration,
    key: Option<AnyKey>,
    command: Command,
) -> Response {
    let group = variables.group_of(&command.name);
    let client = match variables.client(group, timeout).await {
        Ok(client) => client,
        Err(response) => return response,
    };
    let reply = |status, body| reply(status, in_group(group, body));
    let outcome = match key {
        Some(AnyKey::Numbered(key)) => client.propose_as(&key, command).await,
        Some(AnyKey::Plain(key)) => client.propose_once(&key, command).await,
        None => client.propose(command).await,
    };
    match outcome {
        Ok(committed) => match committed.reply {
            Ok(value) => reply(StatusCode::OK, json!({ "index": committed.index, "value": value })),
            Err(refusal) => {
                reply(StatusCode::UNPROCESSABLE_ENTITY, json!({ "index": committed.index, "error": refusal }))
            }
        },
        Err(error) => {
            let mut body = match error {
                ProposeError::NotCommitted { .. } => json!({ "outcome": "not-committed" }),
                ProposeError::Unknown { .. } => json!({ "outcome": "unknown" }),
                ProposeError::Expired { .. } => json!({ "outcome": "expired" }),
                ProposeError::KeyTooOld => json!({ "index": null, "outcome": "settled" }),
                ProposeError::ReplyGone { index } => json!({ "index": index, "outcome": "settled" }),
                ProposeError::Codec { index, .. } => json!({ "index": index }),
            };
            body["error"] = json!(error.to_string());
            reply(status_code(error.http_status()), body)
        }
    }
}

async fn query<S: Calculator>(
    variables: &Variables<S>,
    timeout: Duration,
    name: String,
    read: Read,
) -> Response {
    let group = variables.group_of(&name);
    let client = match variables.client(group, timeout).await {
        Ok(client) => client,
        Err(response) => return response,
    };
    let reply = |status, body| reply(status, in_group(group, body));
    match client.query(name, read).await {
        Ok(answered) => reply(StatusCode::OK, json!({ "index": answered.index, "value": answered.answer })),
        // A read writes nothing to the log. So if a read fails, the outcome is always `not-committed`.
        Err(ref error @ QueryError::Unavailable { applied, .. }) => {
            let body = json!({ "error": error.to_string(), "outcome": "not-committed", "index": applied });
            reply(status_code(error.http_status()), body)
        }
        Err(ref error @ QueryError::NotKept { first, .. }) => {
            reply(status_code(error.http_status()), json!({ "error": error.to_string(), "first": first }))
        }
        Err(error) => failure(status_code(error.http_status()), &error.to_string()),
    }
}

async fn status<S: Calculator>(State(variables): State<Variables<S>>) -> Response {
    let status = variables.node.status();
    let role = status.role.to_string();
    let standing = |member: &Member| match member.standing {
        Standing::Voter => "voter",
        Standing::Joining => "joining",
        Standing::Leaving => "leaving",
        Standing::Learner => "learner",
    };
    let members: Vec<Value> = status
        .members
        .iter()
        .map(|member| json!({ "id": member.id, "address": member.address, "standing": standing(member) }))
        .collect();
    let mut body = json!({
        "id": status.id,
        "role": role,
        "term": status.term,
        "leader": status.leader,
        "committed": status.committed,
        "applied": status.applied,
        "snapshot": status.snapshot,
        "first": status.first,
        "last": status.last,
        "voters": status.voters(),
        "learners": status.learners(),
        "joint": status.is_joint(),
        "members": members,
    });
    if let Some(groups) = variables.statuses() {
        body["groups"] = json!(groups);
    }
    reply(StatusCode::OK, body)
}

fn malformed(error: &ParseError, what: &str) -> Response {
    let body = json!({
        "error": format!("{what}: {error}"),
        "position": error.position,
        "expected": error.expected,
    });
    reply(StatusCode::BAD_REQUEST, body)
}

/// Converts the `http_status` of one of Lovebird's errors.
pub fn status_code(status: u16) -> StatusCode {
    StatusCode::from_u16(status).expect("Lovebird's errors have valid statuses")
}

pub fn failure(status: StatusCode, error: &str) -> Response {
    reply(status, json!({ "error": error }))
}

pub fn reply(status: StatusCode, body: Value) -> Response {
    (status, Json(body)).into_response()
}
