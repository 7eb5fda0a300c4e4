//! The log reuses the files of purged segments. Their old content must never count as data or as damage.

use std::path::Path;
use std::sync::{Arc, Mutex};

use lovebird_core::ports::log_store::LogStore;
use lovebird_storage::MemoryDisk;
use lovebird_storage::disk::Call;
use lovebird_storage::log::inspect::{Segments, Verdict, verify};
use lovebird_storage::log::{Log, Options, Prepare};

use crate::hooked_disk::HookedDisk;
use crate::support::*;

/// Creates a log without a cache, with four full segments.
fn filled() -> (MemoryDisk, Arc<dyn LogStore>) {
    let disk = MemoryDisk::new();
    let options = Options { prepare: Prepare::Reuse, cache_bytes: 0, ..options() };
    let log = Log::open(Arc::new(disk.mount()), Path::new(DIR), &options).unwrap().group(0);
    append_batches(&*log, 62, 500);
    (disk, log)
}

fn last(log: &dyn LogStore) -> u64 {
    log.state().last.unwrap().raft_index
}

/// Appends frames of two sectors.
fn append(log: &dyn LogStore, entries: u64) {
    for _ in 0..entries {
        let next = last(log) + 1;
        log.append(vec![commands(1, next, next, 1, 500)], ignore()).unwrap();
    }
}

/// Purges all entries, then appends as many entries as one segment holds.
fn turn_over(log: &dyn LogStore) {
    log.purge(id(1, last(log))).unwrap();
    append(log, 15);
}

/// Kills an idle log in a reused segment. Returns the disk, the last raft index and the offset of the mark.
fn killed() -> (MemoryDisk, u64, u64) {
    let (disk, log) = filled();
    turn_over(&*log);
    turn_over(&*log);
    disk.kill();
    let mark = verify(&disk, Path::new(DIR)).unwrap().segments.last().unwrap().bytes_used;
    let segment = last_segment(&disk);
    assert!(is_reused(&*segment) && frames(&contents(&*segment)[mark as usize..]).len() > 3);
    (disk, last(&*log), mark)
}

fn verdict(disk: &MemoryDisk) -> Verdict {
    verify(disk, Path::new(DIR)).unwrap().verdict
}

fn spares(disk: &MemoryDisk) -> usize {
    segments(disk).iter().filter(|name| name.ends_with(".spare")).count()
}

#[test]
fn regularly_purged_log_creates_no_files_and_keeps_at_most_two_spares() {
    let (disk, log) = filled();
    log.purge(id(1, 62)).unwrap();
    assert_eq!((spares(&disk), segments(&disk).len()), (2, 3));
    disk.start_recording();
    for _ in 0..20 {
        append(&*log, 10);
        log.purge(id(1, last(&*log))).unwrap();
        assert!(spares(&disk) <= 2);
    }
    assert!(!disk.take_calls().iter().any(|call| matches!(call, Call::Create(_))));
    log.close();
    assert_eq!((spares(&disk), verdict(&disk)), (0, Verdict::Good));
}

#[test]
fn segment_of_another_size_is_removed() {
    for segment_bytes in [8 << 10, 64 << 10] {
        let disk = filled().0;
        let log = try_open_reusing(&disk, segment_bytes).unwrap();
        disk.start_recording();
        log.group(0).purge(id(1, 62)).unwrap();
        assert_eq!(disk.take_calls().iter().filter(|call| matches!(call, Call::Remove(_))).count(), 4);
    }
}

#[test]
fn old_content_is_neither_an_unfinished_write_nor_a_footer() {
    let (disk, acknowledged, _) = killed();
    assert_eq!(verdict(&disk), Verdict::Good);
    let before = contents(&*last_segment(&disk));
    assert!(before.ends_with(&[0; 512]));
    assert_eq!(last(&*open(&disk).group(0)), acknowledged);
    assert_eq!(contents(&*last_segment(&disk)), before);
}

/// Older builds ignore the flag.
#[test]
fn without_the_flag_old_content_is_cut_and_nothing_is_lost() {
    let (disk, acknowledged, _) = killed();
    flip(&*last_segment(&disk), 48);
    assert!(matches!(verdict(&disk), Verdict::Torn { .. }));
    assert_eq!(last(&*open(&disk).group(0)), acknowledged);
    assert_eq!(verdict(&disk), Verdict::Good);
}

#[test]
fn damage_to_any_acknowledged_sector_is_refused() {
    let (disk, _, mark) = killed();
    for at in (0..mark).step_by(512) {
        let disk = disk.copy();
        flip(&*last_segment(&disk), at + 32);
        let error = try_open(&disk).unwrap_err().to_string();
        assert!(error.contains("is damaged"), "{error}");
    }
}

#[test]
fn destroyed_end_is_not_taken_for_old_content() {
    let (disk, _, mark) = killed();
    last_segment(&disk).write_at(mark - 1024, &[7; 1536]).unwrap();
    assert!(matches!(verdict(&disk), Verdict::Torn { .. }));
}

#[test]
fn log_without_its_mark_is_good() {
    let disk = killed().0;
    let log = open(&disk).group(0);
    append(&*log, 1);
    disk.crash();
    assert_eq!(verdict(&disk), Verdict::Good);
}

#[test]
fn frame_after_a_lost_frame_never_returns() {
    let (disk, acknowledged, mark) = killed();
    let log = open(&disk).group(0);
    // Neither truncation is synced. Only the second one reaches the disk.
    log.truncate_after(Some(id(1, acknowledged - 1))).unwrap();
    log.truncate_after(Some(id(1, acknowledged - 2))).unwrap();
    disk.kill();
    last_segment(&disk).write_at(mark, &[7; 512]).unwrap();
    assert!(matches!(verdict(&disk), Verdict::Torn { bytes: 1024, .. }));
    let log = open(&disk).group(0);
    log.append(vec![blank(1, acknowledged + 1)], ignore()).unwrap();
    disk.crash();
    assert_eq!(last(&*open(&disk).group(0)), acknowledged + 1);
}

#[test]
fn segment_is_not_reused_during_a_read() {
    let (disk, log) = filled();
    let (expected, writer) = (log.read(0..60, usize::MAX).unwrap(), log.clone());
    let oldest = file(&disk, &segments(&disk)[0]);
    let before = contents(&*oldest);
    disk.while_reading(move || (0..3).for_each(|_| turn_over(&*writer)));
    assert_eq!(log.read(0..60, usize::MAX).unwrap(), expected);
    assert!(contents(&*oldest) == before, "the file has changed during the read");
    assert!(is_reused(&*last_segment(&disk)));
}

#[test]
fn reuse_at_any_moment_of_an_inspection_is_not_damage() {
    for moment in 1.. {
        let (disk, log) = filled();
        let (writer, mut moments) = (log.clone(), 0);
        let hook = move |_| {
            moments += 1;
            if moments == moment {
                (0..3).for_each(|_| turn_over(&*writer));
            }
        };
        let disk = HookedDisk { disk, hook: Arc::new(Mutex::new(hook)) };
        assert_eq!(verify(&disk, Path::new(DIR)).unwrap().verdict, Verdict::Good, "moment {moment}");
        for segment in Segments::list(&disk, Path::new(DIR)).unwrap() {
            assert_eq!(segment.unwrap().problems, [], "moment {moment}");
        }
        if log.state().purged.is_none() {
            break;
        }
    }
}
