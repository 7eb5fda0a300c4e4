//! Compares the logs of the nodes at the end of a run. If two logs have an entry at the same raft index, both entries must have the same
//! bytes. No log may have gaps.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use lovebird_core::format::entry::Entry;
use lovebird_core::format::fence::{FenceState, count};
use lovebird_core::format::record::records;
use lovebird_core::ports::log_store::LogStore;

use crate::check::{Checker, Invariant};

/// Reports three kinds of errors: differences between two logs, wrong raft indexes or log indexes, and records that differ from the applied
/// command.
pub(crate) fn compare(checker: &Checker, logs: &[(u64, Arc<dyn LogStore>)]) {
    let mut known: BTreeMap<u64, (u64, Bytes)> = BTreeMap::new();
    for (node, log) in logs {
        let entries = match log.read(0..u64::MAX, usize::MAX) {
            Ok(entries) => entries,
            Err(error) => {
                let message = format!("the log of node {node} cannot be read: {error}");
                checker.violation(Invariant::NoUnexpectedStop, message);
                continue;
            }
        };
        check_indexes(checker, *node, &**log, &entries);
        for entry in entries {
            let mut bytes = BytesMut::with_capacity(entry.encoded_bytes());
            entry.encode(&mut bytes);
            let bytes = bytes.freeze();
            let (other, first) =
                known.entry(entry.header.raft_index).or_insert_with(|| (*node, bytes.clone()));
            if *first != bytes {
                let message = format!("nodes {other} and {node} hold different bytes as entry {entry}");
                checker.violation(Invariant::LogsMatch, message);
            }
        }
    }
}

fn check_indexes(checker: &Checker, node: u64, store: &dyn LogStore, entries: &[Entry]) {
    let log = store.state();
    let purged = log.purged.and_then(|purged| store.numbering_at(purged.raft_index));
    let mut numbering: FenceState = purged.unwrap_or_default();
    let first = log.purged.map_or(0, |purged| purged.raft_index + 1);
    for (raft_index, entry) in (first..).zip(entries) {
        let header = &entry.header;
        let (after, first_index) = count(numbering, header);
        if header.raft_index != raft_index || header.first_index != first_index.unwrap_or(0) {
            checker.violation(
                Invariant::Consecutive,
                format!("node {node} holds entry {entry}, but raft index {raft_index} and log index {first_index:?} are next"),
            );
        }
        if let Some(first_index) = first_index {
            check_records(checker, node, entry, first_index);
        }
        numbering = after;
    }
    if log.last_index != numbering.last_index {
        checker.violation(
            Invariant::Consecutive,
            format!(
                "the log of node {node} reports {} as its last log index, but its entries end at {}",
                log.last_index, numbering.last_index
            ),
        );
    }
}

fn check_records(checker: &Checker, node: u64, entry: &Entry, first_index: u64) {
    for (position, record) in records(entry.body.clone()).enumerate() {
        checker.check_log_record(
            node,
            first_index + position as u64,
            record.ok().map(|record| record.payload),
        );
    }
}
