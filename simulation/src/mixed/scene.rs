//! What the incidents, the operator and the workloads of a scripted run share.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::fmt::Display;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{LocalBoxFuture, join_all};
use lovebird_core::client::operator::Operator;
use lovebird_core::ports::runtime::{self, Instant};
use lovebird_transport::MemoryTransport;
use madsim::task::{JoinHandle, spawn_local};

use crate::check::{Checker, Invariant};
use crate::cluster::steps::inject_planned_faults;
use crate::cluster::{Claim, Cluster, OPERATOR, address};
use crate::mixed::cast::Cast;
use crate::mixed::diary::{Diaries, check_recovery};
use crate::mixed::faults::Kind;
use crate::mixed::operator::{self, Archive, Backup};
use crate::plan::{Feature, Incident, Plan, Rng};

pub(crate) use crate::check::Broken;

pub(crate) type Task<'a> = LocalBoxFuture<'a, Result<(), Broken>>;

/// Pause between two looks at the nodes.
pub(crate) const INTERVAL: Duration = Duration::from_millis(250);

/// Time limit for a recovery. It allows for several starts that wait for the other nodes in vain. It also allows for a
/// transfer that a partition has stalled, which a repair gives up only after 90 s.
pub(crate) const RECOVERY_TIMEOUT: Duration = Duration::from_secs(200);

/// An incident waits for so many looks until the budget allows it.
const BUDGET_LOOKS: u32 = 40;

pub(crate) struct Scene {
    pub(crate) plan: Plan,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) checker: Checker,
    /// `None` if the workload has not asked for all incidents.
    pub(crate) cast: Option<Arc<dyn Cast>>,
    /// The same workload, if it is the library's own. That allows further checks.
    pub(crate) diaries: Option<Arc<Diaries>>,
    pub(crate) archive: Option<Arc<Archive>>,
    pub(crate) backups: RefCell<Vec<Rc<Backup>>>,
    /// The nodes that the operator has yet to make voters.
    pub(crate) newcomers: RefCell<BTreeSet<u64>>,
    /// Whether the timed faults have ended.
    pub(crate) is_healed: Cell<bool>,
    is_one_by_one: bool,
    tasks: RefCell<Vec<JoinHandle<()>>>,
}

impl Scene {
    /// Starts the operator and the archivers.
    ///
    /// # Panics
    /// If the plan's script is invalid.
    pub(crate) fn open(
        plan: &Plan,
        cluster: &Arc<Cluster>,
        cast: Option<Arc<dyn Cast>>,
        diaries: Option<Arc<Diaries>>,
    ) -> Rc<Scene> {
        if let Err(error) = crate::mixed::script::check(plan) {
            panic!("{error}");
        }
        let scene = Rc::new(Scene {
            plan: plan.clone(),
            cluster: cluster.clone(),
            checker: cluster.checker().clone(),
            archive: plan.has_archive().then(|| Archive::start(plan, cluster, cast.clone())),
            cast,
            diaries,
            backups: RefCell::default(),
            newcomers: RefCell::default(),
            is_healed: Cell::new(false),
            is_one_by_one: plan.has(Feature::OneByOne),
            tasks: RefCell::default(),
        });
        scene.accompany(Invariant::Liveness, |scene| Box::pin(operator::follow_advice(scene)));
        scene.accompany(Invariant::Members, |scene| Box::pin(operator::add_newcomers(scene)));
        scene.accompany(Invariant::NoUnexpectedStop, |scene| {
            Box::pin(crate::mixed::check::repairs::watch(scene))
        });
        if plan.has(Feature::Link) {
            scene.accompany(Invariant::Liveness, |scene| Box::pin(operator::reset_lost_link(scene)));
        }
        scene
    }

    /// Plays the timed faults and the incidents, all at the same time, and heals them.
    pub(crate) async fn play(self: &Rc<Self>) {
        let planned = self.plan.script().unwrap_or_default().incidents;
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
        self.diaries.iter().for_each(|diaries| diaries.outside.heal());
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
        let checked = Box::pin(crate::mixed::check::archive::check_at_end(self)).await;
        self.judge(Invariant::Liveness, checked.map(drop));
    }

    /// Ends all tasks of the scene.
    pub(crate) fn close(&self) {
        self.tasks.take().iter().for_each(JoinHandle::abort);
        self.archive.iter().for_each(|archive| archive.stop());
    }

    /// Starts a task whose error breaks `invariant`.
    pub(crate) fn spawn(
        self: &Rc<Self>,
        invariant: Invariant,
        task: impl FnOnce(&Scene) -> Task<'_> + 'static,
    ) -> JoinHandle<()> {
        let scene = self.clone();
        let judged: LocalBoxFuture<'static, ()> =
            Box::pin(async move { scene.judge(invariant, task(&scene).await) });
        spawn_local(judged)
    }

