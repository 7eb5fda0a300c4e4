//! What one process knows of the registry, and what it still has to tell it.

use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use lovebird_core::collections::SmallMap;
use lovebird_core::format::directory::FEEDS_NAME;
use lovebird_core::format::identity::NodeId;
use lovebird_core::ports::extension::{Hold, Holder};
use lovebird_core::ports::runtime::{self, Instant};
use lovebird_core::ports::transport::Read;
use tokio::sync::Notify;

use super::holds::{Knowledge, Readers, SourceGroup};
use super::runner::{POLL_INTERVAL, Plugin, Terms};
use crate::delivery::place::Place;
use crate::delivery::registry::{Command, Lane, Query, Registry, Report};
use crate::{Feed, lock};

/// Minimum time between two commands with reports.
const REPORT_INTERVAL: Duration = Duration::from_millis(100);

/// A node that cannot read the registry at all keeps its whole logs for this time. After that, it keeps the default cap.
const UNREAD_MAX: Duration = Duration::from_secs(600);

/// Whether the process's program has a feed with this name at present.
pub(crate) type Declares = Box<dyn Fn(&str) -> bool + Send + Sync>;

pub(crate) struct Board {
    copy: Mutex<Known>,
    declares: Declares,
    pub(super) plugins: Vec<Arc<dyn Plugin>>,
    /// The log that a group of this node can hold, whatever a feed asks for.
    pub(crate) hold_bytes_max: OnceLock<u64>,
    reports: Mutex<SmallMap<(String, u32), Report>>,
    has_reports: Notify,
    /// Why a feed cannot start on this node.
    complaints: Mutex<SmallMap<String, String>>,
}

/// A copy of the registry. An outdated checkpoint only holds more than is needed.
#[derive(Clone, Default)]
struct Known {
    registry: Option<Arc<Registry>>,
    /// Whether it has been up to date once. Until then, it may lack whole feeds.
    is_confirmed: bool,
}

impl Board {
    pub(crate) fn new(plugins: Vec<Arc<dyn Plugin>>, declares: Declares) -> Board {
        Board {
            copy: Mutex::default(),
            declares,
            plugins,
            hold_bytes_max: OnceLock::new(),
            reports: Mutex::default(),
            has_reports: Notify::new(),
            complaints: Mutex::default(),
        }
    }

    pub(crate) fn declares(&self, feed: &str) -> bool {
        (self.declares)(feed)
    }

    pub(crate) fn registry(&self) -> Arc<Registry> {
        lock(&self.copy).registry.clone().unwrap_or_default()
    }

    /// How a feed of this node's program runs now.
    pub(crate) fn terms(&self, feed: &Feed) -> Terms {
        self.plugins.iter().find_map(|plugin| plugin.terms(feed)).unwrap_or_else(|| Terms::of(feed))
    }

    pub(crate) fn report(&self, feed: &str, group: u32, node: Option<NodeId>, lane: &Lane) {
        lock(&self.reports).insert((feed.to_owned(), group), lane.report(node));
        self.has_reports.notify_one();
    }

    /// Sets or clears the reason why a feed cannot start.
    pub(crate) fn complain(&self, feed: &str, reason: Option<String>) {
        let mut complaints = lock(&self.complaints);
        match reason {
            Some(reason) if complaints.get(feed) == Some(&reason) => {}
            Some(reason) => {
                tracing::warn!("the feed {feed} cannot start: {reason}");
                complaints.insert(feed.to_owned(), reason);
            }
            None => drop(complaints.remove(feed)),
        }
    }

    pub(crate) fn complaint(&self, feed: &str) -> Option<String> {
        lock(&self.complaints).get(feed).cloned()
    }

    /// The holds on the group with this label. `feeds` are those of this node's program.
    pub(crate) fn holds(&self, label: &str, feeds: &[Arc<Feed>], has_registry: bool) -> Vec<(Holder, Hold)> {
        let Some(group) = SourceGroup::of(label) else { return Vec::new() };
        let Known { registry, is_confirmed } = lock(&self.copy).clone();
        let knowledge = match registry {
            _ if is_confirmed || !has_registry => Knowledge::Whole,
            Some(_) => Knowledge::Unconfirmed,
            None => Knowledge::Nothing,
        };
        let readers = Readers {
            knowledge,
            registry: &registry.unwrap_or_default(),
            own: feeds.iter().map(|feed| (&**feed, self.terms(feed))).collect(),
        };
        readers.holds_on(group)
    }

    /// Keeps the copy up to date. Only its first read wakes the registry's group.
    pub(super) async fn follow(&self, place: &Place) {
        let began = Instant::now();
        loop {
            let Known { registry, is_confirmed } = lock(&self.copy).clone();
            let read = if registry.is_none() || is_confirmed { Read::Stale } else { Read::Linearizable };
            let known = registry
                .filter(|_| is_confirmed)
                .map_or(Query::State, |registry| Query::StateNewerThan(registry.stamp));
            let is_missing = place.node().is_some() && place.ids(FEEDS_NAME).is_none();
            let answer = async { place.registry().await.ok()?.query(known, read).await.ok() };
            match if is_missing { None } else { answer.await } {
                Some(answered) => {
                    let mut copy = lock(&self.copy);
                    copy.registry = answered.answer.state().map(Arc::new).or(copy.registry.take());
                    copy.is_confirmed |= read == Read::Linearizable;
                }
                None if is_missing || began.until(Instant::now()) > UNREAD_MAX => {
                    lock(&self.copy).registry.get_or_insert_default();
                }
                None => {}
            }
            runtime::sleep(POLL_INTERVAL).await;
        }
    }

    /// Sends the newest report of each lane.
    pub(super) async fn send_reports(&self, place: &Place) {
        loop {
            self.has_reports.notified().await;
            let taken = std::mem::take(&mut *lock(&self.reports));
            let reports = taken.iter().map(|((feed, group), report)| (feed.clone(), *group, report.clone()));
            let command = Command::Reports(reports.collect());
            if !taken.is_empty()
                && async { place.registry().await.ok()?.propose(command).await.ok() }.await.is_none()
            {
                let mut newer = lock(&self.reports);
                *newer = taken.into_iter().chain(std::mem::take(&mut *newer)).collect();
                self.has_reports.notify_one();
            }
            runtime::sleep(REPORT_INTERVAL).await;
        }
    }
}
