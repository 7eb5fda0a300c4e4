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
//! | 422 | `error`; `outcome`: `settled` | another request has run under the `Idempotency-Key` |
//! | 500 | `error`, sometimes `index` | the client and the nodes use different types, the service panicked during the query, or a retry under a key was refused |
//! | 503 | `error`; `outcome`: `not-committed`; if the request was a read, also `index` | no majority answered in time. The command never takes effect |
//! | 504 | `error`; `outcome`: `unknown` | no majority answered in time. The command may take effect, so repeat it only with its `Idempotency-Key` |
//!
//! With `--groups`, each `index` counts within the log of the variable's group, and the reply also has that `group`.
//!
//! Several statements run one after the other, and are no transaction. The first failure ends them. The reply is that of the last one that
//! ran, and its `results` has the replies of all that succeeded. If one of these was a command, a 503 becomes a 504.

use imbl::OrdMap;
use lovebird::serve::axum::extract::rejection::PathRejection;
use lovebird::serve::axum::extract::{Path, State};
use lovebird::serve::axum::http::{HeaderMap, StatusCode};
use lovebird::serve::axum::routing::{get, post};
use lovebird::serve::axum::{Json, Router};
use lovebird::serve::{App, Call, Failure};
use lovebird::{Primary, Service};
use serde_json::{Value, json};

use crate::log;
use crate::parse::{self, ParseError, Statement};
use crate::service::{Arithmetic, Command};

/// Maximum size of all statements of a request.
const BODY_BYTES_MAX: usize = 4 << 10;

/// A shorter key without a number or quotes is probably a name whose number was forgotten.
const BARE_KEY_BYTES_MIN: usize = 16;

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

pub fn routes<S: Calculator>() -> Router<App<S>> {
    Router::new()
        .route("/", post(statements))
        .route("/variables/{name}", get(variable))
        .route("/log", get(log::log))
        .route("/snapshot", get(log::snapshot))
}

async fn statements<S: Calculator>(
    State(app): State<App<S>>,
    headers: HeaderMap,
    call: Call,
) -> Result<Json<Value>, Failure> {
    check(&headers, &call)?;
    let mut statements =
        parse::statements(call.body()).map_err(|error| malformed(&error, "invalid statement"))?;
    if statements.len() == 1 {
        return run(&app, &call, statements.remove(0)).await.map(Json);
    }
    let (mut results, mut commands) = (Vec::new(), 0);
    for statement in statements {
        let is_command = matches!(statement, Statement::Command(_));
        match run(&app, &call.step(commands), statement).await {
            Ok(result) => results.push(result),
            // A client repeats a request after 503, even without a key.
            Err(failure) if commands > 0 && failure.status() == StatusCode::SERVICE_UNAVAILABLE => {
                let failure =
                    Failure::new(StatusCode::GATEWAY_TIMEOUT, "only the statements in `results` ran in time");
                return Err(failure.with("outcome", "unknown").with("results", results));
            }
            Err(failure) => return Err(failure.with("results", results)),
        }
        commands += usize::from(is_command);
    }
    let mut last = results.last().cloned().unwrap_or_default();
    last["results"] = results.into();
    Ok(Json(last))
}

fn check(headers: &HeaderMap, call: &Call) -> Result<(), Failure> {
    if call.body().len() > BODY_BYTES_MAX {
        let text = format!("statement too long: at most {BODY_BYTES_MAX} bytes are allowed");
        return Err(Failure::new(StatusCode::PAYLOAD_TOO_LARGE, text));
    }
    let has_number =
        |key: &str| key.rsplit_once('/').is_some_and(|(_, number)| number.parse::<u64>().is_ok());
    match headers.get("idempotency-key").and_then(|key| key.to_str().ok()) {
        Some(key) if key.len() < BARE_KEY_BYTES_MIN && !key.starts_with('"') && !has_number(key) => {
            Err(Failure::invalid(format!(
                "invalid Idempotency-Key {key}: expected NAME/NUMBER, such as alice/17, a UUID, or a short key in quotes"
            )))
        }
        _ => Ok(()),
    }
}

async fn variable<S: Calculator>(
    State(app): State<App<S>>,
    name: Result<Path<String>, PathRejection>,
    call: Call,
) -> Result<Json<Value>, Failure> {
    let Path(name) = name.map_err(|rejection| Failure::new(rejection.status(), rejection.body_text()))?;
    let name = parse::name(&name).map_err(|error| malformed(&error, "invalid variable name"))?;
    run(&app, &call, Statement::Query(name)).await.map(Json)
}

async fn run<S: Calculator>(app: &App<S>, call: &Call, statement: Statement) -> Result<Value, Failure> {
    let (group, index, value) = match statement {
        Statement::Command(command) => {
            app.propose(call, command).await.map(|(group, done)| (group, done.index, done.reply))?
        }
        Statement::Query(name) => {
            app.query(call, name).await.map(|(group, done)| (group, done.index, Ok(done.answer)))?
        }
    };
    let refused =
        |reason| Failure::new(StatusCode::UNPROCESSABLE_ENTITY, reason).with("index", index).in_group(group);
    Ok(in_group(group, json!({ "index": index, "value": value.map_err(refused)? })))
}

fn malformed(error: &ParseError, what: &str) -> Failure {
    Failure::invalid(format!("{what}: {error}"))
        .with("position", error.position)
        .with("expected", error.expected)
}

/// Adds the group to the body of a reply. A log index means something only within its group.
pub fn in_group(group: Option<u32>, mut body: Value) -> Value {
    if let Some(group) = group {
        body["group"] = json!(group);
    }
    body
}
