//! Simulates power failures between any two calls to the disk. Afterwards, the store must find a complete snapshot. It can be the old one
//! or the new one.

use std::cell::Cell;
use std::ffi::OsString;
use std::io;
use std::ops::RangeInclusive;
use std::sync::Arc;

use lovebird_core::ports::snapshot_store::{SnapshotFile, SnapshotStore};
use lovebird_storage::{Compression, MemoryDisk};

use super::power_loss_disk::{Keep, PowerLossDisk};
use super::support::{
    BOTH, Contents, files, latest, meta, name, noise, open, raw, read, receive, take, try_open,
};

/// A function that works on a store. The test interrupts it at every call to the disk.
type Work<'a> = dyn Fn(&dyn SnapshotStore, &Progress) -> io::Result<()> + 'a;

/// Number of the last snapshot that was begun, and number of the last one that was finished. Both are 0 at first.
struct Progress {
    begun: Cell<u64>,
    finished: Cell<u64>,
}

impl Progress {
    /// Runs `act`, which creates the snapshot `raft_index`.
    fn make(
        &self,
        raft_index: u64,
        act: impl FnOnce() -> io::Result<Arc<dyn SnapshotFile>>,
    ) -> io::Result<()> {
        self.begun.set(raft_index);
        act()?;
        self.finished.set(raft_index);
        Ok(())
    }
}

/// Returns three rules for unsynced changes after a crash: all are lost, all survive, or a random part survives.
fn keeps() -> Vec<fn() -> Keep> {
    fn chance(seed: u64) -> Keep {
        let mut bits = noise(seed, 4096).into_iter().cycle();
        Box::new(move || bits.next().unwrap().is_multiple_of(2))
    }
    vec![|| Box::new(|| false), || Box::new(|| true), || chance(1)]
}

/// Runs `work` many times. Each time, the power fails before a different call to the disk. After each power failure, the store must find
/// the last finished snapshot or a newer one. Returns the number of interruptions.
fn crash_at_every_call(
    compression: Compression,
    before: &[u64],
    contents: &Contents,
    work: &Work<'_>,
) -> u64 {
    let mut interrupted = 0;
    for keep in keeps() {
        for nth in 1.. {
            let disk = MemoryDisk::new();
            for raft_index in before {
                take(&*open(&disk, compression), *raft_index, &contents.of(*raft_index)).unwrap();
            }
            let old = before.last().copied().unwrap_or(0);
            let progress = Progress { begun: Cell::new(old), finished: Cell::new(old) };
            let power = PowerLossDisk::at(&disk, nth, keep());
            let worked =
                try_open(Arc::new(power.clone()), compression).and_then(|store| work(&*store, &progress));
            let ended = !power.is_off();
            if ended {
                worked.unwrap();
                disk.crash_keeping(&mut *keep());
            }
            check_complete(&disk, compression, contents, progress.finished.get()..=progress.begun.get());
            if ended {
                break;
            }
            interrupted += 1;
        }
    }
    interrupted
}

fn check_complete(
    disk: &MemoryDisk,
    compression: Compression,
    contents: &Contents,
    allowed: RangeInclusive<u64>,
) {
    let store = open(disk, compression);
    let found = latest(&*store).unwrap_or(0);
    assert!(allowed.contains(&found), "the newest snapshot is {found}, but expected one of {allowed:?}");
    if found > 0 {
        assert!(read(&*store.latest().unwrap().unwrap()).unwrap() == *contents.of(found));
    }
    for path in files(disk) {
        assert!(path.to_str().unwrap().ends_with(".snapshot"), "{} was left", path.display());
    }
    // The store must still work. It must accept new snapshots and keep the newest two.
    for raft_index in [9, 10] {
        take(&*store, raft_index, &contents.of(raft_index)).unwrap();
    }
    let kept: Vec<_> = files(disk).iter().map(|path| path.file_name().unwrap().to_owned()).collect();
    assert_eq!(kept, [name(9), name(10)].map(OsString::from));
}

#[test]
#[ignore = "slow"]
fn crash_while_a_snapshot_is_taken_leaves_the_old_or_the_new() {
    for compression in BOTH {
        let contents = Contents::new(3);
        for before in [&[][..], &[1, 2]] {
            let interrupted = crash_at_every_call(compression, before, &contents, &|store, progress| {
                progress.make(3, || take(store, 3, &contents.of(3)))
            });
            // In each run, the power fails before a different call. The calls are: create the directory, create the file, write the header,
            // write three chunks with two calls each, write the footer, sync twice, rename the file, sync the directory.
            assert!(interrupted >= 13 * 3, "only {interrupted} interruptions");
        }
    }
}

#[test]
#[ignore = "slow"]
fn crash_while_a_snapshot_is_received_leaves_the_old_or_the_new() {
    for compression in BOTH {
        let contents = Contents::new(3);
        let sent = take(&*open(&MemoryDisk::new(), compression), 3, &contents.of(3)).unwrap();
        let bytes = raw(&*sent);
        for before in [&[][..], &[1, 2]] {
            let interrupted = crash_at_every_call(compression, before, &contents, &|store, progress| {
                progress.make(3, || {
                    // The first transfer is interrupted. The second transfer continues where the first one stopped.
                    store.receive(sent.id())?.write(&bytes[..400_000])?;
                    receive(store, sent.id(), &bytes)
                })
            });
            // In each run, the power fails before a different call. The calls are: create the directory, create the file, write once in the
            // first transfer, write several times in the second transfer, sync twice, rename the file, sync the directory.
            assert!(interrupted >= 13 * 3, "only {interrupted} interruptions");
        }
    }
}

/// Takes several snapshots, so that the store also removes old ones.
#[test]
fn crash_while_old_snapshots_are_removed_leaves_the_newest_finished_one() {
    for compression in BOTH {
        let contents = Contents::new(99);
        let interrupted = crash_at_every_call(compression, &[1, 2], &contents, &|store, progress| {
            (3..6).try_for_each(|raft_index| {
                progress.make(raft_index, || take(store, raft_index, &contents.of(raft_index)))
            })
        });
        // Each snapshot also removes an old one.
        assert!(interrupted >= 3 * 9 * 3, "only {interrupted} interruptions");
    }
}

/// After a crash, opening the store removes unfinished files. A second crash during this removal must do no harm.
#[test]
fn crash_while_leftovers_are_removed_does_no_harm() {
    let contents = Contents::new(99);
    for keep in keeps() {
        for nth in 1.. {
            let disk = MemoryDisk::new();
            let store = open(&disk, Compression::Lz4);
            take(&*store, 1, &contents.of(1)).unwrap();
            let writers = [2, 3].map(|raft_index| store.create(&meta(raft_index)).unwrap());
            disk.crash_keeping(&mut || true);
            drop(writers);
            assert_eq!(files(&disk).len(), 3);
            let power = PowerLossDisk::at(&disk, nth, keep());
            let opened = try_open(Arc::new(power.clone()), Compression::Lz4);
            let ended = !power.is_off();
            assert_eq!(opened.is_ok(), ended);
            disk.crash_keeping(&mut *keep());
            check_complete(&disk, Compression::Lz4, &contents, 1..=1);
            if ended {
                assert_eq!(nth, 5, "the directory, two files, the directory again");
                break;
            }
        }
    }
}
