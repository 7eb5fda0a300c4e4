//! The formats of a log with many groups must not change. The fixture has *erase* and *forward* operations, and footers of version 2. The
//! originals of the copied entries are gone.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use lovebird_core::ports::group_stores::GroupStores;
use lovebird_storage::log::inspect::{Seal, Verdict, verify};
use lovebird_storage::log::{Log, Options};
use lovebird_storage::{Disk, GroupFiles, MemoryDisk, ReadOnlyDisk, RealDisk, SnapshotOptions};

use crate::support::*;

fn fixture() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/groups")
}

fn write(disk: Arc<dyn Disk>, dir: &Path) -> Log {
    let log = Log::open(disk.clone(), dir, &Options { segment_bytes: 4 << 10, ..options() }).unwrap();
    let files = GroupFiles::new(log.clone(), disk, dir, SnapshotOptions::default());
    append_batches(&*log.group(2), 3, 100);
    append_batches(&*log.group(3), 1, 100);
    append_batches(&*log.group(0), ENTRIES, 10);
    log.group(0).purge(id(1, ENTRIES - 1)).unwrap();
    files.erase_log(3, ignore());
    log.group(0).append(vec![commands(1, ENTRIES + 1, ENTRIES + 1, 1, 2500)], ignore()).unwrap();
    log
}

const ENTRIES: u64 = 10;

#[test]
fn log_with_groups_is_read_as_it_was_written() {
    let report = verify(&ReadOnlyDisk, &fixture()).unwrap();
    assert_eq!((report.verdict, report.segments[0].seal), (Verdict::Good, Seal::Footer));
    assert!(report.segments[0].number > 1);
    let disk = MemoryDisk::new();
    disk.create_dir(Path::new(DIR)).unwrap();
    for name in ReadOnlyDisk.list(&fixture()).unwrap() {
        let bytes = std::fs::read(fixture().join(&name)).unwrap();
        disk.create(&Path::new(DIR).join(name)).unwrap().write_at(0, &bytes).unwrap();
    }
    let (found, expected) = (open(&disk), write(Arc::new(MemoryDisk::new()), Path::new(DIR)));
    for group in 0..4 {
        let [found, expected] = [&found, &expected].map(|log| log.group(group));
        assert_eq!(found.state(), expected.state());
        assert_eq!(found.read(0..99, usize::MAX).unwrap(), expected.read(0..99, usize::MAX).unwrap());
    }
}

#[test]
#[ignore = "creates the fixture, which must never change"]
fn create_the_fixture() {
    assert!(!fixture().exists());
    write(Arc::new(RealDisk), &fixture()).close();
}
