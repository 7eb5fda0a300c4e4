//! Sectors that the disk cannot read.

use std::path::Path;

use lovebird_storage::MemoryDisk;

use crate::support::*;

const FIRST: &str = "0000000000000001.segment";

/// Creates a log with entries 0 to 5 in its first segment. Also returns the offsets of the frames.
fn log() -> (MemoryDisk, Vec<usize>) {
    let disk = MemoryDisk::new();
    append_batches(&*open(&disk).group(0), 5, 100);
    let frames = frames(&contents(&*file(&disk, FIRST)));
    (disk, frames)
}

#[test]
fn an_unreadable_unused_sector_does_no_harm() {
    let (disk, frames) = log();
    let end = file(&disk, FIRST).len().unwrap() - 512;
    for at in [*frames.last().unwrap() as u64 + 1024, 9000, end] {
        disk.make_unreadable(&Path::new(DIR).join(FIRST), at);
        let log = open(&disk);
        let group = log.group(0);
        let last = group.state().last.unwrap().raft_index;
        assert!(last >= 5);
        group.append(vec![blank(2, last + 1)], ignore()).unwrap();
    }
    assert_eq!(open(&disk).group(0).state().last, Some(id(2, 8)));
}

#[test]
fn an_unreadable_sector_with_possibly_acknowledged_data_is_reported_and_nothing_is_cut() {
    let (disk, frames) = log();
    for at in frames {
        let (disk, _) = log();
        disk.make_unreadable(&Path::new(DIR).join(FIRST), at as u64);
        // The last frame is the mark. There could be acknowledged data at the position of the mark. So the log must be refused even if only
        // the mark is unreadable.
        let error = try_open(&disk).unwrap_err().to_string();
        assert!(error.contains(&format!("{FIRST}: cannot read at byte {at}")), "{error}");
        assert!(error.contains("lovebird repair --data"), "{error}");
    }
    assert_eq!(open(&disk).group(0).state().last, Some(id(1, 5)));
}

#[test]
fn a_sealed_segment_with_an_unreadable_footer_is_read_completely() {
    let disk = MemoryDisk::new();
    append_batches(&*open(&disk).group(0), 100, 500);
    assert!(segments(&disk).len() > 3);
    let end = file(&disk, FIRST).len().unwrap() - 512;
    disk.make_unreadable(&Path::new(DIR).join(FIRST), end);
    let log = open(&disk);
    assert_eq!(log.group(0).read(0..999, usize::MAX).unwrap().len(), 101);
}
