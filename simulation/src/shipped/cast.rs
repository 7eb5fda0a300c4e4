//! How a workload takes part in incidents, and which of them can apply to it.

use std::cell::{Cell, OnceCell};
use std::slice;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use lovebird::check::engine::{Definition, Finding, Kind};
use lovebird::check::{Need, Rng};
use lovebird::host::Program;
use lovebird::services::Model;
use lovebird::shards::GroupId;
use lovebird::{NodeId, Read};
use lovebird_core::ports::runtime;
use lovebird_core::service::detached::Content;
use lovebird_feeds::FIRST;

use super::caller::{Caller, not_begun};
use super::clients::{Clients, Drawn};
use super::doomed::can_fail;
use super::keys::Key;
use super::lives::Lives;
use super::programs::Programs;
use super::recording::Record;
use super::skips;
use crate::lock;
use crate::mixed::cast::{Cast, Errand, Fork, Lineage, Sent, Turn, Visitor};
use crate::mixed::faults;
use crate::mixed::instants::Instants;
use crate::mixed::poisons::Poisons;
use crate::mixed::script::Shape;
use crate::plan::{OpKind, ReadKind};

/// `None` unless the workload has asked for all incidents.
pub(super) fn shape_of(definition: &Definition) -> Option<Shape> {
    let families = &definition.current.families;
    definition.incidents.wants_all.then(|| Shape {
        has_shards: families.iter().any(|family| family.name != FIRST && !family.is_job()),
        has_store: families.iter().any(|family| family.types.is_on_disk),
        has_commands_that_can_fail: families.iter().any(can_fail),
        objection_to_split: definition.reshaped().err(),
        unwanted: definition.incidents.unwanted.clone(),
    })
}

/// Refuses a name that no incident has.
pub(super) fn check_unwanted(definition: &Definition) -> Result<(), Finding> {
    let known = definition.incidents.unwanted.iter().try_for_each(|name| faults::Kind::named(name).map(drop));
    known.map_err(|reason| Finding::new(Kind::Workload, "`without_incident` names no incident.").with(reason))
}

pub(super) struct RecordedCast {
    pub(super) lives: Arc<Lives>,
    pub(super) programs: Arc<Programs>,
    pub(super) clients: Arc<Clients>,
}

impl Cast for RecordedCast {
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
        let present = self.lives.present();
        let next = self.lives.reshaped.as_ref().filter(|_| !present.is_reshaped())?;
        let groups: u32 = next.current.families.iter().map(|family| family.count).sum();
        Some(if groups as usize > present.groups.len() { "to more shards" } else { "from memory to disk" })
    }

    fn reshaped_program(&self) -> Program {
        self.programs
            .unwatched(&self.lives.reshaped.as_ref().expect("only such a plan has a reshape").current)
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
            Fork::Restore { life, ends } => self.lives.restore(life, ends),
            Fork::Loss(ends) => self.lives.lose(ends),
            Fork::Rescue => self.lives.rescue(),
            Fork::Reshape => self.lives.reshape(),
            Fork::Empty => self.lives.empty(),
        }
    }

    fn poisons(&self) -> &Poisons {
        &self.lives.doomed.poisons
    }

    fn next_poison(&self) -> u64 {
        self.lives.doomed.next_number()
    }

    fn poison_timer(&self, group: GroupId, poison: u64) {
        if let Some(group) = self.lives.present().with_id(group) {
            self.lives.doomed.wait_for_timer(group, poison);
        }
    }

    fn on_turn(&self, poison: u64, turn: Turn) {
        skips::on_turn(&self.lives, poison, turn);
    }

    fn change_record(&self, node: NodeId, run: u64, group: GroupId, index: u64) {
        let present = self.lives.present();
        if let Some(recorded) = present.with_id(group) {
            let position = present.position_of(&recorded.group);
            lock(&self.lives.changed_records).insert((node, run, position, index));
        }
    }

    fn set_command_time(&self, time: Duration) {
        *lock(&self.lives.command_time) = time;
    }

    fn can_meet(&self, group: GroupId, need: Need) -> bool {
        self.clients.draw_for(group, Some(need), &mut Rng::new(0, 0)).is_some()
    }

    fn commands_taken(&self, group: GroupId) -> usize {
        let is_taken = |record: &&Record| {
            matches!(record.content, Content::Command(_))
                && !record.place.is_from_link
                && !record.outputs.is_empty()
        };
        self.lives
            .present()
            .with_id(group)
            .map_or(0, |group| group.history().records.iter().filter(is_taken).count())
    }

    fn instants(&self, life: usize) -> Instants {
        self.lives.get(life).instants()
    }

    fn visitor(&self, address: u64, through: Option<&[NodeId]>) -> Box<dyn Visitor> {
        let caller = self.clients.connect(address, through);
        Box::new(Guest { caller, poison: OnceCell::new(), last_failing: Cell::new(None) })
    }
}

