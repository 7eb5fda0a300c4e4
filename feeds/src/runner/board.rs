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

use super::POLL_INTERVAL;
use crate::backup::node::HOLD_TIME;
use crate::feed::HOLD_BYTES;
use crate::jobs::catalog::Catalog;
use crate::place::Place;
use crate::registry::{Command, Lane, Query, Registry, Report};
use crate::{FIRST, Feed, Mode, lock};

/// Minimum time between two commands with reports.
const REPORT_INTERVAL: Duration = Duration::from_millis(100);

/// A node that cannot read the registry at all keeps its whole logs for this time. After that, it keeps the default cap.
const UNREAD_MAX: Duration = Duration::from_secs(600);

/// Maximum number of backups that hold the logs at the same time.
const BACKUPS_MAX: usize = 16;

#[derive(Default)]
pub(crate) struct Board {
    /// For each backup in progress, the end of its hold, and the registry at its beginning.
    backups: Mutex<SmallMap<u64, (Instant, Arc<Registry>)>>,
    copy: Mutex<Known>,
    /// A copy of the catalog of the jobs.
    pub(crate) jobs: Mutex<Arc<Catalog>>,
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
    pub(crate) fn registry(&self) -> Arc<Registry> {
        lock(&self.copy).registry.clone().unwrap_or_default()
    }

    pub(crate) fn jobs(&self) -> Arc<Catalog> {
        lock(&self.jobs).clone()
    }

    /// Whether this is the input of a job's version that is deleted, or waits for an operator.
    pub(crate) fn rests(&self, feed: &Feed) -> bool {
        feed.job.as_ref().is_some_and(|id| self.jobs().rests(id))
    }

    /// A feed's cap, according to this node's program.
    pub(crate) fn hold_bytes(&self, feed: &Feed) -> u64 {
        feed.hold_bytes.saturating_add(feed.job.as_ref().map_or(0, |id| self.jobs().backlog_bytes(id)))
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

    /// Begins, renews or ends a hold on all records that the feeds need now.
    pub(crate) fn hold_for_backup(&self, backup: u64, holds: bool) {
        let (mut backups, now) = (lock(&self.backups), Instant::now());
        let registry = backups.remove(&backup).map_or_else(|| self.registry(), |(_, registry)| registry);
        backups.retain(|_, (until, _)| *until > now);
        if holds && backups.len() < BACKUPS_MAX {
            backups.insert(backup, (now + HOLD_TIME, registry));
        }
    }

    pub(super) fn end_backup_holds(&self) {
        lock(&self.backups).clear();
    }

    /// The holds on the group with this label. `feeds` are those of this node's program.
    pub(super) fn holds(&self, label: &str, feeds: &[Arc<Feed>], has_registry: bool) -> Vec<(Holder, Hold)> {
        let (source, number) = match label.split_once('/').map(|(name, number)| (name, number.parse())) {
            Some((name, Ok(number))) if name != FEEDS_NAME => (name, number),
            None if label == "0" => (FIRST, 0),
            _ => return Vec::new(),
        };
        let Known { registry, is_confirmed } = lock(&self.copy).clone();
        let mut holds = Vec::new();
        if has_registry && !is_confirmed {
            let bytes = if registry.is_some() { HOLD_BYTES } else { u64::MAX };
            holds.push((Holder::UnknownFeeds, Hold { after: 0, bytes }));
        }
        let registry = registry.unwrap_or_default();
        let backups = lock(&self.backups);
        let earlier =
            backups.values().filter(|(until, _)| *until > Instant::now()).map(|(_, registry)| registry);
        let of_backups = earlier.flat_map(|registry| registry.feeds.values()).map(|entry| (None, entry));
        let entries = of_backups.chain(registry.feeds.iter().map(|(name, entry)| (Some(name), entry)));
        for (name, entry) in entries.filter(|(_, entry)| entry.mode != Mode::Removed) {
            if entry.definition.source == source && entry.definition.reads(number) {
                let holder = name.cloned().map_or(Holder::Backup, Holder::Feed);
                holds.push((holder, Hold { after: entry.lane(number).index(), bytes: entry.hold_bytes }));
            }
        }
        for feed in
            feeds.iter().filter(|feed| feed.definition.source == source && feed.definition.reads(number))
        {
            let mut add = |hold| holds.push((Holder::Feed(feed.name.clone()), hold));
            match &feed.view {
                Some(view) => add(Hold {
                    after: view.borrow().get(&number).map_or(0, Lane::index),
                    bytes: feed.hold_bytes,
                }),
                None if self.rests(feed) => {}
                // This build may have a higher cap than the registry knows yet.
                None => match registry.feeds.get(&feed.name) {
                    Some(entry) if entry.mode == Mode::Removed || entry.definition != feed.definition => {}
                    entry => add(Hold {
                        after: entry.map_or(0, |entry| entry.lane(number).index()),
                        bytes: self.hold_bytes(feed),
                    }),
                },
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
