//! The second release. An account can refuse transfers, a hold can have its own time, and a withdrawal costs a fee.

use std::time::{Duration, SystemTime};

use lovebird::{Context, DiskStateMachine, Keyed, store::Result};
use lovebird_sqlite::{SqliteStore, Transaction, View};
use serde::{Deserialize, Serialize};

use super::Mistake;
use super::ledger::{Event, HOLD_TIME, Ledger, Query, Reply, SCHEMA, Transfer};

// `VERSION` and `version_needed` have no `self`. So their mistakes are a parameter of the type.
pub(crate) const ALL_DECLARED: u8 = 0;
pub(crate) const COMMAND_UNDECLARED: u8 = 1;
pub(crate) const FIELD_UNDECLARED: u8 = 2;
pub(crate) const VERSION_UNDECLARED: u8 = 3;

const FEE_CENTS: i64 = 2;

#[derive(Serialize, Deserialize)]
pub(crate) enum Command {
    Deposit {
        account: String,
        cents: i64,
    },
    Withdraw {
        account: String,
        cents: i64,
    },
    Send(Transfer),
    Receive(Transfer),
    Refund(Transfer),
    Hold {
        account: String,
        cents: i64,
        #[serde(default)]
        seconds: Option<u64>,
    },
    Capture {
        account: String,
        id: i64,
    },
    Block {
        account: String,
        is_blocked: bool,
    },
}

impl Keyed for Command {
    fn key(&self) -> &[u8] {
        match self {
            Command::Send(transfer) | Command::Refund(transfer) => transfer.from.as_bytes(),
            Command::Receive(transfer) => transfer.to.as_bytes(),
            Command::Deposit { account, .. }
            | Command::Withdraw { account, .. }
            | Command::Hold { account, .. }
            | Command::Capture { account, .. }
            | Command::Block { account, .. } => account.as_bytes(),
        }
    }
}

pub(crate) struct Wallet<const DECLARED: u8>(pub(super) Ledger);

impl<const DECLARED: u8> DiskStateMachine for Wallet<DECLARED> {
    type Store = SqliteStore;
    type Command = Command;
    type Reply = Reply;
    type Query = Query;
    type Answer = i64;

    const VERSION: u32 = if DECLARED == VERSION_UNDECLARED { 1 } else { 2 };

    fn version_needed(command: &Command) -> u32 {
        match command {
            Command::Block { .. } if DECLARED != COMMAND_UNDECLARED => 2,
            Command::Hold { seconds: Some(_), .. } if DECLARED != FIELD_UNDECLARED => 2,
            _ => 1,
        }
    }

    fn migrate(&self, db: &mut Transaction, version: u32) -> Result<()> {
        if version == 1 {
            db.execute_batch(SCHEMA)?;
        }
        let column_since = if self.0.mistake == Mistake::EditedMigration { 1 } else { 2 };
        if version == column_since {
            db.execute_batch(match self.0.mistake {
                Mistake::ColumnWithoutDefault => "ALTER TABLE accounts ADD is_blocked INTEGER NOT NULL",
                _ => "ALTER TABLE accounts ADD is_blocked INTEGER NOT NULL DEFAULT 0",
            })?;
        }
        Ok(())
    }

    fn apply(&self, db: &mut Transaction, context: &Context, command: Command) -> Result<Reply> {
        let is_new = context.version() >= 2;
        match command {
            Command::Deposit { account, cents } => {
                if is_new {
                    db.execute("INSERT OR IGNORE INTO accounts VALUES (?1, 0, FALSE)", [&account])?;
                }
                self.0.deposit(db, &account, cents)
            }
            Command::Withdraw { account, cents } => {
                let fee = if is_new || self.0.mistake == Mistake::EarlyFee { FEE_CENTS } else { 0 };
                self.0.withdraw(db, context, account, cents + fee)
            }
            Command::Send(transfer) => self.0.send(db, context, transfer),
            Command::Receive(transfer) => {
                let select = "SELECT count(*) FROM accounts WHERE name = ?1 AND is_blocked";
                let reads_column = is_new || self.0.mistake == Mistake::EarlyColumn;
                if reads_column && db.query_row(select, [&transfer.to], |row| row.get(0))? {
                    context.emit(&Event::Bounced(transfer));
                    return Ok(Reply::Refused);
                }
                self.0.receive(db, context, transfer)
            }
            Command::Refund(transfer) => self.0.deposit(db, &transfer.from, transfer.cents),
            Command::Hold { account, cents, seconds } => {
                self.0.hold(db, context, &account, cents, seconds.map_or(HOLD_TIME, Duration::from_secs))
            }
            Command::Capture { account, id } => self.0.capture(db, context, account, id),
            Command::Block { account, is_blocked } => {
                db.execute("UPDATE accounts SET is_blocked = ?2 WHERE name = ?1", (account, is_blocked))?;
                Ok(Reply::Done)
            }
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
