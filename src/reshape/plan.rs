//! Compares the old cluster with the new program, and decides what becomes of each group. The errors are sentences.

use std::collections::BTreeSet;
use std::sync::Arc;

use lovebird_core::format::directory::{FEEDS_NAME, JOBS_NAME, Name};
use lovebird_core::groups::GroupDefinition;
use lovebird_core::reshape::{self, Share, StateKind};
use lovebird_core::service::Erased;
use lovebird_feeds::reshape::{Feeds, Move, OldRegistry, is_job};
use lovebird_feeds::sources::SOURCES_NAME;

use super::files::Snapshots;
use crate::feeds::FIRST;
use crate::host::Program;
use crate::reshape::OwnedKeys;
use crate::shards::{Directory, Group, GroupId};

/// Begins the names of the library's own groups.
const LIBRARY_PREFIX: &str = "lovebird.";

/// What the operator has asked for.
#[derive(Clone)]
pub(super) struct Wish {
    pub(super) program: Program,
    pub(super) first_into: Option<String>,
    /// Why the first state machine cannot move into groups.
    pub(super) first_must_stay: Option<&'static str>,
}

/// A new group that the user's code makes from an old one.
#[derive(Clone)]
pub(super) struct Child {
    pub(super) label: String,
    pub(super) group: GroupId,
    pub(super) parent: GroupId,
    pub(super) share: Share,
    pub(super) make: Arc<dyn Fn() -> Erased + Send + Sync>,
    /// Whether it is the first child of its name.
    pub(super) is_first: bool,
}

/// All groups that this does not name stay as they are, with their logs.
pub(super) struct Plan {
    pub(super) old: Directory,
    pub(super) new: Directory,
    pub(super) moves: Vec<Move>,
    pub(super) children: Vec<Child>,
    pub(super) feeds: Feeds,
    /// A sentence for each move.
    pub(super) changes: Vec<String>,
    /// A sentence for each feed that the new program lacks.
    pub(super) warnings: Vec<String>,
    /// The groups whose commands come from feeds, and not from clients.
    pub(super) fed_groups: BTreeSet<GroupId>,
}

/// Collects the parts of a plan.
struct Draft<'a> {
    wish: &'a Wish,
    files: &'a Snapshots,
    new: Directory,
    moves: Vec<Move>,
    children: Vec<Child>,
    changes: Vec<String>,
}

impl Plan {
    /// `files` needs the first group of each name. All that it has are checked.
    pub(super) fn new(wish: &Wish, files: &Snapshots) -> Result<Plan, String> {
        let Program { feeds, groups, .. } = &wish.program;
        feeds.check_on_node(groups).map_err(|error| error.to_string())?;
        let old = files.directory()?;
        let mut draft = Draft {
            wish,
            files,
            new: old.clone(),
            moves: Vec::new(),
            children: Vec::new(),
            changes: Vec::new(),
        };
        draft.add_first(&old)?;
        let mut fed_groups = BTreeSet::new();
        for (text, name) in old.live_names() {
            if !text.starts_with(LIBRARY_PREFIX) {
                draft.add_name(text, name).map_err(|reason| format!("{text}: {reason}"))?;
            }
            // The sources stop with the clients.
            if (text.starts_with(LIBRARY_PREFIX) && text != SOURCES_NAME) || is_job(feeds, text) {
                fed_groups.extend(name.groups());
            }
        }
        let Draft { new, moves, children, changes, .. } = draft;
        if moves.is_empty() {
            return Err(
                "the cluster has the shape of this program already: give it more groups, or a state on disk"
                    .to_owned(),
            );
        }
        let feeds = Feeds::new(feeds.clone(), moves.clone());
        let mut plan = Plan { old, new, moves, children, feeds, changes, fed_groups, warnings: Vec::new() };
        let registry = plan.registry(files)?;
        plan.feeds.check(&registry)?;
        plan.warnings = plan.feeds.undefined(&registry);
        if let Some(catalog) = plan.group_of(JOBS_NAME) {
            let (version, mut state) = files.state(catalog)?;
            plan.feeds.check_jobs(version, &mut state)?;
        }
        Ok(plan)
    }

    /// The ids of the groups of a name in the old cluster.
    pub(super) fn groups_of(&self, name: &str) -> std::ops::Range<GroupId> {
        if name == FIRST { 0..1 } else { self.old.names.get(name).map_or(0..0, Name::groups) }
    }

    /// The id of one of the library's groups, if the old cluster has it.
    pub(super) fn group_of(&self, name: &str) -> Option<GroupId> {
        self.groups_of(name).next()
    }

    pub(super) fn registry(&self, files: &Snapshots) -> Result<OldRegistry, String> {
        let Some(group) = self.group_of(FEEDS_NAME) else { return Ok(OldRegistry::default()) };
        let (version, mut state) = files.state(group)?;
        OldRegistry::read(version, &mut state).map_err(|error| format!("cannot read {FEEDS_NAME}: {error}"))
    }
}

