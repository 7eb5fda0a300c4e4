//! Notices when `ALTER TABLE` has rewritten rows, which the stream does not show. **These types are a data format.**
//!
//! `ALTER COLUMN … USING` changes values that way. A rewrite is also all that remains when a partition was made unlogged,
//! written to and made logged again. Each rewrite gives its table a new file. But so do `VACUUM FULL`, `CLUSTER` and
//! `TRUNCATE`, which hide nothing. A second fact of the catalog, the *witness*, tells these apart:
//!
//! | leaf | witness | why |
//! |---|---|---|
//! | a partition | the OID of its TOAST table | `ALTER TABLE` replaces that table, and the other three keep it |
//! | an ordinary table | the versions of the columns that the program reads | it cannot become unlogged while it is published |
//!
//! A witness that changes alone means nothing, as after `SET DEFAULT`, or after `pg_upgrade`, which keeps the files.
//!
//! There is no witness for a partition without a TOAST table, or for the time before the source has first seen a partition.
//! A mirror then makes a fresh copy. Any other source goes on, because it might otherwise be lost after a `VACUUM FULL`.

use std::collections::BTreeMap;
use std::sync::Arc;

use lovebird_feeds::sources::Lost;
use serde::{Deserialize, Serialize};

use super::batch::Item;
use super::columns::sum_of_kept;
use super::partitions::{shared, unreported};
use super::position::TablePosition;
use super::table::{Leaf, Table};

const NO_WITNESS: u32 = 0;

/// For the OID of each leaf.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct Files {
    #[serde(serialize_with = "BTreeMap::serialize", deserialize_with = "shared")]
    of_leaves: Arc<BTreeMap<u32, File>>,
}

/// It is stored without names, because a position may have thousands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "[u32; 2]", into = "[u32; 2]")]
struct File {
    number: u32,
    witness: u32,
}

impl From<[u32; 2]> for File {
    fn from([number, witness]: [u32; 2]) -> File {
        File { number, witness }
    }
}

impl From<File> for [u32; 2] {
    fn from(file: File) -> [u32; 2] {
        [file.number, file.witness]
    }
}

impl File {
    fn of<T: Item>(table: &Table, leaf: &Leaf) -> File {
        let witness =
            if table.is_partitioned { leaf.toast_table } else { sum_of_kept::<T>(&leaf.column_versions) };
        File { number: leaf.file, witness }
    }
}

impl Files {
    pub(super) fn is_empty(&self) -> bool {
        self.of_leaves.is_empty()
    }

    fn shows_rewrite<T: Item>(&self, table: &Table, leaf: &Leaf) -> bool {
        let known = match self.of_leaves.get(&leaf.oid) {
            Some(known) => *known,
            // The first file of a table has the number of its OID.
            None if table.is_partitioned => File { number: leaf.oid, witness: NO_WITNESS },
            // Release 0.2.4 notes no file for a `rows` source.
            None => return false,
        };
        if known.number == leaf.file {
            return false;
        }
        match (known.witness, File::of::<T>(table, leaf).witness) {
            (NO_WITNESS, _) | (_, NO_WITNESS) => T::KEEPS_FIELDS,
            (earlier, present) => earlier != present,
        }
    }
}

/// Brings the position in line with the catalog. Returns `None` if nothing is to be noted.
///
/// As with [partitions](super::partitions::reconcile), the stream must first prove that the server was not restored.
pub(super) fn reconcile<T: Item>(
    table: &Table,
    position: &TablePosition,
    has_resumed: bool,
) -> Result<Option<TablePosition>, Lost> {
    if !position.is_before_copy()
        && let Some(leaf) = table.leaves.iter().find(|leaf| position.files.shows_rewrite::<T>(table, leaf))
    {
        let is_proven = has_resumed && position.awaited_markers.is_empty();
        return if is_proven { Err(unreported(&table.name_leaf(leaf), "was rewritten")) } else { Ok(None) };
    }
    let of_leaves = table.leaves.iter().map(|leaf| (leaf.oid, File::of::<T>(table, leaf))).collect();
    let files = Files { of_leaves: Arc::new(of_leaves) };
    Ok((files != position.files).then(|| TablePosition { files, ..position.clone() }))
}
