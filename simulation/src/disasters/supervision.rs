//! Restarts the nodes of a story in which none may fail, and waits until they have recovered.

use std::sync::Arc;
use std::time::Duration;

use lovebird_core::ports::runtime::{self, Instant};

use super::Broken;
use super::machine::State;
use super::operator::{INTERVAL, RECOVERY_TIMEOUT};
use super::world::StoryWorld;
use crate::plan::Rng;

pub(super) async fn pause(rng: &mut Rng, below_ms: u64) {
    runtime::sleep(Duration::from_millis(rng.between(1, below_ms))).await;
}

/// Repeats `attempt` until it succeeds, or until the cluster should have recovered.
pub(super) async fn until<T>(attempt: impl AsyncFn() -> Result<T, Broken>) -> Result<T, Broken> {
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    loop {
        match attempt().await {
            Err(_) if Instant::now() < deadline => runtime::sleep(INTERVAL).await,
            result => return result.map_err(|lack| format!("after {RECOVERY_TIMEOUT:?}, {lack}").into()),
        }
    }
}

/// Ends only if a node or a replica has failed, or another task has found a broken invariant.
pub(super) async fn supervise(world: &Arc<StoryWorld>) -> Result<(), Broken> {
    let mut rng = Rng::new(world.seed, 3);
    loop {
        runtime::sleep(INTERVAL).await;
        world.journal.check()?;
        for machine in &world.machines {
            let id = machine.id;
            let starts = machine.starts();
            match machine.state() {
                State::Down if rng.coin_flip() => machine.start(world),
                State::Down | State::Starting => {}
                State::Ended(message) => return Err(format!("node {id} stops: {message}").into()),
                State::Running(node) => {
                    if let Some((group, found)) = node.divergences().first() {
                        return Err(format!("group {group} differs on node {id}: {found:?}").into());
                    }
                    for replica in node.groups_report().replicas {
                        let Some(reason) = replica.activity.failure() else { continue };
                        // A process outlives its power by a moment.
                        runtime::sleep(Duration::from_millis(1)).await;
                        if machine.is_up() && machine.starts() == starts {
                            return Err(
                                format!("group {} stops on node {id}: {reason}", replica.group).into()
                            );
                        }
                    }
                }
            }
        }
    }
}
