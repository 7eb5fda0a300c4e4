//! Sends the records of one or more logs as server-sent events.
//!
//! The id of a message has the [`Position`] in each log of the stream, with commas between them. So it works on any node, and fails
//! after a restore that has lost its records. Before a log's first message, its part is the log index after which it begins, or empty.
//!
//! An SSE comment reports a node or a group without a quorum. Readers that do not know it ignore it, like the comments that keep a stream
//! alive.

use std::convert::Infallible;
use std::time::Duration;

use axum::http::header::{ACCEPT, CONTENT_TYPE};
use axum::http::{HeaderMap, StatusCode};
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, StreamExt};
use lovebird_core::ports::runtime;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{Failure, json_line};
use crate::subscriptions::{Output, Outputs, Position, SubscribeError};
use crate::{Client, Data, Service};

const KEEP_ALIVE: Duration = Duration::from_secs(5);

/// A browser connects again after this time.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// A group without a quorum is reported after this time, and then again and again.
pub(crate) const QUORUM_WAIT: Duration = Duration::from_secs(4);

/// The reply waits this long for its first message, so that an error there can still set the status.
const FIRST_WAIT: Duration = Duration::from_millis(500);

pub(crate) type Records = BoxStream<'static, Result<Item, Failure>>;

pub(crate) enum Item {
    /// The number of a log within the stream, the position of a record, and its JSON. Without JSON, only the id moves on.
    Record(usize, String, Option<String>),
    /// The stream may be missing new records.
    NoQuorum(Failure),
}

/// One log of a stream.
pub(crate) struct Log<S> {
    pub(crate) client: Client<S>,
    /// The number of its group, which errors name.
    pub(crate) group: Option<u32>,
    /// Its number within the stream.
    pub(crate) place: usize,
    /// Whether the stream gets an [`Item::NoQuorum`] for it.
    pub(crate) reports_outages: bool,
}

/// The URL parameters that say where a stream begins.
#[derive(Deserialize)]
pub(crate) struct Beginning {
    pub(crate) from: Option<String>,
    pub(crate) after: Option<String>,
}

/// The parts of the id at which the stream begins. A client that reconnects repeats its first URL, so its header counts first.
/// `usual` is the default for the parameter `from`.
pub(crate) fn starts(
    Beginning { from, after }: Beginning,
    headers: &HeaderMap,
    count: usize,
    usual: &str,
) -> Result<Vec<String>, Failure> {
    let last = headers.get("last-event-id").map(|id| String::from_utf8_lossy(id.as_bytes()).into_owned());
    if let Some(id) = last.into_iter().chain(after).find(|id| !id.is_empty()) {
        let parts: Vec<_> = id.split(',').map(str::to_owned).collect();
        return if parts.len() == count { Ok(parts) } else { Err(invalid_id()) };
    }
    let from = from.unwrap_or_else(|| usual.to_owned());
    match (&*from, from.parse::<u64>()) {
        ("" | "now", _) => Ok(vec![from; count]),
        (_, Ok(index @ 1..)) if index == 1 || count == 1 => Ok(vec![(index - 1).to_string(); count]),
        _ => Err(Failure::invalid(
            "invalid from: expected `now`, or a log index. Each group has its own, so an index above 1 needs a group",
        )),
    }
}

/// What one log's part of an id says.
pub(crate) enum Start {
    After(Position),
    At(u64),
    Oldest,
}

impl Start {
    pub(crate) fn of(part: &str) -> Result<Start, Failure> {
        match (part.parse::<Position>(), part.parse::<u64>()) {
            (Ok(position), _) => Ok(Start::After(position)),
            (_, Ok(index)) => Ok(Start::At(index.saturating_add(1))),
            _ if part.is_empty() => Ok(Start::Oldest),
            _ => Err(invalid_id()),
        }
    }
}

fn invalid_id() -> Failure {
    Failure::invalid("invalid Last-Event-ID or after: expected the id of a message from the same groups")
}

impl<S: Service> Log<S> {
    /// The records after `start`, each as `show` returns it. Also returns the log's part of the first id.
    pub(crate) async fn open<E: Data, T: Serialize>(
        self,
        start: String,
        show: impl FnMut(Output<S, E>) -> Option<T> + Send + 'static,
    ) -> Result<(Records, String), Failure> {
        let start = self.resolve(start).await?;
        Ok((self.records(&start, show)?, start))
    }

    /// Replaces the start `now` with the last log index.
    pub(crate) async fn resolve(&self, start: String) -> Result<String, Failure> {
        if start != "now" {
            return Ok(start);
        }
        let backlog = self.client.backlog(0, true).await;
        Ok(backlog.map_err(|reason| Failure::new(StatusCode::SERVICE_UNAVAILABLE, reason))?.end.to_string())
    }

