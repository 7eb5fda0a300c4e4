//! A flipped bit is found wherever it is, and nothing else counts as one.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::Path;

use lovebird::store::Store;
use lovebird_sqlite::SqliteStore;
use lovebird_sqlite::rusqlite::Connection;

use crate::replicas::{Replica, context};

const DATABASE: &str = "state.sqlite";
const SMALL: &str = "'pay 1000'";
/// The text lies on an overflow page, which SQLite would read past its cache.
const LARGE: &str = "hex(zeroblob(9000)) || 'pay 1000' || hex(zeroblob(9000))";

fn with_order(value: &str) -> Replica {
    let replica = Replica::new();
    replica.write(&format!("CREATE TABLE orders AS SELECT {value} AS text"));
    replica
}

fn flip(file: &Path) {
    let offset = fs::read(file).unwrap().windows(8).rposition(|bytes| bytes == b"pay 1000").unwrap();
    File::options().write(true).open(file).unwrap().write_all_at(b"pay 9", offset as u64).unwrap();
}

fn after_a_kill(replica: &Replica) -> tempfile::TempDir {
    let remains = tempfile::tempdir().unwrap();
    for file in fs::read_dir(&replica.folder).unwrap().map(Result::unwrap) {
        fs::copy(file.path(), remains.path().join(file.file_name())).unwrap();
    }
    remains
}

fn scrub(store: &SqliteStore) -> io::Result<()> {
    let mut position = 0;
    while let Some(next) = store.scrub(position)? {
        position = next;
    }
    Ok(())
}

#[track_caller]
fn assert_flip_is_found(mut replica: Replica, file: &str) {
    scrub(&replica.store).unwrap();
    flip(&replica.folder.path().join(file));
    let store = &mut replica.store;
    let mut view = store.view().unwrap();
    view.query_row("SELECT text FROM orders", [], |row| row.get::<_, String>(0)).unwrap_err();
    let results = [
        SqliteStore::end_query(&mut view),
        store.export(store.view().unwrap(), &mut io::sink()),
        scrub(store),
        store.check(),
    ];
    assert_eq!(results.map(|result| result.map_err(|error| error.kind())), [Err(ErrorKind::InvalidData); 4]);
}

#[test]
fn a_flipped_bit_reaches_neither_a_query_nor_an_image() {
    for value in [SMALL, LARGE] {
        assert_flip_is_found(with_order(value), "state.sqlite-wal");
        assert_flip_is_found(Replica::open(with_order(value).close()), DATABASE);
    }
}

#[test]
fn an_imported_store_has_checksums_at_once() {
    let source = with_order(SMALL);
    let mut image = Vec::new();
    source.store.export(source.store.view().unwrap(), &mut image).unwrap();
    let folder = tempfile::tempdir().unwrap();
    let store = SqliteStore::import(folder.path(), &mut &image[..]).unwrap();
    flip(&folder.path().join(DATABASE));
    assert_eq!(scrub(&store).unwrap_err().kind(), ErrorKind::InvalidData);
}

#[test]
fn the_scrub_gives_checksums_to_a_store_that_an_old_release_has_written() {
    let folder = with_order("'nothing'").close();
    fs::remove_file(folder.path().join("export-checksums")).unwrap();
    let old = Connection::open(folder.path().join(DATABASE)).unwrap();
    old.execute("UPDATE orders SET text = 'pay 1000'", []).unwrap();
    drop(old);
    assert_flip_is_found(Replica::open(folder), DATABASE);
}

#[test]
fn a_crash_between_a_page_and_its_checksum_is_no_damage() {
    for survivor in [DATABASE, "export-checksums"] {
        let replica = Replica::open(with_order(SMALL).close());
        replica.write(&format!("UPDATE orders SET text = {LARGE}"));
        let expected = replica.describe();
        let remains = after_a_kill(&replica);
        // Closing makes a checkpoint. Only one file of it reaches the disk.
        fs::copy(replica.close().path().join(survivor), remains.path().join(survivor)).unwrap();
        let mut restarted = Replica::open(remains);
        restarted.store.check().unwrap();
        assert_eq!(restarted.describe(), expected);
        Replica::open(restarted.close()).store.check().unwrap();
    }
}

#[test]
fn the_beginning_of_a_damaged_wal_is_not_laid_over_newer_pages() {
    let replica = with_order(SMALL);
    // This is enough for a checkpoint. The WAL stays valid until the next write.
    replica.write("CREATE TABLE large AS SELECT zeroblob(5 << 20)");
    replica.store.sync().unwrap();
    let whole = replica.describe();
    let harms: [fn(&mut Vec<u8>); 3] =
        [|wal| wal[30_000] ^= 1, |wal| wal[17] ^= 1, |wal| wal.truncate(30_000)];
    for harm in harms {
        let remains = after_a_kill(&replica);
        let path = remains.path().join("state.sqlite-wal");
        let mut wal = fs::read(&path).unwrap();
        harm(&mut wal);
        fs::write(path, wal).unwrap();
        // The record says that the database file has all of this WAL.
        let mut restarted = Replica::open(remains);
        restarted.store.check().unwrap();
        assert_eq!(restarted.describe(), whole);
    }
    replica.write("DELETE FROM orders");
    Replica::open(after_a_kill(&replica)).store.check().unwrap();
}

