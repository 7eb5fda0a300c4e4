//! Three typical mistakes of replicated services. The simulator finds each of these mistakes.

use std::collections::HashMap;
use std::fmt::Debug;
use std::marker::PhantomData;
use std::time::SystemTime;

use lovebird::{Context, StateMachine};
use lovebird_simulation::plan::Chance;
use lovebird_simulation::workload::{Workload, mix};
use serde::{Deserialize, Serialize};

use crate::stock::{ITEMS, Order, Receipt, Stock};
use crate::workload::order;

/// This shop sells the first item in its hash table. The order of the table differs between replicas.
#[derive(Default)]
pub(crate) struct Unordered(HashMap<u64, u64>);

impl StateMachine for Unordered {
    type Command = Order;
    type Reply = Receipt;
    type Query = u64;
    type Answer = u64;
    type Snapshot = HashMap<u64, u64>;

    fn apply(&mut self, _context: &Context, order: Order) -> Receipt {
        let (item, count) = match order {
            Order::Deliver { item, count } => {
                *self.0.entry(item).or_default() += count;
                return Receipt::Left { item, count: self.0[&item] };
            }
            Order::Sell { item, count } => (Some(item), count),
            Order::SellAnything { count } => {
                (self.0.iter().find(|(_, there)| **there >= count).map(|(item, _)| *item), count)
            }
        };
        let Some(item) = item else { return Receipt::OutOfStock };
        let there = self.0.entry(item).or_default();
        let Some(left) = there.checked_sub(count) else { return Receipt::OutOfStock };
        *there = left;
        Receipt::Left { item, count: left }
    }

    fn query(&self, _: &Context, item: u64) -> u64 {
        self.0.get(&item).copied().unwrap_or(0)
    }

    fn snapshot(&self) -> HashMap<u64, u64> {
        self.0.clone()
    }

    fn restore(&mut self, snapshot: HashMap<u64, u64>) {
        self.0 = snapshot;
    }
}

pub(crate) struct HashOrder;

impl Workload for HashOrder {
    type Machine = Unordered;
    type Proposal = Order;
    type Notes = ();

    fn machine() -> Unordered {
        Unordered::default()
    }

    fn next(_client: u64, chance: &mut Chance) -> Order {
        order(chance)
    }

    fn query(_client: u64, chance: &mut Chance) -> u64 {
        chance.below(ITEMS)
    }

    /// The digest does not depend on the order of the table.
    fn digest(machine: &Unordered) -> u64 {
        machine.0.iter().map(|(item, count)| mix(mix(0, *item), *count)).fold(0, u64::wrapping_add)
    }
}

/// This shop stores the time of its last order. The shop reads this time from the replica's clock, so the replicas differ.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Clocked {
    stock: Stock,
    last_ms: u64,
}

impl StateMachine for Clocked {
    type Command = Order;
    type Reply = Receipt;
    type Query = u64;
    type Answer = u64;
    type Snapshot = Clocked;

    fn apply(&mut self, context: &Context, order: Order) -> Receipt {
        // The correct code is `context.time()`, which is the same on every replica and in every replay.
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
        self.last_ms = now.map_or(0, |since| since.as_millis() as u64);
        self.stock.apply(context, order)
    }

    fn query(&self, context: &Context, item: u64) -> u64 {
        self.stock.query(context, item)
    }

    fn snapshot(&self) -> Clocked {
        self.clone()
    }

    fn restore(&mut self, snapshot: Clocked) {
        *self = snapshot;
    }
}

pub(crate) type OwnClock = Selling<Clocked>;

/// In this shop, every tenth order is free, so the shop counts its orders. But the shop's snapshot does not contain the number of orders.
#[derive(Default)]
pub(crate) struct Counting {
    stock: Stock,
    orders: u64,
}

impl StateMachine for Counting {
    type Command = Order;
    type Reply = (Receipt, bool);
    type Query = u64;
    type Answer = u64;
    type Snapshot = Stock;

    fn apply(&mut self, context: &Context, order: Order) -> (Receipt, bool) {
        self.orders += 1;
        (self.stock.apply(context, order), self.orders.is_multiple_of(10))
    }

    fn query(&self, context: &Context, item: u64) -> u64 {
        self.stock.query(context, item)
    }

    fn snapshot(&self) -> Stock {
        self.stock.clone()
    }

    fn restore(&mut self, snapshot: Stock) {
        self.stock = snapshot;
    }
}

pub(crate) type Forgetful = Selling<Counting>;

/// The workload for these wrong shops. The clients of the wrong shops send the same orders as the clients of the correct shop.
pub(crate) struct Selling<M>(PhantomData<fn() -> M>);

impl<M> Workload for Selling<M>
where
    M: StateMachine<Command = Order, Query = u64, Answer = u64, Reply: Debug> + Default,
{
    type Machine = M;
    type Proposal = Order;
    type Notes = ();

    fn machine() -> M {
        M::default()
    }

    fn next(_client: u64, chance: &mut Chance) -> Order {
        order(chance)
    }

    fn query(_client: u64, chance: &mut Chance) -> u64 {
        chance.below(ITEMS)
    }
}
