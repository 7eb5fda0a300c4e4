//! The table as a service, in memory and on disk. Both have the same commands, queries and events.

use std::marker::PhantomData;
use std::{fmt, io};

use lovebird_core::format::codec::{Bincode, Codec, Data, Encoding, read_from};
use lovebird_core::service::Service;
use lovebird_core::service::context::Context;
use lovebird_core::service::on_disk::{DiskStateMachine, OnDisk, Result, Store};
use lovebird_core::service::reshaping::{MemorySnapshot, OwnedKeys};
use lovebird_core::service::state_machine::{Snapshot, StateMachine};

use super::chunks::Chunks;
use super::key::encoded;
use super::packed::PackedRow;
use super::rules::{self, BY_KEY};
use super::{Answer, Outcome, Query, Step, TableKey, TableStore};

/// A replicated, sorted map in memory. Start it with `Table::<K, V>::default`, and use it through a [`TableClient`](super::TableClient).
#[doc(alias("kv", "key_value_store"))]
pub struct Table<K, V>(Chunks, PhantomData<fn() -> (K, V)>);

/// A [`Table`] in the store `S`. Start it with `DiskTable::<K, V, RedbStore>::default`.
pub type DiskTable<K, V, S> = OnDisk<InStore<K, V, S>>;

/// The state machine of a [`DiskTable`].
pub struct InStore<K, V, S>(PhantomData<fn(S) -> (K, V)>);

/// A [`Table`] or a [`DiskTable`].
pub trait AnyTable: Service + sealed::Sealed {
    /// The type of the keys.
    type Key: TableKey;
    /// The type of the values.
    type Value: Data;
}

mod sealed {
    pub trait Sealed {}
    impl<K, V> Sealed for super::Table<K, V> {}
    impl<K, V, S> Sealed for super::DiskTable<K, V, S> {}
}

impl<K: TableKey, V: Data> AnyTable for Table<K, V> {
    type Key = K;
    type Value = V;
}

impl<K: TableKey, V: Data, S> AnyTable for DiskTable<K, V, S>
where
    InStore<K, V, S>: DiskStateMachine,
{
    type Key = K;
    type Value = V;
}

impl<K: TableKey, V: Data> StateMachine for Table<K, V> {
    type Command = Step<K, V>;
    type Reply = Outcome;
    type Query = Query<K>;
    type Answer = Answer<K, V>;
    type Snapshot = Self;

    fn apply(&mut self, context: &Context, step: Step<K, V>) -> Outcome {
        rules::apply::<Chunks, K, V>(&mut self.0, context, &step).expect("the table's memory is damaged")
    }

    fn query(&self, _: &Context, query: Query<K>) -> Answer<K, V> {
        rules::answer::<Chunks, K, V>(&self.0, query).expect("the table cannot answer")
    }

    fn snapshot(&self, _version: u32) -> Self {
        self.clone()
    }

    fn restore(&mut self, _version: u32, snapshot: Self) {
        *self = snapshot;
    }

    fn retain_keys(&mut self, keys: &OwnedKeys) -> Result<()> {
        let all = std::mem::take(self);
        all.copy_into::<Chunks>(&mut self.0, |key| keys.contains(key.route()))
    }
}

impl<K: TableKey, V: Data> Table<K, V> {
    /// Copies the rows whose keys are `wanted`, with their versions.
    fn copy_into<S: TableStore>(&self, map: &mut S::Writer, wanted: impl Fn(&K) -> bool) -> Result<()> {
        for row in self.encoded_rows() {
            let row: PackedRow<K, V> = Bincode::decode(row)?;
            let key = row.key.unpack()?;
            if wanted(&key) {
                rules::insert::<S, K, V>(map, &encoded(&key), &row)?;
            }
        }
        Ok(())
    }
}

impl<K, V> Table<K, V> {
    fn encoded_rows(&self) -> impl Iterator<Item = &[u8]> {
        self.0.entries_from(BY_KEY).map_while(|(entry, row)| entry.starts_with(BY_KEY).then_some(row))
    }
}

/// In bincode: `Some(row)` for each row, then `None`.
impl<K: TableKey, V: Data> Snapshot for Table<K, V> {
    fn write(&self, out: &mut dyn io::Write) -> io::Result<()> {
        for row in self.encoded_rows() {
            out.write_all(&[1])?;
            out.write_all(row)?;
        }
        out.write_all(&[0])
    }

    fn read(_version: u32, input: &mut dyn io::Read) -> io::Result<Self> {
        let mut table = Self::default();
        while let Some(row) = read_from::<Option<PackedRow<K, V>>>(input)? {
            let order = encoded(&row.key.unpack().map_err(io::Error::other)?);
            rules::insert::<Chunks, K, V>(&mut table.0, &order, &row).map_err(io::Error::other)?;
        }
        Ok(table)
    }

    fn describe(&self, out: &mut dyn io::Write) -> io::Result<()> {
        self.encoded_rows().try_for_each(|row| {
            Bincode::decode::<PackedRow<K, V>>(row).map_err(io::Error::other)?.describe(out)?;
            writeln!(out)
        })
    }
}

impl<K: TableKey, V: Data, S> DiskStateMachine for InStore<K, V, S>
where
    S: Store + TableStore<Writer = <S as Store>::Transaction, Reader = <S as Store>::View>,
{
    type Store = S;
    type Command = Step<K, V>;
    type Reply = Outcome;
    type Query = Query<K>;
    type Answer = Answer<K, V>;

    const ENCODING: Encoding = Encoding::Bincode;

    fn migrate(&self, transaction: &mut S::Transaction, _version: u32) -> Result<()> {
        S::create(transaction)
    }

    fn apply(
        &self,
        transaction: &mut S::Transaction,
        context: &Context,
        step: Step<K, V>,
    ) -> Result<Outcome> {
        rules::apply::<S, K, V>(transaction, context, &step)
    }

    fn query(&self, view: &S::View, _: &Context, query: Query<K>) -> Result<Answer<K, V>> {
        rules::answer::<S, K, V>(view, query)
    }

    fn retain_keys(&self, transaction: &mut S::Transaction, keys: &OwnedKeys) -> Result<()> {
        rules::retain::<S, K, V>(transaction, keys)
    }

    fn import_snapshot(&self, transaction: &mut S::Transaction, snapshot: MemorySnapshot<'_>) -> Result<()> {
        snapshot.read::<Table<K, V>>()?.copy_into::<S>(transaction, |_| true)
    }
}

impl<K, V> Default for Table<K, V> {
    fn default() -> Self {
        Table(Chunks::new(), PhantomData)
    }
}

impl<K, V> Clone for Table<K, V> {
    fn clone(&self) -> Self {
        Table(self.0.clone(), PhantomData)
    }
}

impl<K, V, S> Default for InStore<K, V, S> {
    fn default() -> Self {
        InStore(PhantomData)
    }
}

impl<K, V> fmt::Debug for Table<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Table").finish_non_exhaustive()
    }
}

impl<K, V, S> fmt::Debug for InStore<K, V, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("InStore").finish_non_exhaustive()
    }
}
