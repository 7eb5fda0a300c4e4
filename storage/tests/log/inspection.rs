//! An inspection of a log must give the same result as opening the log. It must never report the writes of a running node as damage.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};

use lovebird_core::ports::log_store::LogStore;
use lovebird_storage::disk::Call;
use lovebird_storage::log::OpenError;
use lovebird_storage::log::inspect::{
    Change, EntryView, Report, Seal, SegmentView, Segments, Verdict, verify,
};
use lovebird_storage::{Disk, MemoryDisk};

use crate::hooked_disk::{HookPoint, HookedDisk};
use crate::support::*;

fn examine(disk: &dyn Disk) -> Report {
    verify(disk, Path::new(DIR)).unwrap()
}

fn refusal(disk: &dyn Disk) -> String {
    match examine(disk).verdict {
        Verdict::Refused(error) => error.to_string(),
        other => panic!("the log is {other:?}"),
    }
}

fn walk(disk: &dyn Disk) -> Vec<SegmentView> {
    Segments::list(disk, Path::new(DIR)).unwrap().map(Result::unwrap).collect()
}

/// Log indexes of all records, in the order in which the log stores them.
fn indexes(segments: &[SegmentView]) -> Vec<u64> {
    let mut found = Vec::new();
    for operation in segments.iter().flat_map(|segment| &segment.frames).flat_map(|frame| frame.operations())
    {
        if let Change::Append(entries) = operation.unwrap().change {
            let records = entries.iter().flat_map(|entry| entry.records());
            found.extend(records.filter_map(|record| record.unwrap().log_index));
        }
    }
    found
}

/// A closed log with several segments.
fn long_log() -> MemoryDisk {
    let disk = MemoryDisk::new();
    append_batches(&*open(&disk).group(0), 100, 500);
    assert!(segments(&disk).len() > 3);
    disk
}

#[test]
fn inspection_of_a_good_log_matches_the_log_itself() {
    let disk = long_log();
    disk.start_recording();
    let report = examine(&disk);
    let views = walk(&disk);
    assert_eq!(disk.take_calls(), [], "an inspection must not change the log");
    let state = open(&disk).group(0).state();
    assert_eq!(report.verdict, Verdict::Good);
    assert_eq!(report.groups.iter().map(|group| &group.state).collect::<Vec<_>>(), [&state]);
    assert_eq!(report.groups[0].first, Some(0));
    let (last, full) = report.segments.split_last().unwrap();
    assert!(last.seal == Seal::Open && full.iter().all(|segment| segment.seal == Seal::Footer), "{report:?}");
    let frames: u64 = report.segments.iter().map(|segment| segment.frames).sum();
    assert_eq!(
        frames,
        101 + report.segments.len() as u64,
        "one frame for each append and for each segment head"
    );
    // Every segment except the first one has a checkpoint of the group in its head.
    let operations: u64 = report.segments.iter().map(|segment| segment.operations).sum();
    assert_eq!(operations, 101 + full.len() as u64);

    assert_eq!(indexes(&views), (1..=100).collect::<Vec<u64>>());
    for (view, report) in views.iter().zip(&report.segments) {
        assert_eq!(
            (view.number, view.bytes_used, view.seal),
            (report.number, report.bytes_used, report.seal)
        );
        assert_eq!((view.torn_bytes, &view.problems[..]), (0, &[][..]));
    }
}

