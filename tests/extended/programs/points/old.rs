//! The old build of the service: version 1. It knows nothing about later versions.

use std::collections::BTreeMap;

use lovebird::{Context, StateMachine};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
pub enum Command {
    /// Adds 1 point to an account. The reply is the new balance.
    Earn(String),
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Points {
    balances: BTreeMap<String, u64>,
}

impl StateMachine for Points {
    type Command = Command;
    type Reply = u64;
    type Query = ();
    type Answer = BTreeMap<String, u64>;
    type Snapshot = Points;

    fn apply(&mut self, _: &Context, Command::Earn(account): Command) -> u64 {
        let balance = self.balances.entry(account).or_default();
        *balance += 1;
        *balance
    }

    fn query(&self, _: &Context, (): ()) -> Self::Answer {
        self.balances.clone()
    }

    fn snapshot(&self, _version: u32) -> Points {
        self.clone()
    }

    fn restore(&mut self, _version: u32, snapshot: Points) {
        *self = snapshot;
    }
}
