//! Lets a reader wait until a node's own index has its write.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use lovebird_core::ports::runtime;
use lovebird_core::ports::runtime::watch::{self, WatchSender};
use thiserror::Error;

use crate::Feed;
use crate::delivery::registry::Lane;

/// How far a view has come in each group.
pub(crate) type Progress = Arc<watch::Sender<BTreeMap<u32, Lane>>>;

/// A feed that runs on every node. Create one for each node, and pass [`View::feed`] to its builder.
#[derive(Clone, Debug)]
#[must_use = "a view does nothing until a node has its feed"]
#[doc(alias("materialized_view", "projection"))]
pub struct View {
    feed: Feed,
    progress: Progress,
    timeout: Duration,
}

/// A view has not reached a log index in time.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("the view {view} has not reached record {index} of group {group}: {reason}")]
#[non_exhaustive]
pub struct ViewBehind {
    /// The name of the view.
    pub view: String,
    /// The number of the group.
    pub group: u32,
    /// The log index that the caller has waited for.
    pub index: u64,
    /// The view's error, or how far it has come.
    pub reason: String,
}

impl View {
    pub(crate) fn new(feed: Feed) -> View {
        let progress = Progress::default();
        View {
            feed: Feed { view: Some(progress.clone()), ..feed },
            progress,
            timeout: Duration::from_secs(10),
        }
    }

    /// The feed that fills the view.
    pub fn feed(&self) -> Feed {
        self.feed.clone()
    }

    /// Returns a handle whose [`View::wait`] gives up after this time. The default is 10 s.
    pub fn with_timeout(&self, timeout: Duration) -> View {
        View { timeout, ..self.clone() }
    }

    /// Waits until the sink has all records of a group up to `index`, such as the index of the caller's own command. For the first state
    /// machine, `group` is 0.
    ///
    /// # Errors
    /// After the timeout.
    pub async fn wait(&self, group: u32, index: u64) -> Result<(), ViewBehind> {
        let mut progress = self.progress.subscribe();
        let has_it =
            |lanes: &BTreeMap<u32, Lane>| lanes.get(&group).is_some_and(|lane| lane.passed() >= index);
        if runtime::timeout(self.timeout, progress.wait_for(has_it)).await.is_ok() {
            return Ok(());
        }
        let reason = match self.progress.borrow().get(&group) {
            Some(Lane { trouble: Some(trouble), .. }) => trouble.text.clone(),
            Some(lane) => format!("it has the records up to {}", lane.passed()),
            None => "no node runs it for such a group".to_owned(),
        };
        Err(ViewBehind { view: self.feed.name.clone(), group, index, reason })
    }
}
