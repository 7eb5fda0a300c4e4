//! The first release.

use std::time::SystemTime;

use lovebird::{Context, DiskStateMachine, Keyed, store::Result};
use lovebird_sqlite::{SqliteStore, Transaction, View};
use serde::{Deserialize, Serialize};

use super::ledger::{HOLD_TIME, Ledger, Query, Reply, SCHEMA, Transfer};

#[derive(Serialize, Deserialize)]
pub(super) enum Command {
    Deposit { account: String, cents: i64 },
    Withdraw { account: String, cents: i64 },
    Send(Transfer),
    Receive(Transfer),
    Refund(Transfer),
    Hold { account: String, cents: i64 },
    Capture { account: String, id: i64 },
}

impl Keyed for Command {
    fn key(&self) -> &[u8] {
        match self {
            Command::Send(transfer) | Command::Refund(transfer) => transfer.from.as_bytes(),
            Command::Receive(transfer) => transfer.to.as_bytes(),
            Command::Deposit { account, .. }
            | Command::Withdraw { account, .. }
            | Command::Hold { account, .. }
            | Command::Capture { account, .. } => account.as_bytes(),
        }
    }
}

pub(super) struct Wallet(pub(super) Ledger);

impl DiskStateMachine for Wallet {
    type Store = SqliteStore;
    type Command = Command;
    type Reply = Reply;
    type Query = Query;
    type Answer = i64;

    fn migrate(&self, db: &mut Transaction, _version: u32) -> Result<()> {
        Ok(db.execute_batch(SCHEMA)?)
    }

    fn apply(&self, db: &mut Transaction, context: &Context, command: Command) -> Result<Reply> {
        match command {
            Command::Deposit { account, cents } => self.0.deposit(db, &account, cents),
            Command::Withdraw { account, cents } => self.0.withdraw(db, context, account, cents),
            Command::Send(transfer) => self.0.send(db, context, transfer),
            Command::Receive(transfer) => self.0.receive(db, context, transfer),
            Command::Refund(transfer) => self.0.deposit(db, &transfer.from, transfer.cents),
            Command::Hold { account, cents } => self.0.hold(db, context, &account, cents, HOLD_TIME),
            Command::Capture { account, id } => self.0.capture(db, context, account, id),
        }
    }

    fn next_wake(&self, db: &Transaction) -> Result<Option<SystemTime>> {
        self.0.next_expiry(db)
    }

    fn wake(&self, db: &mut Transaction, context: &Context) -> Result<()> {
        self.0.expire(db, context)
    }

    fn query(&self, db: &View, _: &Context, query: Query) -> Result<i64> {
        self.0.answer(db, query)
    }
}
