//! The source that keeps a table equal to PostgreSQL's. It needs only the keys of old rows.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use lovebird_core::format::codec::Data;
use lovebird_core::ports::secret::Secret;
use lovebird_feeds::sources::{Changes, Connector, KeyedChange, Lost, SourceError, SourceFeed};
use lovebird_feeds::table::{AnyTable, TableKey};

use super::batch::Item;
use super::decode::{self, Budget, RowEdit, Values};
use super::identity::Identity;
use super::layout::Layout;
use super::{Reader, Settings, TablePosition};

/// Declares a source that keeps a table equal to one of PostgreSQL. The fields of `R` are the columns that you need.
/// `lovebird::guide::postgres` says how to prepare the server.
///
/// Unlike [`rows`](crate::rows), it works with the default replica identity. The arguments are the same.
///
/// ```ignore
/// let books = lovebird_postgres::mirror::<Book>("books", url, "books").into_table::<Table<i64, Book>>("books");
/// ```
#[doc(alias("cdc", "logical_replication", "source"))]
pub fn mirror<R: Data>(
    name: impl Into<String>,
    config: impl Into<Secret>,
    table: impl Into<String>,
) -> Mirror<R> {
    Mirror {
        settings: Settings::new(name.into(), config.into(), table.into(), Identity::Key),
        rows: PhantomData,
    }
}

/// A [`mirror`] that has no target yet.
#[must_use = "a source needs a target"]
pub struct Mirror<R> {
    settings: Settings,
    rows: PhantomData<fn() -> R>,
}

impl<R: Data> Mirror<R> {
    /// Sets the memory that a new row may take, as text and decoded. The default is 192 MiB. The text of the columns that
    /// `R` reads may take a quarter of it. An update or a delete may take a sixth more, because it also has the old row.
    /// The source stops at a change that needs more, and names its row.
    pub fn with_row_memory(mut self, bytes: usize) -> Self {
        self.settings.decoding.row_memory = bytes;
        self
    }

    /// Stores each row under its primary key. For several columns, the table's key is a tuple in the order of the primary
    /// key, or a struct with their names. A `String` fits a column of any type.
    ///
    /// **Let nothing else write to this table.** PostgreSQL leaves out a large value that an update has not changed, so
    /// the source takes it from the stored row.
    pub fn into_table<T: AnyTable<Value = R>>(self, table: impl Into<String>) -> SourceFeed {
        self.settings
            .declare(|reader| KeyedRows::<T::Key, R> { reader, items: PhantomData })
            .into_mirror::<T>(table)
    }
}

impl Mirror<serde_json::Value> {
    /// Takes each row, whatever it holds, for a program that does not know the table.
    ///
    /// A generated column that PostgreSQL does not send is left out. Within `json` and `jsonb`, a number that a `Value` would
    /// round becomes a string. A document with more than 63 levels, or that a `Value` cannot hold, becomes one string of JSON.
    pub fn with_any_row(mut self) -> Self {
        self.settings.decoding.takes_any_row = true;
        self
    }
}

impl<R> fmt::Debug for Mirror<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mirror").field("table", &self.settings.table).finish_non_exhaustive()
    }
}

struct KeyedRows<K, R> {
    reader: Reader,
    items: PhantomData<(K, R)>,
}

impl<K: TableKey, R: Data> Connector for KeyedRows<K, R> {
    type Item = KeyedChange<K, R, TablePosition>;
    type Position = TablePosition;

    const REPORTS_END_OF_COPY: bool = true;

    async fn read(
        &mut self,
        after: Option<TablePosition>,
    ) -> Result<Option<Changes<Self::Item, TablePosition>>, SourceError> {
        self.reader.read(after).await
    }

    async fn release(&mut self, last: TablePosition) -> Result<(), SourceError> {
        self.reader.release(last).await
    }

    fn name_item(&self, index: usize) -> Option<String> {
        self.reader.name_item(index)
    }
}

impl<K: TableKey, R: Data> Item for KeyedChange<K, R, TablePosition> {
    const KEEPS_FIELDS: bool = true;

    fn keeps(column: &str) -> bool {
        !decode::ignores::<R>(column)
    }

    fn skips(column: &str) -> bool {
        decode::skips::<R>(column)
    }

    fn truncate(before: TablePosition) -> Self {
        KeyedChange::Truncate { before }
    }

    fn check(edit: &RowEdit<'_>, layout: &Layout) -> Result<(), Lost> {
        let cause = if !layout.has_key() {
            format!("a column of the primary key of {} was renamed", layout.table)
        } else if edit.before.is_some() && !layout.has_old_keys {
            format!(
                "{} has changed while its replica identity lacked the primary key",
                layout.name_row(edit.row())
            )
        } else if let Some(column) = &layout.missing_column {
            format!("{} has changed while it had no column {column}", layout.name_row(edit.row()))
        } else {
            return Ok(());
        };
        Err(Lost::new(cause).with_fresh_copy())
    }

    fn append(
        edit: &RowEdit<'_>,
        layout: &Arc<Layout>,
        budget: &Budget,
        position: &TablePosition,
        items: &mut Vec<Self>,
    ) -> Result<(), SourceError> {
        let Some(after) = &edit.after else {
            items.push(KeyedChange::Delete { key: layout.decode_key(edit.row())? });
            return Ok(());
        };
        let value = if edit.unchanged.is_empty() {
            layout.decode(after, budget)?
        } else if let Some(value) = layout.decode_without(after, &edit.unchanged, &budget.clone()) {
            value
        } else {
            items.push(patch(edit, after, layout.clone(), budget.clone(), position.clone())?);
            return Ok(());
        };
        let key = layout.decode_key(after)?;
        if let Some(before) = edit.before.as_ref().filter(|before| !layout.have_same_key(before, after)) {
            items.push(KeyedChange::Delete { key: layout.decode_key(before)? });
        }
        items.push(KeyedChange::Put { key, value });
        Ok(())
    }
}

/// An update that takes its unchanged values from the stored row.
fn patch<K: TableKey, R: Data>(
    edit: &RowEdit<'_>,
    after: &Values<'_>,
    layout: Arc<Layout>,
    budget: Budget,
    position: TablePosition,
) -> Result<KeyedChange<K, R, TablePosition>, SourceError> {
    // The copy has passed the new key before this update, and the old key after it. So it has never seen the row.
    let Some(before) = &edit.before else {
        let cause = format!(
            "{} has got its key while the copy was interrupted, and PostgreSQL has not sent its large values",
            layout.name_row(after)
        );
        return Err(Lost::new(cause).with_fresh_copy().into());
    };
    let old_key = layout.decode_key(before)?;
    let key = layout.decode_key(after)?;
    let sent: Vec<Option<String>> = after.iter().map(|value| value.map(str::to_owned)).collect();
    let unchanged = edit.unchanged.clone();
    Ok(KeyedChange::patch(old_key, key, position, move |stored| {
        let values: Values<'_> = sent.iter().map(Option::as_deref).collect();
        layout.complete(&values, &unchanged, stored, &budget)
    }))
}
