//! A service that can break the rules of a state machine.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use lovebird::{Context, StateMachine};

/// A sum, whose clones share their state. It adds `fee` to each reply.
#[derive(Clone, Default)]
pub struct Account {
    pub sum: Arc<AtomicU64>,
    pub fee: u64,
}

impl Account {
    pub fn with_fee(fee: u64) -> Account {
        Account { fee, ..Account::default() }
    }
}

impl StateMachine for Account {
    type Command = u64;
    type Reply = u64;
    type Query = ();
    type Answer = u64;
    type Snapshot = u64;

    fn apply(&mut self, _: &Context, add: u64) -> u64 {
        self.sum.fetch_add(add, SeqCst) + add + self.fee
    }

    fn query(&self, _: &Context, (): ()) -> u64 {
        self.sum.load(SeqCst)
    }

    fn snapshot(&self, _version: u32) -> u64 {
        self.sum.load(SeqCst)
    }

    fn restore(&mut self, _version: u32, sum: u64) {
        self.sum.store(sum, SeqCst);
    }
}
