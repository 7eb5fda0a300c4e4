//! SQL that would show a difference between replicas, and similar SQL that must work.

use crate::replicas::Replicas;

#[track_caller]
fn all_are_refused(reason: &str, statements: &[&str]) {
    let mut replicas =
        Replicas::with("CREATE TABLE t (id INTEGER PRIMARY KEY, note BLOB); INSERT INTO t VALUES (1, 2)");
    for sql in statements {
        // The store must refuse it for any service.
        let owned = sql.to_string();
        replicas
            .call(move |transaction| transaction.atomically(|| transaction.execute_batch(&owned)))
            .expect_err(sql);
        replicas.refuses(sql, reason);
        assert!(replicas.query(sql).starts_with("error"), "{sql}");
    }
}

#[test]
fn sql_cannot_control_the_transaction_even_with_a_cached_statement() {
    all_are_refused(
        "transactions",
        &[
            "BEGIN",
            "BEGIN IMMEDIATE",
            "COMMIT",
            "; /**/ end",
            "ROLLBACK",
            "SAVEPOINT service",
            "RELEASE service",
            "DELETE FROM t; COMMIT",
        ],
    );
    all_are_refused("", &["\u{a0}COMMIT"]);
}

#[test]
fn sql_cannot_reach_the_notes() {
    all_are_refused(
        "reserved",
        &[
            "REPLACE INTO lovebird_notes VALUES (0, NULL)",
            "SELECT count(*) FROM main.'LoveBird_Notes'",
            "DROP TABLE [lovebird_notes]",
            "INSERT INTO t SELECT * FROM \u{feff}lovebird_notes\u{a0}",
            "SELECT 1 FROM t JOIN `lovebird_notes` USING (id)",
            "SELECT $a(') FROM t JOIN lovebird_notes USING (id) --'",
            "CREATE VIEW v AS SELECT * FROM lovebird_notes",
            "CREATE TRIGGER x AFTER INSERT ON lovebird_notes BEGIN DELETE FROM t; END",
            "CREATE TRIGGER x AFTER INSERT ON t BEGIN DELETE FROM lovebird_notes; END",
            "ALTER TABLE lovebird_notes RENAME TO mine",
            "CREATE TABLE child (id REFERENCES \"lovebird_notes\")",
            "CREATE INDEX i ON lovebird_notes (note)",
            "ANALYZE lovebird_notes",
        ],
    );
}

#[test]
fn files_settings_and_temporary_objects_are_refused() {
    all_are_refused(
        "not allowed",
        &[
            "ATTACH ':memory:' AS other",
            "VACUUM",
            "VACUUM INTO ':memory:'",
            "SELECT load_extension('')",
            "SELECT sqlite_source_id()",
            "CREATE TABLE u (a DEFAULT (sqlite_version()))",
            "ALTER TABLE t ADD a DEFAULT (sqlite_version())",
            "CREATE TEMP TABLE u (a)",
            "CREATE TABLE temp.u (a)",
            "CREATE VIEW temp.v AS SELECT 1",
            "ANALYZE temp",
            "CREATE TEMP TRIGGER x INSERT ON t BEGIN SELECT 1; END",
            "CREATE TRIGGER temp.x INSERT ON t BEGIN SELECT 1; END",
            "PRAGMA foreign_keys = OFF",
            "PRAGMA writable_schema = ON",
            "PRAGMA max_page_count = 1",
            "PRAGMA optimize",
            "PRAGMA TEMP.user_version = 1",
            "/**/ PRAGMA schema_version",
            "SELECT * FROM pragma_database_list",
            "SELECT * FROM pragma_page_count",
            "CREATE VIRTUAL TABLE f USING fts5(a)",
            "CREATE VIRTUAL TABLE r USING rtree(id, a, b)",
        ],
    );
}

#[test]
fn the_layout_of_the_pages_does_not_show() {
    all_are_refused(
        "",
        &[
            "SELECT * FROM dbstat",
            "SELECT sqlite_offset(note) FROM t",
            "UPDATE sqlite_schema SET sql = ''",
            "SELECT name FROM sqlite_schema NATURAL JOIN (SELECT 3 rootpage)",
            "SELECT name FROM sqlite_master JOIN (SELECT 3 rootpage) USING (rootpage)",
        ],
    );
    let mut replicas =
        Replicas::with("CREATE TABLE copy (type text, name text, tbl_name text, rootpage int, sql text)");
    replicas.refuses("EXPLAIN SELECT * FROM copy", "in a query");
    assert_eq!(replicas.ok("SELECT DISTINCT RootPage FROM SQLITE_SCHEMA"), "Null");
    replicas.ok("INSERT INTO copy SELECT * FROM sqlite_schema");
    assert_eq!(replicas.query("SELECT DISTINCT rootpage FROM copy"), "Null");
}

