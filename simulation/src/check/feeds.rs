//! Compares the items that feeds deliver, and their ids, with the log.

use std::sync::{Arc, Mutex};

use bytes::Bytes;
use lovebird_feeds::ItemId;

use super::{Checker, Invariant, State};
use crate::lock;
use crate::service::{ProposalId, nanos};

/// What a destination must get, in the order of the log.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Promise {
    EachEventOnce,
    /// Repeats are allowed.
    EachCommand,
}

/// The log index of a record, and the number of an item in it.
type Place = (u64, u32);

#[derive(Debug)]
struct Item {
    place: Place,
    term: u64,
    time: u64,
    content: Bytes,
}

/// The destination of one feed. Clones share their progress.
#[derive(Clone)]
pub(crate) struct Destination {
    name: Arc<str>,
    promise: Promise,
    /// For each source group: its checker, and the place before which the destination has all items.
    groups: Arc<Mutex<Vec<(Checker, Place)>>>,
}

impl Destination {
    pub(crate) fn new(name: String, promise: Promise, sources: &[Checker]) -> Destination {
        let groups = sources.iter().map(|checker| (checker.clone(), (0, 0))).collect();
        Destination { name: name.into(), promise, groups: Arc::new(Mutex::new(groups)) }
    }

    /// Records that an encoded item has taken effect.
    pub(crate) fn on_item(&self, id: ItemId, content: Bytes) {
        let item =
            Item { place: (id.index(), id.number()), term: id.term(), time: nanos(id.time()), content };
        let (checker, next) = &mut lock(&self.groups)[id.group() as usize];
        let mut state = checker.state();
        let from = if self.promise == Promise::EachCommand { item.place.min(*next) } else { *next };
        let expected = self.first_item(&state, from);
        state.stats.subscriber_records += 1;
        let is_right = expected.as_ref().is_some_and(|expected| self.is_same(&state, expected, &item));
        state.require(is_right, Invariant::Subscription, || {
            format!("{} got a wrong item.\ngot: {item:?}\nexpected: {expected:?}", self.name)
        });
        *next = (id.index(), id.number() + 1).max(*next);
    }

    /// Records that the destination begins again with a state.
    pub(crate) fn on_state(&self, id: ItemId, digest: u64) {
        let (checker, next) = &mut lock(&self.groups)[id.group() as usize];
        let mut state = checker.state();
        state.stats.subscriber_states += 1;
        state.check_state(&self.name, id.index(), digest);
        *next = (id.index() + 1, 0);
    }

    /// Checks that the logs have no further item.
    pub(crate) fn check_complete(&self) {
        for (checker, next) in lock(&self.groups).iter() {
            let mut state = checker.state();
            let missing = self.first_item(&state, *next);
            state.require(missing.is_none(), Invariant::Subscription, || {
                format!(
                    "{} lacks an item, but its feed claims to have delivered everything.\n{missing:?}",
                    self.name
                )
            });
        }
    }

    fn is_same(&self, state: &State, one: &Item, other: &Item) -> bool {
        let has_same_content = match self.promise {
            Promise::EachEventOnce => one.content == other.content,
            Promise::EachCommand => (state.formatters.same_command)(&one.content, &other.content),
        };
        has_same_content && (one.place, one.term, one.time) == (other.place, other.term, other.time)
    }

    fn first_item(&self, state: &State, from: Place) -> Option<Item> {
        let mut items = state.records.range(from.0..).flat_map(|(_, record)| {
            let stamp = record.stamp;
            let contents: Vec<Bytes> = match self.promise {
                Promise::EachEventOnce => stamp.events().map(|event| event.to_string().into()).collect(),
                Promise::EachCommand => record.name.iter().map(|_| record.command.clone()).collect(),
            };
            (0..).zip(contents).map(move |(number, content)| Item {
                place: (stamp.index, number),
                term: stamp.term,
                time: stamp.time,
                content,
            })
        });
        items.find(|item| item.place >= from)
    }
}

impl Checker {
    /// The ids of the commands, in the order of the log.
    pub(crate) fn logged_commands(&self) -> Vec<ProposalId> {
        self.state().records.values().filter_map(|record| record.name).collect()
    }
}
