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
use lovebird_core::client::BatchKey;
use serde::Deserialize;

use super::{App, Call, Failure, Parameters};
use crate::{Client, Committed, ProposeError, Service};
use answer::Answer;
pub use import::Imported;
use items::Items;
pub(super) use items::{ITEMS_MAX, digest_of};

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
    let key = call.key_of_batch(|| items.digest(), keeps_replies)?;
    let used: Vec<Option<u32>> = parts.keys().copied().collect();
    let mut clients = Vec::with_capacity(used.len());
    for group in &used {
        clients.push(app.client_of(&call, *group).await?);
    }

    // All groups work at the same time.
    let mut proposing = Vec::with_capacity(clients.len());
    for (client, commands) in clients.iter().zip(parts.into_values()) {
        proposing.push(propose_part(&call, client, key.as_ref(), commands));
    }
    let mut outcomes: Vec<_> = join_all(proposing).await.into_iter().map(Vec::into_iter).collect();

    let mut answer = Answer::with_capacity(groups.len());
    for group in groups {
        let part = &mut outcomes[used.partition_point(|other| *other < group)];
        answer.push(group, part.next().expect("each command has an outcome"));
    }
    Ok(answer)
}

/// Proposes the commands of one group.
async fn propose_part<S: Service>(
    call: &Call,
    client: &Client<S>,
    key: Option<&BatchKey>,
    commands: Commands<S>,
) -> Outcomes<S> {
    let client = client.with_timeout(call.time_left());
    match key {
        Some(key) => client.propose_in_batch(key, commands).await,
        None => client.propose_owned(commands.into_iter().map(|(_, proposal)| proposal).collect()).await,
    }
}
