//! Images that come straight from a view, without a copy beside the store.

use std::fs;
use std::io::{self, BufWriter, ErrorKind, Write};

use lovebird::store::Store;
use lovebird_sqlite::rusqlite::Connection;
use lovebird_sqlite::{SqliteStore, View};

use crate::replicas::Replica;

/// Exports a view, and asks plain SQLite about the image.
fn ask_image(replica: &Replica, view: View, sql: &str) -> i64 {
    let file = tempfile::NamedTempFile::new().unwrap();
    replica.store.export_to_disk(view, &mut BufWriter::with_capacity(1 << 20, file.as_file())).unwrap();
    let image = Connection::open(&file).unwrap();
    assert_eq!(image.query_row("PRAGMA integrity_check", [], |row| row.get(0)), Ok("ok".to_owned()));
    image.query_row(sql, [], |row| row.get(0)).unwrap()
}

struct OnEachWrite<F>(F);

impl<F: FnMut(&[u8]) -> io::Result<()>> Write for OnEachWrite<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0(bytes).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn an_export_to_the_disk_takes_no_room_beside_the_store() {
    let replica = Replica::new();
    replica.write("CREATE TABLE t AS SELECT zeroblob(2 << 20)");
    let folder_bytes = || -> u64 {
        fs::read_dir(&replica.folder).unwrap().map(|file| file.unwrap().metadata().unwrap().len()).sum()
    };
    let before = folder_bytes();
    let mut peak = 0;
    let mut out = OnEachWrite(|_: &[u8]| {
        peak = peak.max(folder_bytes());
        Ok(())
    });
    replica.store.export_to_disk(replica.store.view().unwrap(), &mut out).unwrap();
    assert_eq!(peak, before);
}

/// The first page has the schema and the size. It lies in the WAL, in the database file, or in a reader's cache.
#[test]
fn each_image_has_the_first_page_of_its_own_view() {
    let mut replica = Replica::new();
    let count = "SELECT count(*) FROM sqlite_schema WHERE name LIKE 't%'";
    for tables in 0..6 {
        assert_eq!(ask_image(&replica, replica.store.view().unwrap(), count), tables);
        let view = replica.store.view().unwrap();
        replica.write(&format!("CREATE TABLE t{tables} AS SELECT zeroblob(300000)"));
        assert_eq!(ask_image(&replica, replica.store.view().unwrap(), count), tables + 1);
        assert_eq!(ask_image(&replica, view, count), tables);
        if tables % 2 == 1 {
            replica = Replica::open(replica.close());
        }
    }
}

#[test]
fn an_export_that_breaks_off_harms_no_later_one() {
    let replica = Replica::new();
    replica.write("CREATE TABLE t AS SELECT zeroblob(1 << 20) AS a");
    let mut allowed = 0..100;
    let mut out =
        OnEachWrite(|_: &[u8]| allowed.next().map(drop).ok_or(io::Error::from(ErrorKind::StorageFull)));
    let error = replica.store.export_to_disk(replica.store.view().unwrap(), &mut out).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::StorageFull);
    assert_eq!(ask_image(&replica, replica.store.view().unwrap(), "SELECT length(a) FROM t"), 1 << 20);
}

#[test]
fn the_check_of_an_export_ends_when_the_disk_runs_full() {
    let replica = Replica::new();
    replica.write("CREATE TABLE t AS WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 1000) SELECT i FROM n");
    let mut out = OnEachWrite(|bytes: &[u8]| match bytes {
        [] => Err(io::Error::from(ErrorKind::StorageFull)),
        _ => Ok(()),
    });
    for export in [SqliteStore::export, SqliteStore::export_to_disk] {
        let error = export(&replica.store, replica.store.view().unwrap(), &mut out).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::StorageFull);
    }

    // The pool hands out the same connection again.
    let view = replica.store.view().unwrap();
    view.limit_steps(10_000);
    let long = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 100000) SELECT max(i) FROM n";
    let error = view.query_row(long, [], |row| row.get::<_, i64>(0)).unwrap_err();
    assert!(error.to_string().contains("limit of 10000 steps"), "{error}");
}

#[test]
fn a_broken_tree_reaches_no_image_even_without_checksums() {
    let replica = Replica::new();
    replica.write("CREATE TABLE t (a); INSERT INTO t VALUES (1)");
    let folder = replica.close();
    fs::remove_file(folder.path().join("export-checksums")).unwrap();
    let path = folder.path().join("state.sqlite");
    let mut bytes = fs::read(&path).unwrap();
    bytes[2 * 4096..].fill(0xff);
    fs::write(path, bytes).unwrap();
    let store = SqliteStore::open(folder.path()).unwrap();
    for export in [SqliteStore::export, SqliteStore::export_to_disk] {
        let error = export(&store, store.view().unwrap(), &mut io::sink()).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::InvalidData);
    }
}

#[test]
#[ignore = "slow: writes three gibibytes"]
fn an_image_goes_on_behind_the_page_that_sqlite_keeps_for_its_locks() {
    let folder = Replica::open(tempfile::tempdir().unwrap()).close();
    // Plain SQLite fills the file faster. Its pages have no checksums, like those of an old release.
    fs::remove_file(folder.path().join("export-checksums")).unwrap();
    let fill = "PRAGMA journal_mode = OFF; PRAGMA synchronous = OFF; CREATE TABLE t (a);
        WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 1030)
        INSERT INTO t SELECT zeroblob(1 << 20) FROM n";
    Connection::open(folder.path().join("state.sqlite")).unwrap().execute_batch(fill).unwrap();
    let replica = Replica::open(folder);
    assert_eq!(
        ask_image(&replica, replica.store.view().unwrap(), "SELECT sum(length(a)) FROM t"),
        1030 << 20
    );
}
