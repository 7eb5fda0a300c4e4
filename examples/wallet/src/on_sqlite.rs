//! The wallet on SQLite. Its last two methods let it take over from the version in memory, and move into more groups.

use std::time::SystemTime;

use lovebird::reshape::{MemorySnapshot, OwnedKeys};
use lovebird::store::Result;
use lovebird::{Context, DiskStateMachine};
use lovebird_sqlite::rusqlite::OptionalExtension;
use lovebird_sqlite::{SqliteStore, Transaction, View};

use crate::{Balance, Command, Payment, Reply, in_memory, time_of, unix_ms};

pub struct Wallet;

impl DiskStateMachine for Wallet {
    type Store = SqliteStore;
    type Command = Command;
    type Reply = Reply;
    type Query = String;
    type Answer = Option<Balance>;

    fn migrate(&self, db: &mut Transaction, version: u32) -> Result<()> {
        if version == 1 {
            db.execute_batch(
                "CREATE TABLE accounts (name TEXT PRIMARY KEY, cents INTEGER NOT NULL) WITHOUT ROWID;
                 CREATE TABLE waiting (due_ms INTEGER NOT NULL, payer TEXT NOT NULL, payee TEXT NOT NULL, cents INTEGER NOT NULL);
                 CREATE INDEX waiting_by_time ON waiting (due_ms);
                 CREATE INDEX waiting_by_payer ON waiting (payer);",
            )?;
        }
        Ok(())
    }

    fn apply(&self, db: &mut Transaction, context: &Context, command: Command) -> Result<Reply> {
        let account = command.account();
        let select = "SELECT cents FROM accounts WHERE name = ?1";
        let balance: Option<i64> = db.query_row(select, [account], |row| row.get(0)).optional()?;
        let new_balance = match (&command, balance) {
            (Command::Credit(_) | Command::Refund(_), _) if !context.is_from_link() => {
                return Ok(Reply::Forbidden);
            }
            (Command::Deposit { cents, .. }, _) => balance.unwrap_or(0) + i64::from(*cents),
            (_, None) => return Ok(Reply::NoSuchAccount),
            (Command::Credit(payment) | Command::Refund(payment), Some(balance)) => {
                balance + i64::from(payment.cents)
            }
            (Command::Pay { payment, delay_ms }, Some(balance)) => {
                if balance < i64::from(payment.cents) {
                    return Ok(Reply::NotEnoughMoney);
                }
                if *delay_ms == 0 {
                    context.emit(payment);
                } else {
                    delay(db, unix_ms(context.time()) + i64::from(*delay_ms), payment)?;
                }
                balance - i64::from(payment.cents)
            }
        };
        db.execute("REPLACE INTO accounts VALUES (?1, ?2)", (account, new_balance))?;
        Ok(Reply::Done)
    }

    fn next_wake(&self, db: &Transaction) -> Result<Option<SystemTime>> {
        let due_ms: Option<i64> = db.query_row("SELECT min(due_ms) FROM waiting", [], |row| row.get(0))?;
        Ok(due_ms.map(time_of))
    }

    fn wake(&self, db: &mut Transaction, context: &Context) -> Result<()> {
        let now_ms = unix_ms(context.time());
        let mut select =
            db.prepare("SELECT payer, payee, cents FROM waiting WHERE due_ms <= ?1 ORDER BY due_ms, rowid")?;
        for payment in select.query_map([now_ms], |row| {
            Ok(Payment { from: row.get(0)?, to: row.get(1)?, cents: row.get(2)? })
        })? {
            context.emit(&payment?);
        }
        db.execute("DELETE FROM waiting WHERE due_ms <= ?1", [now_ms])?;
        Ok(())
    }

    fn query(&self, db: &View, _: &Context, account: String) -> Result<Option<Balance>> {
        let select = "SELECT cents, (SELECT coalesce(sum(cents), 0) FROM waiting WHERE payer = ?1) FROM accounts WHERE name = ?1";
        Ok(db
            .query_row(select, [account], |row| Ok(Balance { cents: row.get(0)?, waiting: row.get(1)? }))
            .optional()?)
    }

    fn import_snapshot(&self, db: &mut Transaction, snapshot: MemorySnapshot<'_>) -> Result<()> {
        let old: in_memory::Wallet = snapshot.read()?;
        for account in old.accounts {
            db.execute("INSERT INTO accounts VALUES (?1, ?2)", account)?;
        }
        old.waiting.iter().try_for_each(|((due_ms, _), payment)| delay(db, *due_ms, payment))
    }

    fn retain_keys(&self, db: &mut Transaction, keys: &OwnedKeys) -> Result<()> {
        db.retain_rows("accounts", "name", keys)?;
        db.retain_rows("waiting", "payer", keys)
    }
}

fn delay(db: &Transaction, due_ms: i64, payment: &Payment) -> Result<()> {
    db.execute(
        "INSERT INTO waiting VALUES (?1, ?2, ?3, ?4)",
        (due_ms, &payment.from, &payment.to, payment.cents),
    )?;
    Ok(())
}
