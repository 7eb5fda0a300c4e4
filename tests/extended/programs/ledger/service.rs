//! The same service on both stores.

use std::marker::PhantomData;

use lovebird::store::{Result, Store};
use lovebird::{Context, DiskStateMachine, Keyed};
use lovebird_redb::RedbStore;
use lovebird_redb::redb::{ReadableTable, TableDefinition};
use lovebird_sqlite::SqliteStore;
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
pub struct Add {
    account: String,
    /// The size of the entry. So a short log can fill a large store.
    bytes: u16,
}

impl Keyed for Add {
    fn key(&self) -> &[u8] {
        self.account.as_bytes()
    }
}

/// An account, and the number of its new entry.
pub type Event = (String, u32);

pub struct Ledger<S>(pub PhantomData<S>);

impl<S: Entries> DiskStateMachine for Ledger<S> {
    type Store = S;
    type Command = Add;
    type Reply = u32;
    type Query = String;
    type Answer = u32;

    fn migrate(&self, transaction: &mut S::Transaction, _version: u32) -> Result<()> {
        S::create(transaction)
    }

    fn apply(&self, transaction: &mut S::Transaction, context: &Context, add: Add) -> Result<u32> {
        let mut random = context.random();
        // This account stands for data that compresses well.
        let mut word = || if add.account == "zeros" { 0 } else { random.next_u64() };
        let words: Vec<_> = (0..add.bytes.div_ceil(8)).map(|_| word().to_le_bytes()).collect();
        let number = S::add(transaction, &add.account, words.as_flattened())?;
        // These accounts stand for bugs of a service. The variable stands for a build without them.
        match &*add.account {
            "panic" | "exit" if std::env::var_os("LEDGER_CORRECTED").is_some() => {}
            "panic" => panic!("this account is cursed"),
            "exit" => std::process::exit(70),
            _ => {}
        }
        context.emit(&(add.account, number));
        Ok(number)
    }

    fn query(&self, view: &S::View, _: &Context, account: String) -> Result<u32> {
        S::count(view, &account)
    }
}

pub trait Entries: Store {
    fn create(transaction: &Self::Transaction) -> Result<()>;
    /// Gives the entry the number after the account's last.
    fn add(transaction: &Self::Transaction, account: &str, entry: &[u8]) -> Result<u32>;
    /// Counts the rows, so that a gap shows.
    fn count(view: &Self::View, account: &str) -> Result<u32>;
}

const ENTRIES: TableDefinition<(&str, u32), &[u8]> = TableDefinition::new("entries");

impl Entries for RedbStore {
    fn create(transaction: &Self::Transaction) -> Result<()> {
        Ok(transaction.open_table(ENTRIES).map(drop)?)
    }

    fn add(transaction: &Self::Transaction, account: &str, entry: &[u8]) -> Result<u32> {
        let mut entries = transaction.open_table(ENTRIES)?;
        let last = entries.range((account, 0)..(account, u32::MAX))?.next_back().transpose()?;
        let number = last.map_or(1, |(key, _)| key.value().1 + 1);
        entries.insert((account, number), entry)?;
        Ok(number)
    }

    fn count(view: &Self::View, account: &str) -> Result<u32> {
        let mut rows = view.open_table(ENTRIES)?.range_owned((account, 0)..(account, u32::MAX))?;
        Ok(rows.try_fold(0, |count, row| row.map(|_| count + 1))?)
    }
}

impl Entries for SqliteStore {
    fn create(transaction: &Self::Transaction) -> Result<()> {
        transaction
            .execute("CREATE TABLE entries (account, number, entry, PRIMARY KEY (account, number))", ())?;
        Ok(())
    }

    fn add(transaction: &Self::Transaction, account: &str, entry: &[u8]) -> Result<u32> {
        let next = "SELECT coalesce(max(number), 0) + 1 FROM entries WHERE account = ?1";
        let number = transaction.query_row(next, [account], |row| row.get(0))?;
        transaction.execute("INSERT INTO entries VALUES (?1, ?2, ?3)", (account, number, entry))?;
        Ok(number)
    }

    fn count(view: &Self::View, account: &str) -> Result<u32> {
        Ok(view.query_row("SELECT count(*) FROM entries WHERE account = ?1", [account], |row| row.get(0))?)
    }
}
