//! Turns the releases of a workload into the programs of nodes.

use std::sync::Arc;

use lovebird::check::engine::{Definition, Family, Release};
use lovebird::host::Program;
use lovebird_core::node::groups::{Group, GroupDefinition};
use lovebird_core::service::{NoService, OfBuild, Service};
use lovebird_feeds::FIRST;
use lovebird_feeds::offline::{self, Lane};

use super::recording::Recording;
use super::untyped::Untyped;
use super::witness::Witness;
use crate::cluster::Releases;
use crate::plan::Groups;
use crate::service::Build;

pub(super) struct Programs {
    recording: Arc<Recording>,
    older: Release,
}

/// The groups beside the first one and the directory. The library adds one for all feeds, and one for all jobs.
pub(super) fn further_groups(definition: &Definition) -> Option<Groups> {
    let release = &definition.current;
    let named: u32 =
        release.families.iter().filter(|family| family.name != FIRST).map(|family| family.count).sum();
    let count =
        named + u32::from(has_registry(definition)) + u32::from(release.families.iter().any(Family::is_job));
    (count > 0).then_some(Groups { count, replicas: None, rebalances: false })
}

fn has_registry(definition: &Definition) -> bool {
    definition.current.plan().has_registry() || definition.previous.plan().has_registry()
}

/// Whether the older build differs from the newer one.
pub(super) fn has_upgrade(definition: &Definition) -> bool {
    !definition.previous.families.is_empty()
        || definition.current.families.iter().any(|it| newest_version(it) > 1)
}

/// If the service cannot be created, the verdict says why.
pub(super) fn newest_version(family: &Family) -> u32 {
    family.newest_version().unwrap_or(1)
}

/// One lane for each feed and each group that it reads.
pub(super) fn lanes(release: &Release) -> Vec<Lane> {
    offline::lanes(&release.plan(), &|name| release.family(name).map_or(0, |family| family.count))
}

/// Stands for the previous release if the workload names none: the same code, without its newest versions.
fn one_version_back(release: &Release) -> Release {
    let mut older = release.clone();
    for family in &mut older.families {
        let newest = (newest_version(family) - 1).max(1);
        let make = family.make.clone();
        family.make = Arc::new(move |group| OfBuild { service: Untyped(make(group)), newest }.erase());
    }
    older
}

impl Programs {
    pub(super) fn new(recording: Arc<Recording>) -> Programs {
        let definition = &recording.definition;
        let older = definition.whole_previous().unwrap_or_else(|| one_version_back(&definition.current));
        Programs { recording, older }
    }
}

impl Releases for Programs {
    fn program(&self, node: u64, run: u64, build: Build) -> Program {
        let definition = &self.recording.definition;
        let release = if build == Build::Older { &self.older } else { &definition.current };
        let mut program = Program::of(NoService::default);
        program.feeds = release.plan();
        if has_registry(definition) && !program.feeds.has_registry() {
            program.feeds.allow_others();
        }
        for family in &release.families {
            let is_previous = build == Build::Older && definition.previous.family(&family.name).is_some();
            super::leader_tasks::add_to(&mut program.feeds, family, is_previous, &self.recording);
            let recording = self.recording.clone();
            let make = family.make.clone();
            let observed = Arc::new(move |group: &Group| {
                make(group).observed(Arc::new(Witness::new(recording.clone(), group, node, run, is_previous)))
            });
            let Family { name, count, types, make, .. } = family.clone();
            if name == FIRST {
                program.model = types.model;
                program.make = Arc::new(move || observed(&Group::new(FIRST, 0, 1)));
                program.make_for_replay = Arc::new(move || make(&Group::new(FIRST, 0, 1)));
            } else {
                program.groups.push(GroupDefinition::erased(name, count, types.model, observed, make));
            }
        }
        program
    }

    fn older_version(&self) -> u32 {
        self.older.family(FIRST).map_or(1, newest_version)
    }
}
