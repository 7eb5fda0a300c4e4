//! The feeds, sources and jobs that a program has declared, and the groups of the library that they need.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use futures_util::FutureExt;
use lovebird_core::format::directory::FEEDS_NAME;
use lovebird_core::node::Turn;
use lovebird_core::service::state_machine::StateMachine;

use super::live::LiveFeeds;
use crate::Feed;
use crate::delivery::beginnings::BEGINNINGS_NAME;
use crate::delivery::board::Board;
use crate::delivery::on_one_node::{LeaderTask, OnOneNode};
use crate::delivery::place::Place;
use crate::delivery::runner::Plugin;
use crate::streams::jobs::JobVersion;
use crate::streams::jobs::catalog::JOBS_NAME;
use crate::streams::jobs::plugin::Jobs;
use crate::streams::jobs::version::Declared;
use crate::streams::sources::plugin::Sources;
use crate::streams::sources::{SOURCES_NAME, SourceFeed};

/// What a program has declared.
#[derive(Clone, Default)]
pub struct Plan {
    pub(crate) feeds: Vec<Arc<Feed>>,
    pub(super) tasks: OnOneNode,
    pub(crate) sources: Vec<SourceFeed>,
    pub(crate) jobs: Vec<Arc<Declared>>,
    pub(super) live: Option<LiveFeeds>,
    pub(super) has_catalog: bool,
    keeps_registry: bool,
    keeps_beginnings: bool,
    pub(super) has_staging: bool,
}

impl Plan {
    /// Adds a feed.
    pub fn add(&mut self, feed: Feed) {
        self.feeds.push(Arc::new(feed));
    }

    /// Adds a job's version with its feeds. The node must also get its [groups](JobVersion::groups).
    pub fn add_job<S: StateMachine>(&mut self, version: &JobVersion<S>) {
        let (declared, feeds) = version.declare();
        self.jobs.push(Arc::new(declared));
        self.has_catalog = true;
        feeds.into_iter().for_each(|feed| self.add(feed));
    }

    /// Adds a source.
    pub fn add_source(&mut self, source: SourceFeed) {
        self.sources.push(source);
        self.has_staging = true;
        // So a source has the same consequences for a cluster as any feed.
        self.keeps_registry = true;
    }

    /// Lets the program add feeds and sources later. The groups that they need must exist from the start.
    pub fn add_live(&mut self, live: LiveFeeds) {
        self.live = Some(live);
        self.keeps_registry = true;
        self.has_staging = true;
    }

    /// This plan, with the feeds and sources that the program has added since its start.
    pub(crate) fn now(&self) -> Cow<'_, Plan> {
        self.live.as_ref().map_or(Cow::Borrowed(self), |live| Cow::Owned(live.added_to(self)))
    }

    /// Adds a task that runs on one node.
    pub fn add_work<F: Future<Output = ()> + Send + 'static>(
        &mut self,
        work: impl Fn(u64) -> F + Send + Sync + 'static,
    ) {
        self.tasks.works.push(Arc::new(move |token| work(token).boxed()));
    }

    /// Adds a task that the leader of each group of `name` runs.
    pub fn add_leader_task<F: Future<Output = ()> + Send + 'static>(
        &mut self,
        name: String,
        work: impl Fn(&Turn) -> F + Send + Sync + 'static,
    ) {
        self.tasks.leader_tasks.push(LeaderTask { name, work: Arc::new(move |turn| work(turn).boxed()) });
    }

    /// Gives the node those of the library's groups that its cluster has, even if the program has dropped its last feed or job.
    pub fn adopt(&mut self, names: &BTreeSet<String>) {
        self.has_catalog |= names.contains(JOBS_NAME);
        self.keeps_beginnings |= names.contains(BEGINNINGS_NAME);
        self.has_staging |= names.contains(SOURCES_NAME);
        self.keeps_registry |= names.contains(FEEDS_NAME);
    }

    /// Whether the node needs the registry's group.
    pub fn has_registry(&self) -> bool {
        self.keeps_registry || self.feeds.iter().any(|feed| feed.view.is_none())
    }

    pub(super) fn has_beginnings(&self) -> bool {
        self.keeps_beginnings || self.feeds.iter().any(|feed| feed.is_link_with_state())
    }

    /// The feeds of a cluster hold its logs even under a build that lacks them, such as after a rollback.
    pub(super) fn meets_registry(&self, place: &Place) -> bool {
        self.has_registry() || place.ids(FEEDS_NAME).is_some()
    }

    /// The state of a process that begins to run this plan.
    pub(super) fn new_board(&self) -> (Arc<Board>, Arc<Jobs>) {
        let jobs = Arc::new(Jobs::new(self.jobs.clone()));
        let plan = self.clone();
        let all = Box::new(move || plan.now().sources.clone());
        let sources = Sources { declared: self.sources.clone(), all, has_staging: self.has_staging };
        let plugins: Vec<Arc<dyn Plugin>> =
            vec![jobs.clone(), Arc::new(self.tasks.clone()), Arc::new(sources)];
        let plan = self.clone();
        let declares = Box::new(move |name: &str| plan.now().feeds.iter().any(|feed| feed.name == name));
        (Arc::new(Board::new(plugins, declares)), jobs)
    }
}

impl fmt::Debug for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Plan").field("feeds", &self.feeds).finish_non_exhaustive()
    }
}
