//! Three typical mistakes of replicated services. The simulator finds each of these mistakes.

use std::collections::HashMap;
use std::fmt::Debug;
use std::marker::PhantomData;
use std::time::SystemTime;

use lovebird::{Context, StateMachine};
use lovebird_simulation::workload::{Rng, Workload, mix};
use serde::{Deserialize, Serialize};

use super::stock::{ITEMS, Order, Receipt, Stock};
use super::workload::order;

/// This shop sells the first item in its hash table. The order of the table differs between replicas.
#[derive(Default)]
pub(crate) struct HashShop(HashMap<u64, u64>);

impl StateMachine for HashShop {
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
                (self.0.iter().find(|(_, available)| **available >= count).map(|(item, _)| *item), count)
            }
        };
        let Some(item) = item else { return Receipt::OutOfStock };
        let available = self.0.entry(item).or_default();
        let Some(left) = available.checked_sub(count) else { return Receipt::OutOfStock };
        *available = left;
        Receipt::Left { item, count: left }
    }

    fn query(&self, _: &Context, item: u64) -> u64 {
        self.0.get(&item).copied().unwrap_or(0)
    }

    fn snapshot(&self, _version: u32) -> HashMap<u64, u64> {
        self.0.clone()
    }

    fn restore(&mut self, _version: u32, snapshot: HashMap<u64, u64>) {
        self.0 = snapshot;
    }
}

pub(crate) struct HashOrder;

impl Workload for HashOrder {
    type Machine = HashShop;
    type Proposal = Order;
    type Notes = ();

    fn machine() -> HashShop {
        HashShop::default()
    }

    fn next(_client: u64, rng: &mut Rng) -> Order {
        order(rng)
    }

    fn query(_client: u64, rng: &mut Rng) -> u64 {
        rng.below(ITEMS)
    }

    /// The digest does not depend on the order of the table.
    fn digest(machine: &HashShop) -> u64 {
        machine.0.iter().map(|(item, count)| mix(mix(0, *item), *count)).fold(0, u64::wrapping_add)
    }
}

/// This shop stores the time of its last order. The shop reads this time from the replica's clock, so the replicas differ.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ClockShop {
    stock: Stock,
    last_ms: u64,
}

impl StateMachine for ClockShop {
    type Command = Order;
    type Reply = Receipt;
    type Query = u64;
    type Answer = u64;
    type Snapshot = ClockShop;

    fn apply(&mut self, context: &Context, order: Order) -> Receipt {
        // The correct code is `context.time()`, which is the same on every replica and in every replay.
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
        self.last_ms = now.map_or(0, |since| since.as_millis() as u64);
        self.stock.apply(context, order)
    }

    fn query(&self, context: &Context, item: u64) -> u64 {
        self.stock.query(context, item)
    }

    fn snapshot(&self, _version: u32) -> ClockShop {
        self.clone()
    }

    fn restore(&mut self, _version: u32, snapshot: ClockShop) {
        *self = snapshot;
    }
}

pub(crate) type OwnClock = ShopWorkload<ClockShop>;

/// In this shop, every tenth order is free, so the shop counts its orders. But the shop's snapshot does not contain the number of orders.
#[derive(Debug, Default)]
pub(crate) struct LoyaltyShop {
    stock: Stock,
    orders: u64,
}

impl StateMachine for LoyaltyShop {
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

    fn snapshot(&self, _version: u32) -> Stock {
        self.stock.clone()
    }

    fn restore(&mut self, _version: u32, snapshot: Stock) {
        self.stock = snapshot;
    }
}

pub(crate) type PartialSnapshot = ShopWorkload<LoyaltyShop>;

/// The workload for these wrong shops. The clients of the wrong shops send the same orders as the clients of the correct shop.
pub(crate) struct ShopWorkload<M>(PhantomData<fn() -> M>);

impl<M> Workload for ShopWorkload<M>
where
    M: StateMachine<Command = Order, Query = u64, Answer = u64, Reply: Debug> + Debug + Default,
{
    type Machine = M;
    type Proposal = Order;
    type Notes = ();

    fn machine() -> M {
        M::default()
    }

    fn next(_client: u64, rng: &mut Rng) -> Order {
        order(rng)
    }

    fn query(_client: u64, rng: &mut Rng) -> u64 {
        rng.below(ITEMS)
    }

    /// With this function, reports also name fields that the snapshot lacks.
    fn describe(machine: &M) -> String {
        format!("{machine:#?}")
    }
}
