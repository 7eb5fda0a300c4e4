//! Different kinds of damage on the disk, and their results.

use std::path::Path;

use lovebird_core::format::entry::Entry;
use lovebird_core::format::identity::RaftId;
use lovebird_core::ports::log_store::Vote;
use lovebird_storage::log::{Check, IfMissing, Options};
use lovebird_storage::{Disk, MemoryDisk};

use super::verdict::{Row, Verdict, inspection_error, on_the_real_disk, same, verdict};
use crate::support::*;

/// Says how the node stopped.
#[derive(Clone, Copy, PartialEq)]
enum Shutdown {
    /// The node shut down properly.
    Closed,
    /// The process was killed.
    Killed,
    /// The machine lost power.
    PowerLoss,
}

/// Creates a log with one segment. The segment begins with a header of 512 bytes. Then comes a frame of 512 bytes that is called the head.
/// Then there is one frame of 512 bytes for each entry: a barrier, and entries 1 to 5.
fn small(end: Shutdown) -> (MemoryDisk, Vec<Entry>) {
    let disk = MemoryDisk::new();
    let log = open(&disk);
    append_batches(&*log.group(0), 5, 10);
    let entries = log.group(0).read(0..99, usize::MAX).unwrap();
    match end {
        Shutdown::Closed => drop(log),
        Shutdown::Killed => disk.crash_keeping(&mut || true),
        Shutdown::PowerLoss => disk.crash(),
    }
    (disk, entries)
}

/// File offset of an entry's frame in a small log.
fn frame_of(raft_index: u64) -> u64 {
    512 * (raft_index + 2)
}

/// A log with several segments.
fn large() -> (MemoryDisk, Vec<Entry>) {
    let disk = MemoryDisk::new();
    let log = open(&disk);
    append_batches(&*log.group(0), 100, 500);
    let entries = log.group(0).read(0..999, usize::MAX).unwrap();
    drop(log);
    assert!(segments(&disk).len() > 3);
    (disk, entries)
}

/// Damages a log and returns the verdict. Checks that the result on the real disk is the same.
fn verdict_after((disk, entries): (MemoryDisk, Vec<Entry>), damage: impl FnOnce(&MemoryDisk)) -> Verdict {
    damage(&disk);
    let real = on_the_real_disk(&disk, &options());
    let verdict = verdict(&disk, &entries, &options());
    match &verdict {
        Verdict::Refused(why) => {
            assert_eq!(real.as_ref(), Err(why));
            assert_eq!(
                inspection_error(&disk).as_ref(),
                Some(why),
                "an inspection must give the same reason"
            );
        }
        _ => assert_eq!(real, Ok(())),
    }
    verdict
}

fn segment(disk: &MemoryDisk, at: usize) -> std::sync::Arc<dyn lovebird_storage::DiskFile> {
    file(disk, &segments(disk)[at])
}

fn overwrite(disk: &MemoryDisk, offset: u64, bytes: &[u8]) {
    segment(disk, 0).write_at(offset, bytes).unwrap();
}

/// Simulates a power failure during the write of a sixth entry. Only the first `cut` bytes of its frame reach the disk, and the entry was
/// not acknowledged.
fn cut_write(cut: usize) -> Verdict {
    let (disk, entries) = small(Shutdown::PowerLoss);
    let log = open(&disk);
    log.group(0).append(vec![commands(1, 6, 6, 1, 10)], ignore()).unwrap();
    let frame = frame_of(6) as usize;
    let written = contents(&*segment(&disk, 0))[frame..frame + 512].to_vec();
    disk.crash();
    overwrite(&disk, frame_of(6), &[0; 512]);
    overwrite(&disk, frame_of(6), &written[..cut]);
    verdict(&disk, &entries, &options())
}

