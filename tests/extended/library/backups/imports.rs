//! An import of entries is whole or refused, whatever happens to its disk or to its files.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use lovebird::services::Model;
use lovebird_core::format::identity::ClusterId;
use lovebird_storage::rescue::{Import, import_groups, records, survey, verify_groups};
use lovebird_storage::{Disk, MemoryDisk, ReadOnlyDisk};

const DATA: &str = "/data";

fn fixture() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../promises/fixtures/format-10/backup")
}

fn snapshots(folder: &Path) -> [PathBuf; 4] {
    [0, 1, 2, 3].map(|group| folder.join(format!("group-{group}.snapshot")))
}

fn import(disk: &MemoryDisk) -> Result<(), String> {
    let new = Import {
        cluster: ClusterId(10),
        cluster_name: "till".to_owned(),
        node: 1,
        incarnation: 7,
        address: "127.0.0.1:1".to_owned(),
        model: Model::StateMachine,
    };
    let imported =
        import_groups(&ReadOnlyDisk, &snapshots(&fixture()), Arc::new(disk.mount()), DATA.as_ref(), &new);
    imported.map(drop).map_err(|error| error.to_string())
}

fn assert_whole(disk: &MemoryDisk) {
    disk.crash();
    let found = survey(disk, DATA.as_ref()).unwrap();
    assert!(found.is_usable(), "{:?}", found.problems);
    for group in [2, 3] {
        assert_eq!((found.groups[&group].last_index, found.groups[&group].committed_index), (3, 3));
    }
}

#[test]
#[ignore = "slow"]
fn an_import_is_finished_by_a_second_one_after_a_loss_of_power_at_any_call() {
    for nth in 1.. {
        let disk = MemoryDisk::new();
        disk.crash_at(nth, move || nth % 2 == 0, || ());
        if import(&disk).is_ok() {
            assert!(nth > 50);
            return assert_whole(&disk);
        }
        if let Err(error) = import(&disk) {
            assert!(error.contains("choose an empty one"), "{error}");
        }
        assert_whole(&disk);
    }
}

#[test]
fn each_flipped_byte_and_each_lost_end_of_the_entries_is_refused() {
    let disk = MemoryDisk::new();
    let folder = Path::new("/backup");
    disk.create_dir(folder).unwrap();
    for file in std::fs::read_dir(fixture()).unwrap().map(Result::unwrap) {
        let bytes = std::fs::read(file.path()).unwrap();
        disk.create(&folder.join(file.file_name())).unwrap().write_at(0, &bytes).unwrap();
    }
    let verify = || verify_groups(&disk, &snapshots(folder)).map_err(|error| error.to_string());
    let sound = std::fs::read(fixture().join("group-2.records")).unwrap();
    let file = disk.open(&folder.join("group-2.records")).unwrap();
    for (offset, byte) in (0..).zip(&sound) {
        file.write_at(offset, &[byte ^ 1]).unwrap();
        assert!(verify().unwrap_err().contains("group-2.records is damaged"), "byte {offset}");
        // An empty file is valid in the older layout. The tool finds that loss by the list of the files.
        file.set_len(offset.max(1)).unwrap();
        assert!(verify().unwrap_err().contains("group-2.records is damaged"), "length {offset}");
        file.write_at(0, &sound).unwrap();
    }
    verify().unwrap();
    disk.remove(&folder.join("group-2.base")).unwrap();
    assert!(verify().unwrap_err().contains("group-2.base is missing"));
}

#[test]
fn the_reader_of_the_older_layout_asks_for_an_upgrade() {
    let error = records::verify(&ReadOnlyDisk, &fixture().join("group-0.records"), 0, 6).unwrap_err();
    assert!(error.to_string().contains("upgrade"), "{error}");
}
