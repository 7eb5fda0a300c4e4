//! Dropped parents, and deferred foreign keys.

use crate::replicas::{Replica, Replicas, context};

const DEFERRED: &str = "DEFERRABLE INITIALLY DEFERRED";

fn pets(clause: &str) -> String {
    format!(
        "CREATE TABLE Owner (id INTEGER PRIMARY KEY, boss REFERENCES owner ON DELETE CASCADE);
        CREATE TABLE pet (owner REFERENCES OWNER {clause});
        INSERT INTO owner VALUES (1, 1); INSERT INTO pet VALUES (1), (NULL)"
    )
}

#[test]
fn dropping_a_table_never_changes_the_rows_of_another() {
    for action in ["CASCADE", "SET NULL", "SET DEFAULT"] {
        let mut replicas = Replicas::with(&pets(&format!("ON DELETE {action}")));
        replicas.refuses("DROP TABLE owner", "rows of pet");
        replicas.refuses("ALTER TABLE owner RENAME TO old; DROP TABLE IF EXISTS main.old", "rows of pet");
        replicas.ok("DELETE FROM pet WHERE owner = 1; DROP TABLE owner");
    }
}

#[test]
fn an_old_log_replays_with_its_old_rules() {
    let replica = Replica::new();
    let db = replica.begin(&context(1).with_library_version(5));
    db.execute_batch(&pets("ON DELETE CASCADE")).unwrap();
    db.execute_batch("DROP TABLE owner").unwrap();
    assert_eq!(db.query_row("SELECT count(*) FROM pet", [], |row| row.get(0)), Ok(1));
    for sql in [
        "CREATE TABLE u (a REFERENCES pet DEFERRABLE INITIALLY /**/ deferred)",
        "ALTER TABLE pet ADD a REFERENCES pet DEFERRABLE INITIALLY DEFERRED",
    ] {
        assert!(db.execute(sql, []).unwrap_err().to_string().contains("not allowed"));
    }
}

#[test]
fn a_deferred_key_is_checked_before_the_reply() {
    let mut replicas = Replicas::with(&pets(DEFERRED));
    replicas.ok("BEGIN; INSERT INTO pet VALUES (2); INSERT INTO owner (id) VALUES (2); COMMIT");
    for sql in ["INSERT INTO pet VALUES (3)", "BEGIN; DELETE FROM owner; COMMIT", "DROP TABLE owner"] {
        replicas.refuses(sql, "FOREIGN KEY");
    }
    let failed = "error: FOREIGN KEY constraint failed";
    let statements = ["INSERT INTO pet VALUES (3)", "SELECT 7"];
    assert_eq!(replicas.request(&statements, false), [failed, "7"]);
    assert_eq!(replicas.request(&statements, true), ["1 rows, id 4", failed]);
    assert_eq!(replicas.query("SELECT sum(owner) FROM pet"), "3");
}

#[test]
fn mending_old_violations_hides_no_new_one() {
    let mut replicas = Replicas::with(&pets(DEFERRED));
    replicas.ok("PRAGMA foreign_keys = OFF; INSERT INTO pet VALUES (2), (2)");
    replicas.ok("BEGIN; INSERT INTO pet VALUES (2); INSERT INTO owner (id) VALUES (2); COMMIT");
    replicas.refuses("INSERT INTO pet VALUES (3)", "FOREIGN KEY");
}
