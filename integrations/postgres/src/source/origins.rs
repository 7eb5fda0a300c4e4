//! Remembers the row of each item of a batch, so that an error can name it if the target refuses the item.

use std::ops::Range;
use std::sync::Arc;

use super::decode::RowEdit;
use super::layout::Layout;
use super::wire::ValueSize;

#[derive(Default)]
pub(super) struct Origins {
    rows: Vec<Origin>,
    /// The keys of all rows, one after the other. A `String` for each row would cost an allocation.
    keys: String,
}

struct Origin {
    items: Range<usize>,
    layout: Arc<Layout>,
    /// A part of [`Origins::keys`].
    key: Range<usize>,
    is_update: bool,
    largest: Option<ValueSize>,
    /// See [`RowEdit::unchanged`].
    unchanged: Vec<usize>,
}

impl Origins {
    pub(super) fn push(&mut self, items: Range<usize>, edit: &RowEdit<'_>, layout: &Arc<Layout>) {
        let start = self.keys.len();
        layout.write_key(edit.row(), &mut self.keys);
        self.rows.push(Origin {
            items,
            layout: layout.clone(),
            key: start..self.keys.len(),
            is_update: edit.before.is_some() && edit.after.is_some(),
            largest: layout.largest(edit.before.iter().chain(&edit.after).map(Vec::as_slice)),
            unchanged: edit.unchanged.clone(),
        });
    }

    pub(super) fn name(&self, item: usize) -> Option<String> {
        let place = self.rows.partition_point(|origin| origin.items.end <= item);
        let origin = self.rows.get(place).filter(|origin| origin.items.contains(&item))?;
        let change = if origin.is_update { "an update of " } else { "" };
        let row = origin.layout.name_key(&self.keys[origin.key.clone()]);
        let largest = origin.layout.name_largest(origin.largest);
        Some(format!("{change}{row}{largest}{}", origin.layout.name_unchanged(&origin.unchanged)))
    }
}