#[test]
fn columns_never_get_random_names() {
    assert_eq!(Replicas::with("").ok("SELECT 1 AS [host:8080]"), "1");
    let six = "SELECT id, id, id, id, id, id FROM t";
    all_are_refused(
        "at random",
        &[
            &format!("SELECT * FROM ({six})"),
            &format!("CREATE TABLE u AS {six}"),
            &format!("CREATE VIEW v AS {six}"),
        ],
    );
    Replicas::with("CREATE VIEW v AS SELECT * FROM t a, t b, t c, t d, t e, t f")
        .refuses("CREATE TABLE t (x)", "at random");
}

#[test]
fn the_schema_can_be_changed_and_read() {
    let mut replicas = Replicas::with(
        "CREATE TABLE t (a, b); INSERT INTO t VALUES ('no dbstat; COMMIT', 2); CREATE VIEW v AS SELECT a FROM t",
    );
    for sql in [
        "ALTER TABLE t ADD c NOT NULL DEFAULT 1 CHECK (c > 0)",
        "ALTER TABLE t RENAME a TO z",
        "ALTER TABLE t DROP b",
        "ALTER TABLE t RENAME TO u",
        "ALTER TABLE u ALTER z SET NOT NULL",
        "ALTER TABLE u ADD CONSTRAINT k CHECK (c < 5)",
        "ALTER TABLE u DROP CONSTRAINT k",
        "CREATE INDEX i ON u (z)",
        "REINDEX",
        "PRAGMA foreign_keys = ON",
        "PRAGMA user_version = 7",
        "PRAGMA table_info(lovebird_notes)",
        "PRAGMA foreign_key_check",
    ] {
        replicas.ok(sql);
    }
    assert_eq!(replicas.ok("SELECT name FROM pragma_table_info('u')"), "z; c");
    assert_eq!(replicas.query("PRAGMA index_info(i)"), "0|0|z");
    assert_eq!(replicas.query("PRAGMA user_version"), "7");
    assert_eq!(
        replicas.query("SELECT value ->> 'a', z FROM json_each('[{\"a\": 1}]'), v"),
        "1|no dbstat; COMMIT"
    );
    for sql in ["DELETE FROM u", "PRAGMA user_version = 8", "ANALYZE"] {
        assert!(replicas.query(sql).contains("via query"), "{sql}");
    }
}

#[test]
fn statistics_give_the_same_plans_with_and_without_a_restart() {
    let mut replicas =
        Replicas::with("CREATE TABLE t (a, b); CREATE INDEX a ON t (a); CREATE INDEX b ON t (b); ANALYZE");
    replicas.ok(
        "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 200) INSERT INTO t SELECT -i, 1 FROM n",
    );
    let first = "SELECT rowid FROM t WHERE a IN (-1, -2) AND b = 1 LIMIT 1";
    assert_eq!([replicas.ok(first), replicas.query(first)], ["1", "1"]);
    replicas.ok("ANALYZE");
    assert_eq!([replicas.ok(first), replicas.query(first)], ["2", "2"]);
    assert!(replicas.query(&format!("EXPLAIN QUERY PLAN {first}")).contains("INDEX a"));
    assert_eq!(replicas.query("SELECT DISTINCT tbl FROM sqlite_stat1"), "t");
    replicas.refuses("DELETE FROM SQLITE_STAT1", "only ANALYZE");
    replicas.ok("DROP TABLE sqlite_stat1; DROP TABLE sqlite_stat4");
    assert_eq!([replicas.ok(first), replicas.query(first)], ["1", "1"]);
}

#[test]
fn sql_cannot_make_the_store_look_damaged() {
    all_are_refused(
        "reserved",
        &["CREATE TABLE Pragma_Table_List (a)", "ALTER TABLE t RENAME TO pragma_table_xinfo"],
    );
    for alter in ["ALTER TABLE main.t ADD COLUMN Open DEFAULT 1", "ALTER TABLE t RENAME b TO [false]"] {
        let mut replicas =
            Replicas::with(r#"CREATE TABLE t (a, b); CREATE INDEX i ON t (a) WHERE a = "open" OR false"#);
        replicas.ok(&format!("INSERT INTO t VALUES (1, 1); {alter}"));
        assert_eq!(replicas.ok("DELETE FROM t WHERE rowid = 1"), "1 rows, id 0");
    }
}

#[test]
fn a_view_that_cannot_run_does_not_change_later_errors() {
    let mut replicas = Replicas::with("CREATE VIEW v AS SELECT sqlite_version() a");
    for sql in ["SELECT * FROM pragma_table_list", "PRAGMA table_info(v)", "SELECT * FROM v"].repeat(2) {
        assert_eq!(replicas.request(&[sql, "SELECT missing"], false)[1], "error: no such column: missing");
    }
    assert_eq!(replicas.query("SELECT type FROM pragma_table_list('v')"), "view");
}
