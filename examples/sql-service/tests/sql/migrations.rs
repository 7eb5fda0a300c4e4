//! The forms that frameworks write. Lovebird's `tests/python/neighbours` runs the frameworks themselves.

use lovebird::DiskStateMachine;
use sql_service::{Command, Database, Outcome, Statement};

use crate::replicas::{Replica, Replicas, context};

fn pets(clause: &str) -> String {
    format!(
        "CREATE TABLE owner (id INTEGER PRIMARY KEY); CREATE TABLE pet (owner REFERENCES owner {clause});
        INSERT INTO owner VALUES (1), (2); INSERT INTO pet VALUES (1), (2)"
    )
}

fn rebuild(successor: &str) -> String {
    format!(
        r#"CREATE TABLE "{successor}" (id INTEGER PRIMARY KEY, name); INSERT INTO {successor} (id) SELECT id FROM owner;
        DROP TABLE "Owner"; ALTER TABLE main.{successor} RENAME TO [owner]"#
    )
}

#[test]
fn a_rebuild_keeps_the_children_and_their_keys() {
    for clause in ["", "ON DELETE CASCADE", "DEFERRABLE INITIALLY DEFERRED"] {
        let mut replicas = Replicas::with(&pets(clause));
        replicas.ok(&format!("BEGIN; {}; COMMIT", rebuild("next")));
        replicas.ok(&format!(
            "PRAGMA defer_foreign_keys=ON; {}; PRAGMA defer_foreign_keys=OFF",
            rebuild("new_owner")
        ));
        rebuild("_alembic_tmp_owner").split(';').for_each(|sql| drop(replicas.ok(sql)));
        assert_eq!(replicas.query("SELECT count(*) FROM pet JOIN owner ON id = owner"), "2");
        replicas.refuses("INSERT INTO pet VALUES (3)", "FOREIGN KEY");
        let other_ids = |successor| rebuild(successor).replace("SELECT id", "SELECT id + 1");
        replicas.refuses(&other_ids("next"), "rows of pet");
        other_ids("new__owner").split(';').take(2).for_each(|sql| drop(replicas.ok(sql)));
        replicas.refuses("DROP TABLE owner", "rows of pet");
        replicas.ok("DROP TABLE owner; DROP TABLE pet");
    }
}

#[test]
fn a_dropped_table_hides_no_violation_elsewhere_and_takes_its_own_with_it() {
    let mut replicas = Replicas::with(&pets("DEFERRABLE INITIALLY DEFERRED"));
    replicas.ok(
        "CREATE TABLE bill (id INTEGER PRIMARY KEY, earlier REFERENCES bill DEFERRABLE INITIALLY DEFERRED)",
    );
    let refill =
        "DROP TABLE owner; CREATE TABLE owner (id INTEGER PRIMARY KEY); INSERT INTO bill VALUES (1, 9);
        INSERT INTO owner VALUES (1), (2)";
    replicas.refuses(refill, "rows of bill");
    replicas.ok("PRAGMA foreign_keys = OFF; INSERT INTO bill VALUES (1, 9), (2, 9)");
    replicas.refuses("DROP TABLE bill; DROP TABLE owner", "rows of pet");
    let outcomes = replicas.request(&Vec::from_iter(rebuild("next").split(';')), true);
    assert!(outcomes.len() == 4 && !outcomes.concat().contains("error"), "{outcomes:?}");
    replicas.ok("BEGIN; INSERT INTO pet VALUES (77); DROP TABLE pet; COMMIT");
}

#[test]
fn all_keys_can_be_deferred_until_the_end_of_one_transaction() {
    let mut replicas = Replicas::with(&pets(""));
    let child_first = "INSERT INTO pet VALUES (3); INSERT INTO owner VALUES (3)";
    let on = "PRAGMA defer_foreign_keys = ON";
    replicas.refuses(
        &format!("BEGIN; {on}; INSERT INTO pet VALUES (3); PRAGMA defer_foreign_keys = 0; END"),
        "FOREIGN KEY",
    );
    replicas.refuses(&format!("{on}; {child_first}"), "FOREIGN KEY");
    replicas.ok(&format!("BEGIN; {on}; {child_first}; COMMIT"));
    replicas.refuses(&format!("BEGIN; {}; COMMIT", child_first.replace('3', "4")), "FOREIGN KEY");
}

#[test]
fn version_1_replays_with_its_old_results() {
    let replica = Replica::new();
    replica.write(&pets("ON DELETE CASCADE"));
    for (sql, reason) in
        [(rebuild("next"), "rows of pet"), ("PRAGMA defer_foreign_keys = ON".into(), "not allowed")]
    {
        let old = context(2).with_version(1);
        let reply = Database
            .apply(&mut replica.begin(&old), &old, Command::Run(Statement::new(sql, []).into()))
            .unwrap();
        assert!(matches!(&reply[..], [Outcome::Error(text)] if text.contains(reason)), "{reply:?}");
    }
}

#[test]
fn tools_see_only_the_users_tables_and_can_look_up_any_name() {
    let replicas = Replicas::with(&pets(""));
    assert_eq!(replicas.query("-- tables\nSELECT name FROM sqlite_master ORDER BY 1"), "owner; pet");
    assert_eq!(replicas.query("SELECT rowid > 0 FROM sqlite_master WHERE name = 'lovebird_notes'"), "1");
    assert!(replicas.query("SELECT * FROM 'lovebird_notes'").contains("reserved"));
    assert!(replicas.query("EXPLAIN SELECT 1").contains("ResultRow"));
}

#[test]
#[ignore = "slow"]
fn an_index_may_take_more_steps_than_a_request() {
    let replica = Replica::new();
    replica.write("CREATE TABLE t AS WITH RECURSIVE r(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM r LIMIT 300000) SELECT n FROM r");
    let sql = format!("CREATE INDEX i ON t (CASE n {} END)", "WHEN 0 THEN 0 ".repeat(400));
    let is_done = [1, 2].map(|version| {
        let context = context(2).with_version(version);
        let reply = Database.apply(
            &mut replica.begin(&context),
            &context,
            Command::Run(Statement::new(&sql, []).into()),
        );
        matches!(reply.unwrap()[0], Outcome::Changed { .. })
    });
    assert_eq!(is_done, [false, true]);
}