    /// Like [`Scene::spawn`], for a task that runs until the scene closes.
    pub(crate) fn accompany(
        self: &Rc<Self>,
        invariant: Invariant,
        task: impl FnOnce(&Scene) -> Task<'_> + 'static,
    ) {
        self.tasks.borrow_mut().push(self.spawn(invariant, task));
    }

    pub(crate) fn judge(&self, invariant: Invariant, result: Result<(), Broken>) {
        let Err(broken) = result else { return };
        let troubles =
            if invariant == Invariant::Liveness { operator::describe_nodes(self) } else { String::new() };
        self.checker.violation(invariant, format!("{broken}{troubles}"));
    }

    /// Whether no timed fault can come any more. The operator then starts each node that is down.
    pub(crate) fn is_attended(&self) -> bool {
        self.is_healed.get() || self.is_one_by_one
    }

    /// Whether a single incident has the run to itself. It can then say exactly what must happen.
    pub(crate) fn is_calm(&self) -> bool {
        let incidents = self.plan.script().map_or(0, |script| script.incidents.len());
        (incidents == 1 || self.is_one_by_one)
            && self.plan.steps.is_empty()
            && self.plan.faults_at_marks().is_empty()
    }

    /// Waits until `allowed` names the nodes that may lose data. Returns `None` if that takes too long.
    pub(crate) async fn claim(
        &self,
        allowed: fn(&Cluster) -> Option<Vec<u64>>,
    ) -> Option<(Claim<'_>, Vec<u64>)> {
        for _ in 0..BUDGET_LOOKS {
            let claim = self.cluster.claim().await;
            if let Some(nodes) = allowed(&self.cluster).filter(|_| self.newcomers.borrow().is_empty()) {
                return Some((claim, nodes));
            }
            drop(claim);
            runtime::sleep(INTERVAL).await;
        }
        self.checker.record("incidents beyond the budget", "left out");
        None
    }

    /// Records that an incident really happens.
    pub(crate) fn begin(&self, kind: &Kind, nodes: &[u64], detail: impl Display) {
        self.checker.on_fault(kind.name, nodes.to_vec(), || detail.to_string());
    }

    /// Fails unless the cluster has all its members, and each of them works.
    pub(crate) fn whole_members(&self) -> Result<Vec<u64>, Broken> {
        match self.newcomers.borrow().first() {
            Some(node) => Err(format!("node {node} has not become a voter").into()),
            None => Ok(self.cluster.whole_members()?),
        }
    }

    /// # Panics
    /// If the workload has not asked for all incidents. Its plans have none that needs this.
    pub(crate) fn cast(&self) -> &dyn Cast {
        self.cast.as_deref().expect("this workload has asked for all incidents")
    }

    /// # Panics
    /// In the run of a user's workload, which has no incident that needs them.
    pub(crate) fn diaries(&self) -> &Arc<Diaries> {
        self.diaries.as_ref().expect("this run has the library's own workloads")
    }

    /// One of the initial members.
    pub(crate) fn any_node(&self, rng: &mut Rng) -> u64 {
        1 + rng.below(self.plan.nodes)
    }

    pub(crate) fn transport(&self, from: u64) -> MemoryTransport {
        self.cluster.world().transport(from)
    }

    pub(crate) fn addresses(&self) -> Vec<String> {
        shuffled_addresses(&self.cluster)
    }

    pub(crate) fn operator(&self) -> Operator {
        Operator::over(&self.transport(OPERATOR), self.addresses())
    }
}

/// The addresses of all nodes, from a random one on.
pub(crate) fn shuffled_addresses(cluster: &Cluster) -> Vec<String> {
    let mut nodes = cluster.ids();
    let first = runtime::random_u64() as usize % nodes.len();
    nodes.rotate_left(first);
    nodes.into_iter().map(address).collect()
}

pub(crate) async fn pause(rng: &mut Rng, below_ms: u64) {
    runtime::sleep(Duration::from_millis(rng.between(1, below_ms))).await;
}

/// Repeats `attempt` until it succeeds, or until the cluster should have recovered.
pub(crate) async fn until<T>(attempt: impl AsyncFn() -> Result<T, Broken>) -> Result<T, Broken> {
    let deadline = Instant::now() + RECOVERY_TIMEOUT;
    loop {
        match attempt().await {
            Err(_) if Instant::now() < deadline => runtime::sleep(INTERVAL).await,
            result => return result.map_err(|lack| format!("after {RECOVERY_TIMEOUT:?}, {lack}").into()),
        }
    }
}