    fn records<E: Data, T: Serialize>(
        self,
        start: &str,
        show: impl FnMut(Output<S, E>) -> Option<T> + Send + 'static,
    ) -> Result<Records, Failure> {
        let Log { client, group, place, reports_outages } = self;
        let outputs = match Start::of(start)? {
            Start::After(position) => client.outputs_after::<E>(position),
            Start::At(index) => client.outputs(index),
            Start::Oldest => client.outputs(1),
        };
        let watched = move |outputs: Outputs<S, E>| match reports_outages {
            true => outputs.fail_without_quorum(QUORUM_WAIT),
            false => outputs,
        };
        // Only the search for the oldest record needs the client.
        let first = (watched(outputs), start.is_empty().then_some(client), show);
        let records = stream::unfold(first, move |(mut outputs, client, mut show)| async move {
            let output = loop {
                match (outputs.next().await, &client) {
                    (Err(SubscribeError::Purged { first, .. }), Some(client))
                        if first > outputs.next_index() =>
                    {
                        outputs = watched(client.outputs(first))
                    }
                    (Err(error), _) if error.is_retryable() => {
                        let notice = no_quorum("the group has no quorum").in_group(group);
                        return Some((Ok(Item::NoQuorum(notice)), (outputs, client, show)));
                    }
                    (output, _) => break output,
                }
            };
            let record = output.map_err(Failure::from).and_then(|output| {
                let index = output.index;
                let json =
                    show(output).map(|shown| serde_json::to_string(&shown)).transpose().map_err(|error| {
                        Failure::new(
                            StatusCode::INTERNAL_SERVER_ERROR,
                            format!("record {index} has no JSON: {error}"),
                        )
                    })?;
                let position = outputs.position().map_or(index.to_string(), |position| position.to_string());
                Ok(Item::Record(place, position, json.map(json_line)))
            });
            Some((record.map_err(|failure| failure.in_group(group)), (outputs, None, show)))
        });
        Ok(records.boxed())
    }
}

pub(crate) fn no_quorum(text: &str) -> Failure {
    Failure::new(StatusCode::SERVICE_UNAVAILABLE, text).with("quorum", false)
}

fn line_of(failure: &Failure) -> String {
    json_line(json!(failure).to_string())
}

/// Sends the records. The first error ends the stream. `held` lives as long as the stream.
pub(crate) fn respond(
    mut records: Records,
    id: Vec<String>,
    held: Box<dyn Send>,
) -> BoxFuture<'static, Result<Response, Failure>> {
    Box::pin(async move {
        let first = runtime::timeout(FIRST_WAIT, records.next()).await.ok().flatten().transpose()?;
        // A client that reconnects before the first message must not begin at a later "now".
        let begun = (first.is_none() && !id.concat().is_empty()).then(|| Event::default().id(id.join(",")));
        let messages =
            stream::unfold(Some((stream::iter(first.map(Ok)).chain(records), id)), |state| async move {
                let (mut records, mut id) = state?;
                match records.next().await? {
                    Ok(Item::NoQuorum(notice)) => {
                        Some((Event::default().comment(line_of(&notice)), Some((records, id))))
                    }
                    Ok(Item::Record(place, position, json)) => {
                        id[place] = position;
                        let message = json.into_iter().fold(Event::default().id(id.join(",")), Event::data);
                        Some((message, Some((records, id))))
                    }
                    // The node stops. The client continues with another one.
                    Err(failure) if failure.status() == StatusCode::SERVICE_UNAVAILABLE => None,
                    Err(failure) => Some((Event::default().event("error").data(line_of(&failure)), None)),
                }
            });
        let messages = stream::iter(begun).chain(messages).map(move |message| {
            let _held = &held;
            Ok::<_, Infallible>(message)
        });
        // Without the charset, Python's `requests` reads the stream as Latin-1.
        let kind = [(CONTENT_TYPE, "text/event-stream; charset=utf-8")];
        Ok((kind, Sse::new(messages).keep_alive(KeepAlive::new().interval(KEEP_ALIVE))).into_response())
    })
}

/// Adapts a stream, or the failure to open it, to browsers and proxies.
pub(crate) fn finish(opened: Result<Response, Failure>, request: &HeaderMap) -> Response {
    let is_event_source = request.get(ACCEPT).is_some_and(|kind| kind == "text/event-stream");
    match opened {
        // A browser gives up for good after any status but 200. After a stream's end, it connects again.
        Err(failure) if is_event_source && failure.status() == StatusCode::SERVICE_UNAVAILABLE => {
            let message = Event::default().retry(RETRY_PAUSE).comment(line_of(&failure));
            Sse::new(stream::iter([Ok::<_, Infallible>(message)])).into_response()
        }
        // Without this header, nginx holds the messages back until its buffer is full.
        opened => opened.map(|response| ([("x-accel-buffering", "no")], response)).into_response(),
    }
}
