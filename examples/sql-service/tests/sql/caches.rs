//! A statement has the same result at its first run and at each later one.

use lovebird_sqlite::{Transaction, rusqlite, split_statements};

use crate::replicas::Replicas;

/// Runs this many statements that differ.
fn crowd_caches(transaction: &Transaction, count: usize) {
    for number in 0..count {
        transaction.execute(&format!("SELECT {number}"), []).unwrap();
    }
}

#[test]
fn a_text_without_semicolons_is_split_like_any_other() {
    let pieces = ["", "a", " ", "\x0b", "\x1c", "\n", "-", "/", "*", "'", "[", "$a(", "\u{feff}", "\u{a0}"];
    for number in 0..pieces.len().pow(4) {
        let text: String =
            (0..4).map(|place| pieces[number / pieces.len().pow(place) % pieces.len()]).collect();
        assert!(split_statements(&text).eq(split_statements(&format!(";{text}"))), "{text:?}");
    }
}

#[test]
fn a_known_text_is_judged_again_after_each_change_of_the_schema() {
    let insert = "INSERT INTO t VALUES (date('now'))";
    let mut replicas = Replicas::with("CREATE TABLE t (a)");
    replicas.ok(insert);
    replicas.ok("CREATE INDEX by_day ON t (date(a))");
    replicas.refuses(insert, "cannot take 'now'");
    replicas.refuses(insert, "cannot take 'now'");
    // The index comes back with the rollback of a savepoint, and then with that of the whole call.
    let script = format!("DROP INDEX by_day; {insert}; SELECT missing");
    for undone in [
        replicas.request(&[&script, insert], false),
        [&script, insert].map(|sql| replicas.request(&[sql], false)).concat(),
    ] {
        assert!(
            undone[0].contains("no such column") && undone[1].contains("cannot take 'now'"),
            "{undone:?}"
        );
    }
    replicas.ok("DROP INDEX by_day");
    assert_eq!(replicas.ok(insert), "1 rows, id 2");
}

#[test]
fn a_known_text_gets_the_limits_of_a_view_that_has_become_recursive() {
    let select = "SELECT length(zeroblob(300000 + i)) FROM v";
    let mut replicas = Replicas::with("CREATE VIEW v AS SELECT 1 AS i");
    assert_eq!([replicas.ok(select), replicas.query(select)], ["300001"; 2]);
    replicas
        .ok("DROP VIEW v; CREATE VIEW v AS WITH n(i) AS (SELECT 1 UNION SELECT i FROM n) SELECT i FROM n");
    replicas.refuses(select, "too big");
    assert!(replicas.query(select).contains("too big"));
}

#[test]
fn a_known_text_is_judged_again_when_foreign_keys_are_switched() {
    let mut replicas = Replicas::with(
        "CREATE TABLE day (name PRIMARY KEY); INSERT INTO day VALUES ('2000-01-01');
        CREATE TABLE visit (day REFERENCES day ON UPDATE CASCADE); CREATE INDEX by_day ON visit (date(day))",
    );
    // Only the action of the foreign key reaches the index.
    let update = "UPDATE day SET name = date('now')";
    for _ in 0..2 {
        replicas.ok(&format!("PRAGMA foreign_keys = OFF; {update}"));
        replicas.refuses(update, "cannot take 'now'");
    }
}

#[test]
fn a_known_text_that_is_compiled_again_shows_no_page_numbers() {
    let pages = Replicas::with("CREATE TABLE t (a)").call(|transaction| {
        let sql = "/* the root */ SELECT max(rootpage) FROM sqlite_schema;";
        let _in_use = transaction.prepare(sql).unwrap();
        [0, 80, 200].map(|others| {
            crowd_caches(transaction, others);
            transaction.query_row(sql, [], |row| row.get::<_, Option<i64>>(0)).unwrap()
        })
    });
    assert_eq!(pages, [None; 3]);
}

#[test]
fn counts_and_steps_do_not_depend_on_earlier_statements() {
    let mut replicas =
        Replicas::with("CREATE TABLE t (id INTEGER PRIMARY KEY, a); INSERT INTO t VALUES (7, 0)");
    // `SELECT 1` takes five steps. So one of five limits shows a difference of a single step.
    for limit in 200..205 {
        let left = [0, 0, 80, 200].map(|others| {
            replicas.call(move |transaction| {
                crowd_caches(transaction, others);
                transaction.limit_steps(limit);
                let counts = || {
                    let sql = "SELECT format('%d %d %d', last_insert_rowid(), changes(), total_changes())";
                    transaction.query_row(sql, [], |row| row.get::<_, String>(0)).unwrap()
                };
                assert_eq!(counts(), "0 0 0");
                let undone: rusqlite::Result<()> = transaction
                    .atomically(|| transaction.execute_batch("UPDATE t SET a = 1; SELECT missing"));
                assert!(undone.is_err());
                assert_eq!(transaction.execute("REPLACE INTO t VALUES (7, 0)", []), Ok(1));
                assert_eq!(counts(), "7 1 2");
                (0..limit).take_while(|_| transaction.execute("SELECT 1", []).is_ok()).count()
            })
        });
        assert!((1..40).contains(&left[0]) && left == [left[0]; 4], "{left:?}");
    }
}