/// For each number in `bytes`, creates a new log and flips one bit in one byte. The file offset of this byte is `at` plus the number.
fn flips(make: impl Fn() -> (MemoryDisk, Vec<Entry>), at: u64, bytes: &[u64]) -> Verdict {
    same(bytes.iter().map(|byte| verdict_after(make(), |disk| flip(&*segment(disk, 0), at + byte))))
}

/// Offsets of the last frame and of the footer in the first segment of a large log.
fn ends() -> (u64, u64) {
    let bytes = contents(&*segment(&large().0, 0));
    let last = |magic: &[u8]| (0..bytes.len()).step_by(512).rfind(|at| bytes[*at..].starts_with(magic));
    (last(b"LBFR").unwrap() as u64, last(b"LBIRDFTR").unwrap() as u64)
}

fn renamed(disk: &MemoryDisk, from: usize, to: &str) {
    let name = segments(disk)[from].clone();
    disk.rename(&Path::new(DIR).join(name), &Path::new(DIR).join(to)).unwrap();
}

fn removed(at: usize) -> Verdict {
    verdict_after(large(), |disk| {
        let at = at.min(segments(disk).len() - 1);
        disk.remove(&Path::new(DIR).join(&segments(disk)[at])).unwrap();
    })
}

/// Offsets in a frame, at least one in each field: magic, checksum, version, log, sequence, stream, durable, operation, entry.
const FRAME: [u64; 10] = [0, 5, 8, 16, 24, 32, 40, 64, 80, 150];

pub fn rows() -> Vec<Row> {
    let mut rows = of_the_last_segment();
    rows.extend(of_sealed_segments());
    rows.extend(of_files());
    rows.extend(of_later_versions());
    let row = |(fault, verdict): (_, Verdict)| Row { fault, verdict: verdict.to_string() };
    rows.into_iter().map(row).collect()
}

fn of_the_last_segment() -> Vec<(&'static str, Verdict)> {
    let garbage: Vec<u8> = (0..2000u32).map(|at| ((at * 7919) >> 3) as u8).collect();
    vec![
        ("the last write, not acknowledged, cut at any byte", same((0..512).map(cut_write))),
        (
            "the last segment cut short",
            verdict_after(small(Shutdown::PowerLoss), |disk| segment(disk, 0).set_len(frame_of(3)).unwrap()),
        ),
        (
            "garbage after the last frame",
            verdict_after(small(Shutdown::PowerLoss), |disk| overwrite(disk, frame_of(6), &garbage)),
        ),
        (
            "after a power loss seconds after the last write: the last frame zeroed, or a bit of it flipped. Until the system has \
             written the mark after the frame, nothing on the disk proves that it was acknowledged",
            same([
                verdict_after(small(Shutdown::PowerLoss), |disk| overwrite(disk, frame_of(5), &[0; 512])),
                flips(|| small(Shutdown::PowerLoss), frame_of(5), &FRAME),
            ]),
        ),
        (
            "after a clean end, or when the process was killed 2 ms or more after the last write: the last frame zeroed, or a bit of it flipped",
            same([Shutdown::Closed, Shutdown::Killed].map(|end| {
                same([
                    verdict_after(small(end), |disk| overwrite(disk, frame_of(5), &[0; 512])),
                    flips(|| small(end), frame_of(5), &FRAME),
                ])
            })),
        ),
        (
            "any frame before the last one zeroed, or a bit of it flipped",
            same((2..5).map(|raft_index| {
                same([
                    verdict_after(small(Shutdown::PowerLoss), |disk| {
                        overwrite(disk, frame_of(raft_index), &[0; 512])
                    }),
                    flips(|| small(Shutdown::PowerLoss), frame_of(raft_index), &FRAME),
                ])
            })),
        ),
        (
            "two frames swapped",
            verdict_after(small(Shutdown::PowerLoss), |disk| {
                let bytes = contents(&*segment(disk, 0));
                let frame = |raft_index| &bytes[frame_of(raft_index) as usize..][..512];
                overwrite(disk, frame_of(2), frame(3));
                overwrite(disk, frame_of(3), frame(2));
            }),
        ),
        (
            "a frame repeated after the last one",
            verdict_after(small(Shutdown::PowerLoss), |disk| {
                let bytes = contents(&*segment(disk, 0));
                overwrite(disk, frame_of(6), &bytes[frame_of(5) as usize..][..512]);
            }),
        ),
    ]
}

