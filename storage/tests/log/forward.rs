//! Tests of writing forward: quiet groups must not keep old segments on disk, and must never lose an entry.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use lovebird_core::format::identity::{GroupId, RaftId};
use lovebird_core::ports::group_stores::GroupStores;
use lovebird_core::ports::log_store::{Completion, LogStore, Vote};
use lovebird_storage::MemoryDisk;
use lovebird_storage::disk::Call;
use lovebird_storage::log::inspect::{Change, Segments, Verdict, verify};
use lovebird_storage::log::{Check, Drive, Log, ManualWriter, NextStep, Options, Prepare};
use proptest::prelude::*;

use super::groups::group_files;
use super::model::{Model, next_entry};
use crate::support::*;

const GROUPS: GroupId = 5;

/// The generator SplitMix64.
struct Random(u64);

impl Random {
    fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % end
    }
}

/// The expected content of all groups at one time.
type Version = Vec<Model>;

fn content(log: &Log) -> Version {
    (0..GROUPS).map(|group| Model::of(&*log.group(group))).collect()
}

/// Random operations on several groups. Group 0 is busy and is often purged. The writer runs at random times, so operations are queued
/// while their groups are written forward.
struct Story {
    disk: MemoryDisk,
    options: Options,
    log: Log,
    writer: ManualWriter,
    random: Random,
    term: u64,
    /// The content after each operation, and the last version that was acknowledged.
    versions: Vec<Version>,
    acknowledged: Arc<AtomicUsize>,
}

impl Story {
    fn new(seed: u64) -> Story {
        let prepare = if seed.is_multiple_of(2) { Prepare::Reserve } else { Prepare::Reuse };
        let options = Options { segment_bytes: 6 << 10, cache_bytes: 300, prepare, ..options() };
        let disk = MemoryDisk::new();
        let (log, writer) =
            Log::open_manual(Arc::new(disk.mount()), Path::new(DIR), &options, || ()).unwrap();
        let versions = vec![content(&log)];
        Story {
            disk,
            options,
            log,
            writer,
            random: Random(seed),
            term: 1,
            versions,
            acknowledged: Arc::default(),
        }
    }

    /// Stops early if the log fails.
    fn run(&mut self, steps: usize) {
        for _ in 0..steps {
            let group = self.random.below(u64::from(GROUPS) * 2).saturating_sub(GROUPS.into()) as GroupId;
            let mut version = self.versions.last().unwrap().clone();
            if self.change(group, &mut version[group as usize]).is_err() {
                return;
            }
            self.versions.push(version);
            if self.random.below(4) > 0 {
                self.writer.sync();
            }
            if self.random.below(4) > 0 {
                self.writer.write();
            }
        }
    }

    fn change(&mut self, group: GroupId, model: &mut Model) -> std::io::Result<()> {
        let (log, version, acknowledged) =
            (self.log.group(group), self.versions.len(), self.acknowledged.clone());
        let done: Completion = Box::new(move |result| {
            if result.is_ok() {
                acknowledged.fetch_max(version, Ordering::Relaxed);
            }
        });
        let some = self.random.below(model.entries.len() as u64 + 1) as usize;
        match self.random.below(24) {
            choice if some > 0 && choice < if group == 0 { 10 } else { 2 } => {
                model.purged = Some((model.entries[some - 1].id(), model.numberings()[some - 1]));
                model.entries.drain(..some);
                log.purge(model.purged.unwrap().0)
            }
            10 | 11 => {
                self.term += 1;
                model.entries.truncate(some);
                log.truncate_after(model.last())
            }
            12 if group > 0 && *model != Model::default() => {
                *model = Model::default();
                group_files(&self.log, &self.disk).erase_log(group, done);
                Ok(())
            }
            13 => {
                model.vote = Some(Vote { term: self.term, node: RaftId::new(1, 3), committed: false });
                log.save_vote(model.vote.unwrap(), done)
            }
            _ => {
                let before = model.entries.len();
                for _ in 0..=self.random.below(2) {
                    let mut entry = next_entry(model, self.term, self.random.below(24) as u8);
                    // Some logs do not begin at 0.
                    entry.header.raft_index +=
                        if model.last().is_none() { u64::from(group / 3 * 7) } else { 0 };
                    model.append(entry);
                }
                log.append(model.entries[before..].to_vec(), done)
            }
        }
    }

