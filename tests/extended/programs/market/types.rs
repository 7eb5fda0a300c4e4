//! The services of the program `market`. Its tests use them for their clients.

use std::collections::BTreeMap;

use lovebird::schemas::{JsonSchema, schemars};
use lovebird::{Context, Keyed, PrimaryBackup, StateMachine};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Order {
    pub(crate) item: String,
    pub(crate) count: u64,
}

impl Keyed for Order {
    fn key(&self) -> &[u8] {
        self.item.as_bytes()
    }
}

#[derive(Clone, Default)]
pub(crate) struct Totals(BTreeMap<String, u64>);

impl StateMachine for Totals {
    type Command = Order;
    type Reply = u64;
    type Query = String;
    type Answer = u64;
    type Snapshot = BTreeMap<String, u64>;

    fn apply(&mut self, _: &Context, order: Order) -> u64 {
        let total = self.0.entry(order.item).or_default();
        *total = total.saturating_add(order.count);
        *total
    }

    fn query(&self, _: &Context, item: String) -> u64 {
        self.0.get(&item).copied().unwrap_or(0)
    }

    fn snapshot(&self, _: u32) -> Self::Snapshot {
        self.0.clone()
    }

    fn restore(&mut self, _: u32, totals: Self::Snapshot) {
        self.0 = totals;
    }
}

/// A request has another type than its command.
impl PrimaryBackup for Totals {
    type Request = String;

    fn execute(&self, _: &Context, item: String) -> Order {
        Order { item, count: 1 }
    }
}
