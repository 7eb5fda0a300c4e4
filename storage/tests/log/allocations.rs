//! Checks that the number of allocations in an append does not depend on the number of entries. This is important, because a busy node
//! appends hundreds of thousands of small entries per second.

use std::sync::Arc;

use lovebird_core::ports::log_store::LogStore;
use lovebird_storage::RealDisk;
use lovebird_storage::log::{Drive, Log, Options, Prepare};

use crate::support::*;

/// Returns the number of allocations in 200 appends with `entries` entries each. Counts only the allocations of the log. Does not count the
/// allocations that create the entries and the completion.
fn allocations(log: &dyn LogStore, entries: u64) -> u64 {
    let mut counted = 0;
    for _ in 0..200 {
        let next = log.state().last.map_or(0, |last| last.raft_index + 1);
        let position = log.state().last_index + 1;
        let batch = match next {
            0 => vec![barrier(1, 0)],
            _ => (0..entries).map(|at| commands(1, next + at, position + at, 1, 100)).collect(),
        };
        let done = ignore();
        let append = || log.append(batch, done).unwrap();
        counted += allocation_counter::measure(append).count_total;
    }
    counted
}

#[test]
fn an_append_allocates_for_each_call_and_not_for_each_entry() {
    let dir = tempfile::tempdir().unwrap();
    let options = Options {
        drive: Drive::InPlace,
        prepare: Prepare::Reserve,
        cache_bytes: 100_000,
        segment_bytes: 256 << 20,
        ..Options::default()
    };
    let log = Log::open(Arc::new(RealDisk), &dir.path().join("log"), &options).unwrap();
    let group = log.group(0);
    // First make some appends that are not counted, so that all buffers have their final size.
    allocations(&*group, 512);
    let one = allocations(&*group, 1);
    let many = allocations(&*group, 512);
    // Each append makes a few allocations. Sometimes the index also needs more memory.
    assert!(one <= 200 * 6, "200 appends of 1 entry allocated {one} times");
    assert!(many <= one + 200, "200 appends of 512 entries allocated {many} times, of 1 entry {one} times");
}
