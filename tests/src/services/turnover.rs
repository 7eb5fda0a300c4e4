//! A stream job that adds up amounts.

use lovebird::{Context, Keyed, StateMachine};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
pub struct Amount {
    account: String,
    cents: u32,
}

impl From<(String, u32)> for Amount {
    fn from((account, cents): (String, u32)) -> Amount {
        Amount { account, cents }
    }
}

impl Keyed for Amount {
    fn key(&self) -> &[u8] {
        self.account.as_bytes()
    }
}

#[derive(Default)]
pub struct Turnover(u64);

impl StateMachine for Turnover {
    type Command = Amount;
    type Reply = ();
    type Query = ();
    type Answer = u64;
    type Snapshot = u64;

    fn apply(&mut self, _: &Context, amount: Amount) {
        self.0 += u64::from(amount.cents);
    }

    fn query(&self, _: &Context, (): ()) -> u64 {
        self.0
    }

    fn snapshot(&self, _: u32) -> u64 {
        self.0
    }

    fn restore(&mut self, _: u32, sum: u64) {
        self.0 = sum;
    }
}
