//! Injects a plan's faults at `sometimes!` marks.
//!
//! A fault begins within the call of the mark, in the task of the node. That task may hold any lock of its node. So
//! the mark only takes away the disk and the links, and stops the other tasks. The run's main task does the rest.
//!
//! A fault that waits for its mark wakes no task and draws no random number. So up to the moment of the fault, a run
//! is the same as without it.

mod validation;
pub(crate) mod visits;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use lovebird_core::ports::runtime;
use lovebird_core::sometimes::{Point, set_observer};
use madsim::time::TimeHandle;
use tokio::sync::mpsc;

use super::faults::sector_filter;
use super::{Cluster, Crash, NodeState};
use crate::plan::{Direction, Effect, Fault, MarkFault, Plan};
pub(crate) use validation::{check_faults, check_mark};

/// While this value exists, marks trigger the faults of a plan.
pub(crate) struct MarkInjector(Rc<Triggers>);

struct Triggers {
    cluster: Arc<Cluster>,
    /// The true time at which the plan has begun.
    start: Duration,
    /// The faults that have not happened yet.
    waiting: RefCell<Vec<MarkFault>>,
    is_suspended: Cell<bool>,
    begun: mpsc::UnboundedSender<(Outage, Duration)>,
}

/// A fault that has begun.
enum Outage {
    Node(u64),
    Links(Vec<(u64, u64)>),
}

impl MarkInjector {
    /// Begins to watch the marks. The main task must poll the returned future, which ends each fault in time.
    ///
    /// # Panics
    /// If a fault names a mark or a node that does not exist.
    pub(crate) fn start(plan: &Plan, cluster: &Arc<Cluster>) -> (MarkInjector, impl Future<Output = ()>) {
        if let Err(error) = check_faults(plan) {
            panic!("{error}");
        }
        let (begun, mut outages) = mpsc::unbounded_channel();
        let triggers = Rc::new(Triggers {
            cluster: cluster.clone(),
            start: TimeHandle::current().elapsed(),
            waiting: RefCell::new(plan.at_marks.clone()),
            is_suspended: Cell::new(false),
            begun,
        });
        if !triggers.waiting.borrow().is_empty() {
            let triggers = triggers.clone();
            set_observer(Some(Box::new(move |point| triggers.on_mark(point))));
        }
        let recovery = stream::poll_fn(move |task| outages.poll_recv(task))
            .for_each_concurrent(None, |(outage, duration)| cluster.end_after(outage, duration));
        (MarkInjector(triggers), recovery)
    }

    /// Executes a fault that must happen alone. Meanwhile, marks trigger nothing.
    pub(crate) async fn suspend_during(&self, fault: impl Future<Output = ()>) {
        self.0.is_suspended.set(true);
        fault.await;
        self.0.is_suspended.set(false);
    }
}

impl Drop for MarkInjector {
    fn drop(&mut self) {
        set_observer(None);
    }
}

impl Triggers {
    fn on_mark(&self, point: &Point) {
        // When a panic ends the run, destructors may reach marks outside any task.
        if self.is_suspended.get() || std::thread::panicking() {
            return;
        }
        let Some(node) = self.cluster.current_node() else { return };
        let now_ms = (TimeHandle::current().elapsed() - self.start).as_millis() as u64;
        visits::record(point.what(), now_ms, self.cluster.env.seed);
        let is_due = |fault: &MarkFault| {
            fault.from_ms <= now_ms && fault.mark == point.what() && fault.node.is_none_or(|id| id == node.id)
        };
        let mut waiting = self.waiting.borrow_mut();
        let Some(position) = waiting.iter().position(is_due) else { return };
        let fault = waiting.remove(position);
        let outage = self.cluster.begin(&fault, node);
        // An error means that the plan has ended. All faults are healed then.
        let _ = self.begun.send((outage, Duration::from_millis(fault.for_ms)));
    }
}

impl Cluster {
    /// The living node whose task runs now. `None` in the tasks of clients and checks.
    fn current_node(&self) -> Option<&Arc<NodeState>> {
        let current = madsim::plugin::node();
        let node = self.machines.values().find(|node| node.simulated == current)?;
        (node.is_up() && !self.links().is_muted(node.id)).then_some(node)
    }

    fn begin(&self, fault: &MarkFault, node: &NodeState) -> Outage {
        let id = node.id;
        self.env.checker.on_fault(fault.effect.kind(), vec![id], || format!("node {id} {fault}"));
        match &fault.effect {
            Effect::Kill => self.halt(node, Crash::Process),
            Effect::PowerLoss(unsynced) => self.halt(node, Crash::Machine(&mut sector_filter(*unsynced))),
            Effect::Isolate(direction) => self.separate(&[id], &self.ids(), *direction),
            Effect::Cut(peer) => self.separate(&[id], &[*peer], Direction::Both),
            Effect::Partition(side) => {
                self.separate(&[&[id], &side[..]].concat(), &self.ids(), Direction::Both)
            }
        }
    }

    /// Makes sure that nothing which the node still does has an effect.
    fn halt(&self, node: &NodeState, crash: Crash<'_>) -> Outage {
        node.expect_disk_fault();
        // A comment in `Cluster::kill` explains why a damaged disk keeps its power.
        node.halt(if node.has_undetected_damage() { Crash::Process } else { crash });
        self.links().set_muted(node.id, true);
        Outage::Node(node.id)
    }

    /// Cuts the links between `side` and those of `others` that do not belong to it.
    fn separate(&self, side: &[u64], others: &[u64], direction: Direction) -> Outage {
        let mut links = Vec::new();
        for &outside in others.iter().filter(|other| !side.contains(other)) {
            for &inside in side {
                links.extend((direction != Direction::Inwards).then_some((inside, outside)));
                links.extend((direction != Direction::Outwards).then_some((outside, inside)));
            }
        }
        links.iter().for_each(|&(from, to)| self.inject(&Fault::Cut { from, to }));
        Outage::Links(links)
    }

    async fn end_after(&self, outage: Outage, duration: Duration) {
        match outage {
            Outage::Node(node) => {
                self.kill(node, Crash::Process);
                self.links().set_muted(node, false);
                let starts = self.machines[&node].starts();
                runtime::sleep(duration).await;
                // If a step has started the node meanwhile, a later stop belongs to another fault.
                if self.machines[&node].starts() == starts {
                    self.inject(&Fault::Restart { node });
                }
            }
            Outage::Links(links) => {
                runtime::sleep(duration).await;
                links.into_iter().for_each(|(from, to)| self.inject(&Fault::Heal { from, to }));
            }
        }
    }
}
