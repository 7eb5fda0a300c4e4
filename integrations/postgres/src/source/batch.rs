//! Collects the result of one read.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use lovebird_feeds::sources::{Changes, Lost, SourceError};

use super::decode::{Budget, RowEdit, Values};
use super::layout::Layout;
use super::origins::Origins;
use super::position::{Stage, TablePosition};
use super::wire::Body;

/// A batch ends with the row that reaches one of these limits.
const BYTES_MAX: usize = 256 << 10;
const ROWS_MAX: usize = 8192;
const TIME_MAX: Duration = Duration::from_secs(1);

/// What a source makes of a change. Each position here is the one before that change.
pub(super) trait Item: Sized {
    /// Whether the target's rows are the decoded ones, so that an update may keep their fields.
    const KEEPS_FIELDS: bool = false;

    /// Whether this column becomes a field of the decoded row.
    fn keeps(column: &str) -> bool;

    /// Whether the decoded row is sure not to depend on the values of this column.
    fn skips(column: &str) -> bool;

    fn truncate(position: TablePosition) -> Self;

    /// Fails if PostgreSQL has logged too little of the change.
    fn check(edit: &RowEdit<'_>, layout: &Layout) -> Result<(), Lost>;

    /// Appends nothing if it fails.
    fn append(
        edit: &RowEdit<'_>,
        layout: &Arc<Layout>,
        budget: &Budget,
        position: &TablePosition,
        items: &mut Vec<Self>,
    ) -> Result<(), SourceError>;
}

/// Invariant: `position` is the one after the last item, even after an error.
pub(super) struct Batch<T> {
    items: Vec<T>,
    bytes: usize,
    pub(super) origins: Origins,
    pub(super) position: TablePosition,
    pub(super) deadline: Instant,
    pub(super) as_of: Option<SystemTime>,
    /// Whether the server has nothing after the position at which the batch began.
    pub(super) is_idle: bool,
}

impl<T: Item> Batch<T> {
    pub(super) fn after(position: TablePosition) -> Self {
        let deadline = Instant::now() + TIME_MAX;
        Batch {
            items: Vec::new(),
            bytes: 0,
            origins: Origins::default(),
            position,
            deadline,
            as_of: None,
            is_idle: false,
        }
    }

    /// `message` has brought the edit.
    pub(super) fn push(
        &mut self,
        edit: &RowEdit<'_>,
        message: &Body,
        layout: &Arc<Layout>,
    ) -> Result<(), SourceError> {
        let budget = layout.admit(edit, message)?;
        let bytes_of = |row: &Option<Values<'_>>| row.as_ref().map_or(0, |values| layout.bytes_of(values));
        self.bytes += bytes_of(&edit.before) + bytes_of(&edit.after);
        let first = self.items.len();
        T::append(edit, layout, &budget, &self.position, &mut self.items)?;
        self.origins.push(first..self.items.len(), edit, layout);
        Ok(())
    }

    pub(super) fn push_truncate(&mut self, before: TablePosition) {
        self.items.push(T::truncate(before));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes >= BYTES_MAX || self.items.len() >= ROWS_MAX || Instant::now() >= self.deadline
    }

    pub(super) fn finish(self) -> Option<Changes<T, TablePosition>> {
        let mut changes = Changes::new(self.items, self.position).with_more();
        changes.is_after_copy = changes.position.stage == Stage::Following;
        changes.time = self.as_of;
        (!self.is_idle).then_some(changes)
    }
}
