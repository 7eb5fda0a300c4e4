//! What one process knows of the registry, and what it still has to tell it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lovebird_core::format::directory::FEEDS_NAME;
use lovebird_core::format::identity::NodeId;
use lovebird_core::ports::extension::Hold;
use lovebird_core::ports::runtime::{self, Instant};
use lovebird_core::ports::transport::Read;
use tokio::sync::Notify;

use super::POLL_INTERVAL;
use crate::feed::HOLD_BYTES;
use crate::place::Place;
use crate::registry::{Command, Lane, Registry, Report};
use crate::{FIRST, Feed, Mode, lock};

/// Minimum time between two commands with reports.
const REPORT_INTERVAL: Duration = Duration::from_millis(100);

/// A node that cannot read the registry at all keeps its whole logs for this time. After that, it keeps the default cap.
const UNREAD_MAX: Duration = Duration::from_secs(600);

#[derive(Default)]
pub(crate) struct Board {
    copy: Mutex<Known>,
    reports: Mutex<BTreeMap<(String, u32), Report>>,
    has_reports: Notify,
    /// Why a feed cannot start on this node.
    complaints: Mutex<BTreeMap<String, String>>,
}

/// A copy of the registry. An outdated checkpoint only holds more than is needed.
#[derive(Clone, Default)]
struct Known {
    registry: Option<Arc<Registry>>,
    /// Whether it has been up to date once. Until then, it may lack whole feeds.
    is_confirmed: bool,
}

impl Board {
    pub(crate) fn registry(&self) -> Arc<Registry> {
        lock(&self.copy).registry.clone().unwrap_or_default()
    }

    pub(crate) fn report(&self, feed: &str, group: u32, node: Option<NodeId>, lane: &Lane) {
        let (trouble, last_error) = (lane.trouble.clone(), lane.last_error.clone());
        let report = Report { epoch: lane.epoch, node, checkpoint: lane.checkpoint, trouble, last_error };
        lock(&self.reports).insert((feed.to_owned(), group), report);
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
    pub(super) fn holds(&self, label: &str, feeds: &[Arc<Feed>], has_registry: bool) -> Vec<Hold> {
        let (source, number) = match label.split_once('/').map(|(name, number)| (name, number.parse())) {
            Some((name, Ok(number))) if name != FEEDS_NAME => (name, number),
            None if label == "0" => (FIRST, 0),
            _ => return Vec::new(),
        };
        let Known { registry, is_confirmed } = lock(&self.copy).clone();
        let mut holds = Vec::new();
        if has_registry && !is_confirmed {
            holds.push(Hold { after: 0, bytes: if registry.is_some() { HOLD_BYTES } else { u64::MAX } });
        }
        let registry = registry.unwrap_or_default();
        for entry in registry.feeds.values().filter(|entry| entry.mode != Mode::Removed) {
            if entry.definition.source == source && entry.definition.reads(number) {
                holds.push(Hold { after: entry.lane(number).index(), bytes: entry.hold_bytes });
            }
        }
        for feed in
            feeds.iter().filter(|feed| feed.definition.source == source && feed.definition.reads(number))
        {
            match &feed.view {
                Some(view) => holds.push(Hold {
                    after: view.borrow().get(&number).map_or(0, Lane::index),
                    bytes: feed.hold_bytes,
                }),
                None if registry.feeds.contains_key(&feed.name) => {}
                None => holds.push(Hold { after: 0, bytes: feed.hold_bytes }),
            }
        }
        holds
    }

    /// Keeps the copy up to date. Only its first read wakes the registry's group.
    pub(super) async fn follow(&self, place: &Place) {
        let began = Instant::now();
        loop {
            let Known { registry, is_confirmed } = lock(&self.copy).clone();
            let read = if registry.is_none() || is_confirmed { Read::Stale } else { Read::Linearizable };
            let known = registry.filter(|_| is_confirmed).map(|registry| registry.stamp);
            let is_missing = place.node().is_some() && place.ids(FEEDS_NAME).is_none();
            let answer = async { place.registry().await.ok()?.query(known, read).await.ok() };
            match if is_missing { None } else { answer.await } {
                Some(answered) => {
                    let mut copy = lock(&self.copy);
                    copy.registry = answered.answer.map(Arc::new).or(copy.registry.take());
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
