//! Carries feeds and jobs into a reshaped cluster. `lovebird` uses this module; programs do not.
//!
//! A reshaped group loses its log. So each feed that reads it, or sends to it, must have delivered everything first.
//! Each new group then gets a copy of its parent's lane:
//!
//! | feed | the first child | its siblings |
//! |---|---|---|
//! | at least once | continues | continue at the same position |
//! | exactly once | continues at the sink's cursor | likewise, and their first batch is no beginning |
//! | link | continues at the targets' cursors | begin new cursors |
//! | input of a job | continues | get the parent's position and watermark, in each group of the job |

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read, Write};
use std::path::Path;

use lovebird_core::service::state_machine::Snapshot;

use crate::delivery::registry::{Definition, Entry, INHERITED_MARK, Lane, Registry, Stored};
use crate::delivery::scan::Scan;
use crate::operations::plan::Plan;
use crate::streams::jobs::plugin::is_input;
use crate::streams::jobs::reshape::{check_catalog, rename_inputs, rewrite_catalog};
use crate::{FIRST, Kind, Mode, Start};

pub use crate::delivery::moves::Move;

/// The feeds and jobs of the new program, and the changes of their groups.
#[derive(Clone, Debug)]
pub struct Feeds {
    plan: Plan,
    moves: Vec<Move>,
}

/// The registry of the old cluster.
#[derive(Debug, Default)]
pub struct OldRegistry(Registry);

impl OldRegistry {
    /// Reads the state of a snapshot.
    pub fn read(version: u32, state: &mut dyn Read) -> io::Result<OldRegistry> {
        Stored::read(version, state).map(|Stored(registry)| OldRegistry(registry))
    }
}

/// Whether these are the groups of a job's version.
pub fn is_job(plan: &Plan, name: &str) -> bool {
    plan.jobs.iter().any(|job| job.name() == name)
}

fn label(name: &str) -> &str {
    if name == FIRST { "the unsharded service" } else { name }
}

impl Feeds {
    /// `moves` has the names whose groups get another store, name or number.
    pub fn new(plan: Plan, moves: Vec<Move>) -> Feeds {
        Feeds { plan, moves }
    }

    fn move_of(&self, old: &str) -> Option<&Move> {
        self.moves.iter().find(|one| one.old == old)
    }

    /// Whether these are the groups of a job that must learn of new lanes.
    pub fn rewrites_job(&self, name: &str) -> bool {
        let is_changed = |source: &str| self.moves.iter().any(|one| one.new == source && one.changes_lanes());
        self.plan.jobs.iter().any(|job| job.name() == name && job.sources().any(is_changed))
    }