#[test]
fn a_lost_wal_is_damage_only_after_a_partial_checkpoint() {
    let replica = with_order(SMALL);
    let without_wal = || {
        let remains = after_a_kill(&replica);
        fs::remove_file(remains.path().join("state.sqlite-wal")).unwrap();
        remains
    };
    replica.write("CREATE TABLE large AS SELECT zeroblob(5 << 20)");
    // The view keeps the checkpoint from copying the last commit.
    let view = replica.store.view().unwrap();
    replica.write("DELETE FROM orders");
    replica.store.sync().unwrap();
    let remains = without_wal();
    let error = SqliteStore::open(remains.path()).unwrap_err();
    assert!(error.to_string().contains("write-ahead log is lost"), "{error}");
    // The first attempt must not destroy the evidence.
    fs::write(remains.path().join("state.sqlite-wal"), []).unwrap();
    assert_eq!(SqliteStore::open(remains.path()).unwrap_err().kind(), ErrorKind::InvalidData);

    // With its WAL, the same state opens. Closing it completes the checkpoint.
    let restarted = Replica::open(after_a_kill(&replica));
    assert_eq!(Replica::open(restarted.close()).describe(), replica.describe());
    drop(view);
    replica.store.sync().unwrap();
    assert_eq!(Replica::open(without_wal()).describe(), replica.describe());
}

/// Three commits are in the WAL. The second has the order, and the third changes a page that comes before the order's.
/// Also returns the state after the first commit.
fn with_order_between_two_commits() -> (Replica, String) {
    let replica = Replica::new();
    for table in ["counter AS SELECT 0 AS n", "orders (text)", "other (n)"] {
        replica.write(&format!("CREATE TABLE {table}"));
    }
    let replica = Replica::open(replica.close());
    replica.write("INSERT INTO other VALUES (1)");
    let first = replica.describe();
    replica.write("INSERT INTO orders VALUES ('pay 1000')");
    replica.write("UPDATE counter SET n = n + 1");
    (replica, first)
}

#[test]
fn closing_does_not_copy_a_part_of_a_damaged_wal() {
    let (replica, first) = with_order_between_two_commits();
    flip(&replica.folder.path().join("state.sqlite-wal"));
    assert_eq!(Replica::open(replica.close()).describe(), first);
}

#[test]
fn closing_loses_nothing_if_the_damaged_frame_is_outdated() {
    let (replica, _) = with_order_between_two_commits();
    replica.write("UPDATE orders SET text = 'pay 2000'");
    let last = replica.describe();
    flip(&replica.folder.path().join("state.sqlite-wal"));
    assert_eq!(Replica::open(replica.close()).describe(), last);
}

#[test]
fn a_damaged_wal_is_ignored_after_a_kill_at_the_end_of_a_close() {
    let (replica, _) = with_order_between_two_commits();
    let remains = after_a_kill(&replica);
    let last = replica.describe();
    let closed = replica.close();
    for file in [DATABASE, "export-checksums", "export-synced"] {
        fs::copy(closed.path().join(file), remains.path().join(file)).unwrap();
    }
    flip(&remains.path().join("state.sqlite-wal"));
    assert_eq!(Replica::open(remains).describe(), last);
}

#[test]
fn a_damaged_wal_is_refused_after_a_checkpoint_has_failed_on_it() {
    let (replica, _) = with_order_between_two_commits();
    replica.write("CREATE TABLE large AS SELECT zeroblob(5 << 20)");
    // The sync leaves its last checkpoint to the commit. This transaction is so large that its pages reach the WAL earlier.
    let mut transaction = replica.begin(&context(2));
    replica.store.sync().unwrap();
    let sql = "UPDATE counter SET n = n + 1; INSERT INTO orders VALUES ('pay 1000'); INSERT INTO large VALUES (zeroblob(9 << 20))";
    transaction.execute_batch(sql).unwrap();
    SqliteStore::end_call(&mut transaction).unwrap();
    flip(&replica.folder.path().join("state.sqlite-wal"));
    replica.store.commit(transaction).unwrap_err();
    for remains in [after_a_kill(&replica), replica.close()] {
        assert_eq!(SqliteStore::open(remains.path()).unwrap_err().kind(), ErrorKind::InvalidData);
    }
}
