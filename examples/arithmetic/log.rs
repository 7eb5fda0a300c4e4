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

use futures_util::stream::{self, Stream};
use lovebird::Read;
use lovebird::embed::json_line;
use lovebird::feeds::{self, Feed};
use lovebird::serve::axum::Json;
use lovebird::serve::axum::extract::State;
use lovebird::serve::axum::http::{HeaderMap, StatusCode};
use lovebird::serve::axum::response::sse::{self, KeepAlive, Sse};
use lovebird::serve::axum::response::{IntoResponse, Response};
use lovebird::serve::{App, Call, Failure, Parameters};
use lovebird::subscriptions::{Event, Logged, SubscribeError, Subscription};
use lovebird_webhook::Webhook;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::http::{Calculator, in_group};
use crate::service::Command;

/// Maximum number of records in one reply.
const LIMIT_MAX: u64 = 10_000;

/// Interval of keep-alive messages on a stream. The interval is short enough that the server does not close the connection as idle.
const KEEP_ALIVE: Duration = Duration::from_secs(5);

/// Query parameters of the URL.
#[derive(Deserialize)]
pub struct Range {
    #[serde(default = "default_from")]
    from: u64,
    #[serde(default = "default_limit")]
    limit: u64,
    #[serde(default)]
    follow: bool,
}

fn default_from() -> u64 {
    1
}

fn default_limit() -> u64 {
    100
}

pub async fn log<S: Calculator>(
    State(app): State<App<S>>,
    Parameters(Range { mut from, limit, follow }): Parameters<Range>,
    headers: HeaderMap,
    call: Call,
) -> Result<Response, Failure> {
    // When a client reconnects, it repeats its first URL, and adds the id of the last event that it received.
    if let Some(last) = headers.get("last-event-id").filter(|_| follow) {
        match last.to_str().ok().and_then(|last| last.parse::<u64>().ok()) {
            Some(last) => from = last.saturating_add(1),
            None => return Err(Failure::invalid("invalid Last-Event-ID: expected a log index")),
        }
    }
    if from == 0 || !(1..=LIMIT_MAX).contains(&limit) {
        return Err(Failure::invalid(format!(
            "invalid range: from must be at least 1, and limit from 1 to {LIMIT_MAX}"
        )));
    }
    let (timeout, (group, client)) = (call.time_left(), app.client(&call).await?);
    // This node surely holds the records from `first` on. A group may be on other nodes, so only a read tells how far its log goes.
    let (first, applied) = match group {
        None => (app.node().status().first, app.node().status().applied),
        Some(_) => client
            .query(String::new(), Read::Stale)
            .await
            .map(|answered| (answered.index + 1, answered.index))?,
    };
    let subscription = client.subscribe(from);
    if follow {
        if from < first {
            // This node may no longer hold record `from`, but another node may still hold it. Once a stream has begun, the server can
            // no longer reply with status 410. So the server asks the other nodes first.
            let first = tokio::time::timeout(timeout, client.subscribe(from).next()).await;
            if let Ok(Err(error @ SubscribeError::Purged { .. })) = first {
                return Err(refused(error));
            }
        }
        let keep_alive = KeepAlive::new().interval(KEEP_ALIVE);
        return Ok(Sse::new(events(subscription)).keep_alive(keep_alive).into_response());
    }
    let last = applied.min(from.saturating_add(limit - 1));
    let records =
        tokio::time::timeout(timeout, read(subscription, last)).await.map_err(|_| timed_out("log"))?;
    Ok(Json(records.map_err(refused)?).into_response())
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
                return Some((Ok(event.data(json_line(json(&record).to_string()))), Some(subscription)));
            }
            // The service has no timers, and this subscription did not ask for the state.
            Ok(Event::Wake { .. } | Event::State { .. }) | Err(SubscribeError::Ended { .. }) => return None,
            Err(error) => sse::Event::default().event("error").data(error.to_string()),
        };
        Some((Ok(event), None))
    })
}

pub async fn snapshot<S: Calculator>(State(app): State<App<S>>, call: Call) -> Result<Json<Value>, Failure> {
    let (group, client) = app.client(&call).await?;
    let first = tokio::time::timeout(call.time_left(), client.subscribe_with_state().next()).await;
    match first.map_err(|_| timed_out("state"))?.map_err(refused)? {
        Event::State { index, snapshot, .. } => {
            Ok(Json(in_group(group, json!({ "index": index, "variables": snapshot }))))
        }
        _ => Err(Failure::new(StatusCode::INTERNAL_SERVER_ERROR, "expected the state, got a record")),
    }
}

/// The feed for `--webhook`. Without `--groups`, each record is in group 0.
pub fn feed<S: Calculator>(webhook: Webhook, source: &str) -> Feed {
    webhook.at_least_once("webhook", feeds::commands::<S>(source), |id, command| {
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

fn timed_out(what: &str) -> Failure {
    Failure::new(
        StatusCode::SERVICE_UNAVAILABLE,
        format!("timed out while reading the {what}: try again with a larger timeout_ms"),
    )
}

fn refused(error: SubscribeError) -> Failure {
    match error {
        SubscribeError::Purged { .. } => {
            let text = format!("{error} (GET /snapshot, then GET /log from the next index on)");
            Failure::from(error).with("error", text).with("snapshot", "/snapshot")
        }
        _ => error.into(),
    }
}
