//! Connects the service to the simulator.

use lovebird::feeds::{InMemory, events};
use lovebird_simulation::feeds::Feeds;
use lovebird_simulation::workload::{CheckInput, Rng, Workload};

use super::stock::{ITEMS, Order, Sold, Stock};

/// Clients deliver and buy items.
pub(crate) struct Shop;

impl Workload for Shop {
    type Machine = Stock;
    type Proposal = Order;
    type Notes = ();

    fn machine() -> Stock {
        Stock::default()
    }

    fn next(_client: u64, rng: &mut Rng) -> Order {
        order(rng)
    }

    fn query(_client: u64, rng: &mut Rng) -> u64 {
        rng.below(ITEMS)
    }

    fn check(input: &CheckInput<'_, Self>, (): &mut ()) -> Result<(), String> {
        let stock = input.machine;
        let available = stock.items();
        let expected = stock.delivered() - stock.sold();
        if available == expected {
            Ok(())
        } else {
            Err(format!("the shop has {available} items, but should have {expected}"))
        }
    }

    fn feeds(feeds: &mut Feeds<Stock>) {
        let report = InMemory::new(|sum: &mut u64, _, sold: Sold| *sum += sold.count);
        let sink = feeds.outside().sink(report.clone());
        let feed = events::<Stock, Sold>(feeds.source()).exactly_once("report", sink);
        feeds.add(move |_node| feed.clone());
        feeds.check(move |stocks| {
            let sold: u64 = stocks.iter().map(Stock::sold).sum();
            let reported: u64 = report.read_all(|sums| sums.sum());
            if reported == sold { Ok(()) } else { Err(format!("sold {sold}, but reported {reported}")) }
        });
    }
}

pub(crate) fn order(rng: &mut Rng) -> Order {
    let item = rng.below(ITEMS);
    match rng.below(3) {
        0 => Order::Deliver { item, count: rng.below(20) },
        1 => Order::Sell { item, count: rng.below(10) },
        _ => Order::SellAnything { count: rng.below(5) },
    }
}
