//! Opens logs with torn, damaged, missing and foreign segments.

use std::path::Path;
use std::sync::Arc;

use lovebird_core::format::entry::Entry;
use lovebird_storage::disk::Call;
use lovebird_storage::log::{Check, IfMissing, Log, Options, Prepare};
use lovebird_storage::{Disk, DiskFile, MemoryDisk};

use crate::support::*;

fn refusal(disk: &MemoryDisk) -> String {
    let error = try_open(disk).expect_err("this log must not be opened");
    assert_eq!(error.kind(), std::io::ErrorKind::InvalidData);
    error.to_string()
}

/// Creates a log with one segment. The segment has its head and then one frame of 512 bytes for each entry: a barrier, and entries 1 to
/// `entries`. Then simulates a crash, so the log was not closed.
fn small_log(entries: u64) -> MemoryDisk {
    let disk = MemoryDisk::new();
    let log = open(&disk);
    append_batches(&*log.group(0), entries, 10);
    disk.crash();
    disk
}

/// File offset of the frame with entry `raft_index` in a [`small_log`].
fn frame_of(raft_index: u64) -> u64 {
    512 * (raft_index + 2)
}

#[test]
fn torn_tail_is_cut_at_every_byte_of_the_last_frame() {
    let whole = small_log(5);
    let name = segments(&whole)[0].clone();
    let bytes = contents(&*file(&whole, &name));
    let (start, end) = (frame_of(5) as usize, frame_of(6) as usize);
    assert!(bytes[end..].iter().all(|byte| *byte == 0));
    let used = (start..end).rfind(|at| bytes[*at] != 0).unwrap() + 1;
    for cut in start..used {
        let disk = small_log(4);
        let torn = file(&disk, &name);
        // Copy all bytes of the first log up to the cut. The last frame alone would be invalid in the second log, because each log has its
        // own random number.
        torn.write_at(0, &bytes[..cut]).unwrap();
        torn.sync_data().unwrap();
        let group = open(&disk).group(0);
        assert_eq!(group.state().last, Some(id(1, 4)), "cut at byte {cut}");
        let rest = contents(&*torn);
        assert!(
            rest[start..].iter().all(|byte| *byte == 0),
            "cut at byte {cut}: there are bytes after the end of the log"
        );
        group.append(vec![commands(1, 5, 5, 1, 10)], ignore()).unwrap();
        drop(group);
        disk.crash();
        assert_eq!(open(&disk).group(0).state().last_index, 5);
    }
}

/// A mark after the last frame proves that the frame was synced. But the mark itself is not synced. So a power failure could destroy
/// it after a node has refused a damaged log. The node would then open the log without the damaged part.
#[test]
fn damage_that_was_refused_is_still_refused_after_a_power_loss() {
    let disk = MemoryDisk::new();
    let log = open(&disk);
    append_batches(&*log.group(0), 5, 10);
    disk.kill();
    drop(log);
    // The disk has eight synced sectors. Damage the last of them, which contains entry 5.
    let (_, damaged) = disk.flip_bit(7, |_| true).unwrap();
    assert!((frame_of(5)..frame_of(6)).contains(&damaged), "byte {damaged} was damaged");
    let refused = refusal(&disk);
    disk.crash();
    assert_eq!(refusal(&disk), refused);
}

#[test]
fn file_of_an_older_build_may_end_in_the_padding_of_its_last_frame() {
    let disk = small_log(5);
    let name = segments(&disk)[0].clone();
    let cut = file(&disk, &name);
    cut.write_at(56, &[0; 12]).unwrap();
    cut.set_len(frame_of(6) - 1).unwrap();
    cut.sync_data().unwrap();
    let group = open(&disk).group(0);
    assert_eq!(group.state().last, Some(id(1, 5)));
    group.append(vec![commands(1, 6, 6, 1, 10)], ignore()).unwrap();
    drop(group);
    disk.crash();
    assert_eq!(open(&disk).group(0).state().last, Some(id(1, 6)));
}

#[test]
fn flipped_bit_in_the_last_frame_cuts_it() {
    for byte in [0, 5, 8, 16, 24, 32, 40, 64, 80, 193] {
        let disk = small_log(5);
        let damaged = file(&disk, &segments(&disk)[0]);
        flip(&*damaged, frame_of(5) + byte);
        assert_eq!(open(&disk).group(0).state().last, Some(id(1, 4)), "bit of byte {byte}");
    }
}

