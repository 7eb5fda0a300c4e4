//! A shop whose stock is in redb.

use lovebird::{Context, DiskStateMachine, OnDisk, store::Result};
use lovebird_redb::redb::{ReadableTable, TableDefinition};
use lovebird_redb::{RedbStore, Transaction, View};
use serde::{Deserialize, Serialize};

const STOCK: TableDefinition<&str, u64> = TableDefinition::new("stock");

#[derive(Serialize, Deserialize)]
enum Command {
    Deliver { item: String, count: u64 },
    Sell { item: String, count: u64 },
}

struct Shop;

impl DiskStateMachine for Shop {
    type Store = RedbStore;
    type Command = Command;
    /// The new stock, or `None` for a refusal. An error would count as a failed command.
    type Reply = Option<u64>;
    type Query = String;
    type Answer = u64;

    fn migrate(&self, transaction: &mut Transaction, _version: u32) -> Result<()> {
        transaction.open_table(STOCK)?;
        Ok(())
    }

    fn apply(&self, transaction: &mut Transaction, _: &Context, command: Command) -> Result<Option<u64>> {
        let mut stock = transaction.open_table(STOCK)?;
        let (Command::Deliver { item, count } | Command::Sell { item, count }) = &command;
        let before = stock.get(item.as_str())?.map_or(0, |count| count.value());
        let after = match command {
            Command::Deliver { .. } => before.checked_add(*count),
            Command::Sell { .. } => before.checked_sub(*count),
        };
        if let Some(after) = after {
            stock.insert(item.as_str(), after)?;
        }
        Ok(after)
    }

    fn query(&self, view: &View, _: &Context, item: String) -> Result<u64> {
        Ok(view.open_table(STOCK)?.get_owned(item.as_str())?.map_or(0, |count| count.value()))
    }
}

fn main() -> std::process::ExitCode {
    lovebird::serve::Server::new(|| OnDisk::new(Shop)).recommended().main()
}

/// The guide quotes `main` as a user writes it.
pub const MAIN: fn() -> std::process::ExitCode = main;
