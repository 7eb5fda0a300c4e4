//! Runs a plan within a node, as its [`Extension`].

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::join3;
use lovebird_core::format::directory::FEEDS_NAME;
use lovebird_core::groups::{GroupDefinition, Hosting};
use lovebird_core::node::Parts;
use lovebird_core::node::access::NodeAccess;
use lovebird_core::ports::extension::{Extension, Hold, Holder};
use lovebird_core::ports::runtime;

use super::plan::Plan;
use crate::delivery::beginnings::{BEGINNINGS_NAME, Beginnings};
use crate::delivery::board::Board;
use crate::delivery::place::Place;
use crate::delivery::registry::Registry;
use crate::delivery::runner;
use crate::operations::operators;
use crate::streams::jobs::catalog::{Catalog, JOBS_NAME};
use crate::streams::jobs::host::Host;
use crate::streams::jobs::operator as job_operator;
use crate::streams::jobs::plugin::Jobs;
use crate::streams::sources::staging::Staging;
use crate::streams::sources::{self, SOURCES_NAME};

/// The feeds of one node, from before its start.
pub struct Runner {
    plan: Plan,
    board: Arc<Board>,
    jobs: Arc<Jobs>,
    /// Whether the node has the registry, if only from an earlier build. Until its directory is open: whether it may.
    has_registry: AtomicBool,
    /// Weak, because the node refers to this value.
    place: OnceLock<Weak<Place>>,
}

impl Plan {
    /// Gives a node the library's groups and the runner of its feeds. The node gets `hosting` only if it needs further groups.
    pub fn prepare(&self, parts: &mut Parts, mut hosting: Hosting) -> Arc<Runner> {
        for (definition, is_needed) in [
            (registry(), self.has_registry()),
            (catalog(), self.has_catalog),
            (beginnings(), self.has_beginnings()),
            (staging(), self.has_staging),
        ] {
            let list = if is_needed { &mut hosting.definitions } else { &mut hosting.spare };
            list.push(definition);
        }
        // A node that has had feeds keeps their group.
        let had_groups =
            parts.metadata.load().is_ok_and(|known| known.directory_index > 0 || !known.replicas.is_empty());
        let (board, jobs) = self.new_board();
        let has_registry = had_groups.into();
        let runner =
            Arc::new(Runner { plan: self.clone(), board, jobs, has_registry, place: OnceLock::new() });
        parts.hosting = (!hosting.definitions.is_empty() || had_groups).then_some(hosting);
        parts.extension = Some(runner.clone());
        runner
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
                () = self.run(&watched, &place).then(|()| std::future::pending()) => {}
            }
        }));
    }

    async fn run(&self, node: &NodeAccess, place: &Arc<Place>) {
        let feeds = &self.plan.feeds;
        let has_registry = self.plan.meets_registry(place);
        let figures = async {
            if has_registry || !feeds.is_empty() {
                operators::publish_figures(node, place, &self.board, &self.plan).await;
            }
        };
        let added = async {
            if let Some(live) = &self.plan.live {
                live.run(place, &self.board).await;
            }
        };
        join3(runner::run(feeds, place, &self.board, has_registry), figures, added).await;
    }

    fn host(&self) -> Result<Host, String> {
        Ok(self.jobs.host(self.place()?, self.board.clone()))
    }

    fn place(&self) -> Result<Arc<Place>, String> {
        self.place.get().and_then(Weak::upgrade).ok_or_else(|| "the node is starting or stopping".to_owned())
    }
}

#[async_trait]
impl Extension for Runner {
    fn holds(&self, label: &str) -> Vec<(Holder, Hold)> {
        let has_registry = self.plan.has_registry() || self.has_registry.load(Ordering::Relaxed);
        if has_registry || !self.plan.feeds.is_empty() {
            self.board.holds(label, &self.plan.now().feeds, has_registry)
        } else {
            Vec::new()
        }
    }

    async fn ask(&self, question: Bytes) -> Result<Bytes, String> {
        if question == job_operator::PREFIX {
            return job_operator::answer(self.host()?).await;
        }
        operators::answer(&*self.place()?, &self.board, &self.plan.now(), &question).await
    }

    async fn change(&self, change: Bytes) -> Result<Bytes, String> {
        match change.strip_prefix(job_operator::PREFIX) {
            Some(request) => job_operator::obey(self.host()?, request).await,
            None => operators::obey(&*self.place()?, &self.plan.now(), &change).await,
        }
    }

    async fn reason_to_keep(&self, name: &str) -> Result<Option<String>, String> {
        let host = self.host()?;
        let plan = self.plan.now();
        match sources::operators::reason_to_keep(&host.place, &plan.sources, name).await {
            None => operators::reason_to_keep(&host, &plan.feeds, name).await,
            reason => Ok(reason),
        }
    }
}

impl fmt::Debug for Runner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Runner").field("plan", &self.plan).finish_non_exhaustive()
    }
}
