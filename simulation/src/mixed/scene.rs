//! What the incidents, the operator and the workloads of a scripted run share.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::fmt::Display;
use std::rc::Rc;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use lovebird::NodeId;
use lovebird_core::client::operator::Operator;
use lovebird_core::ports::runtime;
use lovebird_transport::MemoryTransport;
use madsim::task::{JoinHandle, spawn_local};

use super::archive::Archive;
use super::cast::Cast;
use super::tools::{Backup, shuffled_addresses};
use crate::check::{Checker, Invariant};
use crate::cluster::{Claim, Cluster, OPERATOR};
use crate::plan::{Feature, Plan, Rng};

pub(crate) use super::waiting::{INTERVAL, RECOVERY_TIMEOUT, pause, until};
pub(crate) use crate::check::Broken;

pub(crate) type Task<'a> = LocalBoxFuture<'a, Result<(), Broken>>;

/// An incident waits for so many looks until the budget allows it.
const BUDGET_LOOKS: u32 = 40;

/// A kind of incident.
#[derive(Clone, Copy)]
pub(crate) struct Kind {
    pub(crate) name: &'static str,
    /// How often a seed draws it, among the kinds that fit. A kind that few plans fit has a greater weight.
    pub(crate) weight: usize,
    pub(crate) fits: fn(&Plan) -> bool,
    pub(crate) play: fn(&Scene, Rng) -> Task<'_>,
}

pub(crate) struct Scene {
    pub(crate) plan: Plan,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) checker: Checker,
    /// `None` if the workload has not asked for all incidents.
    pub(crate) cast: Option<Arc<dyn Cast>>,
    pub(crate) archive: Option<Arc<Archive>>,
    pub(crate) backups: RefCell<Vec<Rc<Backup>>>,
    /// The nodes that the operator has yet to make voters.
    pub(crate) newcomers: RefCell<BTreeSet<u64>>,
    /// Whether the timed faults have ended.
    pub(crate) is_healed: Cell<bool>,
    pub(super) is_one_by_one: bool,
    tasks: RefCell<Vec<JoinHandle<()>>>,
}

impl Scene {
    /// Starts the archivers.
    pub(super) fn new(plan: &Plan, cluster: &Arc<Cluster>, cast: Option<Arc<dyn Cast>>) -> Rc<Scene> {
        Rc::new(Scene {
            plan: plan.clone(),
            cluster: cluster.clone(),
            checker: cluster.checker().clone(),
            archive: plan.has_archive().then(|| Archive::start(plan, cluster, cast.clone())),
            cast,
            backups: RefCell::default(),
            newcomers: RefCell::default(),
            is_healed: Cell::new(false),
            is_one_by_one: plan.has(Feature::OneByOne),
            tasks: RefCell::default(),
        })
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
        let troubles = if invariant == Invariant::Liveness { self.describe_nodes() } else { String::new() };
        self.checker.violation(invariant, format!("{broken}{troubles}"));
    }

    pub(crate) fn troubles(&self, node: NodeId) -> Vec<String> {
        let Ok(endpoint) = self.cluster.node(node).map(|node| node.endpoint()) else { return Vec::new() };
        endpoint
            .report(0)
            .now_or_never()
            .and_then(Result::ok)
            .map(|report| report.troubles)
            .unwrap_or_default()
    }

    /// All that the nodes have to say, each on a line of its own.
    fn describe_nodes(&self) -> String {
        let mut lines = vec![String::new()];
        for node in self.cluster.ids() {
            let texts = self.cluster.machine(node).last_words().into_iter().chain(self.troubles(node));
            lines.extend(texts.map(|text| format!("node {node}: {text}")));
        }
        lines.join("\n")
    }

    /// Whether no timed fault can come any more. The operator then starts each node that is down.
    pub(crate) fn is_attended(&self) -> bool {
        self.is_healed.get() || self.is_one_by_one
    }

    /// Whether a single incident has the run to itself. It can then say exactly what must happen.
    pub(crate) fn is_calm(&self) -> bool {
        let incidents = self.plan.script.as_ref().map_or(0, |script| script.incidents.len());
        (incidents == 1 || self.is_one_by_one) && self.plan.steps.is_empty() && self.plan.at_marks.is_empty()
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
