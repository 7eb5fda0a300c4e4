//! Keeps a link that was renamed from sending all its commands a second time.
//!
//! The cursors belong to the name, so to the registry a renamed link is a new one. It is recognised by its *predecessor*: a link between
//! the same groups that the registry knows, and that the program lacks.

use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::Read;

use super::Task;
use crate::delivery::registry::{Entry, Query, Registry};
use crate::delivery::runner::POLL_INTERVAL;
use crate::{Feed, Kind, Mode, Start};

impl Task {
    /// Waits while this is a new link with a predecessor. Returns `false` if the pump is stopped.
    pub(super) async fn outwait_predecessor(&mut self) -> bool {
        let feed = self.feed.clone();
        if !matches!(feed.definition.kind, Kind::Link(_)) || feed.may_repeat {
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
            let mut objection = self.objection(&known);
            if objection.is_none() {
                // The copy may be too old to have the predecessor.
                match self.unless_stopped(read_registry()).await {
                    None => return false,
                    Some(None) => {}
                    Some(Some(fresh)) => match self.objection(&fresh) {
                        None => return true,
                        found => objection = found,
                    },
                }
            }
            self.board.complain(&feed.name, objection);
            if self.unless_stopped(runtime::sleep(POLL_INTERVAL)).await.is_none() {
                self.board.complain(&feed.name, None);
                return false;
            }
        }
    }

    /// Says why this link must not begin.
    fn objection(&self, registry: &Registry) -> Option<String> {
        if is_registered(&self.feed, registry) {
            return None;
        }
        let mut others = registry.feeds.iter();
        let (old, _) =
            others.find(|(name, entry)| repeats(&self.feed, entry) && !self.board.declares(name))?;
        Some(format!(
            "it may repeat the commands of the link {old}, which has the same source and target, and which this program lacks. If \
             it is that link, add `.formerly({old:?})`. If it is another one, add `.allow_repeated_commands()`"
        ))
    }
}

/// Whether a claim would leave the feed's entry as it is. It replaces only that of a removed feed with another definition.
fn is_registered(feed: &Feed, registry: &Registry) -> bool {
    let stays = |entry: &Entry| entry.mode != Mode::Removed || entry.definition == feed.definition;
    registry.feeds.get(&feed.name).is_some_and(stays)
}

/// Whether a new link would bring its target records that `other` has brought there, or still will.
fn repeats(new: &Feed, other: &Entry) -> bool {
    let (ours, theirs) = (&new.definition, &other.definition);
    let share_a_group = ours.only_group.is_none_or(|group| theirs.reads(group));
    let begins_after_its_end = other.mode == Mode::Removed && new.start == Start::Now;
    ours.source == theirs.source && ours.kind == theirs.kind && share_a_group && !begins_after_its_end
}
