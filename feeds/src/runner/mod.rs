//! Runs the feeds of one process. `lovebird` uses this module; programs do not.

pub(crate) mod board;
mod duties;

use std::collections::BTreeSet;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use lovebird_core::client::ClientOptions;
use lovebird_core::client::operator::Operator;
use lovebird_core::error::StartError;
use lovebird_core::format::directory::FEEDS_NAME;
use lovebird_core::groups::{GroupDefinition, Hosting};
use lovebird_core::node::Parts;
use lovebird_core::node::access::{Extras, NodeAccess};
use lovebird_core::ports::extension::{Extension, Hold, Holder};
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::Transport;
use lovebird_core::service::state_machine::StateMachine;

use crate::beginnings::{BEGINNINGS_NAME, Beginnings};
use crate::jobs::catalog::{Catalog, JOBS_NAME};
use crate::jobs::host::Host;
use crate::jobs::version::Declared;
use crate::jobs::{JobVersion, control, operator as job_operator};
use crate::on_one_node::{self, Work};
use crate::place::Place;
use crate::registry::Registry;
use crate::sources::staging::Staging;
use crate::sources::{self, SOURCES_NAME, SourceFeed};
use crate::{FIRST, Feed, Kind, operators};
use board::Board;

/// Interval at which a process looks at the leaders and at its copy of the registry.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// What a program has declared.
#[derive(Clone, Default)]
pub struct Plan {
    pub(crate) feeds: Vec<Arc<Feed>>,
    works: Vec<Work>,
    pub(crate) sources: Vec<SourceFeed>,
    pub(crate) jobs: Vec<Arc<Declared>>,
    allows_others: bool,
    has_catalog: bool,
    keeps_registry: bool,
    keeps_beginnings: bool,
    has_staging: bool,
}

/// The feeds of one node, from before its start.
pub struct Runner {
    plan: Plan,
    board: Arc<Board>,
    has_spare: bool,
    /// Whether the node has the registry, if only from an earlier build. Until its directory is open: whether it may.
    has_registry: AtomicBool,
    /// Weak, because the node refers to this value.
    place: OnceLock<Weak<Place>>,
}

