//! The feeds of a workload that declares none. They test the library.
//!
//! | feed | reads | must get |
//! |---|---|---|
//! | `sink` | events | each item once, in order |
//! | `function` | commands | each item, without a gap. Earlier ones may come again |
//! | `link` | commands | none to three entries for each command, once and in order, in the [`Ledger`] of their key |
//! | `view` | events | on each node: a state, and then each item once |
//! | [`FOREIGN`] | events | nothing, because its sink has a cursor of another log |

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lovebird_core::client::Keyed;
use lovebird_core::format::directory::group_of;
use lovebird_core::ports::runtime;
use lovebird_core::service::context::Context;
use lovebird_core::service::state_machine::StateMachine;
use lovebird_feeds::{Batch, Cursor, Feed, InMemory, Sink, SinkError, SourceId, commands, events, runner};
use serde::{Deserialize, Serialize};

use super::{LinkTarget, Setup};
use crate::check::{Checker, Destination, Invariant, Promise};
use crate::lock;
use crate::plan::Rng;
use crate::service::{ProposalId, Subject, encode};

/// The name of the feed that must be lost.
pub(crate) const FOREIGN: &str = "foreign";

/// Shorter than the delays of [`Outside`](super::Outside), so that a pump's next delivery can overtake its last one.
const TIMEOUT: Duration = Duration::from_secs(1);

const LEDGERS: u32 = 2;

/// The view of each node.
type Views = BTreeMap<u64, (Destination, InMemory<(), u64>)>;

pub(crate) struct Standard {
    sources: Vec<Checker>,
    destinations: [Destination; 2],
    views: Arc<Mutex<Views>>,
    ledgers: LinkTarget<Ledger>,
    /// The feeds that a process beside the nodes may run, too.
    pub(crate) portable: runner::Plan,
}

impl Standard {
    pub(super) fn declare<S: Subject>(setup: &mut Setup, seed: u64) -> Standard {
        let (events, commands) =
            (events::<S::Service, u64>(setup.source), commands::<S::Service>(setup.source));
        let (sources, outside) = (setup.sources.clone(), setup.outside.clone());
        let sink = Destination::new("the sink".to_owned(), Promise::EachEventOnce, &sources);
        let function = Destination::new("the function".to_owned(), Promise::EachCommand, &sources);
        let (destinations, ledgers) =
            ([sink.clone(), function.clone()], setup.target(LEDGERS, Ledger::default));
        let feeds = [
            events.clone().exactly_once("sink", outside.sink(store(sink))),
            commands.clone().at_least_once("function", move |id, command| {
                let (function, command) = (function.clone(), encode::<S::Service>(&command));
                outside.call(async move {
                    function.on_item(id, command);
                    Ok(())
                })
            }),
            commands.link::<Ledger, _>("link", ledgers.name(), |command| Entry::all_of(command.name)),
        ];
        let portable = add_all(setup, feeds, seed);

        let foreign = events.clone().only_group(0).exactly_once(FOREIGN, ForeignSink(sources[0].clone()));
        // If this feed held the log, the holds of the others would not be tested.
        setup.add(move |_| foreign.clone().hold_bytes(0));

        let standard =
            Standard { sources: sources.clone(), destinations, views: Arc::default(), ledgers, portable };
        let (views, with_state) =
            (standard.views.clone(), events.starting_with_state(|state| [state.digest]));
        setup.add(move |node| {
            with_state.clone().view("view", open_view(&mut lock(&views), node, &sources)).feed()
        });
        standard
    }

    /// Checks that all destinations have everything. Only the views of `members` count.
    pub(crate) fn check_complete(&self, members: &[u64]) {
        let views = lock(&self.views);
        self.destinations
            .iter()
            .chain(members.iter().map(|node| &views[node].0))
            .for_each(Destination::check_complete);
        self.ledgers.read(|ledgers| {
            for (number, ledger) in (0..).zip(ledgers) {
                self.sources.iter().for_each(|source| check_ledger(source, number, ledger));
            }
        });
    }
}

/// Gives the feeds their settings, and adds them to the nodes and to a plan of their own.
fn add_all(setup: &mut Setup, feeds: [Feed; 3], seed: u64) -> runner::Plan {
    let (mut rng, mut plan) = (Rng::new(seed, 16), runner::Plan::default());
    for feed in feeds {
        let feed = feed.timeout(TIMEOUT).batch_records(*rng.one_of(&[5, 1000]));
        plan.add(feed.clone());
        setup.add(move |_| feed.clone());
    }
    plan
}

/// A sink that shows each item to the checker when it commits.
fn store(destination: Destination) -> InMemory<(), u64> {
    InMemory::new(move |_: &mut (), id, item: u64| match id.term() {
        0 => destination.on_state(id, item),
        _ => destination.on_item(id, item.to_string().into()),
    })
}

/// At half of a node's starts, its view is empty, as if it was in memory.
fn open_view(views: &mut Views, node: u64, sources: &[Checker]) -> InMemory<(), u64> {
    if !views.contains_key(&node) || runtime::random_u64().is_multiple_of(2) {
        let destination =
            Destination::new(format!("the view of node {node}"), Promise::EachEventOnce, sources);
        views.insert(node, (destination.clone(), store(destination)));
    }
    views[&node].1.clone()
}

/// Compares what one ledger has from one source with that source's log.
fn check_ledger(source: &Checker, number: u32, ledger: &[Entry]) {
    let commands = source.logged_commands();
    let own: BTreeSet<ProposalId> = commands.iter().copied().collect();
    let mut found = ledger.iter().copied().filter(|entry| own.contains(&entry.command));
    let expected =
        commands.into_iter().flat_map(Entry::all_of).filter(|entry| group_of(entry.key(), LEDGERS) == number);
    let mut pairs = expected.map(Some).chain([None]).map(|expected| (expected, found.next()));
    if let Some((expected, found)) = pairs.find(|(expected, found)| expected != found) {
        let message = format!("the link's target {number} has {found:?} in the place of {expected:?}");
        source.violation(Invariant::Subscription, message);
    }
}

/// The target of the link. It lists its commands.
#[derive(Default)]
struct Ledger(Vec<Entry>);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Entry {
    command: ProposalId,
    key: [u8; 1],
}

impl Entry {
    fn all_of(command: ProposalId) -> Vec<Entry> {
        (0..command.number % 4).map(|part| Entry { command, key: [(command.number + part) as u8] }).collect()
    }
}

impl Keyed for Entry {
    fn key(&self) -> &[u8] {
        &self.key
    }
}

impl StateMachine for Ledger {
    type Command = Entry;
    type Reply = ();
    type Query = ();
    type Answer = ();
    type Snapshot = Vec<Entry>;

    fn apply(&mut self, _: &Context, entry: Entry) {
        self.0.push(entry);
    }

    fn query(&self, _: &Context, (): ()) {}

    fn snapshot(&self, _: u32) -> Vec<Entry> {
        self.0.clone()
    }

    fn restore(&mut self, _: u32, entries: Vec<Entry>) {
        self.0 = entries;
    }
}

/// A sink that another cluster has fed before.
struct ForeignSink(Checker);

impl Sink<u64> for ForeignSink {
    async fn cursor(&self, _: &SourceId) -> Result<Option<Cursor>, SinkError> {
        Ok(Some("0:17-5a1b0c2d3e4f6071-18a2b3c4d5e6f708".parse()?))
    }

    async fn deliver(&self, batch: Batch<u64>) -> Result<(), SinkError> {
        let message = format!("a sink with a cursor of another log got the records up to {}", batch.cursor);
        self.0.violation(Invariant::Subscription, message);
        Ok(())
    }
}
