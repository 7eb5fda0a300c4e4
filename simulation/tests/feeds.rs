//! A workload's own feeds run in the simulator, with the types that they have in production.
#![cfg(madsim)]

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use lovebird::Keyed;
use lovebird::feeds::{InMemory, commands, events};
use lovebird_simulation::check::Invariant;
use lovebird_simulation::feeds::Feeds;
use lovebird_simulation::plan::{Plan, Rng};
use lovebird_simulation::run::Scenario;
use lovebird_simulation::workload::Workload;

use crate::mistakes::stock::{Order, Sold, Stock};
use crate::mistakes::workload::{Shop, order};

/// A shop with a correct link, a correct feed from a state, and a mistake.
struct Chain;

impl Keyed for Order {
    fn key(&self) -> &[u8] {
        b"all"
    }
}

impl Workload for Chain {
    type Machine = Stock;
    type Proposal = Order;
    type Notes = ();

    fn machine() -> Stock {
        Stock::default()
    }

    fn next(_: u64, rng: &mut Rng) -> Order {
        order(rng)
    }

    fn query(_: u64, _: &mut Rng) -> u64 {
        0
    }

    fn feeds(feeds: &mut Feeds<Stock>) {
        let mirror = feeds.target(1, Stock::default);
        let link = commands::<Stock>(feeds.source()).link::<Stock, _>("mirror", mirror.name(), Some);
        feeds.add(move |_| link.clone());
        feeds.check(move |stocks| compare("the mirror", mirror.read(|states| states[0].sold()), stocks));

        let sales = events::<Stock, Sold>(feeds.source());
        let sum = InMemory::new(|sum: &mut u64, _, sold: Sold| *sum += sold.count);
        let with_state = sales.clone().starting_with_state(|stock| [Sold { count: stock.sold() }]);
        let feed = with_state.exactly_once("sum", feeds.outside().sink(sum.clone()));
        feeds.add(move |_| feed.clone());
        feeds.check(move |stocks| compare("the sum", sum.read(0, |sum| *sum), stocks));

        // The mistake: this function ignores the ids, so it counts the repeats.
        let (outside, bill) = (feeds.outside(), Arc::new(AtomicU64::new(0)));
        let billed = bill.clone();
        let feed = sales.at_least_once("bill", move |_, sold| {
            let bill = bill.clone();
            outside.call(async move {
                bill.fetch_add(sold.count, Ordering::Relaxed);
                Ok(())
            })
        });
        feeds.add(move |_| feed.clone());
        feeds.check(move |stocks| compare("the bill", billed.load(Ordering::Relaxed), stocks));
    }
}

fn compare(name: &str, found: u64, stocks: &[Stock]) -> Result<(), String> {
    let sold = stocks[0].sold();
    if found == sold { Ok(()) } else { Err(format!("{name} has {found}, not {sold}")) }
}

#[test]
fn report_of_the_template_has_each_sale_of_many_groups() {
    let outcome = Scenario::replicated::<Shop>("stock").plan(Plan::with_groups_and_feeds(1, "stock")).run();
    assert!(outcome.broken().is_none(), "{outcome}");
}

#[test]
fn only_the_function_that_counts_repeats_fails_its_check() {
    let scenario = Scenario::replicated::<Chain>("chain");
    let mut outcomes = (1..=10).map(|seed| scenario.plan(Plan::with_feeds(seed, "chain")).run());
    let outcome = outcomes.find(|outcome| outcome.broken().is_some()).expect("no seed has repeated an item");
    let [violation] = &outcome.stats.violations[..] else { panic!("{outcome}") };
    assert!(
        violation.invariant == Invariant::Workload && violation.message.contains("the bill"),
        "{outcome}"
    );
}