/// The client that an incident brings along.
struct Guest {
    caller: Caller,
    /// All attempts send the same poisoned command.
    poison: OnceCell<Option<Drawn>>,
    last_failing: Cell<Option<Drawn>>,
}

impl Guest {
    /// `None` if the workload has no commands for this group.
    fn draw(&self, group: GroupId, need: Option<Need>) -> Option<Drawn> {
        let (clients, rng) = (&self.caller.all, &mut Rng::new(runtime::random_u64(), 0));
        need.and_then(|need| clients.draw_for(group, Some(need), rng))
            .or_else(|| clients.draw_in_force(group, rng))
    }

    fn draw_poison(&self, group: GroupId, number: u64) -> Option<Drawn> {
        let clients = &self.caller.all;
        let undoable = clients.draw_for(group, Some(Need::Undoable), &mut Rng::new(runtime::random_u64(), 0));
        let wanted = undoable.as_ref().map(|drawn| drawn.bytes.clone());
        clients.lives.doomed.wait_in(clients.lives.present().with_id(group)?, wanted, number);
        undoable.or_else(|| self.draw(group, None))
    }

    async fn run(&self, group: GroupId, errand: Errand) -> Option<lovebird::ProposeError> {
        let caller = &self.caller;
        if caller.all.lives.present().ids.get().is_none() {
            return Some(not_begun());
        }
        match errand {
            Errand::Any => caller.send(&self.draw(group, None)?, OpKind::Propose).await,
            Errand::WithoutSession => caller.send(&self.draw(group, None)?, OpKind::NoSession).await,
            Errand::Needed(need) => caller.send(&self.draw(group, Some(need))?, OpKind::Propose).await,
            Errand::Keyed => {
                let drawn = self.draw(group, None)?;
                caller.insist_with_key(&Key::of(&drawn), &[drawn]).await
            }
            Errand::Poison { number, has_key } => {
                let drawn = self.poison.get_or_init(|| self.draw_poison(group, number)).as_ref()?;
                match has_key {
                    true => caller.send_with_key(&Key::of(drawn), slice::from_ref(drawn)).await,
                    false => caller.send(drawn, OpKind::Propose).await,
                }
            }
            Errand::Failing { number, is_repeat } => {
                let repeated = self.last_failing.take().filter(|_| is_repeat);
                let drawn = repeated.or_else(|| self.draw(group, Some(Need::Undoable)))?;
                let lives = &caller.all.lives;
                lives.doomed.wait_in(lives.present().with_id(group)?, Some(drawn.bytes.clone()), number);
                let error = caller.send(&drawn, OpKind::Propose).await;
                self.last_failing.set(Some(drawn));
                error
            }
        }
    }
}

impl Visitor for Guest {
    fn send(&self, group: GroupId, errand: Errand) -> LocalBoxFuture<'_, Sent> {
        Box::pin(async move { self.run(group, errand).await.map_or(Sent::Acknowledged, Sent::from) })
    }

    fn read(&self, group: GroupId, read: Read, timeout: Duration) -> LocalBoxFuture<'_, Result<(), String>> {
        let kind = match read {
            Read::Lease => ReadKind::Lease,
            Read::Stale => ReadKind::Stale,
            _ => ReadKind::Linearizable,
        };
        let rng = Rng::new(runtime::random_u64(), 0);
        Box::pin(async move { self.caller.read_from(Some(group), kind, timeout, rng).await.map(drop) })
    }
}