#[test]
fn outcomes_contain_records_but_openings_of_sessions_do_not() {
    let disk = MemoryDisk::new();
    let entries = vec![barrier(1, 0), sessions(1, 1, 1, 9), outcomes(1, 2, 2, 3, 5), sessions(1, 3, 3, 9)];
    open(&disk).group(0).append(entries, ignore()).unwrap();
    let views = walk(&disk);
    assert_eq!(examine(&disk).verdict, Verdict::Good);
    assert_eq!(indexes(&views), [1, 2, 3]);
    let mut operations = views[0].frames.iter().flat_map(|frame| frame.operations());
    let Change::Append(entries) = operations.next().unwrap().unwrap().change else {
        panic!("nothing was appended")
    };
    let numbers = |view: &EntryView| -> Vec<_> {
        let numbers = view.records().map(|record| record.unwrap().record.number);
        numbers.map(|raft_index| (raft_index.session, raft_index.sequence, raft_index.window)).collect()
    };
    assert_eq!(numbers(&entries[1]), []);
    assert_eq!(numbers(&entries[2]), [(5, 202, 1), (5, 203, 1), (5, 204, 1)]);
}

#[test]
fn reported_offsets_match_the_file() {
    let disk = long_log();
    for view in walk(&disk) {
        let bytes = contents(&*disk.open(&view.path).unwrap());
        for frame in &view.frames {
            assert!(bytes[frame.offset as usize..].starts_with(b"LBFR"));
            for operation in frame.operations().map(Result::unwrap) {
                assert_eq!(bytes[operation.offset as usize + 4], operation.group as u8);
                let Change::Append(entries) = operation.change else { continue };
                for entry in entries {
                    assert!(bytes[entry.offset as usize..].starts_with(&entry.entry.header.encode()));
                    for record in entry.records().map(Result::unwrap) {
                        let payload = &bytes[record.offset as usize + 20..];
                        assert!(payload.starts_with(&record.record.payload));
                    }
                }
            }
        }
    }
}

#[test]
fn inspection_reports_the_torn_tail_that_opening_would_cut() {
    let disk = long_log();
    let last = Path::new(DIR).join(segments(&disk).last().unwrap());
    let file = disk.open(&last).unwrap();
    let end = walk(&disk).last().unwrap().bytes_used;
    file.write_at(end, b"LBFR, and then the power went").unwrap();
    let torn = Verdict::Torn { path: last.clone(), offset: end, bytes: 512 };
    assert_eq!(examine(&disk).verdict, torn);
    assert_eq!(
        examine(&disk).groups[0].state.last,
        Some(id(1, 100)),
        "all acknowledged entries must still be reported"
    );
    assert_eq!(walk(&disk).last().unwrap().torn_bytes, 512);
    open(&disk);
    assert_eq!(examine(&disk).verdict, Verdict::Good);
    let garbage = b"and then the power went";
    let found = contents(&*file)[end as usize..].windows(garbage.len()).any(|bytes| bytes == garbage);
    assert!(!found, "opening the log must cut the torn tail");
}

#[test]
fn inspection_reports_the_same_damage_as_opening_and_shows_the_rest() {
    let disk = long_log();
    let names = segments(&disk);
    let view = &walk(&disk)[1];
    let damaged = view.frames[3].offset;
    flip(&*file(&disk, &names[1]), damaged + 100);
    let text = refusal(&disk);
    assert!(text.contains(&names[1]) && text.contains(&format!("at byte {damaged}")), "{text}");
    assert_eq!(examine(&disk).segments.len(), 1, "only the segments before the damage are good");
    let views = walk(&disk);
    assert_eq!((views[1].frames.len(), views[1].bytes_used), (3, damaged));
    let [problem] = &views[1].problems[..] else { panic!("{:?}", views[1].problems) };
    // The text of a full inspection also lists the affected log indexes. So compare only the text before and after this list.
    let told = problem.to_string();
    let (before, behind) = told.split_once(". Do not").unwrap();
    assert!(text.starts_with(before) && text.ends_with(behind), "{told}, not {text}");
    let found = indexes(&views);
    assert!(found.contains(&1) && found.contains(&100) && found.len() < 100, "{found:?}");

    // The last segment has a footer, but the next segment is missing.
    let disk = long_log();
    let last = Path::new(DIR).join(names.last().unwrap());
    disk.rename(&last, Path::new("/data/aside")).unwrap();
    assert!(refusal(&disk).contains("is missing from the log"));
    assert!(matches!(walk(&disk).last().unwrap().problems[..], [OpenError::Missing { .. }]));

    let disk = long_log();
    disk.remove(&Path::new(DIR).join(&names[2])).unwrap();
    assert!(refusal(&disk).contains(&names[2]));
    let problems: Vec<usize> = walk(&disk).iter().map(|view| view.problems.len()).collect();
    assert_eq!(problems[..3], [0, 0, 1]);

    let disk = long_log();
    file(&disk, &names[1]).write_at(0, &[0; 512]).unwrap();
    assert!(refusal(&disk).contains("its header was synced"));
    let views = walk(&disk);
    assert_eq!((views[1].problems.len(), views[1].frames.len(), views[2].problems.len()), (1, 0, 0));
}

