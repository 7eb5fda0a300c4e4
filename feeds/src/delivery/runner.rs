//! Runs the feeds of one process, and the plugins beside them.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use lovebird_core::ports::runtime;

use super::board::Board;
use super::duties;
use super::feed::Feed;
use super::place::Place;

/// Interval at which a process looks at the leaders and at its copy of the registry.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A feature that builds on feeds. This trait and `Outlet` are all that delivery knows of it.
#[async_trait]
pub(crate) trait Plugin: Send + Sync {
    /// Runs for as long as the feeds do. It may return if it has nothing to do.
    async fn run(&self, place: &Arc<Place>, board: &Arc<Board>);

    /// The present terms of a feed that belongs to this plugin. `None` for any other feed.
    fn terms(&self, _: &Feed) -> Option<Terms> {
        None
    }
}

/// How a feed runs, apart from the orders of operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Terms {
    pub(crate) delivers: bool,
    /// Whether the feed needs its source's log, perhaps only later. Otherwise operators do not see it either.
    pub(crate) holds_log: bool,
    /// The cap on that log, in each group.
    pub(crate) hold_bytes: u64,
}

impl Terms {
    /// The terms of a feed that belongs to no plugin.
    pub(crate) fn of(feed: &Feed) -> Terms {
        Terms { delivers: true, holds_log: true, hold_bytes: feed.hold_bytes }
    }
}

/// Runs until the future is dropped, unless the process has no work at all.
pub(crate) async fn run(feeds: &[Arc<Feed>], place: &Arc<Place>, board: &Arc<Board>, has_registry: bool) {
    let supervise = |feed: &Arc<Feed>| duties::supervise(feed.clone(), place.clone(), board.clone()).boxed();
    let mut tasks: Vec<BoxFuture<'_, ()>> = feeds.iter().map(supervise).collect();
    tasks.extend(board.plugins.iter().map(|plugin| plugin.run(place, board)));
    if has_registry {
        tasks.extend([board.follow(place).boxed(), board.send_reports(place).boxed()]);
    }
    join_all(tasks).await;
}

pub(crate) struct AbortOnDrop(pub(crate) runtime::Task);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}
