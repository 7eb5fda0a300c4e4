//! The code that is the same in both releases.

use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use lovebird::{Context, store::Result};
use lovebird_sqlite::rusqlite::OptionalExtension;
use lovebird_sqlite::{Transaction, View};
use serde::{Deserialize, Serialize};

use super::Mistake;

pub(super) const HOLD_TIME: Duration = Duration::from_secs(15 * 60);

pub(super) const SCHEMA: &str = "
    CREATE TABLE accounts (name TEXT PRIMARY KEY, cents INTEGER NOT NULL CHECK (cents >= 0));
    CREATE TABLE holds (id INTEGER NOT NULL, account TEXT NOT NULL, cents INTEGER NOT NULL, expires_ms INTEGER NOT NULL);
    CREATE INDEX holds_by_expiry ON holds (expires_ms);";

#[derive(Serialize, Deserialize)]
pub(crate) struct Transfer {
    pub(super) from: String,
    pub(super) to: String,
    pub(super) cents: i64,
}

#[derive(PartialEq, Serialize, Deserialize)]
pub(crate) enum Reply {
    Done,
    Held { id: i64 },
    Refused,
}

#[derive(Serialize, Deserialize)]
pub(super) enum Event {
    Sent(Transfer),
    Bounced(Transfer),
    /// Money has left the wallet.
    Spent {
        account: String,
        cents: i64,
    },
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Query {
    /// What an account can spend.
    Available(String),
    /// All money in the group, with that in holds.
    Total,
}

pub(super) struct Ledger {
    pub(super) mistake: Mistake,
    last_hold: AtomicI64,
}

impl Ledger {
    pub(super) fn new(mistake: Mistake) -> Ledger {
        Ledger { mistake, last_hold: AtomicI64::new(0) }
    }

    /// Opens the account if it is new.
    pub(super) fn deposit(&self, db: &Transaction, account: &str, cents: i64) -> Result<Reply> {
        if !self.change(db, account, cents)? {
            db.execute("INSERT INTO accounts (name, cents) VALUES (?1, ?2)", (account, cents))?;
        }
        Ok(Reply::Done)
    }

    /// Returns whether the account exists, and can bear the change.
    fn change(&self, db: &Transaction, account: &str, cents: i64) -> Result<bool> {
        let changed = db.execute("UPDATE accounts SET cents = cents + ?2 WHERE name = ?1", (account, cents));
        match self.mistake {
            Mistake::ConstraintAsError => Ok(changed? == 1),
            _ => Ok(changed.is_ok_and(|rows| rows == 1)),
        }
    }

    pub(super) fn withdraw(
        &self,
        db: &Transaction,
        context: &Context,
        account: String,
        cents: i64,
    ) -> Result<Reply> {
        if !self.change(db, &account, -cents)? {
            return Ok(Reply::Refused);
        }
        context.emit(&Event::Spent { account, cents });
        Ok(Reply::Done)
    }

    pub(super) fn send(&self, db: &Transaction, context: &Context, transfer: Transfer) -> Result<Reply> {
        if !self.change(db, &transfer.from, -transfer.cents)? {
            return Ok(Reply::Refused);
        }
        context.emit(&Event::Sent(transfer));
        Ok(Reply::Done)
    }

    pub(super) fn receive(&self, db: &Transaction, context: &Context, transfer: Transfer) -> Result<Reply> {
        if self.change(db, &transfer.to, transfer.cents)? {
            return Ok(Reply::Done);
        }
        context.emit(&Event::Bounced(transfer));
        Ok(Reply::Refused)
    }

    pub(super) fn hold(
        &self,
        db: &Transaction,
        context: &Context,
        account: &str,
        cents: i64,
        time: Duration,
    ) -> Result<Reply> {
        if !self.change(db, account, -cents)? {
            return Ok(Reply::Refused);
        }
        let now = if self.mistake == Mistake::Clock { SystemTime::now() } else { context.time() };
        let id = match self.mistake {
            Mistake::CounterOutsideStore => self.last_hold.fetch_add(1, Ordering::Relaxed),
            _ => context.index() as i64,
        };
        db.execute("INSERT INTO holds VALUES (?1, ?2, ?3, ?4)", (id, account, cents, unix_ms(now + time)))?;
        Ok(Reply::Held { id })
    }

    pub(super) fn capture(
        &self,
        db: &Transaction,
        context: &Context,
        account: String,
        id: i64,
    ) -> Result<Reply> {
        let select = "SELECT cents FROM holds WHERE id = ?1 AND account = ?2";
        let Some(cents) = db.query_row(select, (id, &account), |row| row.get(0)).optional()? else {
            return Ok(Reply::Refused);
        };
        if self.mistake != Mistake::CapturedHoldExpires {
            db.execute("DELETE FROM holds WHERE id = ?1", [id])?;
        }
        context.emit(&Event::Spent { account, cents });
        Ok(Reply::Done)
    }

    pub(super) fn next_expiry(&self, db: &Transaction) -> Result<Option<SystemTime>> {
        let earliest: Option<i64> =
            db.query_row("SELECT min(expires_ms) FROM holds", [], |row| row.get(0))?;
        Ok(earliest.map(|ms| UNIX_EPOCH + Duration::from_millis(ms as u64)))
    }

    pub(super) fn expire(&self, db: &Transaction, context: &Context) -> Result<()> {
        let now = match self.mistake {
            Mistake::WakeInSeconds => context.time().duration_since(UNIX_EPOCH)?.as_secs() as i64,
            _ => unix_ms(context.time()),
        };
        db.execute(
            "UPDATE accounts SET cents = cents +
                 (SELECT coalesce(sum(holds.cents), 0) FROM holds WHERE account = name AND expires_ms <= ?1)",
            [now],
        )?;
        db.execute("DELETE FROM holds WHERE expires_ms <= ?1", [now])?;
        Ok(())
    }

    pub(super) fn answer(&self, db: &View, query: Query) -> Result<i64> {
        let sum: Option<i64> = match query {
            Query::Available(name) => {
                db.query_row("SELECT sum(cents) FROM accounts WHERE name = ?1", [name], |row| row.get(0))?
            }
            Query::Total => db.query_row(
                "SELECT sum(cents) FROM (SELECT cents FROM accounts UNION ALL SELECT cents FROM holds)",
                [],
                |row| row.get(0),
            )?,
        };
        Ok(sum.unwrap_or(0))
    }
}

fn unix_ms(time: SystemTime) -> i64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as i64
}