#[test]
fn inspection_finds_a_footer_that_contradicts_its_frames() {
    let disk = long_log();
    let first = file(&disk, &segments(&disk)[0]);
    let bytes = contents(&*first);
    let at = bytes.chunks(512).position(|sector| sector.starts_with(b"LBIRDFTR")).unwrap() * 512;
    let length = u64::from_le_bytes(bytes[at + 48..at + 56].try_into().unwrap()) as usize;
    let (mut found, mut harmless) = (BTreeMap::new(), 0);
    // Simulate a bug in the writer: the footer has wrong data, but a valid checksum. Test this for each byte that describes the group.
    for changed in at + 64..at + 64 + length {
        let mut footer = bytes[at..].to_vec();
        footer[changed - at] ^= 1;
        let crc = crc32c::crc32c(&footer[16..64 + length]);
        footer[12..16].copy_from_slice(&crc.to_le_bytes());
        first.write_at(at as u64, &footer).unwrap();
        match examine(&disk).verdict {
            // There are two harmless cases. In the first case, the changed footer is invalid, and a node ignores it when it opens the log.
            // In the second case, the node does not use the changed byte.
            Verdict::Good => harmless += 1,
            Verdict::Refused(OpenError::Contradiction { offset, reason, .. }) => {
                assert_eq!(offset, at as u64);
                *found.entry(reason.chars().take(28).collect::<String>()).or_insert(0) += 1;
            }
            other => panic!("byte {changed}: {other:?}"),
        }
    }
    assert_eq!(found.len(), 3, "{found:?}, and {harmless} harmless");
    first.write_at(at as u64, &bytes[at..]).unwrap();
    assert_eq!(examine(&disk).verdict, Verdict::Good);
}

/// Writes that a node makes during an inspection.
#[derive(Clone, Copy, PartialEq)]
enum Work {
    /// Appends this number of entries, one by one.
    Append(u64),
    /// Appends enough entries to fill a segment, and purges almost all entries.
    AppendAndPurge,
    /// Appends an entry that does not fit into the last segment. So the log begins a new segment. It also adds a footer to the old segment
    /// and shortens the old file.
    AppendLarge,
    /// Purges all entries except the last ones.
    Purge,
}

impl Work {
    fn begin(self, group: &dyn LogStore) {
        let last = group.state().last.unwrap().raft_index;
        let (entries, bytes) = match self {
            Work::Append(entries) => (entries, 500),
            Work::AppendAndPurge => (40, 500),
            Work::AppendLarge => (1, 15_000),
            Work::Purge => (0, 0),
        };
        for raft_index in last + 1..=last + entries {
            group.append(vec![commands(1, raft_index, raft_index, 1, bytes)], ignore()).unwrap();
        }
        if matches!(self, Work::AppendAndPurge | Work::Purge) {
            group.purge(id(1, last + entries - 1)).unwrap();
        }
    }
}