pub(crate) struct AbortOnDrop(pub(crate) runtime::Task);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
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

    /// Adds a task that runs on one node.
    pub fn add_work<F: Future<Output = ()> + Send + 'static>(
        &mut self,
        work: impl Fn(u64) -> F + Send + Sync + 'static,
    ) {
        self.works.push(Arc::new(move |token| work(token).boxed()));
    }

    /// Prepares the node for the feeds and links of other processes.
    pub fn allow_others(&mut self) {
        self.allows_others = true;
    }

    /// Gives the node the library's groups for feeds and jobs, even without a job.
    pub fn allow_jobs(&mut self) {
        (self.allows_others, self.has_catalog) = (true, true);
    }

    /// Gives a node with an empty disk those of the library's groups that its cluster has.
    ///
    /// Only a node that `returns` from a repair gets the registry so. Any other may lack its feeds by mistake, and is refused. A missing
    /// job shows anyway, because it has groups of its own.
    pub fn adopt(&mut self, names: &BTreeSet<String>, returns: bool) {
        self.has_catalog |= names.contains(JOBS_NAME);
        self.keeps_beginnings = names.contains(BEGINNINGS_NAME);
        self.has_staging |= names.contains(SOURCES_NAME);
        self.keeps_registry |= returns && names.contains(FEEDS_NAME);
    }

    /// Whether the node needs the registry's group.
    pub fn has_registry(&self) -> bool {
        self.allows_others || self.keeps_registry || self.feeds.iter().any(|feed| feed.view.is_none())
    }

    fn has_beginnings(&self) -> bool {
        self.keeps_beginnings || self.feeds.iter().any(|feed| feed.is_link_with_state())
    }

    /// Checks the plan against a node's groups.
    pub fn check_on_node(&self, definitions: &[GroupDefinition]) -> Result<(), StartError> {
        self.check().and_then(|()| self.check_names(definitions)).map_err(StartError::Config)
    }

    /// Adds the registry to a node's groups. `hosting` is taken out if the node needs no further groups.
    pub fn prepare(&self, parts: &Parts, mut hosting: Hosting) -> (Arc<Runner>, Option<Hosting>) {
        let has_spare = !self.has_registry()
            && hosting.definitions.iter().all(|definition| definition.name != FEEDS_NAME);
        hosting.definitions.extend(self.has_registry().then(registry));
        hosting.definitions.extend(self.has_catalog.then(catalog));
        hosting.definitions.extend(self.has_beginnings().then(beginnings));
        hosting.definitions.extend(self.has_staging.then(staging));
        // A node that has had feeds keeps their group.
        let had_groups =
            parts.metadata.load().is_ok_and(|known| known.directory_index > 0 || !known.replicas.is_empty());
        let hosting = (!hosting.definitions.is_empty() || had_groups).then_some(hosting);
        (
            Arc::new(Runner {
                plan: self.clone(),
                board: Arc::default(),
                has_spare,
                has_registry: had_groups.into(),
                place: OnceLock::new(),
            }),
            hosting,
        )
    }

    /// Runs the feeds in a process that is no node, until the future is dropped. Ends only if the plan is invalid.
    pub fn run_outside(
        self,
        transport: Arc<dyn Transport>,
        addresses: Vec<String>,
        options: ClientOptions,
    ) -> BoxFuture<'static, StartError> {
        Box::pin(async move {
            let has_no_address = addresses
                .is_empty()
                .then(|| "the feeds have no address of a node: give at least one".to_owned());
            let needs_node = |feed: &&Arc<Feed>| feed.is_link_with_state() || feed.store.is_some();
            let has_no_node = self.feeds.iter().find(needs_node).map(|feed| {
                format!(
                    "the feed {} cannot begin with a state in this process: give it to the nodes",
                    feed.shown_name()
                )
            });
            if let Some(reason) = self.check().err().or(has_no_address).or(has_no_node) {
                return StartError::Config(reason);
            }
            let nodes = Operator::over(&*transport, addresses.clone());
            loop {
                let place = Arc::new(Place::outside(transport.clone(), addresses.clone(), options));
                tokio::select! {
                    biased;
                    () = until_replaced(&nodes) => tracing::warn!("the cluster was restored or formed anew: the feeds start again from its cursors"),
                    () = self.run(place, Arc::default()).then(|()| std::future::pending()) => {}
                }
            }
        })
    }

    /// The feeds of a cluster hold its logs even under a build that lacks them, such as after a rollback.
    fn meets_registry(&self, place: &Place) -> bool {
        self.has_registry() || place.ids(FEEDS_NAME).is_some()
    }

    fn check(&self) -> Result<(), String> {
        self.jobs.iter().try_for_each(|job| job.check(&self.jobs))?;
        let mut names = BTreeSet::new();
        for source in &self.sources {
            source.check()?;
            if !names.insert(source.name()) {
                return Err(format!("two sources have the name {}: rename one", source.name));
            }
        }
        self.feeds.iter().try_for_each(|feed| {
            let own = BTreeSet::from([feed.name.as_str(), feed.shown_name()]);
            match own.into_iter().find(|name| !names.insert(*name)) {
                None => feed.check(),
                Some(name) => Err(format!("two feeds have the name {name}: rename one")),
            }
        })
    }

    fn check_names(&self, definitions: &[GroupDefinition]) -> Result<(), String> {
        // Operators can create further names.
        let is_open = self.allows_others || definitions.iter().any(|definition| definition.count == 0);
        let count_of = |name: &str| match name {
            FIRST => Some(1),
            _ => definitions
                .iter()
                .find(|definition| definition.name == name && definition.count > 0)
                .map(|definition| definition.count),
        };
        for source in &self.sources {
            let target = source.target_name();
            let fault = if self.jobs.iter().any(|job| job.name() == target) {
                "that is a job: write into a topic or a table, and let the job read it"
            } else if !is_open && count_of(target).is_none() {
                "the node has no such groups: correct the name"
            } else {
                continue;
            };
            return Err(format!("the source {} writes into {target:?}, but {fault}", source.name));
        }
        for feed @ Feed { name, definition, .. } in self.feeds.iter().map(|feed| &**feed) {
            if let Some(unknown) = feed.names().find(|groups| !is_open && count_of(groups).is_none()) {
                return Err(format!(
                    "the feed {name} uses {unknown:?}, but the node has no such groups: correct the name, or use `feeds::FIRST` for the first state machine"
                ));
            }
            if let Some((only, count)) =
                definition.only_group.zip(count_of(&definition.source)).filter(|(only, count)| only >= count)
            {
                return Err(format!(
                    "the feed {name} reads group {only}, but the groups of its source are 0 to {}",
                    count - 1
                ));
            }
        }
        Ok(())
    }

    async fn run(&self, place: Arc<Place>, board: Arc<Board>) {
        let feeds = self
            .feeds
            .iter()
            .map(|feed| duties::supervise(feed.clone(), place.clone(), board.clone()).boxed());
        let host = Host { place: place.clone(), board: board.clone(), declared: self.jobs.clone() };
        let mut jobs: Vec<BoxFuture<'_, ()>> = feeds.collect();
        jobs.extend((!self.jobs.is_empty()).then(|| control::run(&host).boxed()));
        let has_registry = self.meets_registry(&place);
        if has_registry {
            jobs.extend([board.follow(&place).boxed(), board.send_reports(&place).boxed()]);
        }
        if let Some(node) = place.node() {
            jobs.extend(
                self.works.iter().map(|work| on_one_node::supervise(node.clone(), work.clone()).boxed()),
            );
            for source in &self.sources {
                jobs.push(sources::worker::supervise(source.clone(), node.clone(), place.clone()).boxed());
            }
            if self.has_staging || place.ids(SOURCES_NAME).is_some() {
                jobs.push(sources::operators::publish_figures(node, &place, &self.sources).boxed());
            }
            if has_registry || !self.feeds.is_empty() {
                jobs.push(operators::publish_figures(node, &place, &board, &self.feeds).boxed());
            }
        }
        join_all(jobs).await;
    }
}

