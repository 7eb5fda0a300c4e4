//! The program that the nodes run: its groups, its feeds, and the form of its service.

use std::sync::{Arc, Mutex};

use lovebird::host::Program;
use lovebird::{GroupId, OnDisk, Service};
use lovebird_core::node::groups::{Group, GroupDefinition};
use lovebird_core::service::OfBuild;
use lovebird_core::service::primary_backup::Primary;
use lovebird_feeds::{FIRST, events};

use super::service::{Diary, Pages};
use super::{Action, Cause, Command, Diaries, InMemory, NAME, Row};
use crate::check::{Checker, Invariant};
use crate::cluster::{Demand, Releases};
use crate::diaries::lives::Lives;
use crate::lock;
use crate::plan::{FIRST_NAMED_GROUP, Feature};
use crate::service::Build;

struct Builds(Arc<Diaries>);

impl Releases for Builds {
    fn program(&self, node: u64, run: u64, build: Build) -> Program {
        let diaries = &self.0;
        let first = Diary { witness: Some(diaries.clone()), node, run, group: 0 };
        let newest = if build == Build::Older { 1 } else { 2 };
        if diaries.is_on_disk() {
            diaries.program(first, newest, OnDisk::new)
        } else if diaries.plan.has(Feature::Primary) {
            diaries.program(first, newest, |diary| Primary(InMemory { diary, pages: Pages::default() }))
        } else {
            diaries.program(first, newest, |diary| InMemory { diary, pages: Pages::default() })
        }
    }

    fn older_version(&self) -> u32 {
        1
    }

    fn demand(&self, group: GroupId) -> Demand {
        let Diaries { plan, jobs, .. } = &*self.0;
        let groups = self.0.groups();
        // The feeds read the shards if there are any, and otherwise the first group.
        let is_read = groups.contains(&group) && (group != 0 || groups == [0]);
        Demand {
            state_bytes: (self.0.lives().present().rows(group).count() * size_of::<u64>()) as u64,
            is_held: jobs.is_some() || (is_read && (plan.has(Feature::Link) || plan.has(Feature::Sink))),
        }
    }
}

impl Diaries {
    pub(crate) fn releases(self: &Arc<Self>) -> Arc<dyn Releases> {
        Arc::new(Builds(self.clone()))
    }

    /// The program into which a reshape moves the diaries.
    pub(crate) fn program_on_disk(&self) -> Program {
        self.program(Diary { witness: None, node: 0, run: 0, group: 0 }, 2, OnDisk::new)
    }

    fn program<S: Service<Proposal = Command>>(
        &self,
        first: Diary,
        newest: u32,
        service: fn(Diary) -> S,
    ) -> Program {
        let witness = first.witness.clone();
        let make = move |group| OfBuild { service: service(Diary { group, ..first.clone() }), newest };
        let make_first = make.clone();
        let mut program = Program::of(move || make_first(0));
        if let Some(jobs) = &self.jobs {
            (program.groups, program.feeds) = jobs.program();
        }
        let shards = self.plan.groups.filter(|groups| groups.count > 0);
        if let Some(shards) = shards {
            let mut definition = GroupDefinition::new(NAME, shards.count, move |group: &Group| {
                make(FIRST_NAMED_GROUP + group.number)
            });
            definition.replicas = shards.replicas;
            program.groups.push(definition);
        }
        if let Some(diaries) = witness.filter(|_| self.plan.has(Feature::LeaderTask)) {
            let (name, first_group) = if shards.is_some() { (NAME, FIRST_NAMED_GROUP) } else { (FIRST, 0) };
            program.feeds.add_leader_task(name.to_owned(), move |turn| {
                super::leader_task::run(diaries.clone(), turn.leader(), first_group)
            });
        }
        if self.plan.has(Feature::Link) {
            program
                .feeds
                .add(events::<S, Row>(NAME).link::<S, _>(super::LINK, NAME, forward).batch_records(3));
        }
        if self.plan.has(Feature::Sink) {
            let rows = events::<S, Row>(if shards.is_some() { NAME } else { FIRST });
            program
                .feeds
                .add(rows.exactly_once("rows", self.outside.sink(self.sink.clone())).batch_records(7));
        }
        program
    }
}

fn forward(row: Row) -> Option<Command> {
    let cause = row.effect().filter(|_| row.action == Action::Forward)?;
    Some(Command { cause, action: Action::Nothing, text: row.random.to_string() })
}

/// Each row must continue the one before it. So after a fork, the feed either goes on without a gap, or stops.
pub(super) fn sink(lives: Arc<Mutex<Lives>>, checker: Checker) -> lovebird_feeds::InMemory<Vec<Row>, Row> {
    lovebird_feeds::InMemory::new(move |rows: &mut Vec<Row>, _, row: Row| {
        if let Cause::Poison(number) = row.cause {
            return lock(&lives).present_mut().skips.on_shown(number);
        }
        if row.before != rows.last().map_or(0, Row::digest) {
            checker
                .violation(Invariant::Subscription, format!("the sink gets {row:?} after {:?}", rows.last()));
        }
        rows.push(row);
    })
}
