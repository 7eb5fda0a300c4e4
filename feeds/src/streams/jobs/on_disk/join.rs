//! The table's side of a join, in the store of a job.

use std::fmt;
use std::marker::PhantomData;

use lovebird_core::format::codec::{Data, from_cbor, to_cbor};
use lovebird_core::service::on_disk::Result;

use super::{ReadJobEntries, WriteJobEntries};
use crate::services::table::{Change, TableKey};

/// Like [`Join`](crate::jobs::Join), for a job on disk. The rows are in the job's store, so this value is only a name:
/// `const OWNERS: DiskJoin<String, u64> = DiskJoin::new("owners")`.
///
/// Equal values must have equal bytes on all replicas. So use a `BTreeMap` in `V`, and no `HashMap`.
pub struct DiskJoin<K, V> {
    name: &'static str,
    types: PhantomData<fn() -> (K, V)>,
}

impl<K: TableKey, V: Data> DiskJoin<K, V> {
    /// Each join of a job needs a name of its own. It needs nothing in `migrate`.
    pub const fn new(name: &'static str) -> Self {
        DiskJoin { name, types: PhantomData }
    }

    /// Takes a change of the table.
    ///
    /// # Errors
    /// If the store fails. Return the error with `?`.
    pub fn update(&self, transaction: &impl WriteJobEntries, change: Change<K, V>) -> Result<()> {
        let value = change.value.as_ref().map(to_cbor).transpose()?;
        transaction.set_job_entry(&self.entry(&change.key), value.as_deref())
    }

    /// The row of a record, from a transaction or from a view.
    ///
    /// # Errors
    /// If the store fails, or if this build's `V` cannot read the row. Return the error with `?`.
    pub fn get(&self, store: &impl ReadJobEntries, key: &K) -> Result<Option<V>> {
        Ok(store.job_entry(&self.entry(key))?.as_deref().map(from_cbor).transpose()?)
    }

    fn entry(&self, key: &K) -> Vec<u8> {
        let mut entry = b"j".to_vec();
        self.name.to_owned().encode(&mut entry);
        key.encode(&mut entry);
        entry
    }
}

impl<K, V> fmt::Debug for DiskJoin<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("DiskJoin").field(&self.name).finish()
    }
}