impl Draft<'_> {
    fn definition(&self, name: &str) -> Option<GroupDefinition> {
        let Program { groups, spare, .. } = &self.wish.program;
        groups.iter().chain(spare).find(|definition| definition.name == name).cloned()
    }

    /// Decides on the first state machine.
    fn add_first(&mut self, old: &Directory) -> Result<(), String> {
        let make = self.wish.program.make.clone();
        let first = |share| Child {
            label: "0".to_owned(),
            group: 0,
            parent: 0,
            share,
            make: make.clone(),
            is_first: true,
        };
        let Some(text) = self.wish.first_into.as_ref().filter(|text| !old.names.contains_key(*text)) else {
            let advice =
                |reason| format!("the unsharded service: {reason}. If it moves into groups, name them");
            if let Some(kinds) = self.change_of_kind(0..1, &*make).map_err(advice)? {
                self.children.push(first(Share::All));
                self.note(
                    Move { old: FIRST.to_owned(), new: FIRST.to_owned(), old_count: 1, count: 1 },
                    kinds,
                );
            }
            return Ok(());
        };
        if let Some(reason) = self.wish.first_must_stay {
            return Err(reason.to_owned());
        }
        let definition =
            self.definition(text).filter(|definition| definition.count > 0 && !old.is_deleted(text));
        let definition = definition.ok_or_else(|| {
            format!("the first state machine cannot move into {text}: the program has no such groups, or they were deleted")
        })?;
        reshape::add_name(&mut self.new, &definition)?;
        let one = Move { old: FIRST.to_owned(), new: text.clone(), old_count: 1, count: definition.count };
        self.add_children(one, 0, &definition).map_err(|reason| format!("{text}: {reason}"))?;
        self.children.push(first(Share::Vacated));
        Ok(())
    }

    fn add_name(&mut self, text: &str, name: &Name) -> Result<(), String> {
        let definition = self.definition(&name.machine).ok_or_else(|| {
            format!("the program does not define {}: add it, or delete these groups first", name.machine)
        })?;
        if definition.model() != name.model {
            return Err(format!("the groups use the {} model: define them in this model", name.model));
        }
        // The program says nothing about the number of groups that an operator has created.
        let count =
            Some(definition.count).filter(|count| *count > 0 && text == name.machine).unwrap_or(name.count);
        let one = Move { old: text.to_owned(), new: text.to_owned(), old_count: name.count, count };
        if count == name.count {
            let make = || definition.make(&Group::new(text, 0, count));
            if self.change_of_kind(name.groups(), &make)?.is_none() {
                return Ok(());
            }
        } else if count.is_multiple_of(name.count) {
            reshape::regroup(&mut self.new, text, &definition)?;
        } else {
            let old = name.count;
            return Err(format!(
                "{old} groups cannot become {count}: choose a multiple, such as {}",
                2 * old
            ));
        }
        self.add_children(one, name.first, &definition)
    }

    /// The old and the new kind of the state, if they differ. Otherwise checks that the service can run on these groups.
    fn change_of_kind(
        &self,
        groups: std::ops::Range<GroupId>,
        make: &dyn Fn() -> Erased,
    ) -> Result<Option<(StateKind, StateKind)>, String> {
        let (service, first) = (make(), self.files.open(groups.start)?);
        let kinds = (
            reshape::kind_of(&first).map_err(|error| error.to_string())?,
            reshape::kind_of_service(&service),
        );
        if kinds.0 != kinds.1 {
            return Ok(Some(kinds));
        }
        for group in groups.filter(|group| self.files.paths.contains_key(group)) {
            reshape::check_fits(&self.files.open(group)?, &service)?;
        }
        Ok(None)
    }

    /// `parents` is the id of the first old group. The new directory must have the new groups already.
    fn add_children(
        &mut self,
        one: Move,
        parents: GroupId,
        definition: &GroupDefinition,
    ) -> Result<(), String> {
        let service = definition.make(&Group::new(&one.new, 0, one.count));
        if reshape::is_topic(&service) || definition.retention.is_some() {
            return Err(
                "its records are data, and a reshape would drop them: keep its groups as they are".to_owned()
            );
        }
        if is_job(&self.wish.program.feeds, &one.new) {
            return Err("a job cannot be reshaped: add a version with more groups, and reprocess".to_owned());
        }
        let first = self.new.names[&one.new].first;
        for number in 0..one.count {
            let keys = OwnedKeys::new(number, one.count, one.old_count);
            let (definition, group) = (definition.clone(), Group::new(&one.new, number, one.count));
            self.children.push(Child {
                label: format!("{}/{number}", one.new),
                group: first + number,
                parent: parents + number % one.old_count,
                share: if one.count == one.old_count { Share::All } else { Share::Keys(keys) },
                make: Arc::new(move || definition.make(&group)),
                is_first: number == 0,
            });
        }
        let old = reshape::kind_of(&self.files.open(parents)?).map_err(|error| error.to_string())?;
        self.note(one, (old, reshape::kind_of_service(&service)));
        Ok(())
    }

    fn note(&mut self, one: Move, (old, new): (StateKind, StateKind)) {
        let shape = |name: &str, count: u32, kind: StateKind| match (name, count) {
            (FIRST, _) => format!("the unsharded service in {kind}"),
            (_, 1) => format!("1 group of {name} in {kind}"),
            _ => format!("{count} groups of {name} in {kind}"),
        };
        self.changes.push(format!(
            "From {} to {}.",
            shape(&one.old, one.old_count, old),
            shape(&one.new, one.count, new)
        ));
        self.moves.push(one);
    }
}
