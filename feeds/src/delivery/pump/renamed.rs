//! Keeps a feed that was renamed from delivering all its records a second time.
//!
//! The cursors belong to the name, so to the registry a renamed feed is a new one. It is recognised by its *predecessor*: a feed of the
//! same source and kind that the registry knows, that the program lacks, and that may have had the same destination.

use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::Read;

use super::Task;
use super::retries::PAUSE_MAX;
use crate::delivery::registry::{Entry, INHERITED_MARK, Query, Registry};
use crate::delivery::runner::POLL_INTERVAL;
use crate::{Feed, Kind, Mode, SourceId, Start};

impl Task {
    /// Waits while this is a new feed with a predecessor. Returns `false` if the pump is stopped.
    pub(super) async fn outwait_predecessor(&mut self) -> bool {
        let feed = self.feed.clone();
        if feed.view.is_some() || feed.may_repeat {
            return true;
        }
        let place = self.place.clone();
        let read_registry = async || {
            let answered = place.registry().await.ok()?.query(Query::State, Read::Linearizable).await;
            answered.ok()?.answer.state()
        };
        loop {
            let known = self.board.registry();
            if is_registered(&feed, &known) {
                return true;
            }
            let mut old = self.predecessor(&known).await;
            if old.is_none() {
                // The copy may be too old to have the predecessor.
                let Some(fresh) = self.unless_stopped(read_registry()).await else { break };
                if let Some(fresh) = fresh {
                    old = self.predecessor(&fresh).await;
                    if old.is_none() {
                        return true;
                    }
                } else if place.node().is_none() {
                    // No status lists the feed of another process before its first claim.
                    lovebird_core::throttled!(warn, "the feed {} cannot reach its cluster yet", feed.name);
                }
            }
            let pause = if old.is_some() { PAUSE_MAX / 10 } else { POLL_INTERVAL };
            self.board.complain(&feed.name, old.map(|old| objection(&feed, &old)));
            if self.unless_stopped(runtime::sleep(pause)).await.is_none() {
                break;
            }
        }
        self.board.complain(&feed.name, None);
        false
    }

    /// The name of a feed that keeps this one from beginning.
    async fn predecessor(&mut self, registry: &Registry) -> Option<String> {
        if is_registered(&self.feed, registry) {
            return None;
        }
        for (name, other) in &registry.feeds {
            if reads_the_same(&self.feed, other)
                && !self.board.declares(name)
                && self.may_share_destination(name, other).await
            {
                return Some(name.clone());
            }
        }
        None
    }

    /// Whether this feed may bring its destination records that `other` has brought there, or still will.
    async fn may_share_destination(&mut self, name: &str, other: &Entry) -> bool {
        let is_removed = other.mode == Mode::Removed;
        match other.definition.kind {
            // The registry knows the target of a link.
            Kind::Link(_) => !(is_removed && self.feed.start == Start::Now),
            // It knows no other destination. So it takes the word of an operator who has ended the feed.
            _ if is_removed => false,
            Kind::ExactlyOnce => self.may_have_cursor(name, other).await,
            // Nothing tells two functions apart. But outside the nodes, each process has feeds of its own.
            _ => self.place.node().is_some() && other.lanes.values().any(|lane| lane.node.is_some()),
        }
    }

    /// Asks this feed's sink for a cursor of `other`. In doubt, it has one.
    async fn may_have_cursor(&mut self, name: &str, other: &Entry) -> bool {
        // One lane answers for all, so that each pump comes to the same result.
        let (group, mark) = marked_lane(other).unwrap_or((self.group, 0));
        // After a reshape, the cursors are under other numbers. And a trial must not reach the sink.
        if mark == INHERITED_MARK || self.place.may_be_trial().await {
            return true;
        }
        let question = self.feed.outlet.clone().has_cursor(SourceId::new(name, group));
        self.isolation.run(question).await.unwrap_or(true)
    }
}

/// Whether a claim would leave the feed's entry as it is. It replaces only that of a removed feed with another definition.
fn is_registered(feed: &Feed, registry: &Registry) -> bool {
    let stays = |entry: &Entry| entry.mode != Mode::Removed || entry.definition == feed.definition;
    registry.feeds.get(&feed.name).is_some_and(stays)
}

/// Whether two feeds have the same kind, and read a common log.
fn reads_the_same(new: &Feed, other: &Entry) -> bool {
    let ours = &new.definition;
    let theirs = &other.definition;
    let share_a_group = ours.only_group.is_none_or(|group| theirs.reads(group));
    ours.source == theirs.source && ours.kind == theirs.kind && share_a_group
}

/// The first group for which the sink of a feed has stored a cursor, and the mark of its checkpoint.
fn marked_lane(entry: &Entry) -> Option<(u32, u64)> {
    let mut marks = entry.lanes.iter().filter_map(|(group, lane)| Some((*group, lane.checkpoint?.mark)));
    marks.find(|(_, mark)| *mark != 0)
}

/// Says why a feed does not begin, and names the ways on.
fn objection(new: &Feed, old: &str) -> String {
    let otherwise = match new.definition.kind {
        Kind::Link(_) => "If it is another one".to_owned(),
        _ => format!("If that one is gone for good, run `lovebird feeds remove {old}`. If it runs elsewhere"),
    };
    format!(
        "it may repeat the records of the feed {old}, which has the same source, and which this program lacks. If it is that \
         feed, add `.formerly({old:?})`. {otherwise}, add `.allow_repeats()`"
    )
}
