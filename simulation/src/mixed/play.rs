//! Runs the timed faults and the incidents that were drawn for a run.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use lovebird_core::ports::runtime;

use super::cast::Cast;
use super::check::recovery::check_recovery;
use super::check::{archive, repairs};
use super::scene::{Broken, Kind, Scene};
use super::{operator, script};
use crate::check::Invariant;
use crate::cluster::Cluster;
use crate::cluster::steps::inject_planned_faults;
use crate::plan::{Incident, Plan, Rng};

impl Scene {
    /// Starts the operator and the archivers.
    ///
    /// # Panics
    /// If the plan's script is invalid.
    pub(crate) fn open(plan: &Plan, cluster: &Arc<Cluster>, cast: Option<Arc<dyn Cast>>) -> Rc<Scene> {
        if let Err(error) = script::check(plan) {
            panic!("{error}");
        }
        let scene = Scene::new(plan, cluster, cast);
        scene.accompany(Invariant::Liveness, |scene| Box::pin(operator::follow_advice(scene)));
        scene.accompany(Invariant::Members, |scene| Box::pin(operator::add_newcomers(scene)));
        scene.accompany(Invariant::NoUnexpectedStop, |scene| Box::pin(repairs::watch(scene)));
        scene
    }

    /// Plays the timed faults and the incidents, all at the same time, and heals them.
    pub(crate) async fn play(self: &Rc<Self>) {
        let planned = self.plan.script.clone().unwrap_or_default().incidents;
        let mut incidents = Vec::new();
        if self.is_one_by_one {
            self.judge(Invariant::Liveness, self.play_one_by_one(&planned).await);
        } else {
            for incident in planned {
                incidents.push(self.spawn(Invariant::Liveness, move |scene| {
                    Box::pin(async move {
                        runtime::sleep(Duration::from_millis(incident.at_ms)).await;
                        scene.play_incident(&incident).await
                    })
                }));
            }
            inject_planned_faults(&self.plan, &self.cluster).await;
        }
        if !self.is_calm() {
            self.cluster.heal();
        }
        self.is_healed.set(true);
        join_all(incidents).await;
        self.cluster.heal();
    }

    async fn play_incident(&self, incident: &Incident) -> Result<(), Broken> {
        let played = (Kind::named(&incident.kind)?.play)(self, Rng::new(incident.seed, 0)).await;
        played.map_err(|broken| format!("in the incident {:?}: {broken}", incident.kind).into())
    }

    /// Demands a recovery after each incident, so that no later restart or restore can hide a replica that is stuck.
    async fn play_one_by_one(&self, incidents: &[Incident]) -> Result<(), Broken> {
        let mut last_ms = 0;
        for incident in incidents {
            runtime::sleep(Duration::from_millis(incident.at_ms.saturating_sub(last_ms))).await;
            last_ms = incident.at_ms;
            self.play_incident(incident).await?;
            self.cluster.heal();
            check_recovery(self)
                .await
                .map_err(|lack| format!("after the incident {:?}, {lack}", incident.kind))?;
        }
        Ok(())
    }

    /// Waits until the archive has caught up, and checks it.
    pub(crate) async fn check_archive(&self) {
        let checked = Box::pin(archive::check_at_end(self)).await;
        self.judge(Invariant::Liveness, checked.map(drop));
    }
}
