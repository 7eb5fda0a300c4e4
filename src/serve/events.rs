//! `GET /events`: each record with its reply and its events, as server-sent events.
//!
//! The id of a message has the [`Position`] in each group of the stream, with commas between them. So it works on any node, and fails
//! after a restore that has lost its records. Before a group's first message, its part is the log index after which it begins, or empty.
//!
//! A comment tells of a node or a group without a quorum. Readers that do not know it ignore it, like the comments that keep a stream alive.

use std::convert::Infallible;
use std::time::{Duration, UNIX_EPOCH};

use axum::extract::{Query, State};
use axum::http::header::ACCEPT;
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use futures_util::future::{BoxFuture, try_join_all};
use futures_util::stream::{self, BoxStream, StreamExt};
use lovebird_core::node::access::NodeAccess;
use lovebird_core::ports::runtime;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Value, json};
use tokio::sync::OwnedSemaphorePermit;

use super::{App, Call, Failure};
use crate::{Client, Data, Health, Output, Outputs, Position, Service, SubscribeError};

/// With more groups, an id would be too long for the headers that proxies allow.
const GROUPS_MAX: u32 = 64;

const KEEP_ALIVE: Duration = Duration::from_secs(5);

/// A browser connects again after this time.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// A silent stream ends if its node has no leader at this many checks in a row. An election is quicker.
const LEADERLESS_CHECKS_MAX: u32 = 4;
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A group without a quorum is reported after this time, and then again and again. The stream goes on with the other groups.
const QUORUM_WAIT: Duration = Duration::from_secs(4);

/// The reply waits this long for its first message, so that an error there can still set the status.
const FIRST_WAIT: Duration = Duration::from_millis(500);

type Records = BoxStream<'static, Result<Item, Failure>>;

enum Item {
    /// The number of a group within the stream, the position of a record, and its JSON.
    Record(usize, String, String),
    /// The stream may be missing new records.
    NoQuorum(Failure),
}

/// An event of a type that the server does not know.
#[derive(Serialize)]
pub(super) struct Untyped(Value);

impl<'de> Deserialize<'de> for Untyped {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let remedy =
            |_| D::Error::custom("the server needs the type of these events: name it with `Server::events`");
        Value::deserialize(deserializer).map(Untyped).map_err(remedy)
    }
}

#[derive(Serialize)]
struct Message<C, R, E> {
    index: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Option<u32>,
    time_ms: u128,
    command: Option<C>,
    reply: Option<R>,
    events: Vec<E>,
}

#[derive(Deserialize)]
struct Parameters {
    from: Option<String>,
    after: Option<String>,
}

pub(super) async fn stream<S: Service, E: Data>(
    State(app): State<App<S>>,
    uri: Uri,
    headers: HeaderMap,
    call: Call,
) -> Response {
    let is_event_source = headers.get(ACCEPT).is_some_and(|kind| kind == "text/event-stream");
    match open::<S, E>(app, uri, headers, call).await {
        // A browser gives up for good after any status but 200. After a stream's end, it connects again.
        Err(failure) if is_event_source && failure.status() == StatusCode::SERVICE_UNAVAILABLE => {
            let message = Event::default().retry(RETRY_PAUSE).comment(json!(failure).to_string());
            Sse::new(stream::iter([Ok::<_, Infallible>(message)])).into_response()
        }
        // Without this header, nginx holds the messages back until its buffer is full.
        opened => opened.map(|response| ([("x-accel-buffering", "no")], response)).into_response(),
    }
}

async fn open<S: Service, E: Data>(
    app: App<S>,
    uri: Uri,
    headers: HeaderMap,
    call: Call,
) -> Result<Response, Failure> {
    let groups: Vec<_> = match app.routing().count {
        count @ 1..=GROUPS_MAX if call.group.is_none() && call.group_key.is_none() => {
            (0..count).map(Some).collect()
        }
        _ => vec![app.choose(&call, None)?],
    };
    let (app, call, starts) = (&app, &call, starts(&uri, &headers, groups.len())?);
    let permit = app.place_for_stream()?;
    let opened = groups.into_iter().zip(starts).enumerate().map(|(place, (group, mut start))| async move {
        let client = app.client_of(call, group).await?;
        if start == "now" {
            let backlog = client
                .backlog(0, true)
                .await
                .map_err(|reason| Failure::new(StatusCode::SERVICE_UNAVAILABLE, reason))?;
            start = backlog.end.to_string();
        }
        Ok::<_, Failure>((records::<S, E>(client, group, place, &start)?, start))
    });
    let (records, id) = try_join_all(opened).await?.into_iter().unzip();
    respond(app.node().access(), records, id, permit).await
}

/// The parts of the id at which the stream begins. A client that reconnects repeats its first URL, so its header counts first.
fn starts(uri: &Uri, headers: &HeaderMap, count: usize) -> Result<Vec<String>, Failure> {
    let Query(Parameters { from, after }) =
        Query::try_from_uri(uri).map_err(|rejection| Failure::invalid(rejection.body_text()))?;
    let last = headers.get("last-event-id").map(|id| String::from_utf8_lossy(id.as_bytes()).into_owned());
    if let Some(id) = last.into_iter().chain(after).find(|id| !id.is_empty()) {
        let parts: Vec<_> = id.split(',').map(str::to_owned).collect();
        return if parts.len() == count { Ok(parts) } else { Err(invalid_id()) };
    }
    let from = from.unwrap_or_default();
    match (&*from, from.parse::<u64>()) {
        ("" | "now", _) => Ok(vec![from; count]),
        (_, Ok(index @ 1..)) if index == 1 || count == 1 => Ok(vec![(index - 1).to_string(); count]),
        _ => Err(Failure::invalid(
            "invalid from: expected `now`, or a log index. Each group has its own, so an index above 1 needs a group",
        )),
    }
}

