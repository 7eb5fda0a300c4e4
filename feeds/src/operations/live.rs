//! Feeds and sources that a program adds while its node runs.

use std::fmt;
use std::sync::{Arc, Mutex};

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use lovebird_core::error::StartError;
use lovebird_core::ports::runtime;

use super::plan::Plan;
use super::validation::InvalidPlan;
use crate::delivery::board::Board;
use crate::delivery::duties;
use crate::delivery::place::Place;
use crate::delivery::runner::POLL_INTERVAL;
use crate::streams::sources::{self, SourceFeed};
use crate::{Feed, lock};

/// Takes the feeds and sources that a program learns of only after its start, such as those of a topic that was created at run
/// time. Give a clone to `NodeBuilder::live_feeds`. The node runs whatever you add, as if it had been declared.
///
/// Add the same ones on all nodes, and again after each start. Until then, the cluster holds the log for a feed that it knows, but
/// the shards that this node leads deliver nothing. To end a feed or a source, remove it as an operator does.
#[derive(Clone, Default)]
pub struct LiveFeeds(Arc<Mutex<Lists>>);

#[derive(Default)]
struct Lists {
    /// What the node has declared before its start. Its names are taken.
    declared: Plan,
    added: Plan,
}

impl LiveFeeds {
    /// No feeds yet.
    pub fn new() -> Self {
        LiveFeeds::default()
    }

    /// Adds a feed. It waits for its source's groups, if the cluster lacks them.
    ///
    /// # Errors
    /// [`StartError::Config`] if the feed is invalid, if its name is taken, or if it is a link that begins with a state or writes into
    /// the table of a source.
    pub fn add(&self, feed: Feed) -> Result<(), StartError> {
        if feed.is_link_with_state() {
            return Err(InvalidPlan::LateLink(feed.shown_name().to_owned()).into_start_error());
        }
        self.extend(|plan| plan.add(feed))
    }

    /// Adds a source.
    ///
    /// # Errors
    /// [`StartError::Config`] if the source is invalid, if its name is taken, or if it would share a table with a source or a link.
    pub fn add_source(&self, source: SourceFeed) -> Result<(), StartError> {
        self.extend(|plan| plan.add_source(source))
    }

    fn extend(&self, add: impl FnOnce(&mut Plan)) -> Result<(), StartError> {
        let mut lists = lock(&self.0);
        let mut added = lists.added.clone();
        add(&mut added);
        joined(&lists.declared, &added).check().map_err(InvalidPlan::into_start_error)?;
        lists.added = added;
        Ok(())
    }

    /// Reserves the names of a node's declared feeds. Fails if something was added under one of them.
    pub(super) fn reserve_names(&self, declared: &Plan) -> Result<(), InvalidPlan> {
        let mut lists = lock(&self.0);
        lists.declared = joined(declared, &Plan::default());
        joined(&lists.declared, &lists.added).check()
    }

    /// The feeds and sources of `declared`, and all that were added so far.
    pub(super) fn added_to(&self, declared: &Plan) -> Plan {
        joined(declared, &lock(&self.0).added)
    }

    /// Starts each feed and source once it is added. Runs until the future is dropped.
    pub(super) async fn run(&self, place: &Arc<Place>, board: &Arc<Board>) {
        let mut running = FuturesUnordered::new();
        let mut started = Plan::default();
        loop {
            // The lists only grow, so the new entries are at their ends.
            let added = lock(&self.0).added.clone();
            for feed in &added.feeds[started.feeds.len()..] {
                let supervising = duties::supervise(feed.clone(), place.clone(), board.clone());
                running.push(supervising.boxed());
            }
            for source in &added.sources[started.sources.len()..] {
                running.push(sources::plugin::run_one(source.clone(), place.clone()).boxed());
            }
            started = added;
            let working = async {
                while running.next().await.is_some() {}
                std::future::pending::<()>().await;
            };
            let _ = runtime::timeout(POLL_INTERVAL, working).await;
        }
    }
}

/// Adds the feeds and sources of `added` to a copy of `declared`. The result refers to no [`LiveFeeds`], so storing it in one makes no
/// reference cycle.
fn joined(declared: &Plan, added: &Plan) -> Plan {
    let mut plan = declared.clone();
    plan.live = None;
    plan.feeds.extend(added.feeds.iter().cloned());
    plan.sources.extend(added.sources.iter().cloned());
    plan
}

impl fmt::Debug for LiveFeeds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("LiveFeeds").field(&lock(&self.0).added.feeds).finish()
    }
}
