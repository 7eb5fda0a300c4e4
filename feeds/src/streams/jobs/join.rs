//! The table's side of a join of a stream with a table.

use std::borrow::Borrow;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::services::table::Change;

/// One group's part of a table, to join records with. Keep it in the job's state, and fill it from
/// [`JobVersion::table`](super::JobVersion::table). A record and its row must have the same [key](lovebird_core::client::Keyed).
///
/// **A record sees every change that was acknowledged before the record was written.** It may see later ones, too. So a job that
/// reprocesses old records joins them with today's rows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Join<K: Ord, V> {
    rows: BTreeMap<K, V>,
}

impl<K: Ord, V> Default for Join<K, V> {
    fn default() -> Self {
        Join { rows: BTreeMap::new() }
    }
}

impl<K: Ord, V> Join<K, V> {
    /// Takes a change of the table.
    pub fn update(&mut self, change: Change<K, V>) {
        match change.value {
            Some(value) => self.rows.insert(change.key, value),
            None => self.rows.remove(&change.key),
        };
    }

    /// The row of a record. For an inner join, drop a record without one.
    pub fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.rows.get(key)
    }
}
