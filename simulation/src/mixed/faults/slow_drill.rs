//! One or two kinds of slowness, with the default timeouts.
//!
//! 1. The cluster forms, and serves writes and both kinds of fresh reads. It does so again after its leader is killed.
//! 2. If only the disks are slow, a new leader takes at most 20 syncs.
//! 3. When the world is fast again, so is a failover.
//! 4. Log time follows a jump of all clocks, in each group.

use std::time::Duration;

use futures_util::future::join_all;
use lovebird::Read;
use lovebird_core::ports::runtime;
use lovebird_core::ports::runtime::Instant;

use super::slowness::{self, Slowness};
use super::{Kind, VISITOR};
use crate::mixed::cast::Errand;
use crate::mixed::scene::{Broken, Scene, until};
use crate::plan::{Fault, Feature, Rng};

pub(crate) const KIND: Kind = Kind {
    name: "slow drill",
    weight: 1,
    fits: |plan| {
        plan.has(Feature::DefaultTimeouts)
            && plan.has(Feature::FollowsClocks)
            && plan.nodes == 3
            && plan.steps.is_empty()
            && plan.at_marks.is_empty()
    },
    play: |scene, rng| Box::pin(play(scene, rng)),
};

/// Each step must succeed within this time.
const STEP_TIMEOUT: Duration = Duration::from_secs(300);

/// After this time in a fast world, all timeouts are as usual again.
const SETTLING_TIME: Duration = Duration::from_secs(25);

/// Allows for a few split votes.
const FAST_FAILOVER_MAX: Duration = Duration::from_secs(4);

async fn play(scene: &Scene, mut rng: Rng) -> Result<(), Broken> {
    scene.begin(&KIND, &[], "with two failovers");
    let drawn: Vec<_> = (0..*rng.one_of(&[1, 1, 2])).map(|_| Slowness::draw(&mut rng)).collect();
    if rng.coin_flip() {
        serves(scene).await?;
    }
    let failover_max = match drawn[..] {
        [Slowness::Syncs { latency, .. }] => FAST_FAILOVER_MAX.max((latency.base + latency.jitter) * 20),
        _ => STEP_TIMEOUT,
    };
    let while_slow = async {
        serves(scene).await?;
        fail_over(scene, failover_max).await
    };
    tokio::select! {
        biased;
        _ = join_all(drawn.iter().map(|slowness| slowness.last(scene))) => {}
        served = while_slow => served?,
    }
    slowness::end(scene);
    runtime::sleep(SETTLING_TIME).await;
    fail_over(scene, FAST_FAILOVER_MAX).await?;
    jump_clocks(scene, rng.between(10_000, 20 * 3_600_000) as i64).await
}

async fn serves(scene: &Scene) -> Result<(), Broken> {
    for group in scene.cast().groups() {
        let caller = scene.cast().visitor(VISITOR, None);
        let written = runtime::timeout(STEP_TIMEOUT, caller.send(group, Errand::Keyed)).await;
        written.map_err(|_| format!("group {group} takes no write"))?;
        let reader = scene.cast().visitor(VISITOR, Some(&scene.cluster.ids()));
        for level in [Read::Linearizable, Read::Lease] {
            reader
                .read(group, level, STEP_TIMEOUT)
                .await
                .map_err(|error| format!("a read ({level:?}) of group {group} fails: {error}"))?;
        }
    }
    Ok(())
}

/// Kills the leader, and starts it again when the others serve.
async fn fail_over(scene: &Scene, time_max: Duration) -> Result<(), Broken> {
    let cluster = &scene.cluster;
    let leader = async || Ok(cluster.leader_status().ok_or("no node leads")?);
    let old = until(leader).await?.id;
    cluster.keep_down(old);
    let killed = Instant::now();
    until(leader).await?;
    let took = killed.until(Instant::now());
    if took > time_max {
        return Err(format!("a failover took {took:?}, but may take only {time_max:?}").into());
    }
    serves(scene).await?;
    cluster.let_start(old);
    let applied = until(leader).await?.applied;
    until(async || {
        Ok((cluster.node(old)?.status().applied >= applied)
            .then_some(())
            .ok_or("the node does not catch up")?)
    })
    .await
}

async fn jump_clocks(scene: &Scene, ahead_ms: i64) -> Result<(), Broken> {
    scene
        .cluster
        .ids()
        .into_iter()
        .for_each(|node| scene.cluster.inject(&Fault::ClockJump { node, ahead_ms }));
    runtime::sleep(Duration::from_secs(5)).await;
    serves(scene).await?;
    for group in scene.cast().groups() {
        for (node, status) in scene.operator().for_group(group).statuses().await {
            if let Some(ms) = status?.clock.and_then(|clock| clock.ahead_ms()).filter(|ms| ms.abs() > 5000) {
                return Err(format!("the log time of group {group} on {node} is {ms} ms behind").into());
            }
        }
    }
    Ok(())
}