    /// Opens the log after a crash. All groups together must show one version that has all acknowledged operations.
    fn recover(&mut self) {
        let report = verify(&self.disk, Path::new(DIR)).unwrap();
        assert!(!matches!(report.verdict, Verdict::Refused(_)), "{}", report.verdict);
        let everything = Options { check: Check::Everything, ..self.options.clone() };
        let scanned = content(&Log::open(Arc::new(self.disk.copy()), Path::new(DIR), &everything).unwrap());
        (self.log, self.writer) =
            Log::open_manual(Arc::new(self.disk.mount()), Path::new(DIR), &self.options, || ()).unwrap();
        let found = content(&self.log);
        assert_eq!(found, scanned, "the footers and the frames disagree");
        assert!(self.versions[self.acknowledged.load(Ordering::Relaxed)..].contains(&found), "{found:#?}");
        (self.versions, self.acknowledged) = (vec![found], Arc::default());
    }

    /// Compares the open log with the model.
    fn check(&self) {
        assert_eq!(&content(&self.log), self.versions.last().unwrap());
        for (model, group) in self.versions.last().unwrap().iter().zip(0..) {
            let log = self.log.group(group);
            for (entry, numbering) in model.entries.iter().zip(model.numberings()) {
                assert_eq!(log.numbering_at(entry.header.raft_index), Some(numbering));
                if entry.header.first_index > 0 {
                    assert_eq!(log.find(entry.header.first_index), Some(entry.header.raft_index));
                }
            }
        }
    }
}

/// All changes in the stream, each with its group.
pub fn changes(disk: &MemoryDisk) -> Vec<(GroupId, Change)> {
    let segments = Segments::list(disk, Path::new(DIR)).unwrap();
    let frames = segments.flat_map(|segment| segment.unwrap().frames);
    frames
        .flat_map(|frame| frame.operations().flatten())
        .map(|operation| (operation.group, operation.change))
        .collect()
}

fn has_copies(disk: &MemoryDisk) -> bool {
    changes(disk).iter().any(|(_, change)| matches!(change, Change::Forward(_)))
}

#[test]
#[ignore = "slow"]
fn groups_survive_a_loss_of_power_at_any_call() {
    let mut with_copies = 0;
    for seed in 0..2 {
        for nth in 1.. {
            let mut story = Story::new(seed);
            let mut random = Random(nth);
            story.disk.crash_at(nth, move || random.below(2) == 0, || ());
            story.run(150);
            if story.log.group(0).failure().is_none() {
                break;
            }
            with_copies += u32::from(has_copies(&story.disk));
            story.recover();
            story.run(20);
            story.check();
        }
    }
    assert!(with_copies > 100, "only {with_copies} crashes came after entries were written forward");
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, cases: 48, ..ProptestConfig::default() })]

    #[test]
    #[ignore = "slow"]
    fn groups_always_show_one_version_with_all_acknowledged_operations(seed: u64) {
        let mut story = Story::new(seed);
        for _ in 0..10 {
            let steps = story.random.below(120) as usize;
            story.run(steps);
            story.check();
            match story.random.below(3) {
                0 => story.disk.kill(),
                _ => story.disk.crash_keeping(&mut || story.random.below(2) == 0),
            }
            story.recover();
            story.check();
        }
    }
}

fn disk_bytes(disk: &MemoryDisk) -> u64 {
    segments(disk).iter().map(|name| file(disk, name).len().unwrap()).sum()
}

/// Appends entries of 1,000 bytes, and purges each one at once. Calls `after` after each entry.
pub fn keep_busy(log: &dyn LogStore, entries: u64, mut after: impl FnMut()) {
    log.append(vec![barrier(1, 0)], ignore()).unwrap();
    for raft_index in 1..=entries {
        log.append(vec![commands(1, raft_index, raft_index, 1, 1000)], ignore()).unwrap();
        log.purge(id(1, raft_index)).unwrap();
        after();
    }
}

fn live_bytes(log: &dyn LogStore) -> u64 {
    log.read(0..u64::MAX, usize::MAX).unwrap().iter().map(|entry| entry.encoded_bytes() as u64).sum()
}

