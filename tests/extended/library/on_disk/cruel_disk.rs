//! Single faults of a disk that each need an exact moment or place. The simulator draws their kinds at random.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;

use lovebird::settings::Config;
use lovebird::store::Store;
use lovebird::{OnDisk, Read};
use lovebird_redb::RedbStore;
use lovebird_sqlite::SqliteStore;
use lovebird_storage::disk::{Call, Fault, Space};
use lovebird_storage::snapshot::inspect::verify_store;
use lovebird_storage::{Disk, MemoryDisk};
use lovebird_tests::in_memory::{Cluster, LONG, steady, until};

use super::sql::{Sql, run};

const FOLDER: &str = "store";

fn open<S: Store>(disk: &MemoryDisk) -> io::Result<S> {
    disk.create_dir(Path::new(FOLDER))?;
    let store = S::open_on(Arc::new(disk.mount()), Path::new(FOLDER), None)?;
    drop(disk.create(&Path::new(FOLDER).join(format!("format-{}", S::FORMAT))));
    disk.sync_dir(Path::new(FOLDER)).map(|()| store)
}

/// Gives each of these keys a page of this byte.
fn put<S: Store>(store: &S, keys: impl IntoIterator<Item = u64>, byte: u8) {
    let mut transaction = store.begin().unwrap();
    keys.into_iter().for_each(|key| S::put_note(&mut transaction, key, &[byte; 3000]).unwrap());
    store.commit(transaction).unwrap();
}

fn get<S: Store>(store: &S, key: u64) -> u8 {
    S::note_from(&store.view().unwrap(), key).unwrap().unwrap().1[0]
}

fn change(disk: &MemoryDisk, name: &str, change: impl FnOnce(&mut Vec<u8>)) {
    let file = disk.open(&Path::new(FOLDER).join(name)).unwrap();
    let mut bytes = vec![0; file.len().unwrap() as usize];
    file.read_at(0, &mut bytes).unwrap();
    change(&mut bytes);
    file.set_len(0).and_then(|()| file.write_at(0, &bytes)).unwrap();
}

#[test]
fn a_commit_that_comes_between_a_sync_and_its_checkpoint_is_in_the_record() {
    let disk = MemoryDisk::new();
    put(&open::<SqliteStore>(&disk).unwrap(), 0..2000, 1);
    let store: SqliteStore = open(&disk).unwrap();
    put(&store, 900..2000, 2);
    assert!(store.sync_step(0).unwrap());
    put(&store, [0, 1999], 3);
    // The process ends when the checkpoint has copied the first page of that commit, but not the second.
    disk.crash_within(&Path::new(FOLDER).join("state.sqlite"), 100, || true, || ());
    store.sync_step(1).unwrap_err();
    drop(store);

    change(&disk, "state.sqlite-wal", |wal| *wal.last_mut().unwrap() ^= 1);
    assert_eq!(verify_store(&disk, Path::new(FOLDER)).unwrap_err().kind(), ErrorKind::InvalidData);
    let opened = open::<SqliteStore>(&disk).map(|store| [0, 1999].map(|key| get(&store, key)));
    assert_eq!(opened.map_err(|error| error.kind()), Err(ErrorKind::InvalidData));
}

/// SQLite does not sync the database file if a commit comes during the checkpoint. The simulator cannot draw that moment.
#[test]
fn the_record_never_changes_while_the_database_file_has_unsynced_pages() {
    let disk = MemoryDisk::new();
    let store: SqliteStore = open(&disk).unwrap();
    disk.start_recording();
    for round in 0..5 {
        put(&store, 0..1500, round);
        assert!(store.sync_step(0).unwrap());
        std::thread::scope(|scope| {
            let checkpoint = scope.spawn(|| store.sync_step(1).unwrap());
            for byte in (0..=u8::MAX).take_while(|_| !checkpoint.is_finished()) {
                put(&store, [2000], byte);
            }
        });
    }
    let (mut unsynced, mut copied) = (0, 0);
    for call in disk.take_calls() {
        match call {
            Call::Write { path, .. } if path.ends_with("state.sqlite") => unsynced += 1,
            Call::Sync(path) if path.ends_with("state.sqlite") => copied += std::mem::take(&mut unsynced),
            Call::Write { path, .. } if path.ends_with("export-synced") => assert_eq!(unsynced, 0),
            _ => {}
        }
    }
    assert!(copied > 0);
}

#[test]
fn the_only_copy_opens_although_the_header_of_redb_names_an_earlier_commit() {
    let (running, remains) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let store = RedbStore::open(running.path()).unwrap();
    for byte in [1, 2] {
        put(&store, 0..3, byte);
        store.sync().unwrap();
    }
    for entry in std::fs::read_dir(running.path()).unwrap().map(Result::unwrap) {
        let mut bytes = std::fs::read(entry.path()).unwrap();
        if entry.file_name() == "state.redb" {
            bytes[9] ^= 1;
        }
        std::fs::write(remains.path().join(entry.file_name()), bytes).unwrap();
    }
    assert_eq!(RedbStore::open(remains.path()).map(drop).unwrap_err().kind(), ErrorKind::InvalidData);
    std::fs::write(remains.path().join("only-copy"), []).unwrap();
    assert_eq!(get(&RedbStore::open(remains.path()).unwrap(), 0), 1);
}

