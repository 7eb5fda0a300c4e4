//! Connects the service to the simulator.

use lovebird_simulation::plan::Chance;
use lovebird_simulation::workload::{After, Workload};

use crate::stock::{ITEMS, Order, Stock};

/// Clients deliver and buy items.
pub(crate) struct Shop;

impl Workload for Shop {
    type Machine = Stock;
    type Proposal = Order;
    type Notes = ();

    fn machine() -> Stock {
        Stock::default()
    }

    fn next(_client: u64, chance: &mut Chance) -> Order {
        order(chance)
    }

    fn query(_client: u64, chance: &mut Chance) -> u64 {
        chance.below(ITEMS)
    }

    fn check(after: &After<'_, Self>, (): &mut ()) -> Result<(), String> {
        let stock = after.machine;
        let (there, due) = (stock.items(), stock.delivered() - stock.sold());
        if there == due { Ok(()) } else { Err(format!("the shop has {there} items, but should have {due}")) }
    }
}

pub(crate) fn order(chance: &mut Chance) -> Order {
    let item = chance.below(ITEMS);
    match chance.below(3) {
        0 => Order::Deliver { item, count: chance.below(20) },
        1 => Order::Sell { item, count: chance.below(10) },
        _ => Order::SellAnything { count: chance.below(5) },
    }
}
