//! What a run demands after its faults: all replicas, timers and feeds come to rest.

use std::collections::BTreeSet;

use lovebird::{GroupId, Read};

use super::readers::{client_of, read};
use super::{Diaries, Row, Summary};
use crate::check::Invariant;
use crate::mixed::check::recovery::{PROBE, TIMEOUT};
use crate::mixed::faults::store_damage::folders;
use crate::mixed::scene::{Broken, Scene, until};
use crate::plan::{FIRST_NAMED_GROUP, Feature};

async fn summary_on(scene: &Scene, diaries: &Diaries, group: GroupId, node: u64) -> Result<Summary, Broken> {
    let client = client_of(&scene.cluster, PROBE, group, &[node]).with_timeout(TIMEOUT);
    let summary = read(diaries, &client, group, Read::Linearizable).await;
    summary.map_err(|error| format!("node {node} does not read group {group}: {error}").into())
}

/// Waits until all timers and events have had their effects, and each replica has all rows. The clients must have ended.
pub(crate) async fn check_at_rest(scene: &Scene, diaries: &Diaries) -> Result<(), Broken> {
    until(async || {
        if let Some(effect) = diaries.lives().present().missing_effect() {
            return Err(format!("the row of {effect:?} is missing").into());
        }
        let members = scene.whole_members()?;
        for group in diaries.groups() {
            let summary = agreed_summary(scene, diaries, group, &members).await?;
            diaries.judge(Invariant::AcknowledgedIsKept, group, |lives| {
                lives.present().skips.check(group, &summary.poisons)
            });
            check_sink(diaries, group, &summary)?;
        }
        Ok(())
    })
    .await
}

async fn agreed_summary(
    scene: &Scene,
    diaries: &Diaries,
    group: GroupId,
    members: &[u64],
) -> Result<Summary, Broken> {
    let leader = scene.cluster.leader_of(group).ok_or("no node leads")?;
    let mut summaries = Vec::new();
    let mut contents = BTreeSet::new();
    for &node in members {
        let is_holder = leader.members.iter().any(|member| member.id == node);
        let stores = folders(scene.cluster.machine(node), group);
        if stores.len() != usize::from(is_holder && diaries.is_on_disk()) {
            return Err(format!(
                "group {group} is on {:?}, but node {node} has the stores {stores:?}",
                leader.voters()
            )
            .into());
        }
        if is_holder {
            summaries.push(summary_on(scene, diaries, group, node).await?);
        }
        if !stores.is_empty() {
            contents.insert(scene.cluster.node(node)?.describe_store(group).await?);
        }
    }
    if contents.len() > 1 {
        return Err(format!("the stores of group {group} differ").into());
    }
    let digest = diaries.lives().present().digest(group);
    match &summaries[..] {
        [first, others @ ..]
            if (first.digest, first.version) == (digest, 2) && others.iter().all(|it| it == first) =>
        {
            Ok(first.clone())
        }
        _ => Err(format!(
            "group {group} should have the digest {digest} under version 2, but has {summaries:?}"
        )
        .into()),
    }
}

/// A feed may stop after a fork that has lost records.
fn check_sink(diaries: &Diaries, group: GroupId, summary: &Summary) -> Result<(), Broken> {
    let number = if diaries.groups() == [0] { Some(0) } else { group.checked_sub(FIRST_NAMED_GROUP) };
    let Some(number) =
        number.filter(|_| diaries.plan.has(Feature::Sink) && !diaries.lives().has_lost_records())
    else {
        return Ok(());
    };
    match diaries.sink.read(number, |rows| rows.last().copied()) {
        last if last.as_ref().map_or(0, Row::digest) == summary.digest => Ok(()),
        last => Err(format!("the sink ends with {last:?}, but group {group} has {summary:?}").into()),
    }
}
