//! A last segment that is shorter than its header says, also after older builds have used the log.

use lovebird_core::format::identity::RaftId;
use lovebird_core::ports::log_store::Vote;
use lovebird_storage::MemoryDisk;

use crate::support::*;

/// A log after a power loss. Its last write is the vote of another group, and ends at byte 4608.
fn crashed_log() -> MemoryDisk {
    let disk = MemoryDisk::new();
    let log = open(&disk);
    append_batches(&*log.group(0), 5, 10);
    log.group(7).save_vote(Vote { term: 2, node: RaftId::new(1, 1), committed: false }, ignore()).unwrap();
    disk.crash();
    disk
}

fn assert_refused(disk: &MemoryDisk) {
    let refusal = try_open(disk).unwrap_err().to_string();
    assert!(refusal.contains("the file was cut from 16384 to"), "{refusal}");
}

#[test]
fn a_cut_anywhere_in_the_last_segment_is_refused() {
    for length in (1024..=4608).step_by(128) {
        let disk = crashed_log();
        last_segment(&disk).set_len(length).unwrap();
        assert_refused(&disk);
        assert_eq!(last_segment(&disk).len().unwrap(), length, "the evidence is gone");
    }
}

#[test]
fn a_cut_behind_the_mark_has_lost_nothing() {
    let disk = crashed_log();
    drop(open(&disk));
    last_segment(&disk).set_len(4608 + 512).unwrap();
    let log = open(&disk);
    assert!(log.group(7).state().vote.is_some());
    log.group(0).append(vec![commands(1, 6, 6, 1, 10)], ignore()).unwrap();
    disk.crash();
    assert_eq!(open(&disk).group(0).state().last, Some(id(1, 6)));
}

#[test]
fn a_segment_of_an_older_build_gets_its_size_when_the_log_opens() {
    let disk = crashed_log();
    last_segment(&disk).write_at(56, &[0; 12]).unwrap();
    last_segment(&disk).sync_data().unwrap();
    let _log = open(&disk);
    disk.crash();
    last_segment(&disk).set_len(4096).unwrap();
    assert_refused(&disk);
}

#[test]
fn a_damaged_size_is_ignored() {
    for offset in 56..68 {
        let disk = crashed_log();
        flip(&*last_segment(&disk), offset);
        assert_eq!(open(&disk).group(0).state().last, Some(id(1, 5)));
    }
}

#[test]
fn segments_shrink_with_the_free_space() {
    let disk = MemoryDisk::new();
    disk.set_size(Some(1 << 20));
    let log = try_open_reusing(&disk, 64 << 20).unwrap();
    append_batches(&*log.group(0), 90, 8000);
    disk.crash();
    assert_eq!(open(&disk).group(0).state().last_index, 90);
}
