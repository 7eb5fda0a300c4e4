//! What a service may do with the database: use its own tables. Commits, durability, savepoints and the notes belong to the library.

use std::fmt;
use std::sync::Arc;

use redb::{
    Key, MultimapTable, MultimapTableDefinition, MultimapTableHandle, ReadOnlyMultimapTable, ReadOnlyTable,
    ReadTransaction, StorageError, Table, TableDefinition, TableError, TableHandle,
    UntypedMultimapTableHandle, UntypedTableHandle, Value, WriteTransaction,
};

use crate::files::Files;
use crate::limits::Limits;

pub(crate) const NOTES: TableDefinition<u64, &[u8]> = TableDefinition::new("lovebird.notes");

fn check_name(name: &str) -> Result<(), TableError> {
    if name == NOTES.name() { Err(TableError::TableExists(name.to_owned())) } else { Ok(()) }
}

/// What a service writes through: the tables of a [`WriteTransaction`].
///
/// The name `lovebird.notes` is taken. Any use of it fails with [`TableError::TableExists`].
pub struct Transaction {
    pub(crate) inner: WriteTransaction,
    pub(crate) files: Arc<Files>,
    pub(crate) limits: Arc<Limits>,
    /// The length of the database file when the transaction began.
    pub(crate) first_length: u64,
}

/// What a service reads through: the tables of a [`ReadTransaction`].
pub struct View {
    pub(crate) inner: ReadTransaction,
    pub(crate) files: Arc<Files>,
    pub(crate) limits: Limits,
}

impl Transaction {
    /// Fails if this call has taken more time or disk space than the node allows. Return the error with `?`. The call
    /// has no effect and no reply then, whatever the service does.
    pub fn check_limits(&self) -> Result<(), StorageError> {
        self.limits.check().map_err(StorageError::Io)
    }

    /// Opens a table. Creates it if it does not exist.
    #[track_caller]
    pub fn open_table<K: Key + 'static, V: Value + 'static>(
        &self,
        table: TableDefinition<'_, K, V>,
    ) -> Result<Table<'_, K, V>, TableError> {
        check_name(table.name())?;
        self.check_limits()?;
        self.inner.open_table(table)
    }

    /// Renames a table.
    pub fn rename_table(&self, from: impl TableHandle, to: impl TableHandle) -> Result<(), TableError> {
        check_name(from.name())?;
        check_name(to.name())?;
        self.inner.rename_table(from, to)
    }

    /// Deletes a table, and says whether it existed.
    pub fn delete_table(&self, table: impl TableHandle) -> Result<bool, TableError> {
        check_name(table.name())?;
        self.inner.delete_table(table)
    }

    /// The service's tables, in the order of their names.
    pub fn list_tables(&self) -> Result<impl Iterator<Item = UntypedTableHandle>, StorageError> {
        Ok(self.inner.list_tables()?.filter(|table| table.name() != NOTES.name()))
    }

    /// Opens a multimap table. Creates it if it does not exist.
    #[track_caller]
    pub fn open_multimap_table<K: Key + 'static, V: Key + 'static>(
        &self,
        table: MultimapTableDefinition<'_, K, V>,
    ) -> Result<MultimapTable<'_, K, V>, TableError> {
        check_name(table.name())?;
        self.check_limits()?;
        self.inner.open_multimap_table(table)
    }

    /// Renames a multimap table.
    pub fn rename_multimap_table(
        &self,
        from: impl MultimapTableHandle,
        to: impl MultimapTableHandle,
    ) -> Result<(), TableError> {
        check_name(from.name())?;
        check_name(to.name())?;
        self.inner.rename_multimap_table(from, to)
    }

    /// Deletes a multimap table, and says whether it existed.
    pub fn delete_multimap_table(&self, table: impl MultimapTableHandle) -> Result<bool, TableError> {
        check_name(table.name())?;
        self.inner.delete_multimap_table(table)
    }

    /// The service's multimap tables, in the order of their names.
    pub fn list_multimap_tables(
        &self,
    ) -> Result<impl Iterator<Item = UntypedMultimapTableHandle>, StorageError> {
        self.inner.list_multimap_tables()
    }
}

impl fmt::Debug for Transaction {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Transaction").finish_non_exhaustive()
    }
}

impl View {
    /// Fails if nobody waits for this query any more. Return the error with `?`.
    pub fn check_limits(&self) -> Result<(), StorageError> {
        self.limits.check().map_err(StorageError::Io)
    }

    /// Opens a table. Fails if no transaction has created it.
    pub fn open_table<K: Key + 'static, V: Value + 'static>(
        &self,
        table: TableDefinition<'_, K, V>,
    ) -> Result<ReadOnlyTable<K, V>, TableError> {
        check_name(table.name())?;
        self.check_limits()?;
        self.inner.open_table(table)
    }

    /// The service's tables, in the order of their names.
    pub fn list_tables(&self) -> Result<impl Iterator<Item = UntypedTableHandle>, StorageError> {
        Ok(self.inner.list_tables()?.filter(|table| table.name() != NOTES.name()))
    }

    /// Opens a multimap table. Fails if no transaction has created it.
    pub fn open_multimap_table<K: Key + 'static, V: Key + 'static>(
        &self,
        table: MultimapTableDefinition<'_, K, V>,
    ) -> Result<ReadOnlyMultimapTable<K, V>, TableError> {
        check_name(table.name())?;
        self.check_limits()?;
        self.inner.open_multimap_table(table)
    }

    /// The service's multimap tables, in the order of their names.
    pub fn list_multimap_tables(
        &self,
    ) -> Result<impl Iterator<Item = UntypedMultimapTableHandle>, StorageError> {
        self.inner.list_multimap_tables()
    }
}

impl fmt::Debug for View {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("View").finish_non_exhaustive()
    }
}
