//! The table as a typed service on redb.

use std::ops::Range;

use bytes::Bytes;
use lovebird::store::Result;
use lovebird::{Context, DiskStateMachine};
use lovebird_benchmark::Rng;
use lovebird_redb::redb::{ReadableTableMetadata, TableDefinition};
use lovebird_redb::{RedbStore, Transaction, View};
use serde::{Deserialize, Serialize};

use super::{Database, LARGE_VALUE_BYTES};
use crate::system::Outcome;

const TABLE: TableDefinition<u64, &[u8]> = TableDefinition::new("t");

#[derive(Default)]
pub(crate) struct Redb;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Command {
    Create,
    Insert(u64, Bytes),
    Generate(Range<u64>),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Answer {
    value: Option<Bytes>,
    rows: u64,
}

impl DiskStateMachine for Redb {
    type Store = RedbStore;
    type Command = Command;
    /// Whether all ids were free.
    type Reply = bool;
    type Query = u64;
    type Answer = Answer;

    fn apply(&self, transaction: &mut Transaction, _: &Context, command: Command) -> Result<bool> {
        let (mut table, mut were_free) = (transaction.open_table(TABLE)?, true);
        match command {
            Command::Create => {}
            Command::Insert(id, value) => were_free = table.insert(id, &value[..])?.is_none(),
            Command::Generate(ids) => {
                let mut value = [0; LARGE_VALUE_BYTES as usize];
                for id in ids {
                    Rng::new(id).fill(&mut value);
                    were_free &= table.insert(id, &value[..])?.is_none();
                }
            }
        }
        Ok(were_free)
    }

    fn query(&self, view: &View, _: &Context, id: u64) -> Result<Answer> {
        let table = view.open_table(TABLE)?;
        let value = table.get(id)?.map(|value| Bytes::copy_from_slice(value.value()));
        Ok(Answer { value, rows: table.len()? })
    }
}

impl Database for Redb {
    const NAME: &'static str = "redb";

    fn create() -> Command {
        Command::Create
    }

    fn insert(id: u64, value: Vec<u8>) -> Command {
        Command::Insert(id, value.into())
    }

    fn generate(ids: Range<u64>) -> Command {
        Command::Generate(ids)
    }

    fn check(were_free: bool) -> Outcome<()> {
        if were_free { Ok(()) } else { Err("a row was inserted twice".into()) }
    }

    fn select(id: u64) -> u64 {
        id
    }

    fn value_in(answer: Answer) -> Outcome<Option<Vec<u8>>> {
        Ok(answer.value.map(Vec::from))
    }

    fn count() -> u64 {
        0
    }

    fn count_in(answer: Answer) -> Outcome<u64> {
        Ok(answer.rows)
    }
}