fn invalid_id() -> Failure {
    Failure::invalid("invalid Last-Event-ID or after: expected the id of a message from the same groups")
}

fn records<S: Service, E: Data>(
    client: Client<S>,
    group: Option<u32>,
    place: usize,
    start: &str,
) -> Result<Records, Failure> {
    let outputs = match (start.parse::<Position>(), start.parse::<u64>()) {
        (Ok(position), _) => client.outputs_after::<E>(position),
        (_, Ok(index)) => client.outputs(index.saturating_add(1)),
        _ if start.is_empty() => client.outputs(1),
        _ => return Err(invalid_id()),
    };
    // Without groups, the node's own health says the same.
    let watched = move |outputs: Outputs<S, E>| match group {
        Some(_) => outputs.fail_without_quorum(QUORUM_WAIT),
        None => outputs,
    };
    // Only the search for the oldest record needs the client.
    let records = stream::unfold(
        (watched(outputs), start.is_empty().then_some(client)),
        move |(mut outputs, client)| async move {
            let output = loop {
                match (outputs.next().await, &client) {
                    (Err(SubscribeError::Purged { first, .. }), Some(client))
                        if first > outputs.next_index() =>
                    {
                        outputs = watched(client.outputs(first))
                    }
                    (Err(error), _) if error.is_retryable() => {
                        let notice = no_quorum("the group has no quorum").in_group(group);
                        return Some((Ok(Item::NoQuorum(notice)), (outputs, client)));
                    }
                    (output, _) => break output,
                }
            };
            let record = output.map_err(Failure::from).and_then(
                |Output { index, time, command, reply, events, .. }| {
                    let time_ms = time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
                    let json =
                        serde_json::to_string(&Message { index, group, time_ms, command, reply, events });
                    let json = json.map_err(|error| {
                        Failure::new(
                            StatusCode::INTERNAL_SERVER_ERROR,
                            format!("record {index} has no JSON: {error}"),
                        )
                    })?;
                    Ok(Item::Record(
                        place,
                        outputs.position().map_or(index.to_string(), |position| position.to_string()),
                        json,
                    ))
                },
            );
            Some((record.map_err(|failure| failure.in_group(group)), (outputs, None)))
        },
    );
    Ok(records.boxed())
}

fn no_quorum(text: &str) -> Failure {
    Failure::new(StatusCode::SERVICE_UNAVAILABLE, text).with("quorum", false)
}

/// Ends the records with a notice when the node has sent all that it has, and may be missing new ones.
fn until_cut_off(records: Records, node: NodeAccess) -> Records {
    let next = |state: Option<(Records, NodeAccess, u32)>| async move {
        let (mut records, node, mut leaderless_checks) = state?;
        while leaderless_checks < LEADERLESS_CHECKS_MAX {
            if let Ok(next) = runtime::timeout(CHECK_INTERVAL, records.next()).await {
                // The notice of a group is no sign of life.
                let checks = if matches!(next, Some(Ok(Item::NoQuorum(_)))) { leaderless_checks } else { 0 };
                return Some((next?, Some((records, node, checks))));
            }
            let has_leader = matches!(node.health(), Health::Ready | Health::CatchingUp);
            leaderless_checks = if has_leader { 0 } else { leaderless_checks + 1 };
        }
        Some((Ok(Item::NoQuorum(no_quorum("this node has no leader: use another node"))), None))
    };
    stream::unfold(Some((records, node, 0)), next).fuse().boxed()
}

/// Merges the groups. The first error ends the stream.
fn respond(
    node: NodeAccess,
    records: Vec<Records>,
    id: Vec<String>,
    permit: OwnedSemaphorePermit,
) -> BoxFuture<'static, Result<Response, Failure>> {
    Box::pin(async move {
        let mut records = until_cut_off(stream::select_all(records).boxed(), node);
        let first = runtime::timeout(FIRST_WAIT, records.next()).await.ok().flatten().transpose()?;
        // A client that reconnects before the first message must not begin at a later "now".
        let begun = (first.is_none() && !id.concat().is_empty()).then(|| Event::default().id(id.join(",")));
        let messages =
            stream::unfold(Some((stream::iter(first.map(Ok)).chain(records), id)), |state| async move {
                let (mut records, mut id) = state?;
                match records.next().await? {
                    Ok(Item::NoQuorum(notice)) => {
                        Some((Event::default().comment(json!(notice).to_string()), Some((records, id))))
                    }
                    Ok(Item::Record(place, position, json)) => {
                        id[place] = position;
                        Some((Event::default().id(id.join(",")).data(json), Some((records, id))))
                    }
                    // The node stops. The client continues with another one.
                    Err(failure) if failure.status() == StatusCode::SERVICE_UNAVAILABLE => None,
                    Err(failure) => {
                        Some((Event::default().event("error").data(json!(failure).to_string()), None))
                    }
                }
            });
        let messages = stream::iter(begun).chain(messages).map(move |message| {
            let _held = &permit;
            Ok::<_, Infallible>(message)
        });
        Ok(Sse::new(messages).keep_alive(KeepAlive::new().interval(KEEP_ALIVE)).into_response())
    })
}
