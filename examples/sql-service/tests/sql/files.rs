//! The store's files: images, damage, and the size of the write-ahead log.

use std::fs;
use std::io::{self, ErrorKind};

use lovebird::DiskStateMachine;
use lovebird::store::Store;
use lovebird_sqlite::SqliteStore;
use lovebird_sqlite::rusqlite::Connection;
use sql_service::{Command, Database, Statement};

use crate::replicas::{Replica, context};

const REWRITE_A_MEGABYTE: &str = "DROP TABLE IF EXISTS t; CREATE TABLE t AS SELECT zeroblob(1 << 20)";

pub fn wal_mib(replica: &Replica) -> u64 {
    replica.folder.path().join("state.sqlite-wal").metadata().unwrap().len() >> 20
}

#[test]
fn an_image_is_a_database_file_with_the_rows_of_its_view() {
    let (replica, mut file) = (Replica::new(), tempfile::NamedTempFile::new().unwrap());
    replica.write("CREATE TABLE t (a); INSERT INTO t (rowid) VALUES (5), (70)");
    let view = replica.store.view().unwrap();
    replica.write("DELETE FROM t");
    replica.store.export(view, &mut file).unwrap();
    let rowids =
        Connection::open(&file).unwrap().query_row("SELECT group_concat(rowid) FROM t", [], |row| row.get(0));
    assert_eq!(rowids, Ok("5,70".to_owned()));
    assert_eq!(fs::read_dir(&replica.folder).unwrap().count(), 5, "the copy is gone");

    let (image, folder) = (fs::read(&file).unwrap(), tempfile::tempdir().unwrap());
    assert_eq!(
        SqliteStore::import(folder.path(), &mut &image[..image.len() - 1]).unwrap_err().kind(),
        ErrorKind::InvalidData
    );
}

#[test]
fn damage_never_becomes_a_reply_or_an_image() {
    let replica = Replica::new();
    replica.write("CREATE TABLE t (a); INSERT INTO t VALUES (1)");
    let folder = replica.close();
    let path = folder.path().join("state.sqlite");
    let mut bytes = fs::read(&path).unwrap();
    bytes[2 * 4096..].fill(0xff);
    fs::write(path, bytes).unwrap();
    let mut store = SqliteStore::open(folder.path()).unwrap();

    let (mut transaction, mut view, select) =
        (store.begin().unwrap(), store.view().unwrap(), Statement::new("SELECT * FROM t", []));
    Database.apply(&mut transaction, &context(2), Command::Run(select.clone().into())).unwrap();
    Database.query(&view, &context(1), select.into()).unwrap();
    let results = [
        SqliteStore::end_call(&mut transaction).map(drop),
        store.commit(transaction),
        SqliteStore::end_query(&mut view),
        store.export(store.view().unwrap(), &mut io::sink()),
        store.check(),
    ];
    assert_eq!(results.map(|result| result.map_err(|error| error.kind())), [Err(ErrorKind::InvalidData); 5]);
}

#[test]
fn the_wal_stays_short_although_each_sync_meets_a_transaction() {
    let replica = Replica::new();
    for _ in 0..20 {
        let transaction = replica.store.begin().unwrap();
        transaction.execute_batch(REWRITE_A_MEGABYTE).unwrap();
        replica.store.sync().unwrap();
        replica.store.commit(transaction).unwrap();
    }
    assert!(wal_mib(&replica) < 8, "{} MiB", wal_mib(&replica));
}

#[test]
fn the_wal_shrinks_after_a_long_view() {
    let replica = Replica::new();
    let view = replica.store.view().unwrap();
    for _ in 0..18 {
        replica.write(REWRITE_A_MEGABYTE);
        replica.store.sync().unwrap();
    }
    assert!(wal_mib(&replica) >= 18);
    replica.store.export(view, &mut io::sink()).unwrap();
    assert_eq!(wal_mib(&replica), 0);
}

/// SQLite has one code for a full disk and for the end of `AUTOINCREMENT`.
#[test]
fn a_full_disk_never_becomes_a_reply() {
    let Some(small) = std::env::var_os("LOVEBIRD_SMALL_DIRECTORY") else {
        return eprintln!("skipped: set LOVEBIRD_SMALL_DIRECTORY to a file system of 4 MiB");
    };
    let replica = Replica::open(tempfile::tempdir_in(small).unwrap());
    replica.write("CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT, a)");
    let (before, mut transaction) = (replica.describe(), replica.store.begin().unwrap());
    let insert = Statement::new("INSERT INTO t (a) VALUES (zeroblob(12000000))", []);
    Database.apply(&mut transaction, &context(2), Command::Run(insert.into())).unwrap();
    assert_eq!(SqliteStore::end_call(&mut transaction).unwrap_err().kind(), ErrorKind::StorageFull);
    drop(transaction);
    assert_eq!(Replica::open(replica.close()).describe(), before);
}
