//! How far a source has read its table. **These types are a data format.** Rename nothing.
//!
//! # The copy and the stream
//!
//! The slot is older than the copy. Each *part* of the copy is a range of keys that was read under one snapshot. A
//! change from the stream counts unless the snapshot of its key's part has seen its transaction.
//!
//! # A restored server
//!
//! A server that was restored from its files still has the slot, and uses the same LSNs again. So an LSN proves
//! nothing. Instead, the slot stays *before* the last transaction that was read, and each new stream must begin with
//! that very transaction. For the copy, each snapshot is followed by a [`Marker`], which the stream must contain.
//!
//! The same holds for a promoted standby. Only at a [`Shutdown`] does the slot pass the last transaction. Its exact place
//! is then the proof, because no older copy of the slot has it.

use lovebird_feeds::sources::Lost;
use serde::{Deserialize, Serialize};

use super::decode::Transaction;
use super::partitions::Partitions;
use super::rewrites::Files;

/// A place in the WAL.
pub(super) type Lsn = u64;

/// The columns of a primary key, as text.
pub(super) type Key = Vec<String>;

/// The position of a [`TableRows`](super::TableRows).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TablePosition {
    pub(super) stage: Stage,
    /// Otherwise an administrator has created the publication, and it outlives the source.
    pub(super) owns_publication: bool,
    /// Changes whenever the publication, or the table's entry in it, is altered or replaced.
    pub(super) publication: String,
    /// The OID of the table's primary key. Under another key, rows may sort differently, or be the same.
    pub(super) primary_key: u32,
    /// The random end of the slot's name. It is empty in a position that was stored without one.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(super) slot_suffix: String,
    pub(super) slot_start: Lsn,
    /// In the order of their keys, which is also that of their snapshots. Empty once the stream has passed them.
    pub(super) parts: Vec<Part>,
    pub(super) awaited_markers: Vec<Marker>,
    pub(super) transaction: Option<Transaction>,
    /// The number of the table's changes that were read of `transaction`.
    pub(super) changes: u64,
    /// Release 0.2.2 ignores this, and then refuses the slot as being ahead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) shutdown: Option<Shutdown>,
    /// Releases that lack this field refuse partitioned tables, so they never store such a position without it.
    #[serde(default, skip_serializing_if = "Partitions::is_empty")]
    pub(super) partitions: Partitions,
    /// Describes [the columns that the program reads](super::columns).
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(super) columns: String,
    /// The sum of the versions of the enum labels in those columns. It shows a label that was renamed and renamed back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) label_versions: Option<u32>,
    /// Shows [rewrites](super::rewrites).
    #[serde(default, skip_serializing_if = "Files::is_empty")]
    pub(super) files: Files,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Stage {
    /// The publication comes next.
    #[default]
    Planned,
    /// The slot comes next. The stream reads the catalog as it was at each change, so the publication must be older.
    Published,
    /// The transactions up to this id must end before the copy.
    Waiting(i64),
    Copying,
    Following,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Part {
    pub(super) snapshot: Snapshot,
    /// The last part of a complete copy has no end, and an empty key.
    pub(super) last_key: Key,
}

/// Transaction ids have 32 bits here, as in the stream, and wrap around.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Snapshot {
    pub(super) first_unseen: u32,
    pub(super) running: Vec<u32>,
}

/// A message that the source has written into the WAL, in a transaction of its own.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Marker {
    pub(super) text: String,
    /// The commit of its transaction begins before this place.
    pub(super) before: Lsn,
}

/// The source has read all that the server sent before it [shut down](super::shutdown).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Shutdown {
    /// The server's system identifier.
    pub(super) system: u64,
    pub(super) wal_end: Lsn,
}

/// The rows in which the copy has the changes of a transaction already.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Copied<'a> {
    None,
    After(&'a Key),
    All,
}

pub(super) fn restored() -> Lost {
    Lost::new("PostgreSQL no longer has changes that the source has read, as after its restore or failover")
}

impl Snapshot {
    pub(super) fn has_seen(&self, xid: u32) -> bool {
        xid.wrapping_sub(self.first_unseen).cast_signed() < 0 && !self.running.contains(&xid)
    }
}

impl TablePosition {
    pub(super) fn has_slot(&self) -> bool {
        !matches!(self.stage, Stage::Planned | Stage::Published)
    }

    /// Whether the first row of the copy comes next.
    pub(super) fn is_before_copy(&self) -> bool {
        self.stage == Stage::Copying && self.parts.is_empty()
    }

    /// The slot must send all transactions whose commits begin here or later.
    pub(super) fn needed_from(&self) -> Lsn {
        self.transaction.map_or(self.slot_start, |transaction| transaction.commit_lsn)
    }

