//! Notices when rows enter or leave a partitioned table without a change in the stream. **These types are a data format.**
//!
//! The stream says nothing when a partition is attached, detached or dropped. So the position lists the partitions whose
//! rows the target has. If one of them leaves, only a fresh copy helps.
//!
//! A new partition does no harm if it was empty when it joined, but the catalog does not tell that. So the source counts
//! its rows under a snapshot. The inserts and deletes that this snapshot has seen must add up to that count. They have all
//! arrived once the stream has passed a marker that was written after the snapshot.

use std::collections::BTreeMap;
use std::sync::Arc;

use lovebird_feeds::sources::{Lost, SourceError};
use serde::{Deserialize, Deserializer, Serialize};
use tokio_postgres::error::SqlState;
use tokio_postgres::types::Type;

use super::position::{Snapshot, TablePosition};
use super::server::Server;
use super::table::{Leaf, Table};
use super::visibility::{SNAPSHOT, snapshot, snapshot_in};

/// Replaces the attachment of a partition that was seen unlogged, because the catalog forgets that.
const WAS_UNLOGGED: i64 = -1;

/// Replaces a count that has taken too long. No stream adds up to it.
const UNCOUNTED: i64 = i64::MAX;

/// It is empty for an ordinary table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Partitions {
    /// [`Leaf::attachment`] for the OID of each partition. A batch can have thousands of clones of its position.
    #[serde(serialize_with = "BTreeMap::serialize", deserialize_with = "shared")]
    attached: Arc<BTreeMap<u32, i64>>,
    /// Those of them that may have brought rows along.
    unproven: BTreeMap<u32, Count>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Count {
    snapshot: Snapshot,
    rows: i64,
    /// The inserts minus the deletes that the stream has brought, as far as the snapshot has seen them.
    streamed: i64,
}

pub(super) fn shared<'de, D: Deserializer<'de>, V: Deserialize<'de>>(
    map: D,
) -> Result<Arc<BTreeMap<u32, V>>, D::Error> {
    BTreeMap::deserialize(map).map(Arc::new)
}

impl Partitions {
    pub(super) fn is_empty(&self) -> bool {
        self.attached.is_empty()
    }

    pub(super) fn contains(&self, oid: u32) -> bool {
        self.attached.contains_key(&oid)
    }

    /// `pg_upgrade` attaches each partition anew.
    pub(super) fn renew_attachments(&mut self, table: &Table) {
        for leaf in &table.leaves {
            if self.contains(leaf.oid) && !self.was_unlogged(leaf) {
                Arc::make_mut(&mut self.attached).insert(leaf.oid, leaf.attachment);
            }
        }
    }

    /// A partition that the position lacks.
    pub(super) fn newcomer<'a>(&self, table: &'a Table) -> Option<&'a Leaf> {
        table.leaves.iter().find(|leaf| table.is_partitioned && !self.contains(leaf.oid))
    }

    fn was_unlogged(&self, leaf: &Leaf) -> bool {
        self.attached.get(&leaf.oid) == Some(&WAS_UNLOGGED)
    }

    /// Fails if rows have come or gone outside of the stream. There must be no newcomer, and no awaited marker.
    fn check(&self, table: &Table) -> Result<(), Lost> {
        for leaf in &table.leaves {
            let event = match self.unproven.get(&leaf.oid) {
                _ if self.was_unlogged(leaf) => "was unlogged",
                _ if self.attached.get(&leaf.oid) != Some(&leaf.attachment) => "was attached again",
                Some(count) if count.rows == UNCOUNTED => "is new, could not be counted in time",
                Some(count) if count.rows != count.streamed => "was attached",
                _ => continue,
            };
            return Err(unreported(&table.name_leaf(leaf), event));
        }
        if self.attached.len() > table.leaves.len() { Err(departed(table)) } else { Ok(()) }
    }

    /// Notes that the transaction `xid` has added so many rows to a partition.
    pub(super) fn add_rows(&mut self, oid: u32, xid: u32, rows: i64) {
        if let Some(count) = self.unproven.get_mut(&oid).filter(|count| count.snapshot.has_seen(xid)) {
            count.streamed += rows;
        }
    }

    /// Notes a truncate if it has emptied the whole table, and tells whether it has.
    pub(super) fn truncate_all(&mut self, truncated: &[u32], xid: u32) -> bool {
        // A source that is behind already knows partitions that did not exist at that time.
        let has_no_rows_yet = |count: &Count| count.snapshot.has_seen(xid) && count.streamed == 0;
        let is_empty =
            |oid: &u32| truncated.contains(oid) || self.unproven.get(oid).is_some_and(has_no_rows_yet);
        if !self.attached.keys().all(is_empty) {
            return false;
        }
        self.unproven.retain(|_, count| count.snapshot.has_seen(xid));
        self.unproven.values_mut().for_each(|count| count.streamed = 0);
        true
    }
}

