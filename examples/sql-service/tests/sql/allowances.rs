//! A call that exceeds the node's limits ends without a reply, and the store goes on.

use std::sync::Arc;
use std::{io, thread};

use lovebird::store::{Allowance, Store};
use lovebird_sqlite::{Connection, SqliteStore, View};

use crate::files::wal_mib;
use crate::replicas::{Replica, context};

const ENDLESS: &str = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n)";

fn sort(megabytes: u32) -> String {
    let numbers = format!("WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 10 * {megabytes})");
    format!("{numbers} SELECT zeroblob(100000 + i) FROM n ORDER BY -i;")
}

fn allowance() -> Arc<Allowance> {
    let allowance = Allowance::default();
    allowance.set_memory_bytes(32 << 20);
    allowance.set_disk_bytes(40 << 20);
    Arc::new(allowance)
}

#[track_caller]
fn assert_exceeded(result: io::Result<()>, limit: &str) {
    let error = result.unwrap_err();
    assert!(Allowance::is_exceeded(&error) && error.to_string().contains(limit), "{error}");
}

fn begin_query(replica: &Replica, allowance: Arc<Allowance>) -> View {
    let mut view = replica.store.view().unwrap();
    SqliteStore::begin_query(&mut view, &context(1).with_allowance(allowance)).unwrap();
    view
}

fn ends_a_command(limit: &str, work: impl Fn(&Connection, &Allowance)) -> Replica {
    let mut replica = Replica::new();
    replica.write("CREATE TABLE t (a)");
    let before = replica.describe();
    let allowance = allowance();
    let mut db = replica.begin(&context(2).with_allowance(allowance.clone()));
    db.execute_batch("CREATE TABLE u (a); INSERT INTO t VALUES (1)").unwrap();
    work(&db, &allowance);
    assert_exceeded(SqliteStore::end_call(&mut db).map(drop), limit);
    drop(db);
    assert_eq!(replica.describe(), before);
    assert_eq!(wal_mib(&replica), 0);
    replica.write("CREATE TABLE u (b); INSERT INTO u (b) VALUES (2)");
    replica.store.check().unwrap();
    replica
}

fn ends_a_command_and_a_query(limit: &str, work: impl Fn(&Connection, &Allowance)) {
    let replica = ends_a_command(limit, &work);
    let allowance = allowance();
    let mut view = begin_query(&replica, allowance.clone());
    work(&view, &allowance);
    assert_exceeded(SqliteStore::end_query(&mut view), limit);
    drop(view);
    assert_eq!(replica.store.view().unwrap().query_row("SELECT b FROM u", [], |row| row.get(0)), Ok(2));
}

#[test]
fn an_interrupted_statement_ends() {
    ends_a_command_and_a_query("too long", |db, allowance| {
        let mut select = db.prepare(&format!("{ENDLESS} SELECT i FROM n WHERE i = 1")).unwrap();
        select.for_each([], |row| row.get(0).map(|is_set| allowance.set_interrupted(is_set))).unwrap_err();
        allowance.set_interrupted(false);
    });
}

#[test]
fn a_single_row_cannot_take_too_much_memory() {
    let columns = Vec::from_iter((0..100).map(|column| format!("zeroblob(1000000 + {column})")));
    ends_a_command_and_a_query("memory", |db, _| {
        drop(db.execute(&format!("SELECT {}", columns.join(", ")), []))
    });
}

#[test]
fn a_sort_cannot_take_too_much_room() {
    let sql = sort(100);
    ends_a_command_and_a_query("disk", |db, _| drop(db.execute(&sql, [])));
}

/// 30 MB fit into the WAL, but not into the database file as well.
#[test]
fn new_pages_count_for_both_files() {
    let sql = format!("CREATE TABLE large AS {ENDLESS} SELECT zeroblob(1000000) FROM n LIMIT 30");
    ends_a_command("disk", |db, _| drop(db.execute(&sql, [])));
}

#[test]
fn pages_that_are_still_in_the_cache_count() {
    ends_a_command("disk", |db, allowance| {
        allowance.set_disk_bytes(3 << 20);
        db.execute("INSERT INTO t VALUES (zeroblob(2 << 20))", []).unwrap();
    });
}

#[test]
fn memory_and_room_that_were_given_back_do_not_count() {
    let replica = Replica::new();
    let mut db = replica.begin(&context(1).with_allowance(allowance()));
    db.execute_batch(&sort(15).repeat(4)).unwrap();
    SqliteStore::end_call(&mut db).unwrap();
}

#[test]
fn a_tight_disk_gets_the_room_of_a_short_wal_back() {
    let replica = Replica::new();
    let mut db = replica.begin(&context(1).with_allowance(allowance()));
    db.execute_batch("CREATE TABLE t AS SELECT zeroblob(2 << 20)").unwrap();
    SqliteStore::end_call(&mut db).unwrap();
    replica.store.commit(db).unwrap();
    replica.store.sync().unwrap();
    assert_eq!(wal_mib(&replica), 0);
}

#[test]
#[cfg(target_os = "linux")]
fn a_commit_takes_the_room_that_its_checkpoint_will_need() {
    use std::os::unix::fs::MetadataExt;

    let replica = Replica::new();
    replica.write("CREATE TABLE t AS SELECT zeroblob(2 << 20)");
    let file = replica.folder.path().join("state.sqlite").metadata().unwrap();
    assert!(file.blocks() * 512 >= 2 << 20, "{file:?}");
}

#[test]
#[ignore = "slow"]
fn a_query_ends_before_the_wal_grows_without_bound() {
    let replica = Replica::open(tempfile::tempdir().unwrap());
    replica.write("CREATE TABLE t (a)");
    let allowance = allowance();
    let mut view = begin_query(&replica, allowance.clone());
    // Each round rewrites 15 MiB.
    for round in 0..18 {
        replica.write(&format!("DELETE FROM t; INSERT INTO t VALUES (zeroblob((15 << 20) + {round}))"));
    }
    let query = thread::spawn(move || {
        view.execute(&format!("{ENDLESS} SELECT max(i) FROM n"), []).unwrap_err();
        SqliteStore::end_query(&mut view)
    });
    replica.store.sync().unwrap();
    allowance.set_interrupted(wal_mib(&replica) > 0);
    assert_exceeded(query.join().unwrap(), "write-ahead log");
    replica.store.sync().unwrap();
    assert_eq!(wal_mib(&replica), 0);
}
