//! What the job's clients and operators do in each phase of a run.

use std::cell::Cell;
use std::convert::Infallible;
use std::time::Duration;

use futures_util::future::{try_join, try_join3};
use lovebird_core::ports::runtime;
use tokio::sync::Notify;

use super::clients::{Clients, Phase};
use super::setup::{Build, Setup};
use super::{ending, operators};
use crate::lock;
use crate::mixed::scene::{Broken, Scene, Task, pause, until};
use crate::plan::Rng;

/// Runs the job beside the `faults`, and checks it after them, and again after the `power_loss`.
pub(crate) async fn play(
    scene: &Scene,
    setup: &Setup,
    faults: Task<'_>,
    power_loss: Task<'_>,
) -> Result<(), Broken> {
    let recovered = Notify::new();
    let faults = async {
        try_join(faults, deploy(scene, setup)).await?;
        recovered.notify_one();
        Ok(())
    };
    try_join(faults, Box::pin(use_job(scene, setup, &recovered, power_loss))).await.map(drop)
}

/// Restarts the nodes in turn with the second build.
async fn deploy(scene: &Scene, setup: &Setup) -> Result<(), Broken> {
    let rng = &mut Rng::new(scene.plan.seed, 2);
    pause(rng, 2 + scene.plan.length_ms * 2 / 3).await;
    scene.checker.note("the nodes get a new build of the job");
    *lock(&setup.build) = Build::Second;
    for node in scene.cluster.ids() {
        scene.cluster.keep_down(node);
        scene.cluster.let_start(node);
        pause(rng, 800).await;
    }
    Ok(())
}

async fn use_job(
    scene: &Scene,
    setup: &Setup,
    recovered: &Notify,
    power_loss: Task<'_>,
) -> Result<(), Broken> {
    let clients = &until(async || Clients::connect(scene, setup).await).await?;
    let live = Cell::new(1);
    let operate = |number| operators::operate(clients, number, &live);
    let under_load = async {
        tokio::select! {
            biased;
            broken = try_join(operate(0), operate(1)) => drop(broken?),
            never = set_pace(clients) => match never {},
            () = recovered.notified() => {}
        }
        clients.phase.set(Phase::Recovery);
        operators::finish(clients).await?;
        clients.phase.set(Phase::Ending);
        Ok(())
    };
    let phases = async {
        try_join(under_load, clients.write()).await?;
        ending::check(clients).await?;
        *lock(&setup.build) = Build::Third;
        // In this phase, each writer writes once.
        try_join(power_loss, clients.write()).await?;
        ending::check(clients).await?.into_iter().for_each(|kind| scene.checker.tally(kind));
        Ok(())
    };
    tokio::select! {
        biased;
        broken = try_join3(clients.read(0), clients.read(1), try_join(clients.follow(0), clients.follow(1))) => broken.map(drop),
        ended = phases => ended,
    }
}

async fn set_pace(clients: &Clients<'_>) -> Infallible {
    clients.phase.set(Phase::Busy);
    runtime::sleep(Duration::from_millis(clients.scene.plan.length_ms * 2 / 3)).await;
    clients.phase.set(Phase::Recovery);
    std::future::pending().await
}