/// Brings the position one step closer to the catalog. Returns `None` once they agree.
///
/// A restored server can lack partitions too, and a fresh copy would delete the last copy of their rows. So this asks for
/// one only after the stream has proved the server's history: it `has_resumed`, and has passed all markers.
pub(super) async fn reconcile(
    server: &Server,
    table: &Table,
    position: &TablePosition,
    has_resumed: bool,
) -> Result<Option<TablePosition>, SourceError> {
    if !table.is_partitioned {
        return Ok(None);
    }
    let known = &position.partitions;
    let mut next = position.clone();
    if let Some(leaf) = table.leaves.iter().find(|leaf| !leaf.is_logged && !known.was_unlogged(leaf)) {
        Arc::make_mut(&mut next.partitions.attached).insert(leaf.oid, WAS_UNLOGGED);
    } else if let Some(cause) = table.unlogged() {
        return Err(Lost::new(cause).into());
    } else if position.is_before_copy() {
        // The copy has yet to begin, so it will bring the rows of all these.
        next.partitions.attached =
            Arc::new(table.leaves.iter().map(|leaf| (leaf.oid, leaf.attachment)).collect());
    } else if let Some(leaf) = known.newcomer(table) {
        Arc::make_mut(&mut next.partitions.attached).insert(leaf.oid, leaf.attachment);
        next.partitions.unproven.insert(leaf.oid, count_rows(server, table, leaf).await?);
        next.awaited_markers.push(server.write_marker().await?);
    } else if has_resumed && position.awaited_markers.is_empty() {
        known.check(table)?;
        next.partitions.unproven.clear();
    }
    Ok((next != *position).then_some(next))
}

async fn count_rows(server: &Server, table: &Table, leaf: &Leaf) -> Result<Count, SourceError> {
    // The role may have rights only on the table itself. With the bounds, PostgreSQL skips the other partitions.
    let oid = leaf.oid;
    let sql = "SELECT coalesce(pg_get_partition_constraintdef($1), 'true')";
    let bounds: String = server.client.query_typed_one(sql, &[(&oid, Type::OID)]).await?.try_get(0)?;
    let sql = format!(
        "SELECT *, CASE WHEN pg_relation_size({oid}::oid) = 0 THEN 0
            ELSE (SELECT count(*) FROM {} WHERE tableoid = {oid}::oid AND {bounds}) END AS count
        FROM ({SNAPSHOT}) snapshot",
        table.name
    );
    match server.client.query_typed_one(&sql, &[]).await {
        Ok(row) => Ok(Count { snapshot: snapshot_in(&row)?, rows: row.try_get("count")?, streamed: 0 }),
        Err(error) if error.code() == Some(&SqlState::QUERY_CANCELED) => {
            Ok(Count { snapshot: snapshot(server).await?, rows: UNCOUNTED, streamed: 0 })
        }
        Err(error) => Err(error.into()),
    }
}

pub(super) fn departed(table: &Table) -> Lost {
    unreported(&format!("a partition of the table {}", table.name), "was detached or dropped")
}

pub(super) fn truncated(table: &Table, oids: &[u32]) -> Lost {
    match table.leaves.iter().find(|leaf| oids.contains(&leaf.oid)) {
        Some(leaf) => unreported(&table.name_leaf(leaf), "was truncated"),
        None => departed(table),
    }
}

pub(super) fn unreported(leaf: &str, event: &str) -> Lost {
    Lost::new(format!("{leaf} {event}, and PostgreSQL does not report its rows")).with_fresh_copy()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The partition 2 is new, and was counted before the transaction 10.
    fn old_and_new() -> Partitions {
        let count = Count { snapshot: Snapshot { first_unseen: 10, running: vec![8] }, rows: 1, streamed: 0 };
        Partitions { attached: Arc::new([(1, 0), (2, 0)].into()), unproven: [(2, count)].into() }
    }

    #[test]
    fn the_stored_form_stays() {
        let stored = r#"{"attached": {"1": 0, "2": 0},
            "unproven": {"2": {"snapshot": {"first_unseen": 10, "running": [8]}, "rows": 1, "streamed": 0}}}"#;
        assert_eq!(serde_json::from_str::<Partitions>(stored).unwrap(), old_and_new());
        let ordinary = serde_json::to_value(TablePosition::default()).unwrap();
        assert_eq!(ordinary.get("partitions"), None);
    }

    #[test]
    fn only_changes_that_the_count_has_seen_add_up() {
        let mut partitions = old_and_new();
        for xid in [8, 9, 10] {
            partitions.add_rows(2, xid, 1);
        }
        assert_eq!(partitions.unproven[&2].streamed, 1);
    }

    #[test]
    fn a_whole_truncate_may_leave_out_only_a_partition_without_rows() {
        let mut partitions = old_and_new();
        assert!(!partitions.truncate_all(&[2], 5));
        assert!(!partitions.truncate_all(&[1], 10));
        assert!(partitions.truncate_all(&[1], 5));
        partitions.add_rows(2, 6, 1);
        assert!(!partitions.truncate_all(&[1], 7));
        assert!(partitions.truncate_all(&[1, 2], 7));
        assert_eq!(partitions, old_and_new());
    }
}