    /// The server's WAL must reach this far.
    pub(super) fn seen_until(&self) -> Lsn {
        self.awaited_markers.iter().map(|marker| marker.before).fold(self.needed_from(), Lsn::max)
    }

    pub(super) fn begin(&mut self, transaction: Transaction) -> Result<(), Lost> {
        if self.awaited_markers.iter().any(|marker| marker.before <= transaction.commit_lsn) {
            return Err(restored());
        }
        self.transaction = Some(transaction);
        self.changes = 0;
        Ok(())
    }

    /// Does nothing unless the stream has passed the copy and the whole last transaction.
    pub(super) fn note_shutdown(&mut self, shutdown: Shutdown) {
        if self.awaited_markers.is_empty()
            && self.transaction.is_some_and(|it| it.commit_lsn < shutdown.wal_end)
        {
            self.shutdown = Some(shutdown);
        }
    }

    /// `confirmed` is the place of the slot. Unless that is the end which the source has confirmed, as on a standby,
    /// the stream must begin with the last transaction as usual.
    pub(super) fn after_restart(mut self, confirmed: Lsn) -> TablePosition {
        match self.shutdown.take() {
            Some(shutdown) if shutdown.wal_end == confirmed => self.starting_at(confirmed),
            _ => self,
        }
    }

    pub(super) fn starting_at(self, slot_start: Lsn) -> TablePosition {
        TablePosition { slot_start, transaction: None, changes: 0, shutdown: None, ..self }
    }

    pub(super) fn pass_message(&mut self, content: &[u8]) {
        self.awaited_markers.retain(|marker| marker.text.as_bytes() != content);
        if self.awaited_markers.is_empty() {
            self.parts.clear();
        }
    }

    /// For the present transaction.
    pub(super) fn copied(&self) -> Copied<'_> {
        let has_seen = |part: &Part| self.transaction.is_some_and(|it| part.snapshot.has_seen(it.xid));
        match self.parts.iter().position(has_seen) {
            None => Copied::None,
            Some(0) => Copied::All,
            Some(first) => Copied::After(&self.parts[first - 1].last_key),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn transaction(xid: u32, commit_lsn: Lsn) -> Transaction {
        Transaction { commit_lsn, time_us: 0, xid }
    }

    fn two_parts() -> TablePosition {
        let part = |first_unseen, running, key: &str| Part {
            snapshot: Snapshot { first_unseen, running: vec![running] },
            last_key: vec![key.to_owned()],
        };
        let marker = |text: &str, before| Marker { text: text.to_owned(), before };
        TablePosition {
            parts: vec![part(u32::MAX, u32::MAX - 2, "m"), part(10, 7, "z")],
            awaited_markers: vec![marker("one", 100), marker("two", 200)],
            ..TablePosition::default()
        }
    }

    #[test]
    fn a_change_is_copied_in_the_parts_that_saw_it_even_if_the_ids_wrap() {
        let middle = vec!["m".to_owned()];
        for (xid, expected) in [
            (u32::MAX - 1, Copied::All),
            (u32::MAX - 2, Copied::After(&middle)),
            (u32::MAX, Copied::After(&middle)),
            (9, Copied::After(&middle)),
            (7, Copied::None),
            (10, Copied::None),
        ] {
            let mut position = two_parts();
            position.begin(transaction(xid, 50)).unwrap();
            assert_eq!(position.copied(), expected, "{xid}");
        }
    }

    #[test]
    fn after_a_shutdown_only_a_slot_at_its_very_end_replaces_the_last_transaction() {
        let running = TablePosition { transaction: Some(transaction(1, 50)), ..TablePosition::default() };
        let mut stopped = running.clone();
        stopped.note_shutdown(Shutdown { system: 1, wal_end: 50 });
        assert_eq!(stopped, running);
        stopped.note_shutdown(Shutdown { system: 1, wal_end: 90 });
        let stored = serde_json::json!({"system": 1, "wal_end": 90});
        assert_eq!(serde_json::to_value(&stopped).unwrap()["shutdown"], stored);
        for confirmed in [40, 50, 70, 91] {
            assert_eq!(stopped.clone().after_restart(confirmed), running);
        }
        assert_eq!(stopped.after_restart(90).needed_from(), 90);
    }

    #[test]
    fn a_stream_without_the_marker_of_a_part_is_that_of_a_restored_server() {
        let mut position = two_parts();
        position.pass_message(b"one");
        position.pass_message(b"of another source");
        assert_eq!(position.begin(transaction(1, 199)), Ok(()));
        assert_eq!(position.begin(transaction(2, 200)), Err(restored()));
        position.pass_message(b"two");
        assert_eq!(position.begin(transaction(2, 200)), Ok(()));
        assert_eq!(position.copied(), Copied::None);
    }
}
