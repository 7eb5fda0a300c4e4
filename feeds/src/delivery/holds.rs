//! Decides how much of a group's log a node keeps for the feeds.

use lovebird_core::format::directory::FEEDS_NAME;
use lovebird_core::ports::extension::{Hold, Holder};

use super::feed::HOLD_BYTES;
use super::registry::{Definition, Lane, Mode, Registry};
use super::runner::Terms;
use crate::{FIRST, Feed};

/// A group that feeds can read.
#[derive(Clone, Copy)]
pub(super) struct SourceGroup<'a> {
    name: &'a str,
    number: u32,
}

impl<'a> SourceGroup<'a> {
    /// `None` for the directory and the registry.
    pub(super) fn of(label: &'a str) -> Option<Self> {
        match label.split_once('/') {
            Some((FEEDS_NAME, _)) => None,
            Some((name, number)) => Some(SourceGroup { name, number: number.parse().ok()? }),
            None => (label == "0").then_some(SourceGroup { name: FIRST, number: 0 }),
        }
    }

    fn is_read_by(self, feed: &Definition) -> bool {
        feed.source == self.name && feed.reads(self.number)
    }
}

/// How much a node knows of its cluster's feeds.
#[derive(Clone, Copy)]
pub(super) enum Knowledge {
    Nothing,
    /// Its copy of the registry may lack whole feeds.
    Unconfirmed,
    Whole,
}

/// All who may need a node's logs.
pub(super) struct Readers<'a> {
    pub(super) knowledge: Knowledge,
    pub(super) registry: &'a Registry,
    /// The feeds of the node's program.
    pub(super) own: Vec<(&'a Feed, Terms)>,
}

impl Readers<'_> {
    pub(super) fn holds_on(&self, group: SourceGroup<'_>) -> Vec<(Holder, Hold)> {
        // A feed of which the node has not heard yet may need any record.
        let mut holds = match self.knowledge {
            Knowledge::Nothing => vec![(Holder::UnknownFeeds, Hold { after: 0, bytes: u64::MAX })],
            Knowledge::Unconfirmed => vec![(Holder::UnknownFeeds, Hold { after: 0, bytes: HOLD_BYTES })],
            Knowledge::Whole => Vec::new(),
        };
        holds.extend(registered(self.registry, group).map(|(name, hold)| (Holder::Feed(name.clone()), hold)));
        // The program may have a new feed, a view, or a higher cap than the registry knows.
        for (feed, terms) in
            self.own.iter().filter(|(feed, terms)| terms.holds_log && group.is_read_by(&feed.definition))
        {
            if let Some(after) = self.cursor(feed, group.number) {
                holds.push((Holder::Feed(feed.name.clone()), Hold { after, bytes: terms.hold_bytes }));
            }
        }
        holds
    }

    /// `None` if the registry does not let this feed of the program run.
    fn cursor(&self, feed: &Feed, number: u32) -> Option<u64> {
        match (&feed.view, self.registry.feeds.get(&feed.name)) {
            (Some(view), _) => Some(view.borrow().get(&number).map_or(0, Lane::index)),
            (None, None) => Some(0),
            (None, Some(entry)) if entry.mode == Mode::Removed || entry.definition != feed.definition => None,
            (None, Some(entry)) => Some(entry.lane(number).index()),
        }
    }
}

fn registered<'a>(
    registry: &'a Registry,
    group: SourceGroup<'a>,
) -> impl Iterator<Item = (&'a String, Hold)> {
    let readers = registry
        .feeds
        .iter()
        .filter(move |(_, entry)| entry.mode != Mode::Removed && group.is_read_by(&entry.definition));
    readers.map(move |(name, entry)| {
        (name, Hold { after: entry.lane(group.number).index(), bytes: entry.hold_bytes })
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::delivery::registry::Order;
    use crate::delivery::registry::tests::{delivered_up_to, feed, order};

    fn readers<'a>(registry: &'a Registry, own: &'a Feed) -> Readers<'a> {
        Readers { knowledge: Knowledge::Whole, registry, own: vec![(own, Terms::of(own))] }
    }

    fn holds(readers: &Readers<'_>, label: &str) -> Vec<(u64, u64)> {
        readers
            .holds_on(SourceGroup::of(label).unwrap())
            .iter()
            .map(|(_, hold)| (hold.after, hold.bytes))
            .collect()
    }

    #[test]
    fn a_feed_holds_its_own_source_from_each_cursor_with_the_old_and_the_new_cap() {
        let registry = delivered_up_to(7);
        let own = feed().hold_bytes(500);
        let readers = readers(&registry, &own);
        assert_eq!(holds(&readers, "orders/0"), [(7, 100), (7, 500)]);
        assert_eq!(holds(&readers, "orders/1"), [(0, 100), (0, 500)]);
        assert_eq!(holds(&readers, "0"), []);
    }

    #[test]
    fn a_removed_feed_holds_nothing() {
        let mut registry = delivered_up_to(7);
        order(&mut registry, 1, Order::Remove).unwrap();
        assert_eq!(holds(&readers(&registry, &feed()), "orders/0"), []);
    }

    #[test]
    fn a_node_that_does_not_know_all_feeds_holds_each_log() {
        for (knowledge, bytes) in [(Knowledge::Nothing, u64::MAX), (Knowledge::Unconfirmed, HOLD_BYTES)] {
            assert_eq!(
                holds(&Readers { knowledge, ..readers(&Registry::default(), &feed()) }, "0"),
                [(0, bytes)]
            );
        }
    }

    #[test]
    fn a_new_feed_holds_the_whole_log_unless_its_plugin_lets_it_rest() {
        let registry = Registry::default();
        let own = feed();
        let mut readers = readers(&registry, &own);
        assert_eq!(holds(&readers, "orders/0"), [(0, 100)]);
        readers.own[0].1.holds_log = false;
        assert_eq!(holds(&readers, "orders/0"), []);
    }
}
