//! The user's code on a node, without its types.

use std::collections::BTreeSet;
use std::sync::Arc;

use lovebird_core::format::codec::layout::Layouts;
use lovebird_core::node::groups::GroupDefinition;
use lovebird_core::service::{Erased, Model, Service};
use lovebird_feeds::runner::Plan;

/// Creates a service in its initial state.
pub type MakeService = Arc<dyn Fn() -> Erased + Send + Sync>;

/// The services, feeds and jobs that a node runs.
#[derive(Clone)]
pub struct Program {
    /// The model of the first group's service.
    pub model: Model,
    /// Creates the first group's service.
    pub make: MakeService,
    /// Creates that service for a replay of past records. The simulator observes replays separately.
    pub make_for_replay: MakeService,
    /// The further groups.
    pub groups: Vec<GroupDefinition>,
    /// A group that a flag of the server turns on.
    pub optional: Option<OptionalGroup>,
    /// Groups that the node holds only if its cluster has them already.
    pub spare: Vec<GroupDefinition>,
    /// The feeds and the jobs.
    pub feeds: Plan,
    /// The names and positions in the types that the services store. Tests and simulated runs have none: their types never change.
    pub layouts: Layouts,
}

/// A group of the library that a node can hold, even if it does not ask for it.
#[derive(Clone)]
pub struct OptionalGroup {
    /// The group.
    pub definition: GroupDefinition,
    /// If this is `false`, the node holds the group only in a cluster that has it already.
    pub is_wanted: bool,
}

impl Program {
    /// A program that has only the service of its first group.
    pub fn of<S: Service>(make: impl Fn() -> S + Send + Sync + 'static) -> Program {
        Program::new(S::MODEL, Arc::new(move || make().erase()))
    }

    /// Like [`Program::of`], for a service whose types are erased already.
    pub fn new(model: Model, make: MakeService) -> Program {
        Program {
            model,
            make_for_replay: make.clone(),
            make,
            groups: Vec::new(),
            optional: None,
            spare: Vec::new(),
            feeds: Plan::default(),
            layouts: Layouts::new(),
        }
    }

    /// Adds those groups of the library that this node wants, or that its cluster has.
    ///
    /// Only a node that holds no group yet needs `names_in_cluster`. Any other node finds them in its own files.
    pub(super) fn adopt(&mut self, mut names_in_cluster: BTreeSet<String>) {
        names_in_cluster.retain(|name| !self.defines(name));
        self.feeds.adopt(&names_in_cluster);
        self.groups.extend(self.spare.iter().filter(|spare| names_in_cluster.contains(&spare.name)).cloned());
        if let Some(OptionalGroup { definition, is_wanted }) = &self.optional
            && !self.defines(&definition.name)
            && (*is_wanted || names_in_cluster.contains(&definition.name))
        {
            self.groups.push(definition.clone());
        }
    }

    fn defines(&self, name: &str) -> bool {
        self.groups.iter().any(|definition| definition.name == name)
    }
}
