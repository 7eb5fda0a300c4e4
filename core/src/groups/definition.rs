//! How a program defines its further groups.

use std::sync::Arc;

use crate::format::directory::{Directory, GroupLimits};
use crate::format::identity::NodeId;
use crate::history::Retention;
use crate::service::panics::UserValue;
use crate::service::{Erased, Model, Service};

/// Says for which group a state machine is created.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Group {
    /// The name to which the group belongs.
    pub name: String,
    /// The number of the group, from 0.
    pub number: u32,
    /// Number of groups of this name.
    pub count: u32,
}

impl Group {
    #[doc(hidden)]
    pub fn new(name: &str, number: u32, count: u32) -> Group {
        Group { name: name.to_owned(), number, count }
    }
}

/// A state machine that a program registers under a name. The cluster creates the groups of this name when all nodes have registered it.
#[derive(Clone)]
pub struct GroupDefinition {
    /// The name.
    pub name: String,
    /// Number of groups. With 0, the cluster creates no groups, but an operator can create names that use this state machine.
    pub count: u32,
    /// Number of nodes that hold each group. `None` stands for all nodes. Counts only when the name is created.
    pub replicas: Option<u32>,
    /// The first limits. They count only when the name is created.
    pub limits: GroupLimits,
    /// How long the groups keep their records. With `None`, a topic keeps them for ever, and any other service as the node's options say.
    pub retention: Option<Retention>,
    /// Set if the library has added this group for one of its extensions.
    #[doc(hidden)]
    pub library: Option<LibraryGroup>,
    pub(super) model: Model,
    /// The most files that one replica has open.
    pub(super) open_files: u64,
    pub(super) make: MakeForGroup,
    pub(super) make_for_replay: MakeForGroup,
}

/// How a group of the library differs from the groups of a program.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub struct LibraryGroup {
    /// Whether the cluster creates this group after the program's groups, so that it does not shift their ids.
    pub is_created_last: bool,
    /// Whether a flag turns this group on. Until the cluster has a directory, nodes may come without it.
    pub is_optional: bool,
    /// Tells the operator why a node without this group is refused, and what to do.
    pub missing_on: fn(NodeId) -> String,
}

type MakeForGroup = Arc<dyn Fn(&Group) -> Erased + Send + Sync>;

impl GroupDefinition {
    /// Defines `count` groups on all nodes, without limits. `make` creates the initial state of one group.
    pub fn new<S: Service>(
        name: impl Into<String>,
        count: u32,
        make: impl Fn(&Group) -> S + Send + Sync + 'static,
    ) -> Self {
        let make = UserValue::new(make);
        let make: MakeForGroup = Arc::new(move |group: &Group| make(group).erase());
        let erased = GroupDefinition::erased(name.into(), count, S::MODEL, make.clone(), make);
        GroupDefinition { open_files: S::OPEN_FILES, ..erased }
    }

    /// Like [`GroupDefinition::new`], for a service whose types are erased. The services of replays come from a
    /// function of their own, so that the simulator can tell them from the replicas.
    #[doc(hidden)]
    pub fn erased(
        name: String,
        count: u32,
        model: Model,
        make: MakeForGroup,
        make_for_replay: MakeForGroup,
    ) -> Self {
        GroupDefinition {
            name,
            count,
            replicas: None,
            limits: GroupLimits::default(),
            retention: None,
            library: None,
            model,
            open_files: 0,
            make,
            make_for_replay,
        }
    }

    /// The model of the service.
    #[doc(hidden)]
    pub fn model(&self) -> Model {
        self.model
    }

    /// Creates the service of one group.
    #[doc(hidden)]
    pub fn make(&self, group: &Group) -> Erased {
        (self.make)(group)
    }

    /// Says how this definition contradicts the groups that a cluster has, if it does.
    #[doc(hidden)]
    pub fn contradiction(&self, directory: &Directory) -> Option<String> {
        directory.live_names().find_map(|(text, name)| {
            let is_own = *text == self.name;
            if name.machine != self.name {
                return is_own.then(|| {
                    format!("an operator has created {text} with the state machine of {}: choose another name", name.machine)
                });
            }
            if self.model != name.model {
                return Some(format!("the groups of {text} use the {} model: define them in this model", name.model));
            }
            (is_own && ![0, name.count].contains(&self.count)).then(|| {
                format!(
                    "{text} was created with {} groups, but this program asks for {}: the number cannot change, because \
                     each key would move to another group. Correct it in the program or in --groups. A reshape moves the \
                     data into more groups",
                    name.count, self.count
                )
            })
        })
    }

    pub(super) fn is_optional(&self) -> bool {
        self.library.is_some_and(|library| library.is_optional)
    }

    pub(super) fn is_created_last(&self) -> bool {
        self.library.is_some_and(|library| library.is_created_last)
    }
}

impl std::fmt::Debug for GroupDefinition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("GroupDefinition")
            .field("name", &self.name)
            .field("count", &self.count)
            .finish_non_exhaustive()
    }
}