fn of_sealed_segments() -> Vec<(&'static str, Verdict)> {
    let (last, footer) = ends();
    let everything = Options { check: Check::Everything, ..options() };
    let (disk, entries) = large();
    flip(&*segment(&disk, 0), last + 100);
    let checked = verdict(&disk, &entries, &everything);
    vec![
        ("a bit of a segment's header flipped", flips(large, 0, &[0, 7, 12, 16, 24, 32, 40, 47])),
        ("a segment's header zeroed", verdict_after(large(), |disk| overwrite(disk, 0, &[0; 512]))),
        ("a bit of a segment's head flipped", flips(large, 512, &[0, 5, 8, 16, 24, 32, 40])),
        ("a bit of a sealed segment's frames flipped", flips(large, last, &[64 + 12 + 5, 64 + 12 + 100])),
        ("the same, opened with `Check::Everything`", checked),
        (
            "an entry of a sealed segment overwritten with another one",
            verdict_after(large(), |disk| {
                let bytes = contents(&*segment(disk, 0));
                let frames = frames(&bytes);
                let (from, to) = (frames[4] + 76, frames[5] + 76);
                overwrite(disk, to as u64, &bytes[from..from + 88 + 20 + 500]);
            }),
        ),
        ("a bit of a footer flipped", flips(large, footer, &[0, 8, 12, 16, 24, 32, 48, 56, 64, 130, 200])),
        (
            "a sealed segment cut short, footer and last frame gone",
            verdict_after(large(), |disk| segment(disk, 0).set_len(last).unwrap()),
        ),
    ]
}

/// Creates a log and copies it. Then writes different votes and entries to the log and to its copy. Finally, replaces the second segment of
/// the log by the second segment of the copy. The log has a vote in term 5 and entries of 500 bytes. The copy has a vote in term `term` and
/// entries of `bytes` bytes.
fn of_a_copy(bytes: usize, term: u64) -> Verdict {
    let start = MemoryDisk::new();
    append_batches(&*open(&start).group(0), 5, 500);
    let check_writable = |bytes: usize, term: u64| {
        let disk = MemoryDisk::new();
        disk.create_dir(Path::new(DIR)).unwrap();
        for name in segments(&start) {
            let copy = disk.create(&Path::new(DIR).join(&name)).unwrap();
            copy.write_at(0, &contents(&*file(&start, &name))).unwrap();
        }
        let log = open(&disk);
        let group = log.group(0);
        group.save_vote(Vote { term, node: RaftId::new(1, 7), committed: true }, ignore()).unwrap();
        for raft_index in 6..60 {
            group.append(vec![commands(1, raft_index, raft_index, 1, bytes)], ignore()).unwrap();
        }
        let entries = group.read(0..99, usize::MAX).unwrap();
        drop((group, log));
        (disk, entries)
    };
    let copy = contents(&*segment(&check_writable(bytes, term).0, 1));
    verdict_after(check_writable(500, 5), |disk| {
        let ours = segment(disk, 1);
        ours.set_len(copy.len() as u64).unwrap();
        ours.write_at(0, &copy).unwrap();
    })
}

