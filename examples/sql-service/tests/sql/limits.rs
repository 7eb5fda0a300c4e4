//! Statements that are too long, too large or too deep.

use lovebird_sqlite::rusqlite;

use crate::replicas::Replicas;

const ENDLESS: &str = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n)";

#[test]
fn an_endless_read_stops_at_the_same_row_whatever_is_cached() {
    let mut replicas = Replicas::with("");
    let rows = [(); 4].map(|()| {
        replicas.call(|transaction| {
            let (mut select, mut rows) =
                (transaction.prepare(&format!("{ENDLESS} SELECT i FROM n LIMIT ?")).unwrap(), 0);
            transaction.limit_steps(5000);
            let stopped = select.for_each([-1], |row| row.get(0).map(|last| rows = last)).unwrap_err();
            assert_eq!(stopped.sqlite_error_code(), Some(rusqlite::ErrorCode::OperationInterrupted));
            transaction.limit_steps(5000);
            select.execute([17]).unwrap();
            rows
        })
    });
    assert!(rows[0] > 100 && rows == [rows[0]; 4], "{rows:?}");
}

#[test]
fn all_replicas_count_the_same_steps() {
    let mut replicas = Replicas::with(
        "CREATE TABLE t (a UNIQUE); CREATE VIEW v AS SELECT * FROM t; SELECT * FROM temp.sqlite_schema",
    );
    for sql in [
        "INSERT INTO t VALUES (random())",
        "DROP TABLE IF EXISTS missing",
        "SELECT * FROM pragma_table_info('v'), v",
        "PRAGMA table_info(v)",
        "ANALYZE",
        "ALTER TABLE t ADD b CHECK (b > 0); ALTER TABLE t DROP b",
        "CREATE TABLE u (a UNIQUE); DROP TABLE u",
        "PRAGMA foreign_keys = ON; SELECT * FROM v",
    ] {
        // `SELECT 1` takes five steps. So one of five limits shows a difference of a single step.
        for limit in 2000..2005 {
            let left = replicas.call(move |transaction| {
                transaction.limit_steps(limit);
                transaction.execute_batch(sql).unwrap();
                let mut select = transaction.prepare("SELECT 1").unwrap();
                (0..limit).take_while(|_| select.execute([]).is_ok()).count()
            });
            assert!((1..=400).contains(&left), "{sql}: {left}");
        }
    }
}

#[test]
fn an_endless_write_undoes_its_call() {
    let mut replicas = Replicas::with("CREATE TABLE t (a); INSERT INTO t VALUES (0)");
    for value in ["i", "zeroblob(100000)"] {
        assert!(replicas.call(move |transaction| {
            transaction.limit_steps(50_000);
            transaction
                .execute_batch(&format!("DELETE FROM t; {ENDLESS} INSERT INTO t SELECT {value} FROM n"))
                .unwrap_err();
            transaction.is_rolled_back()
        }));
    }
    assert_eq!(replicas.query("SELECT * FROM t"), "0");
}

#[test]
fn large_results_and_values_are_errors() {
    let mut replicas = Replicas::with("CREATE TABLE t (a)");
    assert!(
        replicas
            .query(&format!("{ENDLESS} SELECT zeroblob(100000) FROM n"))
            .contains("limit of 8388608 bytes")
    );
    replicas.refuses(
        &format!("{ENDLESS} SELECT max(length(zeroblob(100000 + i))) FROM n"),
        "limit of 100000000 steps",
    );
    replicas.refuses("INSERT INTO t VALUES (1) RETURNING zeroblob(9000000)", "limit of 8388608 bytes");
    for value in ["randomblob(1e12)", "zeroblob(9000000) || zeroblob(9000000)"] {
        replicas.refuses(&format!("INSERT INTO t VALUES (1), ({value})"), "too big");
    }
}

#[test]
fn the_end_of_the_rowids_is_an_error_and_no_full_disk() {
    let mut replicas = Replicas::with(
        "CREATE TABLE t (a); CREATE TABLE s (id INTEGER PRIMARY KEY AUTOINCREMENT); INSERT INTO s VALUES (1)",
    );
    replicas.ok("INSERT INTO t (rowid) VALUES (9223372036854775806); CREATE TABLE u (a); INSERT INTO u VALUES (1), (2)");
    for sql in [
        "INSERT INTO t VALUES (1), (2) RETURNING rowid",
        "INSERT INTO t SELECT * FROM u",
        "UPDATE t SET rowid = rowid + 1",
        "UPDATE sqlite_sequence SET rowid = 9223372036854775806",
    ] {
        replicas.refuses(sql, "rowid is too large");
    }
    replicas.ok("UPDATE sqlite_sequence SET seq = 9223372036854775807");
    replicas.refuses("INSERT INTO s VALUES (NULL)", "AUTOINCREMENT");
}

#[test]
fn a_recursion_that_extends_a_text_stops_early() {
    let mut replicas = Replicas::with(
        "CREATE VIEW v AS WITH r(path) AS (SELECT '' UNION ALL SELECT path || hex(zeroblob(5000)) FROM r LIMIT 100) SELECT * FROM r",
    );
    for _ in 0..2 {
        replicas.refuses("SELECT max(length(path)) FROM v", "too big");
    }
    assert_eq!(replicas.ok("SELECT length(zeroblob(1000000))"), "1000000");
}
