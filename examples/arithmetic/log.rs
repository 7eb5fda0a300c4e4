//! The log over HTTP: as a JSON array, or as a stream. If the log no longer holds the records that a client needs, the client can read the
//! state instead.
//!
//! | request | reply |
//! |---|---|
//! | `GET /log?from=1&limit=100` | 200: an array of the committed records that this node has applied |
//! | `GET /log?from=17&follow=true` | 200: server-sent events. Their ids are log indexes, so a client can resume with `Last-Event-ID` |
//! | either request, if record `from` is gone from the logs of all nodes | 410: `first` is the oldest record that a log still holds |
//! | `GET /snapshot` | 200: the variables, and the log `index` of this state. To continue, read the log from `index` + 1 on |
//!
//! With `--groups`, each of these requests needs the parameter `group`, and shows only this group.
//!
//! With `--webhook`, the service also posts such arrays, whose records have a `group`. A record may come more than once.

use std::convert::Infallible;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use axum::Json;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::sse::{self, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use futures_util::stream::{self, Stream};
use lovebird::feeds::{self, Feed};
use lovebird::{Event, Logged, Read, SubscribeError, Subscription};
use lovebird_webhook::Webhook;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::groups::{GroupOptions, NAME, Variables, in_group};
use crate::http::{Calculator, default_timeout_ms, failure, reply, status_code, timeout};
use crate::service::Command;

/// Maximum number of records in one reply.
const LIMIT_MAX: u64 = 10_000;

/// Interval of keep-alive messages on a stream. The interval is short enough that `listener.rs` does not close the connection as idle.
const KEEP_ALIVE: Duration = Duration::from_secs(5);

/// Query parameters of the URL.
#[derive(Deserialize)]
pub struct Parameters {
    #[serde(default = "default_from")]
    from: u64,
    #[serde(default = "default_limit")]
    limit: u64,
    #[serde(default)]
    follow: bool,
    #[serde(default = "default_timeout_ms")]
    timeout_ms: u64,
    group: Option<u32>,
}

/// Query parameters of `/snapshot`.
#[derive(Deserialize)]
pub struct SnapshotParameters {
    group: Option<u32>,
}

fn default_from() -> u64 {
    1
}

fn default_limit() -> u64 {
    100
}

pub async fn log<S: Calculator>(
    State(variables): State<Variables<S>>,
    parameters: Result<Query<Parameters>, QueryRejection>,
    headers: HeaderMap,
) -> Response {
    let Query(Parameters { mut from, limit, follow, timeout_ms, group }) = match parameters {
        Ok(parameters) => parameters,
        Err(rejection) => return failure(StatusCode::BAD_REQUEST, &rejection.body_text()),
    };
    // When a client reconnects, it repeats its first URL, and adds the id of the last event that it received.
    if let Some(last) = headers.get("last-event-id").filter(|_| follow) {
        match last.to_str().ok().and_then(|last| last.parse::<u64>().ok()) {
            Some(last) => from = last.saturating_add(1),
            None => return failure(StatusCode::BAD_REQUEST, "invalid Last-Event-ID: expected a log index"),
        }
    }
    let timeout = match variables.check_group(group).and(timeout(timeout_ms)) {
        Ok(timeout) if from > 0 && (1..=LIMIT_MAX).contains(&limit) => timeout,
        Ok(_) => {
            let text = format!("invalid range: from must be at least 1, and limit from 1 to {LIMIT_MAX}");
            return failure(StatusCode::BAD_REQUEST, &text);
        }
        Err(text) => return failure(StatusCode::BAD_REQUEST, &text),
    };
    let client = match variables.client(group, timeout).await {
        Ok(client) => client,
        Err(response) => return response,
    };
    // This node surely holds the records from `first` on. A group may be on other nodes, so only a read tells how far its log goes.
    let (first, applied) = match group {
        None => (variables.node.status().first, variables.node.status().applied),
        Some(_) => match client.query(String::new(), Read::Stale).await {
            Ok(answered) => (answered.index + 1, answered.index),
            Err(error) => return failure(status_code(error.http_status()), &error.to_string()),
        },
    };
    let subscription = client.subscribe(from);
    if follow {
        if from < first {
            // This node may no longer hold record `from`, but another node may still hold it. Once a stream has begun, the server can
            // no longer reply with status 410. So the server asks the other nodes first.
            let first = tokio::time::timeout(timeout, client.subscribe(from).next()).await;
            if let Ok(Err(error @ SubscribeError::Purged { .. })) = first {
                return refused(&error);
            }
        }
        let keep_alive = KeepAlive::new().interval(KEEP_ALIVE);
        return Sse::new(events(subscription)).keep_alive(keep_alive).into_response();
    }
    let last = applied.min(from.saturating_add(limit - 1));
    match tokio::time::timeout(timeout, read(subscription, last)).await {
        Ok(Ok(records)) => Json(records).into_response(),
        Ok(Err(error)) => refused(&error),
        Err(_) => failure(
            StatusCode::SERVICE_UNAVAILABLE,
            "timed out while reading the log: try again with a larger timeout_ms",
        ),
    }
}

/// Reads the records up to `last`, which this node must already have applied.
async fn read<S: Calculator>(
    mut subscription: Subscription<S>,
    last: u64,
) -> Result<Vec<Value>, SubscribeError> {
    let mut records = Vec::new();
    while subscription.next_index() <= last {
        if let Event::Record(record) = subscription.next().await? {
            records.push(json(&record));
        }
    }
    Ok(records)
}

/// Streams the existing records, and then each new record. The stream ends if the node stops or if the next record cannot be read.
fn events<S: Calculator>(
    subscription: Subscription<S>,
) -> impl Stream<Item = Result<sse::Event, Infallible>> {
    stream::unfold(Some(subscription), async |subscription| {
        let mut subscription = subscription?;
        let event = match subscription.next().await {
            Ok(Event::Record(record)) => {
                let event = sse::Event::default().id(record.index.to_string());
                return Some((Ok(event.data(json(&record).to_string())), Some(subscription)));
            }
            // The service has no timers, and this subscription did not ask for the state.
            Ok(Event::Wake { .. } | Event::State { .. }) | Err(SubscribeError::Ended { .. }) => return None,
            Err(error) => sse::Event::default().event("error").data(error.to_string()),
        };
        Some((Ok(event), None))
    })
}

pub async fn snapshot<S: Calculator>(
    State(variables): State<Variables<S>>,
    parameters: Result<Query<SnapshotParameters>, QueryRejection>,
) -> Response {
    let group = parameters.map(|parameters| parameters.group).map_err(|rejection| rejection.body_text());
    let group = match group.and_then(|group| variables.check_group(group).map(|()| group)) {
        Ok(group) => group,
        Err(text) => return failure(StatusCode::BAD_REQUEST, &text),
    };
    let timeout = Duration::from_millis(default_timeout_ms());
    let mut subscription = match variables.client(group, timeout).await {
        Ok(client) => client.subscribe_with_state(),
        Err(response) => return response,
    };
    match tokio::time::timeout(timeout, subscription.next()).await {
        Ok(Ok(Event::State { index, snapshot, .. })) => {
            reply(StatusCode::OK, in_group(group, json!({ "index": index, "variables": snapshot })))
        }
        Ok(Ok(Event::Record(_) | Event::Wake { .. })) => {
            failure(StatusCode::INTERNAL_SERVER_ERROR, "expected the state, got a record")
        }
        Ok(Err(error)) => refused(&error),
        Err(_) => failure(StatusCode::SERVICE_UNAVAILABLE, "timed out while reading the state: try again"),
    }
}

/// The feed for `--webhook`. Without `--groups`, each record is in group 0.
pub fn feed<S: Calculator>(webhook: Webhook, options: GroupOptions) -> Feed {
    let source = feeds::commands::<S>(if options.groups.is_some() { NAME } else { feeds::FIRST });
    webhook.at_least_once("webhook", source, |id, command| {
        in_group(Some(id.group()), json_of(id.index(), id.term(), id.time(), &command))
    })
}

fn json(record: &Logged<Command>) -> Value {
    json_of(record.index, record.term, record.time, &record.command)
}

fn json_of(index: u64, term: u64, time: SystemTime, command: &Command) -> Value {
    // Log time is never before 1970.
    let time = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    json!({
        "index": index,
        "term": term,
        "kind": "command",
        "text": command.to_string(),
        "time_ms": u64::try_from(time.as_millis()).unwrap_or(u64::MAX),
    })
}

fn refused(error: &SubscribeError) -> Response {
    let status = status_code(error.http_status());
    match error {
        SubscribeError::Purged { first, .. } => {
            let text = format!("{error} (GET /snapshot, then GET /log from the next index on)");
            reply(status, json!({ "error": text, "first": first, "snapshot": "/snapshot" }))
        }
        _ => failure(status, &error.to_string()),
    }
}