/// Returns when only another cluster answers than the one that has answered first.
async fn until_replaced(nodes: &Operator) {
    let mut first = None;
    loop {
        let clusters =
            nodes.statuses().await.into_iter().filter_map(|(_, status)| Some(status.ok()?.cluster));
        let met: Vec<_> =
            clusters.filter(|cluster| cluster.key != 0).map(|cluster| (cluster.id, cluster.key)).collect();
        if met.first().is_some_and(|one| !met.contains(first.get_or_insert(*one))) {
            return;
        }
        runtime::sleep(POLL_INTERVAL * if first.is_some() { 5 } else { 1 }).await;
    }
}

fn registry() -> GroupDefinition {
    GroupDefinition::new(FEEDS_NAME, 1, |_| Registry::default())
}

fn catalog() -> GroupDefinition {
    GroupDefinition::new(JOBS_NAME, 1, |_| Catalog::default())
}

fn beginnings() -> GroupDefinition {
    GroupDefinition::new(BEGINNINGS_NAME, 1, |_| Beginnings::default())
}

fn staging() -> GroupDefinition {
    GroupDefinition::new(SOURCES_NAME, 1, |_| Staging::default())
}

impl Runner {
    /// The parts with which the node must be opened.
    pub fn extras(self: &Arc<Self>) -> Extras {
        let spare = [
            self.has_spare.then(registry),
            (!self.plan.has_catalog).then(catalog),
            (!self.plan.has_beginnings()).then(beginnings),
            (!self.plan.has_staging).then(staging),
        ];
        let spare = spare.into_iter().flatten().collect();
        Extras { extension: Some(self.clone()), spare, ..Extras::default() }
    }

    /// Notes how much log a group of this node can hold. Returns whether a feed asks for more.
    pub fn limit_holds(&self, bytes: u64) -> bool {
        self.board.hold_bytes_max.get_or_init(|| bytes);
        self.plan.feeds.iter().any(|feed| feed.hold_bytes > bytes)
    }

    /// Starts the feeds. They end with the node.
    pub fn start(self: Arc<Self>, node: &NodeAccess) {
        let (place, watched) = (Arc::new(Place::Node(node.clone())), node.clone());
        self.place.get_or_init(|| Arc::downgrade(&place));
        self.has_registry.store(self.plan.meets_registry(&place), Ordering::Relaxed);
        node.attach(runtime::spawn(async move {
            tokio::select! {
                biased;
                () = watched.stopped() => {}
                // Even a node without feeds answers operators.
                () = self.plan.run(place.clone(), self.board.clone()).then(|()| std::future::pending()) => {}
            }
        }));
    }

    fn host(&self) -> Result<Host, String> {
        Ok(Host { place: self.place()?, board: self.board.clone(), declared: self.plan.jobs.clone() })
    }

    fn place(&self) -> Result<Arc<Place>, String> {
        self.place.get().and_then(Weak::upgrade).ok_or_else(|| "the node is starting or stopping".to_owned())
    }
}

#[async_trait]
impl Extension for Runner {
    fn uses_links(&self) -> bool {
        self.plan.allows_others
            || !self.plan.sources.is_empty()
            || self.plan.feeds.iter().any(|feed| matches!(feed.definition.kind, Kind::Link(_)))
    }

    fn holds(&self, label: &str) -> Vec<(Holder, Hold)> {
        let has_registry = self.plan.has_registry() || self.has_registry.load(Ordering::Relaxed);
        if has_registry || !self.plan.feeds.is_empty() {
            self.board.holds(label, &self.plan.feeds, has_registry)
        } else {
            Vec::new()
        }
    }

    fn end_backup_holds(&self) {
        self.board.end_backup_holds();
    }

    async fn ask(&self, question: Bytes) -> Result<Bytes, String> {
        if question == job_operator::PREFIX {
            return job_operator::answer(self.host()?).await;
        }
        operators::answer(&*self.place()?, &self.board, &self.plan, &question).await
    }

    async fn change(&self, change: Bytes) -> Result<Bytes, String> {
        match change.strip_prefix(job_operator::PREFIX) {
            Some(request) => job_operator::obey(self.host()?, request).await,
            None => operators::obey(&*self.place()?, &self.plan, &change).await,
        }
    }

    async fn export(&self, request: Bytes) -> Result<Bytes, String> {
        crate::backup::node::answer(&*self.place()?, &self.board, &request).await
    }

    async fn reason_to_keep(&self, name: &str) -> Result<Option<String>, String> {
        let host = self.host()?;
        match sources::operators::reason_to_keep(&host.place, &self.plan.sources, name).await {
            None => operators::reason_to_keep(&host, &self.plan.feeds, name).await,
            reason => Ok(reason),
        }
    }
}

impl fmt::Debug for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Plan").field("feeds", &self.feeds).finish_non_exhaustive()
    }
}

impl fmt::Debug for Runner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Runner").field("plan", &self.plan).finish_non_exhaustive()
    }
}
