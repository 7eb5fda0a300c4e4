//! The program that the nodes run: its groups, its link, and where it keeps its states.

use std::sync::{Arc, Mutex};
use std::time::SystemTime;

use lovebird::host::Program;
use lovebird::{OnDisk, Service};
use lovebird_core::format::identity::{GroupId, NodeId};
use lovebird_core::node::Options;
use lovebird_core::node::groups::{Group, GroupDefinition};
use lovebird_feeds::events;
use madsim::time::TimeHandle;

use super::diary::{Command, Diary, InMemory, Pages};
use super::oracle::Oracle;
use crate::cluster::groups::NAME;
use crate::disasters::Journal;
use crate::lock;
use crate::plan::{FIRST_NAMED_GROUP, Rng};

/// What the seed has chosen.
#[derive(Debug)]
pub(super) struct Shape {
    named_groups: u32,
    /// The number of nodes that hold each named group. `None` stands for all.
    pub(super) replicas: Option<u32>,
    /// Whether a link leads from the named groups back to them.
    pub(super) has_link: bool,
    is_on_disk: bool,
    snapshot_records: u64,
}

pub(in crate::disasters) struct Setup {
    pub(super) shape: Shape,
    /// That of the present cluster.
    pub(super) oracle: Arc<Mutex<Oracle>>,
    journal: Journal,
}

/// The time that a right clock shows.
pub(super) fn true_time() -> SystemTime {
    TimeHandle::current().now_time()
}

impl Setup {
    pub(in crate::disasters) fn draw(rng: &mut Rng, named_groups: u32, journal: &Journal) -> Setup {
        let shape = Shape {
            named_groups,
            replicas: rng.one_of(&[None, None, Some(1), Some(2)]).filter(|_| named_groups > 0),
            has_link: named_groups > 0 && rng.coin_flip(),
            is_on_disk: rng.once_in(3),
            snapshot_records: *rng.one_of(&[12, 40, 1000]),
        };
        journal.note(format!("{shape:?}"));
        Setup { shape, oracle: Arc::default(), journal: journal.clone() }
    }

    pub(in crate::disasters) fn options(&self, usual: Options) -> Options {
        Options { snapshot_records: self.shape.snapshot_records, audit_states_every: Some(40), ..usual }
    }

    pub(in crate::disasters) fn program(&self, node: NodeId) -> Program {
        if self.shape.is_on_disk {
            self.program_of(node, OnDisk::new)
        } else {
            self.program_of(node, |diary| InMemory { diary, pages: Pages::default() })
        }
    }

    fn program_of<S: Service<Proposal = Command>>(&self, node: NodeId, service: fn(Diary) -> S) -> Program {
        let first = self.diary(node, 0);
        let mut program = Program::of(move || service(first.clone()));
        let count = self.shape.named_groups;
        if count > 0 {
            let diaries: Vec<_> =
                (0..count).map(|number| self.diary(node, FIRST_NAMED_GROUP + number)).collect();
            let make = move |group: &Group| service(diaries[group.number as usize].clone());
            let mut definition = GroupDefinition::new(NAME, count, make);
            definition.replicas = self.shape.replicas;
            program.groups.push(definition);
        }
        if self.shape.has_link {
            program
                .feeds
                .add(events::<S, Command>(NAME).link::<S, _>("forward", NAME, Some).batch_records(3));
        }
        program
    }

    /// A diary that shows its rows to the oracle.
    fn diary(&self, node: NodeId, group: GroupId) -> Diary {
        let oracle = self.oracle.clone();
        let journal = self.journal.clone();
        let on_row = move |position, row| {
            if let Err(wrong) = lock(&oracle).on_row(group, position, row, true_time()) {
                journal.fail(format!("group {group} is wrong on node {node}: {wrong}"));
            }
        };
        Diary { on_row: Arc::new(on_row) }
    }
}
