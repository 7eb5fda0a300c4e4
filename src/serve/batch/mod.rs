//! `POST /batch`: many commands in one request.
//!
//! The route reads and checks all [`items`] first, so a bad one leaves no trace. It then gives each group its commands in
//! their order, and collects their outcomes in one [`answer`]. An [`import`] does the same for a larger file, in parts.

mod answer;
mod import;
mod items;

use std::collections::BTreeMap;

use axum::extract::State;
use axum::routing::{MethodRouter, post};
use futures_util::future::join_all;
use lovebird_core::client::{BatchKey, BatchSession};
use serde::Deserialize;

use super::{App, Call, Failure, Parameters};
use crate::clients::Cause;
use crate::{Client, Committed, ProposeError, Service};
use answer::Answer;
pub use import::Imported;
pub(super) use items::ITEMS_MAX;
use items::Items;

/// The route's path, below that of its service.
pub(super) const PATH: &str = "/batch";

/// The commands of one group, each with its place in the request.
type Commands<S> = Vec<(u16, <S as Service>::Proposal)>;

type Outcomes<S> = Vec<Result<Committed<<S as Service>::Reply>, ProposeError>>;

pub(super) fn route<S: Service>(app: App<S>) -> MethodRouter {
    post(propose::<S>).with_state(app)
}

#[derive(Deserialize)]
struct Options {
    #[serde(rename = "keep-replies", alias = "keep_replies")]
    keep_replies: Option<bool>,
}

async fn propose<S: Service>(
    State(app): State<App<S>>,
    Parameters(options): Parameters<Options>,
    call: Call,
) -> Result<Answer, Failure> {
    call.check_for_command()?;
    call.refuse_conditions()?;
    let keeps_replies = options.keep_replies.unwrap_or(true);
    let items = Items::of(call.body(), call.has_lines, ITEMS_MAX)?;

    // Find the group of each item.
    let mut groups = Vec::with_capacity(items.len());
    let mut parts: BTreeMap<Option<u32>, Commands<S>> = BTreeMap::new();
    for place in 0..items.len() {
        let blame = |failure| items.blame(place, failure);
        let proposal = items.read(place).map_err(blame)?;
        let group = app.group_of_command(&call, &proposal).map_err(blame)?;
        parts.entry(group).or_default().push((place as u16, proposal));
        groups.push(group);
    }
    let keys = call.keys_of_batch(|| items.digest(), keeps_replies)?;
    let used: Vec<Option<u32>> = parts.keys().copied().collect();
    let mut clients = Vec::with_capacity(used.len());
    for group in &used {
        clients.push(app.client_for_command(&call, *group).await?);
    }

    // If any group has the key for another request, no group may apply a part of this one.
    let mut sessions = vec![None; clients.len()];
    if let Some((key, claim)) = keys.as_ref().filter(|_| !clients.is_empty()) {
        // Store the idempotency key in the shards first, and then in the group that holds the keys of all shards. After a reshape, only the
        // shards may know that an earlier request has used the key. In the other order, that group would bind the key to a different
        // request that reuses it, and then refuse a retry of the original.
        sessions = open_all(&call, &clients, key).await?;
        app.claim(&call, claim).await?;
    }

    // All groups work at the same time.
    let key = keys.as_ref().map(|(key, _)| key);
    let mut proposing = Vec::with_capacity(clients.len());
    for ((client, session), commands) in clients.iter().zip(sessions).zip(parts.into_values()) {
        proposing.push(propose_part(&call, client, key, session, commands));
    }
    let mut outcomes: Vec<_> = join_all(proposing).await.into_iter().map(Vec::into_iter).collect();

    let mut answer = Answer::with_capacity(groups.len());
    for group in groups {
        let part = &mut outcomes[used.partition_point(|other| *other < group)];
        answer.push(group, part.next().expect("each command has an outcome"));
    }
    Ok(answer)
}

/// Stores the key in each group. A group that does not answer gets only half of the time, so that the others can go on.
async fn open_all<S: Service>(
    call: &Call,
    clients: &[Client<S>],
    key: &BatchKey,
) -> Result<Vec<Option<BatchSession>>, Failure> {
    let mut opening = Vec::with_capacity(clients.len());
    for client in clients {
        let client = client.with_timeout(call.time_left() / 2);
        opening.push(async move { client.open_batch(key).await });
    }
    let opened = join_all(opening).await;
    let is_reuse =
        |error: &&ProposeError| matches!(error, ProposeError::NotCommitted { cause: Cause::KeyReused, .. });
    let reuses: Vec<_> = opened.iter().filter_map(|opened| opened.as_ref().err()).filter(is_reuse).collect();
    let Some(&reuse) = reuses.first() else { return Ok(opened.into_iter().map(Result::ok).collect()) };
    let failure = Failure::from(reuse.clone());
    if reuses.len() == opened.len() {
        return Err(failure);
    }
    // The other request may be the later one, and have reached only groups that an earlier attempt of this one has missed.
    let text = "the key was used for another request in some shards. This attempt has applied nothing, but an earlier attempt of \
                the same request may have taken effect in the other shards";
    Err(failure.with("error", text).with("outcome", "unknown"))
}

/// Proposes the commands of one group. `session` is set if the group has stored the key already.
async fn propose_part<S: Service>(
    call: &Call,
    client: &Client<S>,
    key: Option<&BatchKey>,
    session: Option<BatchSession>,
    commands: Commands<S>,
) -> Outcomes<S> {
    let timed = || client.with_timeout(call.time_left());
    let session = match (key, session) {
        (None, _) => {
            let proposals = commands.into_iter().map(|(_, proposal)| proposal).collect();
            return timed().propose_owned(proposals).await;
        }
        (Some(_), Some(session)) => Ok(session),
        (Some(key), None) => timed().open_batch(key).await,
    };
    match session {
        Ok(session) => timed().propose_in_batch(session, commands).await,
        Err(error) => commands.iter().map(|_| Err(error.clone())).collect(),
    }
}
