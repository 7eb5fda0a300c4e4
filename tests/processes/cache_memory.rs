//! The size of the log's cache is real memory, even if each append has one tiny entry.

use std::sync::{Arc, mpsc};

use lovebird_core::format::entry::{Entry, EntryKind};
use lovebird_storage::{Log, LogOptions, RealDisk};
use lovebird_tests::own_process::alone;

use crate::snapshot_memory::memory;

const CACHE_BYTES: usize = 16 << 20;

#[test]
#[ignore = "slow"]
fn the_cache_of_many_groups_stays_within_its_size() {
    alone(|| {
        let (dir, options) =
            (tempfile::tempdir().unwrap(), LogOptions { cache_bytes: CACHE_BYTES, ..LogOptions::default() });
        let log = Log::open(Arc::new(RealDisk), dir.path(), &options).unwrap();
        let groups: Vec<_> = (1..=1000).map(|group| (group, log.group(group))).collect();
        let before = memory("VmRSS");
        for raft_index in 1..=200 {
            let (done, results) = mpsc::channel();
            for (group, log) in &groups {
                let (mut entry, done) = (Entry::new(EntryKind::Blank, Default::default()), done.clone());
                (entry.header.group, entry.header.term, entry.header.raft_index) = (*group, 1, raft_index);
                log.append(vec![entry], Box::new(move |result| done.send(result).unwrap())).unwrap();
            }
            results.iter().take(groups.len()).for_each(Result::unwrap);
        }
        // The rest is for the index of the entries, and the writer's buffers.
        let growth = memory("VmRSS") - before;
        assert!(growth < 2 * CACHE_BYTES as u64, "{} MiB", growth >> 20);
    });
}