#[test]
fn flipped_bit_in_the_last_frame_of_a_log_that_was_closed_is_refused() {
    let disk = small_log(5);
    drop(open(&disk));
    let closed = contents(&*file(&disk, &segments(&disk)[0]));
    drop(open(&disk));
    assert_eq!(
        contents(&*file(&disk, &segments(&disk)[0])),
        closed,
        "a closed log must not be changed by closing it again"
    );
    for byte in [0, 5, 8, 16, 24, 32, 40, 64, 80, 193] {
        let disk = small_log(5);
        drop(open(&disk));
        flip(&*file(&disk, &segments(&disk)[0]), frame_of(5) + byte);
        let text = refusal(&disk);
        assert!(text.contains(&format!("at byte {}", frame_of(5))), "{text}");
        assert!(text.contains("group 0 from log index 5 on."), "{text}");
    }
}

#[test]
fn flipped_bit_before_acknowledged_data_is_refused() {
    for raft_index in 0..5 {
        for byte in [0, 5, 8, 16, 24, 32, 40, 64, 80, 150] {
            let disk = small_log(5);
            let name = segments(&disk)[0].clone();
            let at = frame_of(raft_index);
            flip(&*file(&disk, &name), at + byte);
            let before = contents(&*file(&disk, &name));
            let text = refusal(&disk);
            assert!(text.contains(&name) && text.contains(&format!("at byte {at}")), "{text}");
            let lost = match raft_index {
                // No frame before entry 0 contains data of this group. So the reported loss begins with log index 1.
                0 => "group 0 from log index 1 to 5 at least".to_owned(),
                _ => format!("group 0 from log index {raft_index} to 5 at least"),
            };
            assert!(text.contains(&lost), "{text}");
            assert!(text.contains("lovebird repair --data"), "{text}");
            assert_eq!(contents(&*file(&disk, &name)), before, "a refusal must not change the file");
        }
    }
}

/// Creates a log with several segments. Returns the first segment and the offset of its last frame.
fn sealed(disk: &MemoryDisk) -> (Arc<dyn DiskFile>, u64) {
    append_batches(&*open(disk).group(0), 100, 500);
    let names = segments(disk);
    assert!(names.len() > 3, "{names:?}");
    let first = file(disk, &names[0]);
    let bytes = contents(&*first);
    let last = (0..bytes.len()).step_by(512).rfind(|at| bytes[*at..].starts_with(b"LBFR")).unwrap();
    (first, last as u64)
}

#[test]
fn flipped_bit_in_a_sealed_segment_is_refused_when_it_is_read() {
    let disk = MemoryDisk::new();
    let (first, last) = sealed(&disk);
    flip(&*first, last + 100);
    let group = open(&disk).group(0);
    let mut refused = 0;
    for raft_index in 0..=100 {
        match group.read(raft_index..raft_index + 1, 1) {
            Ok(entries) => assert_eq!(ids(&entries), [(1, raft_index)]),
            Err(error) => {
                let text = error.to_string();
                assert!(text.contains("0000000000000001.segment is damaged at byte"), "{text}");
                assert!(text.contains("lovebird repair --data"), "{text}");
                refused += 1;
            }
        }
    }
    assert_eq!(refused, 1, "exactly one entry must be damaged");
}

#[test]
fn flipped_bit_in_a_sealed_segment_is_refused_at_once_if_everything_is_checked() {
    let disk = MemoryDisk::new();
    let (first, last) = sealed(&disk);
    let everything = Options { check: Check::Everything, ..options() };
    let opened = || Log::open(Arc::new(disk.clone()), Path::new(DIR), &everything);
    assert_eq!(opened().unwrap().group(0).state().last, Some(id(1, 100)));
    // This is the last frame of its segment. So only the next segment proves that the frame was synced.
    flip(&*first, last + 100);
    let text = opened().unwrap_err().to_string();
    assert!(text.contains("0000000000000001.segment") && text.contains("the next segment shows"), "{text}");
}

#[test]
fn damaged_footer_loses_no_entries() {
    let disk = MemoryDisk::new();
    let (first, last) = sealed(&disk);
    let entries = open(&disk).group(0).read(0..999, usize::MAX).unwrap();
    let footer =
        (last..first.len().unwrap()).find(|at| contents(&*first)[*at as usize..].starts_with(b"LBIRDFTR"));
    for offset in [0, 8, 12, 16, 24, 32, 48, 56, 64, 130, 200] {
        flip(&*first, footer.unwrap() + offset);
        assert_eq!(open(&disk).group(0).read(0..999, usize::MAX).unwrap(), entries, "byte {offset}");
        flip(&*first, footer.unwrap() + offset);
    }
    first.set_len(first.len().unwrap() - 512).unwrap();
    assert_eq!(open(&disk).group(0).read(0..999, usize::MAX).unwrap(), entries, "cut short");
}

