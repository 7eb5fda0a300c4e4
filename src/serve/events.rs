//! `GET /events`: each record with its reply and its events, as [server-sent events](crate::embed::events).

use std::time::{Duration, UNIX_EPOCH};

use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::Response;
use futures_util::future::try_join_all;
use futures_util::stream::{self, StreamExt};
use lovebird_core::node::access::NodeAccess;
use lovebird_core::ports::runtime;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

use super::changes::Shown;
use super::{App, Call, Failure, Parameters};
use crate::embed::events::{Beginning, Item, Log, Records, finish, no_quorum, respond, starts};
use crate::status::Health;
use crate::subscriptions::Output;
use crate::{Data, Service};

/// With more groups, an id would be too long for the headers that proxies allow.
const GROUPS_MAX: u32 = 64;

/// A silent stream ends if its node has no leader at this many checks in a row. An election is quicker.
const LEADERLESS_CHECKS_MAX: u32 = 4;
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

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
    events: Vec<Shown<E>>,
}

pub(super) async fn stream<S: Service, E: Data>(
    State(app): State<App<S>>,
    Parameters(beginning): Parameters<Beginning>,
    headers: HeaderMap,
    call: Call,
) -> Response {
    finish(open::<S, E>(&app, beginning, &headers, &call).await, &headers)
}

async fn open<S: Service, E: Data>(
    app: &App<S>,
    beginning: Beginning,
    headers: &HeaderMap,
    call: &Call,
) -> Result<Response, Failure> {
    let groups: Vec<_> = match app.routing().count {
        count @ 1..=GROUPS_MAX if call.group.is_none() && call.group_key.is_none() => {
            (0..count).map(Some).collect()
        }
        _ => vec![app.choose(call, None)?],
    };
    let starts = starts(beginning, headers, groups.len(), "")?;
    let permit = app.place_for_stream()?;
    let opened = groups.into_iter().zip(starts).enumerate().map(|(place, (group, start))| async move {
        // The stream goes on with the other groups during the outage of one. Without groups, the node's own health tells of it.
        let log =
            Log { client: app.client_of(call, group).await?, group, place, reports_outages: group.is_some() };
        let show = move |Output { index, time, command, reply, events, .. }: Output<S, E>| {
            let time_ms = time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
            let events = events.into_iter().map(Shown).collect();
            Some(Message { index, group, time_ms, command, reply, events })
        };
        log.open(start, show).await
    });
    let (records, id): (Vec<_>, _) = try_join_all(opened).await?.into_iter().unzip();
    respond(until_cut_off(stream::select_all(records).boxed(), app.node().access()), id, Box::new(permit))
        .await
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
