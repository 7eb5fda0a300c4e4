//! The feeds of a run with `--feeds`. A workload declares its own in [`Workload::feeds`]. If it has none, the simulator runs one of each
//! kind, and compares their items with the log.

mod outside;
pub(crate) mod standard;
mod target;

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use lovebird_core::format::directory::FEEDS_NAME;
use lovebird_core::format::identity::GroupId;
use lovebird_core::node::groups::GroupDefinition;
use lovebird_core::service::Service;
use lovebird_core::service::state_machine::StateMachine;
use lovebird_feeds::{FIRST, Feed, runner};

use crate::check::{Checker, final_state};
use crate::plan::Plan;
use crate::service::{self, IndexedSnapshot, Subject, decode_command, encode};
use crate::workload::Workload;
use crate::world::SHARDS;
pub use outside::Outside;
use standard::Standard;
pub use target::LinkTarget;

type Check<M> = Box<dyn Fn(&[M]) -> Result<(), String> + Send + Sync>;

/// The feeds of one run, whose source is the state machine `M`.
pub struct Feeds<M> {
    pub(crate) setup: Setup,
    pub(crate) checks: Vec<Check<M>>,
}

/// The feeds of one run, without the workload's types.
pub(crate) struct Declared {
    pub(crate) setup: Setup,
    /// The simulator's own feeds, if the workload has none.
    pub(crate) standard: Option<Standard>,
    /// Runs the workload's checks on the final states of the sources, and returns their errors.
    pub(crate) check: Box<dyn Fn() -> Vec<String> + Send + Sync>,
}

/// What the cluster needs to run the feeds.
#[derive(Clone)]
pub(crate) struct Setup {
    pub(crate) source: &'static str,
    /// The checkers of the source's groups.
    pub(crate) sources: Vec<Checker>,
    pub(crate) outside: Outside,
    pub(crate) targets: Vec<(GroupDefinition, target::Fetch)>,
    /// The ids of the targets' groups and of the registry. They follow those of the service.
    pub(crate) ids: Range<GroupId>,
    makers: Vec<Arc<dyn Fn(u64) -> Feed + Send + Sync>>,
}

impl<M: StateMachine> Feeds<M> {
    /// The name to pass to `commands` or `events`: [`FIRST`], or with `--groups` that of the further groups.
    pub fn source(&self) -> &'static str {
        self.setup.source
    }

    /// The unreliable world outside the nodes. Put your sinks there. They must keep their data in memory, and use no sockets or tokio
    /// timers.
    pub fn outside(&self) -> Outside {
        self.setup.outside.clone()
    }

    /// Adds a feed, a link or a view. Each node calls `make` with its id, at each of its starts. The feed must read [`Feeds::source`] or a
    /// [target](Feeds::target), and a link must lead to a target.
    pub fn add(&mut self, make: impl Fn(u64) -> Feed + Send + Sync + 'static) {
        let source = self.source();
        self.setup.add(move |node| match make(node) {
            feed if feed.source() == source => {
                feed.unwrapping(user_command::<M>, IndexedSnapshot::<M>::user_part)
            }
            feed => feed,
        });
    }

    /// Adds `count` groups of another service, as the target of links.
    pub fn target<G: Service>(
        &mut self,
        count: u32,
        make: impl Fn() -> G + Send + Sync + 'static,
    ) -> LinkTarget<G> {
        self.setup.target(count, make)
    }

    /// Adds a check that runs at the end, when all feeds have delivered everything. It gets the final state of each source group. Its
    /// error is a sentence that says what is wrong.
    pub fn check(&mut self, check: impl Fn(&[M]) -> Result<(), String> + Send + Sync + 'static) {
        self.checks.push(Box::new(check));
    }
}

impl Setup {
    fn add(&mut self, make: impl Fn(u64) -> Feed + Send + Sync + 'static) {
        self.makers.push(Arc::new(make));
    }

    fn target<G: Service>(
        &mut self,
        count: u32,
        make: impl Fn() -> G + Send + Sync + 'static,
    ) -> LinkTarget<G> {
        // The cluster creates its names in alphabetical order, and plans expect the service's groups first.
        let target = LinkTarget::new(format!("target-{}", self.targets.len()));
        self.targets.push((GroupDefinition::new(target.name(), count, move |_| make()), target.fetch()));
        self.ids.end += count;
        target
    }

    /// The feeds for one start of a node.
    pub(crate) fn plan(&self, node: u64) -> runner::Plan {
        let mut plan = runner::Plan::default();
        // The registry then exists even if there are only views.
        plan.adopt(&[FEEDS_NAME.to_owned()].into());
        self.makers.iter().for_each(|make| plan.add(make(node)));
        plan
    }
}

/// Collects the feeds of a run, if its plan has feeds.
pub(crate) fn declare<S: Subject>(plan: &Plan, checker: &Checker) -> Option<Declared> {
    let named = plan.groups.filter(|_| plan.has_feeds())?.ids();
    let ids = named.end..named.end + 1;
    let (source, groups) = if named.is_empty() { (FIRST, 0..1) } else { (SHARDS, named) };
    let sources = groups.map(|group| checker.of_group(group)).collect();
    let told = checker.clone();
    let outside = Outside::new(plan.seed, move |kind| told.on_fault(kind, Vec::new(), String::new));
    let setup = Setup { source, sources, outside, targets: Vec::new(), ids, makers: Vec::new() };
    let mut feeds = Feeds { setup, checks: Vec::new() };
    S::Load::feeds(&mut feeds);
    let Feeds { mut setup, checks } = feeds;
    let standard = setup.makers.is_empty().then(|| Standard::declare::<S>(&mut setup, plan.seed));
    if standard.is_none() {
        service::faults::emit_user_events();
    }
    setup.ids.clone().for_each(|group| checker.add_group(group));
    let sources = setup.sources.clone();
    let check = Box::new(move || {
        let states: Vec<_> = sources.iter().map(final_state::<S::Load>).collect();
        checks.iter().filter_map(|check| check(&states).err()).collect()
    });
    Some(Declared { setup, standard, check })
}

/// Takes the tag off an encoded command. A wake has no bytes.
fn user_command<M: StateMachine>(tagged: &Bytes) -> Bytes {
    decode_command::<M>(tagged).map(|command| encode::<M>(&command.content)).unwrap_or_default()
}
