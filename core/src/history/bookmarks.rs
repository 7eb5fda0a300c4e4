//! The registered subscribers of a node's groups, and the next record that each needs.
//!
//! Each node stores them beside its log, because each node deletes history on its own. They cause warnings, and nothing else. So a
//! subscriber that is gone for good never fills a disk.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::collections::CollectMap;
use crate::format::identity::GroupId;
use crate::peers::metadata::NodeMetadata;
use crate::ports::limits::{SUBSCRIBER_NAME_BYTES_MAX, SUBSCRIBERS_MAX};
use crate::ports::metadata_store::Need;
use crate::ports::runtime::{self, Instant, Signal, lock};

/// A running subscriber reports its place at this interval, if that has changed.
pub(crate) const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// For this time after a report, the node assumes that the subscriber keeps its distance from the end of the log.
const FRESH_FOR: Duration = Duration::from_secs(15);

/// The subscribers of all groups of one node.
pub(crate) struct Bookmarks {
    metadata: Arc<NodeMetadata>,
    all: Arc<Mutex<BTreeMap<(GroupId, String), Bookmark>>>,
    /// Counts the changes.
    changes: Arc<AtomicU64>,
    /// The number of changes that are on disk. Locked during each save.
    saved: Arc<tokio::sync::Mutex<u64>>,
    /// Raised when a subscriber was added.
    pub(crate) additions: Signal,
}

struct Bookmark {
    need: Need,
    /// If the subscriber has moved: the time of its report, and the last applied log index then.
    moved: Option<(Instant, u64)>,
    /// The time at which the node first saw that the subscriber lacks a record, since its last move.
    behind_since: Option<Instant>,
}

/// What a subscriber probably needs now.
pub(super) struct Estimate {
    pub(super) name: String,
    pub(super) need: Need,
    /// Whether it lacks a record, and has not moved for some time.
    pub(super) is_stalled: bool,
}

impl Bookmarks {
    pub(crate) async fn load(metadata: Arc<NodeMetadata>) -> Bookmarks {
        let lost = |error: &io::Error| tracing::warn!(%error, "the node has lost its registered subscribers; they must register again");
        let loaded = metadata.load_registrations().await.inspect_err(lost).unwrap_or_default();
        let all = loaded
            .into_iter()
            .map(|(key, need)| (key, Bookmark { need, moved: None, behind_since: None }))
            .collect_map();
        Bookmarks {
            metadata,
            all: Arc::new(Mutex::new(all)),
            changes: Arc::default(),
            saved: Arc::default(),
            additions: Signal::default(),
        }
    }

    /// Adds, moves or removes a subscriber. Returns whether it was added or removed. The error is a sentence.
    pub(crate) fn set(
        &self,
        group: GroupId,
        name: &str,
        need: Option<Need>,
        applied: u64,
    ) -> Result<bool, String> {
        let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
        if !is_plain || !(1..=SUBSCRIBER_NAME_BYTES_MAX).contains(&name.len()) {
            return Err(format!(
                "invalid name of a subscriber: use 1 to {SUBSCRIBER_NAME_BYTES_MAX} letters, digits, `.`, `_` and `-`"
            ));
        }
        let (key, mut all) = ((group, name.to_owned()), lock(&self.all));
        let is_known = all.contains_key(&key);
        match need {
            Some(_) if !is_known && all.len() >= SUBSCRIBERS_MAX => {
                return Err(format!(
                    "{SUBSCRIBERS_MAX} subscribers are registered, and no more fit: unregister some"
                ));
            }
            Some(need) => {
                let before = all.get(&key);
                let has_moved = before.is_some_and(|before| before.need.next < need.next);
                let behind_since = before.and_then(|before| before.behind_since).filter(|_| !has_moved);
                all.insert(
                    key,
                    Bookmark { need, moved: has_moved.then(|| (Instant::now(), applied)), behind_since },
                );
                self.additions.raise();
            }
            None => drop(all.remove(&key)),
        }
        self.changes.fetch_add(1, Ordering::SeqCst);
        Ok(is_known != need.is_some())
    }

    /// Removes the subscribers of deleted groups. Nobody could unregister them any more.
    pub(crate) fn forget(&self, is_deleted: impl Fn(GroupId) -> bool) {
        let mut all = lock(&self.all);
        let before = all.len();
        all.retain(|(group, _), _| !is_deleted(*group));
        self.changes.fetch_add((before - all.len()) as u64, Ordering::SeqCst);
    }

    /// Returns when all changes so far are on disk. One write covers all callers that wait, and only one write runs at a time.
    pub(crate) async fn save(&self) -> io::Result<()> {
        let wanted = self.changes.load(Ordering::SeqCst);
        let mut saved = self.saved.clone().lock_owned().await;
        if *saved >= wanted {
            return Ok(());
        }
        let (metadata, all, changes) = (self.metadata.clone(), self.all.clone(), self.changes.clone());
        // The job owns the lock, because it continues when its caller gives up.
        runtime::blocking(move || {
            let covered = changes.load(Ordering::SeqCst);
            let current = lock(&all).iter().map(|(key, bookmark)| (key.clone(), bookmark.need)).collect_map();
            metadata.save_registrations(&current).map(|()| *saved = covered)
        })
        .await
    }

    pub(crate) fn is_empty(&self) -> bool {
        lock(&self.all).is_empty()
    }

    /// The subscribers of a group, each with the next record that it has reported.
    pub(crate) fn list(&self, group: GroupId) -> Vec<(String, u64)> {
        self.of_group(group, |name, bookmark| (name, bookmark.need.next))
    }

    /// The subscribers of a group whose last record has the log index `applied`.
    pub(super) fn estimates(&self, group: GroupId, applied: u64) -> Vec<Estimate> {
        let now = Instant::now();
        self.of_group(group, |name, Bookmark { need, moved, behind_since }| {
            let fresh = moved.filter(|(at, _)| at.until(now) < FRESH_FOR);
            let next = need.next.saturating_add(fresh.map_or(0, |(_, then)| applied.saturating_sub(then)));
            let is_stalled = need.next <= applied && behind_since.get_or_insert(now).until(now) >= FRESH_FOR;
            Estimate { name, need: Need { next, ..*need }, is_stalled }
        })
    }

    /// The lowest log index that a subscriber of the group has said it needs.
    pub(super) fn first_needed(&self, group: GroupId) -> Option<u64> {
        self.of_group(group, |_, bookmark| bookmark.need.next).into_iter().min()
    }

    fn of_group<T>(&self, group: GroupId, look: impl Fn(String, &mut Bookmark) -> T) -> Vec<T> {
        let mut all = lock(&self.all);
        let own = all.range_mut((group, String::new())..).take_while(|((of, _), _)| *of == group);
        own.map(|((_, name), bookmark)| look(name.clone(), bookmark)).collect()
    }
}