#[test]
fn one_busy_group_and_many_quiet_ones_need_bounded_space_and_few_copies() {
    let (disk, segment_bytes) = (MemoryDisk::new(), 64 << 10);
    let options = Options { segment_bytes, ..options() };
    let open = || Log::open(Arc::new(disk.mount()), Path::new(DIR), &options).unwrap();
    let log = open();
    (2..=50).for_each(|group| append_batches(&*log.group(group), 4, 400));
    log.group(1).append(vec![barrier(1, 7), commands(1, 8, 1, 1, 400)], ignore()).unwrap();
    let before: Vec<_> = (1..=50).map(|group| Model::of(&*log.group(group))).collect();
    let live: u64 = (1..=50).map(|group| live_bytes(&*log.group(group))).sum();
    disk.start_recording();
    keep_busy(&*log.group(0), 2000, || {
        let bytes = disk_bytes(&disk);
        assert!(bytes <= 3 * live + 2 * segment_bytes, "{bytes} bytes on disk for {live} live bytes");
    });
    // Only frames with copies, heads and footers are larger than an entry of the busy group.
    let (mut large, mut all) = (0, 0);
    for call in disk.take_calls() {
        let Call::Write { offset, bytes, .. } = call else { continue };
        let is_head_or_footer = offset == 512 || offset + bytes as u64 > segment_bytes;
        large += if bytes > 2048 && !is_head_or_footer { bytes } else { 0 };
        all += if bytes > 512 { bytes } else { 0 };
    }
    assert!(large > 0 && large < all / 3, "{large} of {all} bytes were copies");
    drop(log);
    // The log opens from its footers. If it read the frames of a full segment, it would find this damage.
    for name in segments(&disk).iter().rev().skip(1) {
        let segment = file(&disk, name);
        flip(&*segment, frames(&contents(&*segment))[1] as u64 + 4);
    }
    let log = open();
    assert_eq!((1..=50).map(|group| Model::of(&*log.group(group))).collect::<Vec<_>>(), before);
}

#[test]
fn idle_log_moves_a_large_group_in_small_frames_and_then_rests() {
    let disk = MemoryDisk::new();
    let options = Options { segment_bytes: 1 << 20, cache_bytes: 0, ..options() };
    let (log, writer) = Log::open_manual(Arc::new(disk.mount()), Path::new(DIR), &options, || ()).unwrap();
    let drain = || {
        while writer.write() == NextStep::Sync {
            writer.sync();
        }
    };
    append_batches(&*log.group(2), 900, 1000);
    drain();
    log.group(0).append(vec![barrier(1, 0)], ignore()).unwrap();
    for raft_index in 1..=12 {
        log.group(0).append(vec![commands(1, raft_index, raft_index, 1, 500_000)], ignore()).unwrap();
        drain();
    }
    assert!(!has_copies(&disk), "nearly everything is live");
    let before = Model::of(&*log.group(2));
    disk.start_recording();
    log.group(0).purge(id(1, 12)).unwrap();
    drain();
    let sizes = disk.take_calls().into_iter().filter_map(|call| match call {
        Call::Write { bytes, .. } => Some(bytes),
        _ => None,
    });
    assert!((200_000..270_000).contains(&sizes.max().unwrap()));
    assert!(segments(&disk).len() <= 2, "{:?}", segments(&disk));
    disk.crash();
    assert_eq!(Model::of(&*open(&disk).group(2)), before);
}

#[test]
fn log_with_one_group_writes_nothing_forward() {
    let disk = MemoryDisk::new();
    let log = open(&disk);
    // Other groups that were only opened, or erased while they were empty, do not count.
    let files = group_files(&log, &disk);
    files.open(1).unwrap();
    files.erase_log(2, ignore());
    // The padding makes the segments five times as large as these entries.
    append_batches(&*log.group(0), 300, 1);
    assert!(segments(&disk).len() > 8);
    assert!(
        changes(&disk).iter().all(|(group, change)| *group == 0 && !matches!(change, Change::Forward(_)))
    );
    assert_eq!(footer_versions(&disk).into_values().max(), Some(1));
}

/// The version of each footer, by the number of its segment.
fn footer_versions(disk: &MemoryDisk) -> BTreeMap<u64, u8> {
    let version = |name: &String| {
        let bytes = contents(&*file(disk, name));
        let at = (0..bytes.len()).step_by(512).find(|at| bytes[*at..].starts_with(b"LBIRDFTR"))?;
        Some((name.strip_suffix(".segment")?.parse().unwrap(), bytes[at + 8]))
    };
    segments(disk).iter().filter_map(version).collect()
}

/// An old build loads a footer of version 1 without reading the frames. So it would not notice the operations that it must refuse.
#[test]
fn segment_with_new_operations_has_a_new_footer_even_after_a_restart() {
    let (mut story, mut new) = (Story::new(4), 0);
    for _ in 0..100 {
        story.run(7);
        story.disk.kill();
        story.recover();
        let versions = footer_versions(&story.disk);
        for segment in Segments::list(&story.disk, Path::new(DIR)).unwrap().map(Result::unwrap) {
            let mut operations = segment.frames.iter().flat_map(|frame| frame.operations().flatten());
            let is_new =
                operations.any(|operation| matches!(operation.change, Change::Erase | Change::Forward(_)));
            let Some(version) = versions.get(&segment.number) else { continue };
            assert_eq!(*version, if is_new { 2 } else { 1 });
            new += u32::from(is_new);
        }
    }
    assert!(new > 10);
}