/// Inspects a log while a node writes to it. The function `wanted` selects some moments of the inspection. The selected moments are
/// numbered from 1. The node writes only at the moment with the number `nth`. Returns the number of selected moments.
fn inspect_during(
    work: Work,
    nth: usize,
    wanted: fn(&HookPoint) -> bool,
    examine: &dyn Fn(&dyn Disk),
) -> usize {
    let disk = MemoryDisk::new();
    let group = open(&disk).group(0);
    append_batches(&*group, 60, 500);
    let moments = Arc::new(Mutex::new(0));
    let counted = moments.clone();
    let hook = move |moment: HookPoint| {
        if wanted(&moment) {
            let mut moments = counted.lock().unwrap();
            *moments += 1;
            if *moments == nth {
                work.begin(&*group);
            }
        }
    };
    examine(&HookedDisk { disk, hook: Arc::new(Mutex::new(hook)) });
    *moments.lock().unwrap()
}

/// Runs one inspection for each moment that `wanted` selects. The node writes at this moment.
fn inspect_at_every_point(work: Work, wanted: fn(&HookPoint) -> bool, examine: &dyn Fn(&dyn Disk)) {
    let moments = inspect_during(work, 0, wanted, examine);
    assert!(moments > 0, "`wanted` must select at least one moment");
    for nth in 1..=moments {
        inspect_during(work, nth, wanted, examine);
    }
}

fn is_good(disk: &dyn Disk) {
    let report = examine(disk);
    assert_eq!(report.verdict, Verdict::Good);
    assert!(report.groups[0].state.last_index >= 60);
    for view in walk(disk) {
        assert_eq!((&view.problems[..], view.torn_bytes), (&[][..], 0));
    }
}

fn check_segments(disk: &dyn Disk) {
    let views = walk(disk);
    for view in &views {
        assert_eq!((&view.problems[..], view.torn_bytes), (&[][..], 0), "segment {}", view.number);
    }
    let found = indexes(&views);
    // The iterator skips segments that were removed before it could read them.
    assert!(found.is_sorted_by(|a, b| a < b) && found.last() >= Some(&60), "{found:?}");
    is_good(disk);
}

#[test]
fn frames_written_during_an_inspection_are_not_reported_as_damage() {
    fn reading(moment: &HookPoint) -> bool {
        matches!(moment, HookPoint::Reading(..))
    }
    // The inspection reads a part of the file. Then the node writes two frames, the first of them into this part. So the inspection finds
    // only the second frame. The second frame proves that the first one was synced. The inspection must not report the missing frame as
    // damage.
    inspect_at_every_point(Work::Append(2), reading, &is_good);
    inspect_at_every_point(Work::Append(2), reading, &check_segments);
    inspect_at_every_point(Work::Append(40), reading, &is_good);
    inspect_at_every_point(Work::Append(40), reading, &check_segments);
}

#[test]
#[ignore = "slow"]
fn segments_created_or_removed_during_an_inspection_are_not_reported_as_damage() {
    for wanted in [
        (|moment: &HookPoint| matches!(moment, HookPoint::Listed)) as fn(&HookPoint) -> bool,
        |moment| matches!(moment, HookPoint::Opened(_)),
        |moment| matches!(moment, HookPoint::Measured(_)),
        |moment| matches!(moment, HookPoint::Reading(..)),
    ] {
        for work in [Work::Append(40), Work::AppendAndPurge, Work::AppendLarge, Work::Purge] {
            inspect_at_every_point(work, wanted, &is_good);
            inspect_at_every_point(work, wanted, &check_segments);
        }
    }
}

#[test]
fn inspection_does_not_retry_if_there_is_no_log() {
    let disk = MemoryDisk::new();
    disk.start_recording();
    let error = verify(&disk, Path::new(DIR)).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::NotFound);
    disk.create_dir(Path::new(DIR)).unwrap();
    assert!(matches!(examine(&disk).verdict, Verdict::Refused(OpenError::NoLog { .. })));
    assert_eq!(disk.take_calls(), Vec::<Call>::new());
}
