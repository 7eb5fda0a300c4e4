//! The phases of a run with the library's own workloads: the diaries, and perhaps a job.

use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;

use futures_util::future::select;
use lovebird_core::format::directory::DIRECTORY_GROUP;
use lovebird_core::ports::runtime;

use super::clients::start_clients;
use super::ending::check_at_rest;
use super::lost_link::reset_lost_link;
use super::{Diaries, jobs};
use crate::check::{Checker, Invariant};
use crate::cluster::observer::{observe, observe_links};
use crate::cluster::steps::PLAN_DELAY;
use crate::cluster::{Cluster, Software};
use crate::mixed::check::archive;
use crate::mixed::check::recovery::check_serving;
use crate::mixed::faults::restore;
use crate::mixed::scene::{Broken, Scene};
use crate::plan::{Fault, Feature, Plan, Rng, UnsyncedData};

/// Plays a plan up to its first violation.
pub(crate) async fn play(plan: Plan, checker: Checker) {
    checker.start();
    plan.groups
        .iter()
        .flat_map(|groups| DIRECTORY_GROUP..groups.ids().end)
        .for_each(|id| checker.add_group(id));
    #[cfg(feature = "planted")]
    if plan.has(Feature::OlderLibrary) {
        // Each of these lacks another feature: keys, skips or drains.
        let version = *Rng::new(plan.seed, 55).one_of(&[3, 5, 5, 6]);
        // A job's operators delete groups, which needs version 5. A node that only poses as older would still offer that.
        let lowest = if plan.has(Feature::Jobs) { 5 } else { 3 };
        crate::service::faults::set_older_library(u32::max(version, lowest));
    }
    let diaries = Diaries::new(&plan, &checker);
    let cluster = Cluster::start(&plan, Software::Shipped(diaries.releases()), checker.clone(), None);
    if checker.keeps_events() {
        observe_links(cluster.links(), &checker);
        cluster.observe_syncs();
    }
    let observer = runtime::spawn(observe(cluster.clone(), checker.clone()));
    runtime::sleep(PLAN_DELAY).await;
    let scene = Scene::open(&plan, &cluster, Some(diaries.clone()));
    if plan.has(Feature::Link) {
        let diaries = diaries.clone();
        scene.accompany(Invariant::Liveness, |scene| {
            Box::pin(async move { reset_lost_link(scene, &diaries).await })
        });
    }
    let phases = async { scene.judge(Invariant::Liveness, run_phases(&scene, &diaries).await) };
    select(Box::pin(phases), pin!(checker.wait_for_violation(None))).await;
    observer.abort();
    scene.close();
    cluster.end();
}

async fn run_phases(scene: &Rc<Scene>, diaries: &Arc<Diaries>) -> Result<(), Broken> {
    let mut rng = Rng::new(scene.plan.seed, 53);
    let clients = start_clients(scene, diaries);
    let faults = async {
        scene.play().await;
        // The cluster must serve although its archive may still fail.
        check_serving(scene).await?;
        clients.stop(scene, diaries).await?;
        check_at_rest(scene, diaries).await
    };
    // This shows what is not durable, and damage that no node has noticed yet.
    let power_loss = async {
        scene
            .cluster
            .inject(&Fault::PowerLoss { nodes: scene.cluster.ids(), unsynced: UnsyncedData::Nothing });
        scene.cluster.heal();
        check_serving(scene).await?;
        check_at_rest(scene, diaries).await
    };
    match &diaries.jobs {
        Some(setup) => jobs::play(scene, setup, Box::pin(faults), Box::pin(power_loss)).await?,
        None => {
            faults.await?;
            power_loss.await?;
        }
    }

    // The archive must catch up, and its last point must give back the cluster as it is now.
    let Some(last) = archive::check_at_end(scene).await? else { return Ok(()) };
    if scene.plan.may_fork() {
        let claim = scene.cluster.claim().await;
        restore::from_point(scene, &last, &mut rng).await?;
        drop(claim);
        check_serving(scene).await?;
        check_at_rest(scene, diaries).await?;
    }
    Ok(())
}
