//! The service: the stock of a shop.

use std::collections::BTreeMap;

use lovebird::{Context, StateMachine};
use serde::{Deserialize, Serialize};

/// Number of different items. The items are numbered from 0.
pub(crate) const ITEMS: u64 = 10;

/// A command to the shop.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Order {
    Deliver {
        item: u64,
        count: u64,
    },
    Sell {
        item: u64,
        count: u64,
    },
    /// Sells `count` pieces of one item. The shop chooses an item of which it has enough pieces.
    SellAnything {
        count: u64,
    },
}

/// The reply of the shop.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Receipt {
    /// The shop still has `count` of these items.
    Left {
        item: u64,
        count: u64,
    },
    OutOfStock,
}

/// The event of a sale.
#[derive(Serialize, Deserialize)]
pub(crate) struct Sold {
    pub(crate) count: u64,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Stock {
    counts: BTreeMap<u64, u64>,
    delivered: u64,
    sold: u64,
}

impl Stock {
    pub(crate) fn items(&self) -> u64 {
        self.counts.values().sum()
    }

    pub(crate) fn delivered(&self) -> u64 {
        self.delivered
    }

    pub(crate) fn sold(&self) -> u64 {
        self.sold
    }

    fn sell(&mut self, context: &Context, item: u64, count: u64) -> Receipt {
        let available = self.counts.entry(item).or_default();
        let Some(left) = available.checked_sub(count) else { return Receipt::OutOfStock };
        *available = left;
        self.sold += count;
        context.emit(&Sold { count });
        Receipt::Left { item, count: left }
    }
}

impl StateMachine for Stock {
    type Command = Order;
    type Reply = Receipt;
    type Query = u64;
    type Answer = u64;
    type Snapshot = Stock;

    fn apply(&mut self, context: &Context, order: Order) -> Receipt {
        match order {
            Order::Deliver { item, count } => {
                let available = self.counts.entry(item).or_default();
                *available += count;
                self.delivered += count;
                Receipt::Left { item, count: *available }
            }
            Order::Sell { item, count } => self.sell(context, item, count),
            Order::SellAnything { count } => {
                let found =
                    self.counts.iter().find(|(_, available)| **available >= count).map(|(item, _)| *item);
                found.map_or(Receipt::OutOfStock, |item| self.sell(context, item, count))
            }
        }
    }

    fn query(&self, _: &Context, item: u64) -> u64 {
        self.counts.get(&item).copied().unwrap_or(0)
    }

    fn snapshot(&self, _version: u32) -> Stock {
        self.clone()
    }

    fn restore(&mut self, _version: u32, snapshot: Stock) {
        *self = snapshot;
    }
}
