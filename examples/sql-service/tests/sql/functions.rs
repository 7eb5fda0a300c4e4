//! Time, random numbers, and what a connection remembers.

use lovebird_sqlite::rusqlite::Connection;

use crate::replicas::Replicas;

#[test]
fn defaults_and_triggers_take_time_and_random_numbers_from_the_log() {
    let mut replicas = Replicas::with(
        "CREATE TABLE t (a DEFAULT CURRENT_TIMESTAMP, b DEFAULT (date('now')), r DEFAULT (RANDOM()), s DEFAULT (randomblob(11)));
         CREATE TABLE copy (a, r);
         CREATE TRIGGER copy AFTER INSERT ON t BEGIN INSERT INTO copy VALUES (CURRENT_TIME, random()); SELECT CASE WHEN 1 THEN 2 END; END;
         INSERT INTO t DEFAULT VALUES",
    );
    assert_eq!(
        replicas.ok("INSERT INTO t DEFAULT VALUES RETURNING a, b, length(s)"),
        "2001-09-09 01:46:40|2001-09-09|11"
    );
    assert_eq!(
        replicas
            .query("SELECT count(*) FROM (SELECT r FROM t UNION SELECT s FROM t UNION SELECT r FROM copy)"),
        "6"
    );
    assert_eq!(replicas.query("SELECT DISTINCT a, CURRENT_DATE FROM copy"), "01:46:40|2001-09-09");
}

#[test]
fn each_spelling_of_now_is_the_time_of_the_log() {
    let mut replicas = Replicas::with("");
    assert_eq!(
        replicas.ok("SELECT date(), time(), unixepoch(), strftime('%Y')"),
        "2001-09-09|01:46:40|1000000000|2001"
    );
    assert_eq!(
        replicas.ok("SELECT time('subsec'), time('SubSecond', '+02:00')"),
        "01:46:40.250|03:46:40.250"
    );
    for now in ["'NOW'", "'n' || 'ow'", "x'6e6f77'", "'now' || char(0) || 'x'"] {
        let sql = format!(
            "SELECT datetime({now}, '+1 day'), timediff('2001-09-10', {now}), CAST(julianday({now}) AS INT)"
        );
        assert_eq!(replicas.ok(&sql), "2001-09-10 01:46:40|+0000-00-00 22:13:19.750|2452161");
    }
    replicas.refuses("SELECT time(0, 'LocalTime')", "time zone");
    replicas.refuses("SELECT strftime('%H', '2020-01-01', '+1 day', 'u' || 'tc')", "time zone");
}

#[test]
fn the_replaced_functions_otherwise_agree_with_sqlite() {
    let (replicas, plain) = (Replicas::with(""), Connection::open_in_memory().unwrap());
    for call in [
        "date('2024-01-31', '+1 month', 'floor')",
        "date(NULL)",
        "date(CAST(x'ff' AS TEXT))",
        "date('2024-01-31' || x'00ff', '+1 day')",
        "zeroblob('3' || x'ff')",
        "date(' now')",
        "date(1, 'now')",
        "strftime()",
        "strftime('now', 0)",
        "datetime(1e9, 'auto')",
        "zeroblob(-1)",
        "zeroblob('3x')",
        "zeroblob(2.9)",
        "length(randomblob(NULL))",
    ] {
        let sql = format!("SELECT quote({call})");
        assert_eq!(
            replicas.query(&sql),
            plain.query_row(&sql, [], |row| row.get::<_, String>(0)).unwrap(),
            "{call}"
        );
    }
}

#[test]
fn now_never_reaches_an_index_or_a_generated_column() {
    let mut replicas = Replicas::with(
        "CREATE TABLE t (a DEFAULT (datetime('now'))); CREATE INDEX day ON t (date(a)); INSERT INTO t DEFAULT VALUES;
         CREATE TABLE g (a, b AS (time(a)) STORED); CREATE TABLE c (a CHECK (a < unixepoch()));
         CREATE VIEW v AS SELECT 1 a; CREATE TRIGGER v INSTEAD OF INSERT ON v BEGIN INSERT INTO t VALUES (new.a); END",
    );
    for table in ["t", "g", "c", "v", "t"] {
        replicas.refuses(&format!("INSERT INTO {table} VALUES ('now')"), "cannot take 'now'");
    }
    replicas.refuses("CREATE INDEX i ON t (a || time())", "cannot take 'now'");
    replicas.refuses("CREATE INDEX i ON t (a) WHERE a < date('now')", "cannot take 'now'");
    replicas.refuses("CREATE INDEX i ON t (a || CURRENT_TIME)", "non-deterministic");
    replicas.refuses("CREATE TABLE r (a, b AS (random()))", "non-deterministic");
    replicas.ok("INSERT INTO t VALUES (date(CURRENT_TIMESTAMP))");
    assert_eq!(replicas.query("SELECT count(*) FROM t WHERE date(a) = date('now')"), "2");
    // A column that cannot be computed is no damage.
    replicas.ok("ALTER TABLE t ADD b AS (time('now'))");
    replicas.refuses("SELECT b FROM t", "cannot take 'now'");
}

#[test]
fn the_counters_of_a_connection_begin_at_zero_in_each_call() {
    let mut replicas = Replicas::with(
        "CREATE TABLE t (a); CREATE TABLE seen (id);
         CREATE TRIGGER seen AFTER INSERT ON t BEGIN INSERT INTO seen VALUES (last_insert_rowid()); END; INSERT INTO t VALUES (1)",
    );
    let counters = "SELECT last_insert_rowid(), changes(), total_changes()";
    assert_eq!(
        replicas.request(&[counters, "INSERT INTO t VALUES (2), (3)", counters], false),
        ["0|0|0", "2 rows, id 3", "3|2|4"]
    );
    assert_eq!(replicas.call(|transaction| transaction.last_insert_rowid()), 0);
    assert_eq!(replicas.ok("CREATE TABLE u (a)"), "0 rows, id 0");
    assert_eq!(replicas.query("SELECT id FROM seen"), "1; 2; 3");
    assert_eq!(replicas.query(counters), "0|0|0");
}

#[test]
fn the_exact_mathematical_functions_work() {
    let mut replicas = Replicas::with("CREATE TABLE t (a CHECK (floor(a) = 1)); INSERT INTO t VALUES (1.5)");
    assert_eq!(
        replicas.ok("SELECT floor(-1.5), ceil('1.5'), trunc(7), sqrt(4), mod(7, 4)"),
        "Real(-2.0)|Real(2.0)|7|Real(2.0)|Real(3.0)"
    );
    assert_eq!(replicas.ok("SELECT coalesce(floor('1x'), ceiling(NULL), sqrt(-1), mod(1, 0))"), "Null");
}
