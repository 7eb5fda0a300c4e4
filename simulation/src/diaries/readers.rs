//! The clients that read the diaries, and follow their records and outputs.

use std::time::Duration;

use lovebird::{Client, ClientOptions, Event, GroupId, Read};
use lovebird_core::error::{QueryError, SubscribeError};
use lovebird_core::ports::runtime;

use super::{Cause, Diaries, InMemory, Row, Summary};
use crate::check::Invariant;
use crate::cluster::{Cluster, address};
use crate::mixed::scene::{Broken, Scene, pause};
use crate::plan::Rng;

/// Time limit for one answer or output.
const TIMEOUT: Duration = Duration::from_secs(1);

/// A client with the address `id` that knows only these nodes.
pub(crate) fn client_of(cluster: &Cluster, id: u64, group: GroupId, nodes: &[u64]) -> Client<InMemory> {
    let options = ClientOptions { group, ..ClientOptions::default() };
    Client::over_with(&cluster.world().transport(id), nodes.iter().copied().map(address), options)
}

/// Reads a diary, and checks the answer.
pub(crate) async fn read(
    diaries: &Diaries,
    client: &Client<InMemory>,
    group: GroupId,
    read: Read,
) -> Result<Summary, QueryError> {
    let ticket = diaries.lives().ticket(group);
    let index_min = match read {
        Read::Linearizable => ticket.seen_index,
        Read::Lease if diaries.plan.keeps_leases() => ticket.seen_index,
        Read::AtLeast(index) => index,
        _ => 0,
    };
    let answered = client.query((), read).await?;
    diaries.checker.tally("answers");
    diaries.judge(Invariant::Linearizable, group, |lives| {
        lives
            .on_answer(ticket, index_min, &answered)
            .map_err(|wrong| format!("a read ({read:?}) {wrong}").into())
    });
    Ok(answered.answer)
}

/// Asks single nodes, to meet those that are catching up.
pub(super) async fn keep_reading(scene: &Scene, diaries: &Diaries, id: u64) -> Result<(), Broken> {
    let rng = &mut Rng::new(scene.plan.seed, 1000 + id);
    loop {
        pause(rng, 800).await;
        let group = *rng.one_of(&diaries.groups());
        let ticket = diaries.lives().ticket(group);
        let level =
            *rng.one_of(&[Read::Linearizable, Read::Lease, Read::AtLeast(ticket.seen_index), Read::Stale]);
        let client = client_of(&scene.cluster, id, group, &[scene.any_node(rng)]).with_timeout(TIMEOUT);
        match read(diaries, &client, group, level).await {
            Err(error) if !error.is_retryable() && diaries.lives().is_valid(ticket) => {
                return Err(format!("a read of group {group} gets a final error: {error}").into());
            }
            _ => {}
        }
    }
}

/// Begins in the past, where outputs come from a replay or a store, and often reaches the live replica.
pub(super) async fn follow(scene: &Scene, diaries: &Diaries, id: u64) -> Result<(), Broken> {
    let rng = &mut Rng::new(scene.plan.seed, 2000 + id);
    loop {
        pause(rng, 3000).await;
        let group = *rng.one_of(&diaries.groups());
        let ticket = diaries.lives().ticket(group);
        let client = client_of(&scene.cluster, id, group, &scene.cluster.ids());
        let mut next = ticket.seen_index.saturating_sub(rng.below(16)) + 1;
        if rng.once_in(3) {
            look_for_poisons(diaries, &client, next).await;
            continue;
        }
        let mut outputs = client.outputs::<Row>(next);
        for _ in 0..rng.below(20) {
            let received = runtime::timeout(TIMEOUT, outputs.next()).await;
            let output = match received {
                _ if !diaries.lives().is_valid(ticket) => break,
                Err(_) | Ok(Err(SubscribeError::Purged { .. })) => break,
                // Perhaps no node can replay the record.
                Ok(Err(_))
                    if scene.cluster.undamaged() != scene.cluster.ids()
                        || diaries.poisons.is_any_active() =>
                {
                    break;
                }
                Ok(output) => output?,
            };
            scene.checker.tally("outputs");
            let reply = output.reply.map(|reply| reply.row);
            diaries.lives().on_output(group, next..=output.index, reply, &output.events)?;
            next = output.index + 1;
        }
    }
}

/// No subscriber may get a command that is skipped.
async fn look_for_poisons(diaries: &Diaries, client: &Client<InMemory>, first: u64) {
    let mut subscription = client.subscribe(first);
    for _ in 0..20 {
        let Ok(Ok(event)) = runtime::timeout(TIMEOUT, subscription.next()).await else { return };
        if let Event::Record(record) = event
            && let Cause::Poison(number) = record.command.cause
        {
            diaries.lives().present_mut().skips.on_shown(number);
        }
    }
}
