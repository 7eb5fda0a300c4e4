//! Turns a batch with incomplete updates into whole rows, before anything of it is staged.
//!
//! A small update can stand for a large row. So the batch is cut into parts of bounded size, each of which is staged
//! with a position of its own. The worker delivers a part before it asks for the next. So the present value of a key
//! is either in the part that is being built, or in the table.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::SourceError;
use super::staging::Commands;

/// A part ends before the next incomplete update once its commands have this size.
const PART_BYTES: usize = 1 << 20;

/// The stored rows of so many updates are read at the same time. A row has at most 4 MiB.
const LOOKUPS_AT_ONCE: usize = 32;

/// Values in CBOR by their encoded keys. `None` says that there is no such row.
pub(super) type RowValues = BTreeMap<Vec<u8>, Option<Bytes>>;

/// A change of one row, without its types.
pub(super) enum Edit {
    Write(RowWrite),
    Patch { old: RowAddress, update: Box<dyn Incomplete> },
}

/// A command that gives a key a whole value, or deletes it.
pub(super) struct RowWrite {
    pub(super) key: Vec<u8>,
    pub(super) value: Option<Bytes>,
    pub(super) group: u32,
    pub(super) command: Bytes,
}

/// Where the table keeps a row.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct RowAddress {
    pub(super) group: u32,
    /// The result of `TableKey::encode`, which identifies the row but cannot be decoded.
    pub(super) key: Vec<u8>,
    /// The key in CBOR.
    pub(super) packed_key: Bytes,
}

pub(super) trait Incomplete: Send {
    /// Sets what an error calls this update.
    fn set_name(&mut self, name: Option<String>);
    fn position_before(&self) -> Result<Bytes, String>;
    fn complete(self: Box<Self>, stored: Option<Bytes>, groups: u32) -> Result<Vec<RowWrite>, SourceError>;
}

/// What the worker must do next.
pub(super) enum Next {
    /// Read these rows from the table, and pass them to [`Completion::add_stored`].
    LookUp(Vec<RowAddress>),
    /// Stage and deliver these commands.
    Part { commands: Commands, position: Bytes },
    /// These commands end at the position of the whole batch.
    LastPart(Commands),
}

#[derive(Default)]
pub(super) struct Completion {
    edits: VecDeque<Edit>,
    groups: u32,
    /// Rows of the table that the next updates need. No edit has changed them since they were read.
    stored: RowValues,
    part: Part,
}

#[derive(Default)]
struct Part {
    commands: Commands,
    bytes: usize,
    written: RowValues,
}

impl Edit {
    pub(super) fn needed_row(&self) -> Option<&RowAddress> {
        match self {
            Edit::Write(_) => None,
            Edit::Patch { old, .. } => Some(old),
        }
    }
}

impl Completion {
    pub(super) fn new(edits: Vec<Edit>, groups: u32) -> Completion {
        Completion { edits: edits.into(), groups, ..Completion::default() }
    }

    pub(super) fn add_stored(&mut self, rows: RowValues) {
        self.stored.extend(rows);
    }

    /// This calls the connector's code.
    pub(super) fn advance(&mut self) -> Result<Next, SourceError> {
        loop {
            if let Some(Edit::Patch { old, update }) = self.edits.front() {
                if self.part.bytes >= PART_BYTES {
                    let position = update.position_before()?;
                    return Ok(Next::Part { commands: self.end_part(), position });
                }
                if self.known(old).is_none() {
                    return Ok(Next::LookUp(self.next_unknown_rows()));
                }
            }
            match self.edits.pop_front() {
                None => return Ok(Next::LastPart(self.end_part())),
                Some(Edit::Write(write)) => self.push(write),
                Some(Edit::Patch { old, update }) => {
                    let value = self.known(&old).cloned().flatten();
                    for write in update.complete(value, self.groups)? {
                        self.push(write);
                    }
                }
            }
        }
    }

    fn known(&self, row: &RowAddress) -> Option<&Option<Bytes>> {
        self.part.written.get(&row.key).or_else(|| self.stored.get(&row.key))
    }

    fn next_unknown_rows(&self) -> Vec<RowAddress> {
        let mut rows = Vec::new();
        for row in self.edits.iter().filter_map(Edit::needed_row).take(LOOKUPS_AT_ONCE) {
            if self.known(row).is_none() && !rows.contains(row) {
                rows.push(row.clone());
            }
        }
        rows
    }

    fn push(&mut self, write: RowWrite) {
        self.stored.remove(&write.key);
        self.part.written.insert(write.key, write.value);
        self.part.bytes += write.command.len();
        self.part.commands.push((write.group, write.command));
    }

    fn end_part(&mut self) -> Commands {
        std::mem::take(&mut self.part).commands
    }
}

#[cfg(test)]
mod tests {
    use lovebird_core::format::codec::{from_cbor, to_cbor};

    use super::*;
    use crate::sources::KeyedChange;
    use crate::sources::reader::Output;

    #[derive(Default)]
    struct Counted {
        /// The number of rows in each round of lookups.
        lookups: Vec<usize>,
        cuts: Vec<usize>,
    }

    /// Updates these keys of a table in which each row has so many bytes.
    fn update(keys: impl IntoIterator<Item = u32>, row_bytes: usize) -> Counted {
        let mut output = Output::new(2);
        for (position, key) in keys.into_iter().enumerate() {
            KeyedChange::<_, String, _>::patch(key, key, position, Ok).add_to(&mut output).unwrap();
        }
        let value = Bytes::from(to_cbor(&"x".repeat(row_bytes)).unwrap());
        let mut completion = Completion::new(output.edits, 2);
        let mut counted = Counted::default();
        loop {
            match completion.advance().unwrap() {
                Next::LookUp(rows) => {
                    counted.lookups.push(rows.len());
                    completion
                        .add_stored(rows.into_iter().map(|row| (row.key, Some(value.clone()))).collect());
                    assert!(completion.stored.len() <= LOOKUPS_AT_ONCE);
                }
                Next::Part { position, .. } => counted.cuts.push(from_cbor(&position).unwrap()),
                Next::LastPart(_) => return counted,
            }
        }
    }

    #[test]
    fn rows_are_read_together_and_once_for_a_part() {
        assert_eq!(update((0..70).chain(0..70), 10).lookups, [32, 32, 6]);
    }

    #[test]
    fn after_a_cut_only_the_rows_that_have_changed_are_read_again() {
        let counted = update([1, 2, 3, 1, 4], PART_BYTES / 2);
        assert_eq!(counted.cuts, [2, 4]);
        assert_eq!(counted.lookups, [4, 1]);
    }
}
