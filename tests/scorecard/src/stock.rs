//! The stock of a shop on redb. An order has several lines, and is sold as a whole or not at all.

use std::collections::{BTreeMap, HashSet};
use std::sync::Mutex;

use lovebird::check::{Rng, Workload};
use lovebird::{Context, DiskStateMachine, OnDisk, store::Result};
use lovebird_redb::redb::{ReadableTable, TableDefinition};
use lovebird_redb::{RedbStore, Transaction, View};
use serde::{Deserialize, Serialize};

const STOCK: TableDefinition<u64, u64> = TableDefinition::new("stock");
const DELIVERIES: TableDefinition<u64, ()> = TableDefinition::new("deliveries");

const ITEMS: u64 = 3;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mistake {
    None,
    /// A refused order keeps the lines that it has already taken.
    HalfOrder,
    /// The delivery notes that were booked are remembered only in memory.
    DuplicatesInMemory,
    /// `migrate` does not create the table, so a query fails until the first command does.
    MissingTable,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum Command {
    Deliver { note: u64, item: u64, count: u64 },
    Sell { lines: BTreeMap<u64, u64> },
}

pub(crate) struct Stock {
    mistake: Mistake,
    notes: Mutex<HashSet<u64>>,
}

impl Stock {
    fn deliver(&self, transaction: &mut Transaction, note: u64, item: u64, count: u64) -> Result<bool> {
        let is_new = match self.mistake {
            Mistake::DuplicatesInMemory => self.notes.lock().is_ok_and(|mut notes| notes.insert(note)),
            _ => transaction.open_table(DELIVERIES)?.insert(note, ())?.is_none(),
        };
        if is_new {
            let mut stock = transaction.open_table(STOCK)?;
            let before = stock.get(item)?.map_or(0, |count| count.value());
            stock.insert(item, before + count)?;
        }
        Ok(is_new)
    }

    fn sell(&self, transaction: &mut Transaction, lines: BTreeMap<u64, u64>) -> Result<bool> {
        let mut stock = transaction.open_table(STOCK)?;
        let mut rests = Vec::new();
        for (item, count) in lines {
            let before = stock.get(item)?.map_or(0, |count| count.value());
            let Some(rest) = before.checked_sub(count) else { return Ok(false) };
            if self.mistake == Mistake::HalfOrder {
                stock.insert(item, rest)?;
            }
            rests.push((item, rest));
        }
        for (item, rest) in rests {
            stock.insert(item, rest)?;
        }
        Ok(true)
    }
}

impl DiskStateMachine for Stock {
    type Store = RedbStore;
    type Command = Command;
    type Reply = bool;
    type Query = u64;
    type Answer = u64;

    fn migrate(&self, transaction: &mut Transaction, _version: u32) -> Result<()> {
        if self.mistake != Mistake::MissingTable {
            transaction.open_table(STOCK)?;
        }
        Ok(())
    }

    fn apply(&self, transaction: &mut Transaction, _: &Context, command: Command) -> Result<bool> {
        match command {
            Command::Deliver { note, item, count } => self.deliver(transaction, note, item, count),
            Command::Sell { lines } => self.sell(transaction, lines),
        }
    }

    fn query(&self, view: &View, _: &Context, item: u64) -> Result<u64> {
        Ok(view.open_table(STOCK)?.get_owned(item)?.map_or(0, |count| count.value()))
    }
}

pub(crate) fn workload(mistake: Mistake) -> Workload<OnDisk<Stock>> {
    let mut expected = 0;
    Workload::of(move || OnDisk::new(Stock { mistake, notes: Mutex::default() }))
        .commands(command)
        .queries(|rng| rng.below(ITEMS))
        .invariant(move |step| {
            match step.command().zip(step.reply()) {
                Some((Command::Deliver { count, .. }, true)) => expected += count,
                Some((Command::Sell { lines }, true)) => expected -= lines.values().sum::<u64>(),
                _ => {}
            }
            let total: u64 = (0..ITEMS).map(|item| step.query(item)).sum();
            assert_eq!(total, expected, "the stock is not what was delivered and not sold");
        })
}

fn command(rng: &mut Rng) -> Command {
    if rng.coin_flip() {
        return Command::Deliver { note: rng.below(200), item: rng.below(ITEMS), count: rng.between(1, 10) };
    }
    Command::Sell { lines: (0..rng.between(1, 4)).map(|_| (rng.below(ITEMS), rng.between(1, 10))).collect() }
}