    /// The feeds that read or feed a group which loses its log.
    fn affected<'a>(&self, registry: &'a Registry) -> impl Iterator<Item = (&'a String, &'a Entry)> {
        registry.feeds.iter().filter(|(_, entry)| {
            let loses_log = |name: &str| self.move_of(name).is_some() || self.rewrites_job(name);
            entry.mode != Mode::Removed && entry.definition.names().any(loses_log)
        })
    }

    /// The names whose log indexes [`Feeds::behind`] needs.
    pub fn sources(&self, OldRegistry(registry): &OldRegistry) -> BTreeSet<String> {
        self.affected(registry).map(|(_, entry)| entry.definition.source.clone()).collect()
    }

    /// Checks that all feeds can come along. The error is a sentence.
    pub fn check(&self, OldRegistry(registry): &OldRegistry) -> Result<(), String> {
        let is_moved = |name: &str| self.move_of(name).is_some_and(|one| one.old != one.new);
        if let Some(source) = self.plan.sources.iter().find(|source| is_moved(source.target_name())) {
            return Err(format!(
                "the source {} still writes into {}, which moves: give it the new groups",
                source.name,
                label(source.target_name())
            ));
        }
        for (name, entry) in self.affected(registry) {
            let Definition { source, only_group, .. } = &entry.definition;
            if entry.mode == Mode::Paused {
                return Err(format!(
                    "the feed {name} is paused, so it cannot deliver its last records: resume or remove it"
                ));
            }
            let mut troubles = entry.lanes.values().filter_map(|lane| lane.trouble.as_ref());
            if let Some(trouble) = troubles.find(|trouble| trouble.is_lost) {
                return Err(format!("the feed {name} cannot deliver its last records: {}", trouble.text));
            }
            if only_group.is_some() && self.move_of(source).is_some_and(|one| one.old_count != one.count) {
                return Err(format!(
                    "the feed {name} reads only one group of {}, so it would miss the keys that move: remove it",
                    label(source)
                ));
            }
        }
        let registry = self.rewritten(registry.clone());
        for feed in &self.plan.feeds {
            let (name, definition) = (feed.shown_name(), &feed.definition);
            if let Some(one) = self
                .moves
                .iter()
                .find(|one| one.old != one.new && definition.names().any(|used| used == one.old))
            {
                return Err(format!(
                    "the feed {name} still uses {}, which moves: let it use {:?}",
                    label(&one.old),
                    one.new
                ));
            }
            let loses_log = self.moves.iter().any(|one| one.new == definition.source);
            if loses_log && feed.view.is_some() && feed.start != Start::State {
                return Err(format!(
                    "the view {name} could not rebuild: give it `starting_with_state` or `starting_with_store`"
                ));
            }
            match registry.feeds.get(&feed.name).filter(|_| feed.view.is_none()) {
                Some(entry) if entry.mode != Mode::Removed && entry.definition != *definition => {
                    return Err(format!(
                        "the cluster has a feed {name} with another source or kind than this program"
                    ));
                }
                None if loses_log && feed.start == Start::First && !is_input(feed) => {
                    return Err(format!(
                        "the feed {name} is new, and would begin with records that a reshape drops: run it in the old \
                         cluster first, or let it begin now or with a state"
                    ));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// A warning for each feed of the cluster that the new program lacks.
    pub fn undefined(&self, OldRegistry(registry): &OldRegistry) -> Vec<String> {
        let is_defined = |name: &String| self.plan.feeds.iter().any(|feed| feed.name == *name);
        let in_use = registry.feeds.iter().filter(|(_, entry)| entry.mode != Mode::Removed);
        in_use
            .filter(|(name, _)| !is_defined(name))
            .map(|(name, _)| {
                format!(
                    "The program does not define the feed {name}. It delivers nothing until a program does."
                )
            })
            .collect()
    }

    /// Checks that no job is in the middle of a change. Reads the catalog's state. The error is a sentence.
    pub fn check_jobs(&self, version: u32, catalog: &mut dyn Read) -> Result<(), String> {
        check_catalog(version, catalog, |name| self.rewrites_job(name))
    }

    /// Names the first feed that has records left, and counts those of all feeds. `ends` has the last log index of each
    /// group of the [sources](Feeds::sources).
    pub fn behind(
        &self,
        OldRegistry(registry): &OldRegistry,
        ends: &BTreeMap<String, Vec<u64>>,
    ) -> Option<(String, u64)> {
        let (mut first, mut records) = (None, 0);
        for (name, entry) in self.affected(registry) {
            let ends = (0..).zip(ends.get(&entry.definition.source).into_iter().flatten());
            for (group, end) in ends.filter(|(group, _)| entry.definition.reads(*group)) {
                let lane = entry.lane(group);
                if !has_reached(lane, *end) {
                    records += end.saturating_sub(lane.index()).max(1);
                    let trouble = lane.trouble.as_ref().map(|trouble| format!(" ({})", trouble.text));
                    first.get_or_insert(format!(
                        "the feed {name} in group {group}{}",
                        trouble.unwrap_or_default()
                    ));
                }
            }
        }
        first.map(|first| (first, records))
    }

    /// Writes the new state of the registry.
    pub fn rewrite_registry(&self, version: u32, old: &mut dyn Read, out: &mut dyn Write) -> io::Result<()> {
        Stored(self.rewritten(OldRegistry::read(version, old)?.0)).write(out)
    }

    /// Writes the new state of the jobs' catalog.
    pub fn rewrite_catalog(&self, version: u32, old: &mut dyn Read, out: &mut dyn Write) -> io::Result<()> {
        rewrite_catalog(&self.moves, version, old, out)
    }

    /// Writes the new state of one group of the job's version `name`. `scratch` is an empty folder.
    pub fn rewrite_job(
        &self,
        name: &str,
        scratch: &Path,
        old: &mut dyn Read,
        out: &mut dyn Write,
    ) -> io::Result<()> {
        let job = self.plan.jobs.iter().find(|job| job.name() == name).ok_or(io::ErrorKind::NotFound)?;
        job.rewrite(&self.moves, scratch, old, out)
    }

    fn rewritten(&self, mut registry: Registry) -> Registry {
        for entry in registry.feeds.values_mut() {
            if let Some(one) = self.move_of(&entry.definition.source) {
                entry.definition.source.clone_from(&one.new);
                entry.is_split |= entry.definition.kind == Kind::ExactlyOnce && one.count > one.old_count;
                for (parent, lane) in entry.lanes.clone() {
                    let siblings = one.children(parent).skip(1);
                    entry
                        .lanes
                        .extend(siblings.map(|child| (child, sibling_of(&lane, &entry.definition.kind))));
                }
            }
            if let Kind::Link(target) = &mut entry.definition.kind
                && let Some(one) = self.move_of(target)
            {
                target.clone_from(&one.new);
            }
        }
        rename_inputs(&self.plan.jobs, &self.moves, &mut registry.feeds);
        registry
    }
}

/// Whether a lane has delivered a log that ends at this index.
fn has_reached(lane: &Lane, end: u64) -> bool {
    match lane.position() {
        Some(position) => position.index() >= end && Scan::of(position).is_none(),
        None => end == 0 && lane.start != Start::State,
    }
}

/// The lane of a group of which the destination has never heard.
fn sibling_of(parent: &Lane, kind: &Kind) -> Lane {
    let mut lane = Lane { trouble: None, last_error: None, skips: BTreeMap::new(), ..parent.clone() };
    if let Some(checkpoint) = &mut lane.checkpoint {
        let has_items = *kind == Kind::ExactlyOnce && checkpoint.mark != 0;
        checkpoint.mark = if has_items { INHERITED_MARK } else { 0 };
    }
    lane
}