#[test]
fn segment_that_lost_its_header_is_refused() {
    for entries in [0, 1] {
        let disk = small_log(entries);
        file(&disk, &segments(&disk)[0]).write_at(0, &[0; 512]).unwrap();
        assert!(refusal(&disk).contains("its header was synced before it got its name"));
        let disk = small_log(entries);
        file(&disk, &segments(&disk)[0]).write_at(512, &[0; 512]).unwrap();
        assert!(refusal(&disk).contains("had been synced"));
    }
    let disk = MemoryDisk::new();
    let log = open(&disk);
    disk.crash();
    drop(log);
    file(&disk, &segments(&disk)[0]).write_at(512, &[0; 512]).unwrap();
    assert!(refusal(&disk).contains("its head was synced before it got its name"));
}

#[test]
fn frame_of_a_cut_tail_never_reappears() {
    let disk = small_log(2);
    let log = open(&disk);
    let group = log.group(0);
    // Write three frames without a sync. They are not acknowledged.
    for raft_index in [0, 1, 2] {
        group.purge(id(1, raft_index)).unwrap();
    }
    // The crash destroys the first frame. The other two frames survive.
    let mut asked = 0;
    disk.crash_keeping(&mut || {
        asked += 1;
        asked > 1
    });
    let group = open(&disk).group(0);
    assert_eq!(group.state().purged, None, "frames after a lost frame must be dropped, too");
    group.save_committed(None).unwrap();
    group.append(vec![commands(1, 3, 3, 1, 10)], ignore()).unwrap();
    disk.crash();
    let group = open(&disk).group(0);
    assert_eq!(group.state().purged, None, "a frame of the cut tail reappeared after the new one");
    assert_eq!(group.state().last, Some(id(1, 3)));
}

#[test]
fn frame_after_a_lost_one_is_not_accepted_after_the_old_mark() {
    let disk = small_log(3);
    let log = open(&disk);
    let group = log.group(0);
    group.append(vec![commands(1, 4, 4, 1, 10)], ignore()).unwrap();
    let name = segments(&disk)[0].clone();
    // The mark is in a sector of its own. Assume that the operating system has already written this sector to the disk.
    let rested = contents(&*file(&disk, &name));
    let mark = frame_of(5) as usize;
    assert!(rested[mark..].starts_with(b"LBFR"));
    // Write two frames of 512 bytes without a sync. The first frame overwrites the mark. Only the second frame reaches the disk.
    group.purge(id(1, 1)).unwrap();
    group.purge(id(1, 2)).unwrap();
    let written = contents(&*file(&disk, &name));
    assert!(
        written[mark + 512..].starts_with(b"LBFR") && written[mark..mark + 512] != rested[mark..mark + 512]
    );
    disk.crash();
    let torn = file(&disk, &name);
    torn.write_at(mark as u64, &rested[mark..mark + 512]).unwrap();
    torn.write_at(mark as u64 + 512, &written[mark + 512..mark + 1024]).unwrap();
    torn.sync_data().unwrap();
    let group = open(&disk).group(0);
    assert_eq!(group.state().purged, None, "frames after a lost frame must be dropped, too");
    assert_eq!(group.state().last, Some(id(1, 4)));
}

#[test]
fn missing_segments_are_noticed() {
    let disk = MemoryDisk::new();
    append_batches(&*open(&disk).group(0), 100, 500);
    let names = segments(&disk);
    let middle = Path::new(DIR).join(&names[2]);
    let aside = Path::new(DIR).join("0000000000009999.segment");
    disk.rename(&middle, &aside).unwrap();
    let text = refusal(&disk);
    assert!(text.contains(&names[2]) && text.contains("missing"), "{text}");
    disk.rename(&aside, &middle).unwrap();
    open(&disk);
    let last = Path::new(DIR).join(names.last().unwrap());
    disk.rename(&last, Path::new("/data/aside")).unwrap();
    let text = refusal(&disk);
    assert!(text.contains(names.last().unwrap()) && text.contains("missing"), "{text}");
    disk.rename(Path::new("/data/aside"), &last).unwrap();
    open(&disk);
    disk.remove(&Path::new(DIR).join(&names[0])).unwrap();
    let text = refusal(&disk);
    assert!(text.contains("earlier segments are missing"), "{text}");
}

#[test]
fn leftover_spare_segments_are_removed() {
    let disk = small_log(3);
    disk.create(&Path::new(DIR).join("0000000000000001.spare")).unwrap().write_at(0, b"LBIRDLOG").unwrap();
    let group = open(&disk).group(0);
    assert_eq!(group.state().last, Some(id(1, 3)));
    assert_eq!(segments(&disk), ["0000000000000001.segment"]);
}

