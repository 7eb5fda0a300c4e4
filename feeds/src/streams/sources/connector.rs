//! The interface to an outside system whose changes enter a log.

use std::time::SystemTime;

use lovebird_core::format::codec::Data;
use serde::{Deserialize, Serialize};
use thiserror::Error;

/// Any error of a [`Connector`]. Operators see its text, so let it name the remedy.
pub type SourceError = Box<dyn std::error::Error + Send + Sync>;

/// Reads the changes of an outside system. Pass it to [`connect`](super::connect).
///
/// After any error, the cluster drops the connector, and tries again with a new one. It does the same if a call
/// panics, or takes longer than a minute. Two connectors can run for a moment on different nodes.
pub trait Connector: Send + 'static {
    /// One change.
    type Item: Send + 'static;
    /// A place in the outside system's history, such as an offset. The cluster stores it in a self-describing form.
    type Position: Data;

    /// Whether this connector calls [`Changes::after_copy`], or is sure to be up to date now and then. A reset then
    /// leaves the rows of a table in place while the new copy comes. Otherwise it empties the table first.
    const REPORTS_END_OF_COPY: bool = false;

    /// Returns the next changes after a position, or the first ones. Returns `None` if there are none now: the next
    /// call then comes within 100 ms. You can also wait here for a few seconds.
    ///
    /// **The cluster has durably stored all changes up to `after`**, so the outside system may forget them. Only the
    /// first call of a connector can have another position than the one that it has returned last.
    ///
    /// Aim at batches of up to 1 MiB. The commands of a batch may take 15 MiB.
    #[allow(clippy::type_complexity, reason = "implementers write it as an `async fn`")]
    fn read(
        &mut self,
        after: Option<Self::Position>,
    ) -> impl Future<Output = Result<Option<Changes<Self::Item, Self::Position>>, SourceError>> + Send;

    /// Frees what the outside system keeps for this source. The cluster calls this at least once when an operator
    /// removes or resets a source that has a position. So it must succeed, or return [`Lost`], if nothing is left.
    fn release(&mut self, _last: Self::Position) -> impl Future<Output = Result<(), SourceError>> + Send {
        async { Ok(()) }
    }

    /// Names the item at this index of the last batch for operators, as in "the row 7 of the table orders". The cluster
    /// puts the name into its error if the target cannot take the item.
    fn name_item(&self, _index: usize) -> Option<String> {
        None
    }

    /// The item that tells the target of a reset, before all changes come again. By default, there is none. A table
    /// needs none, and ignores a truncate here.
    fn reset_item() -> Option<Self::Item> {
        None
    }
}

/// The result of one [`Connector::read`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Changes<T, P> {
    /// The changes in their order. Without any, the source counts as up to date, unless `has_more` is set.
    pub items: Vec<T>,
    /// The position after the last item.
    pub position: P,
    /// See [`Changes::as_of`].
    pub time: Option<SystemTime>,
    /// See [`Changes::with_more`].
    pub has_more: bool,
    /// See [`Changes::after_copy`].
    pub is_after_copy: bool,
}

impl<T, P> Changes<T, P> {
    /// Creates a batch that ends at `position`.
    pub fn new(items: Vec<T>, position: P) -> Self {
        Changes { items, position, time: None, has_more: false, is_after_copy: false }
    }

    /// Says that the source is not up to date, although this batch may have no items. Use it while you prepare the
    /// outside system, or pass changes that you do not need.
    #[must_use]
    pub fn with_more(self) -> Self {
        Changes { has_more: true, ..self }
    }

    /// Says that all rows of the outside table have come by the end of this batch. After a reset, a table then deletes
    /// the rows that have not come again. Without this call, it does so when the source is first up to date.
    ///
    /// This needs [`Connector::REPORTS_END_OF_COPY`].
    /// Call it for **every** batch from the end of the copy on, because another node may take over at any time.
    #[must_use]
    pub fn after_copy(self) -> Self {
        Changes { is_after_copy: true, ..self }
    }

    /// Says when the outside system was at this position. Status and metrics show the time since then as the lag.
    #[must_use]
    pub fn as_of(self, time: SystemTime) -> Self {
        Changes { time: Some(time), ..self }
    }
}

/// An error of a [`Connector`]: it cannot continue without a gap. The source then waits for an operator.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{cause}")]
pub struct Lost {
    cause: String,
    pub(super) asks_for_copy: bool,
}

impl Lost {
    /// `cause` says what has happened. The cluster adds the command that resets the source.
    pub fn new(cause: impl Into<String>) -> Lost {
        Lost { cause: cause.into(), asks_for_copy: false }
    }

    /// Lets a source into a table reset itself. Use this only if the outside table is certainly still the right one.
    ///
    /// Any other target would get all changes a second time, so its source still waits for an operator.
    #[must_use]
    pub fn with_fresh_copy(self) -> Lost {
        Lost { asks_for_copy: true, ..self }
    }
}

/// A change of a database's table whose rows have the type `R`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema), schemars(rename = "{R}RowChange"))]
pub enum RowChange<R> {
    /// A new row, or a row of the first copy.
    Insert(R),
    /// A row has changed, and perhaps its key.
    Update {
        /// The old row.
        before: R,
        /// The new row.
        after: R,
    },
    /// This row is gone.
    Delete(R),
    /// All rows are gone, or the source was reset.
    Truncate,
}
