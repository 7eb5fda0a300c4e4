//! States on disk, which the audit compares as text.

use std::collections::{BTreeMap, HashMap};

use lovebird::check::Workload;
use lovebird::store::Result;
use lovebird::{Context, DiskStateMachine, OnDisk};
use lovebird_sqlite::{SqliteStore, Transaction, View};
use lovebird_tests::check::{fails, passes};

/// Stores each command as the text that this function makes of it.
struct Documents(fn(HashMap<u8, u8>) -> String);

impl DiskStateMachine for Documents {
    type Store = SqliteStore;
    type Command = HashMap<u8, u8>;
    type Reply = ();
    type Query = ();
    type Answer = ();

    fn migrate(&self, transaction: &mut Transaction, _: u32) -> Result<()> {
        Ok(transaction.execute_batch("CREATE TABLE documents (body TEXT)")?)
    }

    fn apply(&self, transaction: &mut Transaction, _: &Context, fields: HashMap<u8, u8>) -> Result<()> {
        transaction.execute("INSERT INTO documents VALUES (?)", [(self.0)(fields)])?;
        Ok(())
    }

    fn query(&self, _: &View, _: &Context, (): ()) -> Result<()> {
        Ok(())
    }
}

#[test]
fn a_hash_map_must_be_sorted_before_it_is_stored() {
    let workload = |write: fn(HashMap<u8, u8>) -> String| {
        Workload::of(move || OnDisk::new(Documents(write)))
            .commands(|rng| (0..5).map(|key| (key, rng.any() as u8)).collect())
    };
    fails(workload(|fields| format!("{fields:?}")), &["Only the order differs", "- documents:", "body TEXT"]);
    passes(workload(|fields| format!("{:?}", BTreeMap::from_iter(fields))));
}