#[test]
fn segments_prepared_in_advance_are_used_and_none_is_left_over() {
    let disk = MemoryDisk::new();
    let options = Options { prepare: Prepare::Zeros, ..options() };
    let log = Log::open(Arc::new(disk.clone()), Path::new(DIR), &options).unwrap();
    disk.start_recording();
    append_batches(&*log.group(0), 100, 500);
    drop(log);
    let calls = disk.take_calls();
    let renamed = calls.iter().filter(|call| matches!(call, Call::Rename(..))).count();
    assert!(renamed > 3, "{renamed} segments were begun");
    let filled = |call: &&Call| matches!(call, Call::Write { path, bytes, .. } if *bytes == 16 << 10 && path.extension().is_some_and(|e| e == "spare"));
    let filled = calls.iter().filter(filled).count();
    assert!(filled >= renamed, "{filled} segments were prepared, but {renamed} were begun");
    assert!(segments(&disk).iter().all(|name| name.ends_with(".segment")), "{:?}", segments(&disk));
    assert_eq!(open(&disk).group(0).read(0..999, usize::MAX).unwrap().len(), 101);
}

#[test]
fn only_a_log_with_small_frames_fills_its_next_segment_with_zeros() {
    for (batches, bytes, spares) in [(30, 20_000, 1), (2, 600_000, 0)] {
        let disk = MemoryDisk::new();
        let options = Options { prepare: Prepare::Reuse, segment_bytes: 2 << 20, ..options() };
        let log = Log::open(Arc::new(disk.clone()), Path::new(DIR), &options).unwrap();
        append_batches(&*log.group(0), batches, bytes);
        assert_eq!(segments(&disk).len(), 1 + spares, "{:?}", segments(&disk));
    }
}

#[test]
fn swapped_and_foreign_files_are_refused() {
    let disk = MemoryDisk::new();
    append_batches(&*open(&disk).group(0), 100, 500);
    let names = segments(&disk);
    let path = |at: usize| Path::new(DIR).join(&names[at]);
    let aside = Path::new("/data/aside");
    disk.rename(&path(1), aside).unwrap();
    disk.rename(&path(2), &path(1)).unwrap();
    disk.rename(aside, &path(2)).unwrap();
    assert!(refusal(&disk).contains("swapped"));

    let other = MemoryDisk::new();
    append_batches(&*open(&other).group(0), 100, 500);
    let theirs = contents(&*file(&other, &names[1]));
    file(&other, &names[1]).write_at(0, &theirs).unwrap();
    file(&other, &names[0]).write_at(0, &contents(&*file(&small_log(1), &names[0]))).unwrap();
    assert!(refusal(&other).contains("another log"));

    let stray = small_log(1);
    stray.create(&Path::new(DIR).join("notes.txt")).unwrap();
    assert!(refusal(&stray).contains("notes.txt"));

    let text = small_log(1);
    file(&text, &names[0]).write_at(0, b"Dear diary, today I had a log").unwrap();
    assert!(refusal(&text).contains("not a log segment"));

    let newer = small_log(1);
    file(&newer, &names[0]).write_at(8, &[2]).unwrap();
    assert!(refusal(&newer).contains("upgrade this node"));
}

#[test]
fn missing_log_is_not_created_again_if_there_must_be_one() {
    let disk = MemoryDisk::new();
    let options = Options { missing: IfMissing::Refuse, ..options() };
    let opened = Log::open(Arc::new(disk.clone()), Path::new(DIR), &options);
    assert!(opened.unwrap_err().to_string().contains("there is no log"));
}

/// The log of group 0 begins with entry 5. A truncation removes all entries, and the log begins with entry 5 again. Then a purge of group 1
/// removes the oldest segment. This segment contained the first version of entry 5.
fn emptied_and_refilled(behind: u64) -> (MemoryDisk, Vec<Entry>) {
    let disk = MemoryDisk::new();
    let log = open(&disk);
    let (group, other) = (log.group(0), log.group(1));
    group.append((5..8).map(|raft_index| blank(1, raft_index)).collect(), ignore()).unwrap();
    append_batches(&*other, 40, 1000);
    group.truncate_after(None).unwrap();
    group.append((5..8).map(|raft_index| blank(2, raft_index)).collect(), ignore()).unwrap();
    for raft_index in 41..=40 + behind {
        other.append(vec![commands(1, raft_index, raft_index, 1, 1000)], ignore()).unwrap();
    }
    other.purge(id(1, 40 + behind)).unwrap();
    other.append(vec![blank(1, 41 + behind)], ignore()).unwrap();
    assert!(!segments(&disk).contains(&"0000000000000001.segment".to_owned()));
    let entries = group.read(0..9, usize::MAX).unwrap();
    drop((group, other, log));
    (disk, entries)
}

#[test]
fn emptied_log_that_begins_again_in_any_segment_can_be_opened() {
    // The second version of entry 5 is in the last segment, or in an earlier segment with a footer.
    for behind in [0, 40] {
        let (disk, entries) = emptied_and_refilled(behind);
        assert_eq!(ids(&entries), [(2, 5), (2, 6), (2, 7)]);
        assert_eq!(
            open(&disk).group(0).read(0..9, usize::MAX).unwrap(),
            entries,
            "{behind} entries after it"
        );
    }
}
