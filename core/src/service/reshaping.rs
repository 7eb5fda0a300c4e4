//! What the two methods get that a service needs for a reshape.

use std::fmt;
use std::io::{self, Read};

use super::on_disk::{Error, Result};
use super::state_machine::Snapshot;
use crate::format::directory::group_of;

/// The keys that one of the new groups owns after a reshape. `retain_keys` gets it.
///
/// Each new group begins with a copy of one old group. With 2 old groups and 8 new ones, the groups 1, 3, 5 and 7
/// begin with a copy of group 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OwnedKeys {
    number: u32,
    count: u32,
    old_count: u32,
}

impl OwnedKeys {
    /// The keys of the group `number`, if `old_count` groups become `count`. For tests.
    ///
    /// # Panics
    /// Panics unless `count` is a multiple of `old_count`, and greater than `number`.
    pub fn new(number: u32, count: u32, old_count: u32) -> OwnedKeys {
        assert!(
            number < count && count.is_multiple_of(old_count),
            "{old_count} groups cannot become {count} with a group {number}"
        );
        OwnedKeys { number, count, old_count }
    }

    /// Whether the group owns a key. Pass the same bytes that [`Keyed`](crate::client::Keyed) returns.
    pub fn contains(&self, key: impl AsRef<[u8]>) -> bool {
        group_of(key.as_ref(), self.count) == self.number
    }

    /// Whether this group keeps what belongs to no key, such as a counter. That is so for exactly one of the copies
    /// of each old group.
    pub fn keeps_the_rest(&self) -> bool {
        self.number < self.old_count
    }
}

/// The snapshot of a service that had its state in memory. `import_snapshot` gets it.
pub struct MemorySnapshot<'a> {
    pub(crate) version: u32,
    pub(crate) input: &'a mut dyn Read,
}

impl MemorySnapshot<'_> {
    /// The version of the old service that has written the snapshot.
    pub fn version(&self) -> u32 {
        self.version
    }

    /// Reads the snapshot, in either encoding. `T` is the `Snapshot` type of the old service.
    ///
    /// # Errors
    /// Fails if the snapshot has another type.
    pub fn read<T: Snapshot>(self) -> Result<T> {
        let wrong = |why: &dyn fmt::Display| {
            Error::from(format!("the old snapshot is no `{}`: {why}", std::any::type_name::<T>()))
        };
        let state = T::read_described(self.version, self.input).map_err(|error| wrong(&error))?;
        match io::copy(&mut self.input.take(1), &mut io::sink())? {
            0 => Ok(state),
            _ => Err(wrong(&"bytes are left over")),
        }
    }
}

impl fmt::Debug for MemorySnapshot<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemorySnapshot").field("version", &self.version).finish_non_exhaustive()
    }
}

/// The error of a service that does not implement `retain_keys`.
#[derive(Debug, thiserror::Error)]
#[error("the service does not implement it, so each new group would have all the old data")]
pub(crate) struct CannotSplit;

impl CannotSplit {
    pub(crate) fn caused(result: &Result<()>) -> bool {
        result.as_ref().is_err_and(|error| error.is::<CannotSplit>())
    }
}

pub(crate) fn cannot_split() -> Error {
    CannotSplit.into()
}

pub(crate) fn cannot_import() -> Error {
    "the service does not implement it, so its store would be empty".into()
}
