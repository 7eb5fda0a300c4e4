//! What an error undoes.

use crate::replicas::Replicas;

const TABLE: &str = "CREATE TABLE t (id INTEGER PRIMARY KEY); INSERT INTO t VALUES (1)";

#[test]
fn an_error_undoes_its_statement_or_its_transaction() {
    let mut replicas = Replicas::with(TABLE);
    let statements =
        ["INSERT INTO t VALUES (2)", "INSERT OR FAIL INTO t VALUES (3), (1)", "INSERT INTO t VALUES (4)"];
    let expected = ["1 rows, id 2", "error: UNIQUE constraint failed: t.id", "1 rows, id 4"];
    assert_eq!(replicas.request(&statements, true), expected[..2]);
    assert_eq!(replicas.query("SELECT * FROM t"), "1");
    assert_eq!(replicas.request(&statements, false), expected);
    assert_eq!(replicas.query("SELECT * FROM t"), "1; 2; 4");
}

#[test]
fn a_rollback_undoes_its_whole_request_and_no_other() {
    let mut replicas = Replicas::with(TABLE);
    replicas.ok("CREATE TRIGGER keep DELETE ON t BEGIN SELECT RAISE(ROLLBACK, 'stay'); END");
    for sql in ["INSERT OR ROLLBACK INTO t VALUES (1)", "DELETE FROM t"] {
        let results = replicas.request(&["INSERT INTO t VALUES (2)", sql, "INSERT INTO t VALUES (3)"], false);
        assert!(
            results.len() == 3 && results.iter().all(|result| result.starts_with("error")),
            "{results:?}"
        );
        replicas.call(move |transaction| {
            let mut prepared = transaction.prepare("INSERT INTO t VALUES (4)").unwrap();
            transaction.execute(sql, []).unwrap_err();
            prepared.execute([]).unwrap_err()
        });
    }
    assert_eq!(replicas.query("SELECT * FROM t"), "1");
}

#[test]
fn a_statement_that_a_comment_has_swallowed_is_an_error() {
    Replicas::with(TABLE).refuses("-- all rows\rDELETE FROM t", "no statement");
}

#[test]
fn an_undone_table_is_forgotten() {
    let mut replicas = Replicas::with(TABLE);
    for conflict in ["ABORT", "ROLLBACK"] {
        replicas.refuses(
            &format!("CREATE TABLE u (a); INSERT INTO u VALUES (1); INSERT OR {conflict} INTO t VALUES (1)"),
            "UNIQUE",
        );
        replicas.refuses("INSERT INTO u VALUES (1)", "no such table");
    }
}

#[test]
fn a_foreign_key_fails_at_its_statement_even_if_the_service_reads_only_one_row() {
    let mut replicas = Replicas::with(TABLE);
    replicas.ok("CREATE TABLE child (id REFERENCES t DEFERRABLE); INSERT INTO child VALUES (1)");
    replicas.refuses("DROP TABLE t", "FOREIGN KEY");
    replicas
        .call(|transaction| {
            transaction.query_row("INSERT INTO child VALUES (1), (2) RETURNING id", [], |_| Ok(()))
        })
        .unwrap_err();
    assert_eq!(replicas.query("SELECT * FROM child"), "1");
}

#[test]
fn a_service_may_read_but_not_write_while_it_visits_rows() {
    let mut replicas = Replicas::with(TABLE);
    for (sql, is_allowed) in [("SELECT * FROM t", true), ("DELETE FROM t", false)] {
        let result = replicas.call(move |transaction| {
            transaction.prepare("SELECT * FROM t")?.for_each([], |_| transaction.execute_batch(sql))
        });
        assert_eq!(result.is_ok(), is_allowed);
    }
}

#[test]
fn statements_after_begin_take_effect_only_with_their_commit() {
    let mut replicas = Replicas::with(TABLE);
    for end in ["ROLLBACK", "SELECT 1", "SELECT missing; COMMIT", "COMMIT SELECT 1"] {
        assert!(
            replicas.request(&["BEGIN", "DELETE FROM t", end], false).last().unwrap().starts_with("error")
        );
        assert_eq!(replicas.query("SELECT * FROM t"), "1");
    }
    assert_eq!(replicas.ok("-- empties t\nbegin transaction; DELETE FROM t; COMMIT;"), "1 rows, id 0");
}

#[test]
fn a_parent_table_is_rebuilt_without_losing_its_children() {
    let mut replicas = Replicas::with(TABLE);
    replicas.ok("CREATE TABLE child (id REFERENCES t ON DELETE CASCADE); INSERT INTO child VALUES (1)");
    let copy = "CREATE TABLE new (id INTEGER PRIMARY KEY, b); INSERT INTO new SELECT id, 2 FROM t";
    replicas
        .request(&["PRAGMA foreign_keys=OFF", copy, "DROP TABLE t", "ALTER TABLE new RENAME TO t"], false);
    assert_eq!(replicas.query("SELECT * FROM child JOIN t USING (id)"), "1|2");
    replicas.refuses("INSERT INTO child VALUES (5)", "FOREIGN KEY");
}
