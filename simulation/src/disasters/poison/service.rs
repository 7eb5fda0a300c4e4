//! A list that fails at some commands, after it has changed its state.

use std::collections::BTreeMap;
use std::panic::resume_unwind;
use std::sync::{Arc, Mutex};

use lovebird::host::Program;
use lovebird::{Context, DiskStateMachine, Encoding, FailedRecords, NodeId, OnDisk, Service, StateMachine};
use lovebird_core::node::groups::{Group, GroupDefinition};
use lovebird_core::service::on_disk::Result;
use lovebird_storage::MemoryDisk;

use crate::cluster::groups::NAME;
use crate::disasters::Journal;
use crate::disasters::stores::ledger::Effect;
use crate::disasters::stores::model::{Content, ModelStore, Transaction};
use crate::lock;
use crate::plan::Rng;
use crate::world::Machine;

/// How one command fails.
#[derive(Clone, Debug)]
pub(super) struct Poison {
    pub(super) fails_on: Vec<NodeId>,
    /// Whether it ends the process, instead of panicking.
    pub(super) aborts: bool,
    /// Whether the other nodes can apply it only once, so that it fails there after a restart.
    pub(super) passes_once: bool,
    /// Whether any call of the service has ever applied it.
    pub(super) has_passed: bool,
}

/// The poisoned commands. Removing one stands for a corrected build.
pub(super) type Poisons = Arc<Mutex<BTreeMap<u64, Poison>>>;

pub(in crate::disasters) struct Setup {
    is_on_disk: bool,
    pub(super) skips_by_itself: bool,
    pub(super) poisons: Poisons,
}

impl Setup {
    pub(in crate::disasters) fn draw(rng: &mut Rng, journal: &Journal) -> Setup {
        let is_on_disk = rng.coin_flip();
        let skips_by_itself = !rng.once_in(4);
        journal.note(format!("on disk: {is_on_disk}, automatic skips: {skips_by_itself}"));
        Setup { is_on_disk, skips_by_itself, poisons: Poisons::default() }
    }

    pub(in crate::disasters) fn settings(&self) -> FailedRecords {
        if self.skips_by_itself { FailedRecords::skip() } else { FailedRecords::park() }
    }

    pub(in crate::disasters) fn program(&self, machine: &Machine, named_groups: u32) -> Program {
        let weakness =
            Weakness { node: machine.id, disk: machine.disk.clone(), poisons: self.poisons.clone() };
        if self.is_on_disk {
            program(named_groups, move || OnDisk::new(weakness.clone()))
        } else {
            program(named_groups, move || InMemory(Vec::new(), weakness.clone()))
        }
    }
}

fn program<S: Service>(named_groups: u32, make: impl Fn() -> S + Clone + Send + Sync + 'static) -> Program {
    let mut program = Program::of(make.clone());
    program.groups.extend(
        (named_groups > 0).then(|| GroupDefinition::new(NAME, named_groups, move |_: &Group| make())),
    );
    program
}

/// Lets the poisons work on one node. It is also the service on disk, which needs nothing else.
#[derive(Clone)]
struct Weakness {
    node: NodeId,
    disk: MemoryDisk,
    poisons: Poisons,
}

impl Weakness {
    fn meet(&self, command: u64) {
        let mut poisons = lock(&self.poisons);
        let Some(poison) = poisons.get_mut(&command) else { return };
        if !poison.fails_on.contains(&self.node) {
            poison.has_passed = true;
            poison.fails_on.extend(poison.passes_once.then_some(self.node));
            return;
        }
        // A process without its disk can record nothing more. The story soon kills the rest of it.
        if poison.aborts {
            self.disk.kill();
        }
        drop(poisons);
        resume_unwind(Box::new("a poisoned command"))
    }
}

struct InMemory(Vec<u64>, Weakness);

impl StateMachine for InMemory {
    type Command = u64;
    type Reply = usize;
    type Query = ();
    type Answer = Vec<u64>;
    type Snapshot = Vec<u64>;

    fn apply(&mut self, context: &Context, command: u64) -> usize {
        self.0.push(command);
        context.emit(&command);
        self.1.meet(command);
        self.0.len() - 1
    }

    fn query(&self, _: &Context, (): ()) -> Vec<u64> {
        self.0.clone()
    }

    fn snapshot(&self, _version: u32) -> Vec<u64> {
        self.0.clone()
    }

    fn restore(&mut self, _version: u32, snapshot: Vec<u64>) {
        self.0 = snapshot;
    }
}

impl DiskStateMachine for Weakness {
    type Store = ModelStore;
    type Command = u64;
    type Reply = usize;
    type Query = ();
    type Answer = Vec<u64>;

    /// The same clients serve both services.
    const ENCODING: Encoding = Encoding::Bincode;

    fn migrate(&self, _: &mut Transaction, _version: u32) -> Result<()> {
        Ok(())
    }

    fn apply(&self, transaction: &mut Transaction, context: &Context, command: u64) -> Result<usize> {
        let rows = &mut transaction.content.tables.rows;
        rows.push((context.index(), Effect::Command(command)));
        context.emit(&command);
        self.meet(command);
        Ok(rows.len() - 1)
    }

    fn query(&self, view: &Arc<Content>, _: &Context, (): ()) -> Result<Vec<u64>> {
        let commands = view.tables.rows.iter().filter_map(|(_, effect)| match effect {
            Effect::Command(command) => Some(*command),
            _ => None,
        });
        Ok(commands.collect())
    }
}