#[test]
fn damaged_entry_stays_where_it_is_and_the_other_groups_continue() {
    let disk = MemoryDisk::new();
    let log =
        Log::open(Arc::new(disk.mount()), Path::new(DIR), &Options { cache_bytes: 0, ..options() }).unwrap();
    append_batches(&*log.group(2), 1, 100);
    let first = segments(&disk)[0].clone();
    flip(&*file(&disk, &first), 1536 + 200);
    keep_busy(&*log.group(0), 60, || ());
    assert_eq!((&segments(&disk)[0], has_copies(&disk)), (&first, false));
    assert!(log.group(2).read(0..9, usize::MAX).unwrap_err().to_string().contains("is damaged"));
}

#[test]
fn damage_to_the_only_copy_is_reported_with_its_log_indexes() {
    let disk = MemoryDisk::new();
    let log = open(&disk);
    append_batches(&*log.group(2), 3, 100);
    let mut stopped = None;
    keep_busy(&*log.group(0), 40, || {
        stopped = stopped.take().or_else(|| has_copies(&disk).then(|| disk.copy()));
    });
    let disk = stopped.unwrap();
    let last = Segments::list(&disk, Path::new(DIR)).unwrap().last().unwrap().unwrap();
    let mut operations = last.frames.iter().flat_map(|frame| frame.operations().flatten());
    let copy = operations.find(|operation| matches!(operation.change, Change::Forward(_))).unwrap();
    flip(&*last_segment(&disk), copy.offset + 100);
    let error = try_open(&disk).unwrap_err().to_string();
    assert!(error.contains("group 2 from log index 1 "), "{error}");
}

#[test]
fn readers_see_the_same_entries_while_they_are_written_forward() {
    let disk = MemoryDisk::new();
    let options = Options { cache_bytes: 0, drive: Drive::Thread, prepare: Prepare::Reuse, ..options() };
    let log = Log::open(Arc::new(disk.mount()), Path::new(DIR), &options).unwrap();
    append_batches(&*log.group(2), 20, 100);
    let (before, is_done) = (Model::of(&*log.group(2)), AtomicBool::new(false));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                assert_eq!(Model::of(&*log.group(2)), before);
            }
        });
        keep_busy(&*log.group(0), 500, || {
            let (done, written) = std::sync::mpsc::channel();
            log.group(3).append(Vec::new(), Box::new(move |result| done.send(result).unwrap())).unwrap();
            written.recv().unwrap().unwrap();
        });
        is_done.store(true, Ordering::Relaxed);
    });
    log.close();
    assert!(has_copies(&disk));
}

/// A log with the default size of segments, which is larger than its whole disk.
fn on_small_disk(disk: &MemoryDisk) -> Log {
    disk.set_size(Some(SMALL_DISK_BYTES));
    let options = Options { segment_bytes: Options::default().segment_bytes, ..options() };
    Log::open(Arc::new(disk.mount()), Path::new(DIR), &options).unwrap()
}

const SMALL_DISK_BYTES: u64 = 4 << 20;

#[test]
fn quiet_groups_do_not_fill_a_disk_that_is_smaller_than_a_segment() {
    for quiet_entries in [1, 100, 500] {
        let disk = MemoryDisk::new();
        let log = on_small_disk(&disk);
        append_batches(&*log.group(2), quiet_entries, 1000);
        let before = Model::of(&*log.group(2));
        keep_busy(&*log.group(0), 2 * SMALL_DISK_BYTES / 1500, || {
            assert!(disk_bytes(&disk) < SMALL_DISK_BYTES * 4 / 5, "{quiet_entries}: {:?}", segments(&disk));
        });
        disk.crash();
        assert_eq!(Model::of(&*open(&disk).group(2)), before);
    }
}

#[test]
fn copies_wait_while_they_would_fill_the_disk() {
    let disk = MemoryDisk::new();
    let log = on_small_disk(&disk);
    append_batches(&*log.group(2), 300, 1000);
    append_batches(&*log.group(0), 1500, 1000);
    disk.leave_free(100_000);
    log.group(0).purge(id(1, 1499)).unwrap();
    assert!(!has_copies(&disk));

    disk.leave_free(u64::MAX);
    log.group(0).purge(id(1, 1500)).unwrap();
    assert!(has_copies(&disk) && disk_bytes(&disk) < 2 << 20, "{:?}", segments(&disk));
}