#[test]
fn a_start_writes_again_what_a_failed_sync_has_left_in_the_cache() {
    fn check<S: Store>(nth: u64) {
        let disk = MemoryDisk::new();
        let store: S = open(&disk).unwrap();
        put(&store, 0..10, 1);
        store.sync().unwrap();
        put(&store, 0..10, 2);
        disk.fail(Fault::Sync, nth, ErrorKind::Other);
        store.sync().unwrap_err();
        disk.kill();
        drop(store);

        let store: S = open(&disk).unwrap();
        let found = get(&store, 0);
        put(&store, [10], 3);
        store.sync().unwrap();
        disk.crash();
        drop(store);
        verify_store(&disk, Path::new(FOLDER)).unwrap();
        let store: S = open(&disk).unwrap();
        assert_eq!([0, 9, 10].map(|key| get(&store, key)), [found, found, 3], "{}, sync {nth}", S::FORMAT);
    }
    (1..=2).for_each(check::<SqliteStore>);
    (1..=4).for_each(check::<RedbStore>);
}

#[test]
fn verify_misses_no_lost_wal() {
    let disk = MemoryDisk::new();
    let store: SqliteStore = open(&disk).unwrap();
    put(&store, 0..3, 1);
    store.sync().unwrap();
    for is_missing in [false, true] {
        let remains = disk.copy();
        change(&remains, "state.sqlite-wal", Vec::clear);
        if is_missing {
            remains.remove(&Path::new(FOLDER).join("state.sqlite-wal")).unwrap();
        }
        let error = verify_store(&remains, Path::new(FOLDER)).unwrap_err();
        assert!(error.to_string().contains("write-ahead log is lost"), "{error}");
    }
}

#[test]
fn no_bit_in_the_header_of_redb_costs_a_commit_or_escapes_verify() {
    let disk = MemoryDisk::new();
    let store: RedbStore = open(&disk).unwrap();
    for byte in [1, 2] {
        put(&store, 0..3, byte);
        store.sync().unwrap();
    }
    // The byte with the flags, and one bit of each other byte.
    for bit in (72..80).chain((0..320 * 8).step_by(9)) {
        let remains = disk.copy();
        change(&remains, "state.redb", |file| file[bit / 8] ^= 1 << (bit % 8));
        let is_sound = verify_store(&remains, Path::new(FOLDER)).is_ok();
        remains.start_recording();
        match open::<RedbStore>(&remains) {
            Ok(store) => assert_eq!((get(&store, 0), is_sound), (2, true), "bit {bit}"),
            Err(error) => {
                assert_eq!((error.kind(), is_sound), (ErrorKind::InvalidData, false), "bit {bit}");
                let changes =
                    remains.take_calls().into_iter().filter(|call| !format!("{call:?}").starts_with("Sync"));
                assert_eq!(changes.collect::<Vec<_>>(), [], "bit {bit}");
            }
        }
    }
}

#[test]
fn a_full_disk_is_a_failure_of_the_machine_and_no_error_of_the_sql() {
    let disk = MemoryDisk::new();
    let store: SqliteStore = open(&disk).unwrap();
    let context = lovebird::Context::new(Default::default(), 1, 1, Default::default());
    let mut transaction = store.begin().unwrap();
    SqliteStore::begin_call(&mut transaction, &context).unwrap();
    transaction.execute_batch("CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT, a)").unwrap();
    // This disk never sets `errno`.
    disk.set_space(Space::Full);
    transaction.execute_batch("INSERT INTO t (a) VALUES (randomblob(9 << 20))").unwrap_err();
    assert_eq!(SqliteStore::end_call(&mut transaction).unwrap_err().kind(), ErrorKind::StorageFull);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_leader_replaces_a_store_with_a_sector_that_cannot_be_read() {
    let options = Config { keep_records: 5, ..steady() };
    let cluster = Cluster::new(3, |_| OnDisk::new(Sql::default())).with_config(options);
    let mut cluster = cluster.started().await;
    let client = cluster.client();
    run(&client, "INSERT INTO orders VALUES (1, 'PAY 1000') RETURNING 'done'").await;
    cluster.applied(1).await;
    cluster.shut_down(1).await;
    cluster.restart(1).await;
    cluster.make_leader(1).await;

    // The third page has the table `orders`.
    let disk = cluster.disk(1).clone();
    let stores = Path::new("stores/group-0");
    let store = stores.join(disk.list(stores).unwrap().remove(0));
    disk.make_unreadable(&store.join("state.sqlite"), 2 * 4096 + 600);
    until("the store is aside", || (!disk.exists(&store).unwrap()).then_some(())).await;
    let read = cluster.node(1).client().with_timeout(LONG);
    let found = read.query("SELECT text FROM orders".to_owned(), Read::Linearizable).await.unwrap();
    assert_eq!(found.answer, "PAY 1000");
    cluster.kill_all().await;
}