/// Tests a downgrade: a newer build wrote the data, and this build opens it.
fn of_later_versions() -> Vec<(&'static str, Verdict)> {
    let frame = |at: u64, change: fn(&mut [u8])| {
        same(
            [Shutdown::Closed, Shutdown::Killed, Shutdown::PowerLoss]
                .map(|end| verdict_after(small(end), |disk| forge(&*segment(disk, 0), at as usize, change))),
        )
    };
    let (_, footer) = ends();
    vec![
        (
            "a segment of a later version",
            verdict_after(small(Shutdown::Closed), |disk| overwrite(disk, 8, &[2])),
        ),
        ("the last frame of a later version", frame(frame_of(5), |frame| frame[8] = 2)),
        ("a mark of a later version", {
            verdict_after(small(Shutdown::Closed), |disk| {
                forge(&*segment(disk, 0), frame_of(6) as usize, |mark| mark[8] = 2)
            })
        }),
        (
            "frames of a later version in a sealed segment",
            verdict_after(large(), |disk| {
                let first = segment(disk, 0);
                first.set_len(footer).unwrap();
                let at = frames(&contents(&*first))[4];
                forge(&*first, at, |frame| frame[8] = 2);
            }),
        ),
        ("a footer of a later version", verdict_after(large(), |disk| overwrite(disk, footer + 8, &[3]))),
        (
            "the same, and all later segments missing",
            verdict_after(large(), |disk| {
                overwrite(disk, footer + 8, &[3]);
                for name in &segments(disk)[1..] {
                    disk.remove(&Path::new(DIR).join(name)).unwrap();
                }
            }),
        ),
        ("an operation that a later version has added", frame(frame_of(5), |frame| frame[64] = 9)),
        (
            "an entry that a later version has added",
            frame(frame_of(5), |frame| forge_entry(frame, |entry| entry[1] = 9)),
        ),
        (
            "an entry of a later version in a sealed segment",
            verdict_after(large(), |disk| {
                let first = segment(disk, 0);
                let at = frames(&contents(&*first))[4];
                forge(&*first, at, |frame| forge_entry(frame, |entry| entry[0] = 2));
            }),
        ),
    ]
}

fn of_files() -> Vec<(&'static str, Verdict)> {
    let (gone, entries) = large();
    for name in segments(&gone) {
        gone.remove(&Path::new(DIR).join(name)).unwrap();
    }
    let refuse = Options { missing: IfMissing::Refuse, ..options() };
    let gone = verdict(&gone, &entries, &refuse);
    vec![
        ("the first segment missing", removed(0)),
        ("a segment in the middle missing", removed(2)),
        ("the last segment missing", removed(usize::MAX)),
        ("all segments missing, where the data directory knows that there was a log", gone),
        (
            "two segments swapped",
            verdict_after(large(), |disk| {
                let names = segments(disk);
                renamed(disk, 1, "aside");
                renamed(disk, 1, &names[1]);
                disk.rename(&Path::new(DIR).join("aside"), &Path::new(DIR).join(&names[2])).unwrap();
            }),
        ),
        (
            "a segment of another log among the others",
            verdict_after(large(), |disk| {
                let other = contents(&*segment(&large().0, 1));
                let ours = segment(disk, 1);
                ours.write_at(0, &other).unwrap();
                ours.set_len(other.len() as u64).unwrap();
            }),
        ),
        ("a segment from a copy of the directory that was written to separately", of_a_copy(300, 5)),
        ("the same, where all its frames have the same lengths", of_a_copy(500, 6)),
        (
            "another program's file in the directory",
            verdict_after(small(Shutdown::Closed), |disk| renamed(disk, 0, "notes.txt")),
        ),
        (
            "another program's file with the name of a segment",
            verdict_after(small(Shutdown::Closed), |disk| {
                overwrite(disk, 0, b"Dear diary, today I lost a disk. It was all I had.")
            }),
        ),
        (
            "an unfinished new segment, left by a crash",
            verdict_after(small(Shutdown::PowerLoss), |disk| {
                let spare = disk.create(&Path::new(DIR).join("0000000000000001.spare")).unwrap();
                spare.write_at(0, b"LBIRDLOG").unwrap();
            }),
        ),
    ]
}
