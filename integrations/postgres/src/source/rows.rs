//! The source whose changes have whole old rows.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use lovebird_core::ports::secret::Secret;
use lovebird_feeds::sources::{Changes, Connector, Incoming, Lost, RowChange, SourceError};
use serde::de::DeserializeOwned;

use super::batch::Item;
use super::decode::{self, Budget, RowEdit};
use super::identity::Identity;
use super::layout::Layout;
use super::{ROW_MEMORY, Reader, Settings, TablePosition};

/// Declares a source that copies the rows of a table, and then follows its changes. The fields of `R` are the columns
/// that you need. `lovebird::guide::postgres` says how to prepare the server.
///
/// The changes have whole old rows, so the table needs `REPLICA IDENTITY FULL`. A [`mirror`](crate::mirror) does not.
///
/// `config` is as for [`Postgres::new`](crate::Postgres::new). `table` is written as in SQL, such as `shop."Orders"`. The
/// source creates the publication `lovebird_NAME`, and a replication slot whose name begins likewise.
#[doc(alias("cdc", "logical_replication", "source"))]
pub fn rows<R: DeserializeOwned + Send + 'static>(
    name: impl Into<String>,
    config: impl Into<Secret>,
    table: impl Into<String>,
) -> Incoming<TableRows<R>> {
    rows_with_memory(name, config, table, ROW_MEMORY)
}

/// Like [`rows`], but a row may take so many bytes of memory, as with [`Mirror::with_row_memory`](crate::Mirror::with_row_memory).
pub fn rows_with_memory<R: DeserializeOwned + Send + 'static>(
    name: impl Into<String>,
    config: impl Into<Secret>,
    table: impl Into<String>,
    bytes: usize,
) -> Incoming<TableRows<R>> {
    let mut settings = Settings::new(name.into(), config.into(), table.into(), Identity::WholeRow);
    settings.decoding.row_memory = bytes;
    settings.declare(|reader| TableRows { reader, rows: PhantomData })
}

/// The connector that [`rows`] uses.
pub struct TableRows<R> {
    reader: Reader,
    rows: PhantomData<fn() -> R>,
}

impl<R: DeserializeOwned + Send + 'static> Connector for TableRows<R> {
    type Item = RowChange<R>;
    type Position = TablePosition;

    const REPORTS_END_OF_COPY: bool = true;

    async fn read(
        &mut self,
        after: Option<TablePosition>,
    ) -> Result<Option<Changes<RowChange<R>, TablePosition>>, SourceError> {
        self.reader.read(after).await
    }

    async fn release(&mut self, last: TablePosition) -> Result<(), SourceError> {
        self.reader.release(last).await
    }

    fn name_item(&self, index: usize) -> Option<String> {
        self.reader.name_item(index)
    }

    fn reset_item() -> Option<RowChange<R>> {
        Some(RowChange::Truncate)
    }
}

impl<R> fmt::Debug for TableRows<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TableRows").field("table", &self.reader.settings.table).finish_non_exhaustive()
    }
}

impl<R: DeserializeOwned> Item for RowChange<R> {
    fn keeps(column: &str) -> bool {
        !decode::ignores::<R>(column)
    }

    fn skips(column: &str) -> bool {
        decode::skips::<R>(column)
    }

    fn truncate(_: TablePosition) -> Self {
        RowChange::Truncate
    }

    fn check(edit: &RowEdit<'_>, layout: &Layout) -> Result<(), Lost> {
        if edit.has_only_identity {
            let row = layout.name_row(edit.row());
            return Err(Lost::new(format!("{row} has changed while the table had no REPLICA IDENTITY FULL")));
        }
        Ok(())
    }

    fn append(
        edit: &RowEdit<'_>,
        layout: &Arc<Layout>,
        budget: &Budget,
        _: &TablePosition,
        items: &mut Vec<Self>,
    ) -> Result<(), SourceError> {
        items.push(match (&edit.before, &edit.after) {
            (Some(before), Some(after)) => RowChange::Update {
                before: layout.decode(before, budget)?,
                after: layout.decode(after, budget)?,
            },
            (Some(row), None) => RowChange::Delete(layout.decode(row, budget)?),
            (None, Some(row)) => RowChange::Insert(layout.decode(row, budget)?),
            (None, None) => return Ok(()),
        });
        Ok(())
    }
}
