//! How a user's workload takes part in incidents, and which of them can apply to it.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use lovebird::check::Rng;
use lovebird::check::engine::{Definition, Family, Finding, Kind};
use lovebird::host::Program;
use lovebird::{GroupId, Model, NodeId, Read};
use lovebird_core::ports::runtime;
use lovebird_feeds::FIRST;

use super::clients::{Caller, Clients};
use super::doomed::can_fail;
use super::lives::Lives;
use super::programs::Programs;
use crate::check::Broken;
use crate::cluster::Cluster;
use crate::mixed::cast::{Cast, Errand, Fork, Lineage, Oracle, Sent, Visitor};
use crate::mixed::faults;
use crate::mixed::poisons::Poisons;
use crate::mixed::script::Shape;
use crate::plan::{OpKind, ReadKind};

/// The time limit of a visitor's command.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The names of the groups that a reshape splits, or the reason why it can split none.
pub(super) fn splittable(definition: &Definition) -> Result<Vec<String>, String> {
    let families = &definition.current.families;
    if families.iter().any(Family::is_job) {
        return Err("the simulator cannot follow a job through a reshape".to_owned());
    }
    let (mut names, mut objections) = (Vec::new(), Vec::new());
    for family in families {
        match family.check_split() {
            Ok(()) => names.push(family.name.clone()),
            Err(reason) => objections.push(format!("`{}` cannot be split: {reason}", family.types.name)),
        }
    }
    if names.is_empty() { Err(objections.join("; ")) } else { Ok(names) }
}

/// `None` unless the workload has asked for all incidents.
pub(super) fn shape_of(definition: &Definition) -> Option<Shape> {
    let families = &definition.current.families;
    definition.incidents.wants_all.then(|| Shape {
        has_shards: families.iter().any(|family| family.name != FIRST && !family.is_job()),
        has_store: families.iter().any(|family| family.types.is_on_disk),
        has_commands_that_can_fail: families.iter().any(can_fail),
        objection_to_split: splittable(definition).err(),
        unwanted: definition.incidents.unwanted.clone(),
    })
}

/// Refuses a name that no incident has.
pub(super) fn check_unwanted(definition: &Definition) -> Result<(), Finding> {
    let known = definition.incidents.unwanted.iter().try_for_each(|name| faults::Kind::named(name).map(drop));
    known.map_err(|reason| Finding::new(Kind::Workload, "`without_incident` names no incident.").with(reason))
}

pub(super) struct UsersCast {
    pub(super) lives: Arc<Lives>,
    pub(super) programs: Arc<Programs>,
    pub(super) clients: Arc<Clients>,
}

impl Cast for UsersCast {
    fn groups(&self) -> Vec<GroupId> {
        self.lives.present().ids.get().cloned().unwrap_or(vec![0])
    }

    fn is_on_disk(&self, group: GroupId) -> bool {
        self.lives.present().with_id(group).is_some_and(|group| group.family.types.is_on_disk)
    }

    fn model(&self, group: GroupId) -> Model {
        let present = self.lives.present();
        let family = match group {
            0 => present.definition.current.family(FIRST),
            _ => present.with_id(group).map(|group| &group.family),
        };
        family.map_or(Model::StateMachine, |family| family.types.model)
    }

    fn reshape(&self) -> Option<&'static str> {
        self.lives
            .present()
            .groups
            .iter()
            .all(|group| group.split.is_none())
            .then_some("to twice as many shards")
    }

    fn reshaped_program(&self) -> Program {
        self.programs.unwatched(&self.lives.reshaped().current)
    }

    fn life(&self) -> usize {
        self.lives.present().life
    }

    fn lineage(&self, life: usize) -> Lineage {
        self.lives.get(life).lineage
    }

    fn forks(&self) -> u64 {
        self.lives.all().len() as u64 - 1
    }

    fn on_fork(&self, fork: Fork<'_>) {
        match fork {
            Fork::Restore { life, ends, .. } => self.lives.restore(life, ends),
            Fork::Loss(ends) => self.lives.lose(ends),
            Fork::Rescue => self.lives.rescue(),
            Fork::Reshape { .. } => self.lives.reshape(),
            Fork::Empty => self.lives.empty(),
        }
    }

    fn poisons(&self) -> &Poisons {
        &self.lives.doomed.poisons
    }

    fn next_poison(&self) -> u64 {
        self.lives.doomed.next_number()
    }

    fn on_poison(&self, group: GroupId, number: u64) {
        if let Some(group) = self.lives.present().with_id(group) {
            self.lives.doomed.wait_in(group, number);
        }
    }

    fn visitor<'a>(
        &'a self,
        cluster: &'a Cluster,
        address: u64,
        through: Option<(GroupId, &[NodeId])>,
    ) -> Box<dyn Visitor + 'a> {
        let nodes = through.map_or_else(|| cluster.ids(), |(_, nodes)| nodes.to_vec());
        Box::new(self.clients.connect(address, nodes, TIMEOUT))
    }

    /// A recording is examined only after its run.
    fn oracle(&self) -> Option<&dyn Oracle> {
        None
    }
}

impl Visitor for Caller {
    /// Several visitors share their address, so their commands have no session.
    fn send(&self, group: GroupId, _: Errand) -> LocalBoxFuture<'_, Result<Sent, Broken>> {
        Box::pin(async move {
            let error =
                self.propose_to(Some(group), OpKind::NoSession, Rng::new(runtime::random_u64(), 0)).await;
            Ok(error.map_or(Sent::Acknowledged, Sent::from))
        })
    }

    fn read(&self, group: GroupId, read: Read, timeout: Duration) -> LocalBoxFuture<'_, Result<(), String>> {
        let kind = if matches!(read, Read::Lease) { ReadKind::Lease } else { ReadKind::Linearizable };
        let asked = self.read_from(Some(group), kind, Rng::new(runtime::random_u64(), 0));
        Box::pin(
            async move { runtime::timeout(timeout, asked).await.map_err(|_| "no answer comes".to_owned())? },
        )
    }
}
