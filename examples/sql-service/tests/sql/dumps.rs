//! Files of SQL, as people save them.

use sql_service::Command;
use sql_service::load::{Step, read_dump};

use crate::replicas::Replicas;

const DUMP: &str = "PRAGMA journal_mode=WAL;
BEGIN TRANSACTION;
PRAGMA foreign_keys=ON;
CREATE TABLE lovebird_notes (id INTEGER PRIMARY KEY, note);
CREATE TABLE pet (owner REFERENCES owner);
INSERT INTO pet VALUES(1);
CREATE TABLE owner (id INTEGER PRIMARY KEY AUTOINCREMENT, name);
INSERT INTO owner VALUES(1,'Zoë; NAME'); -- it's a comment
ANALYZE sqlite_schema;
INSERT INTO \"sqlite_stat1\" VALUES('owner',NULL,'1');
PRAGMA writable_schema=ON;
CREATE TABLE IF NOT EXISTS sqlite_sequence(name,seq);
DELETE FROM sqlite_sequence;
INSERT INTO sqlite_sequence VALUES('owner',40);
CREATE TRIGGER adopt AFTER INSERT ON owner BEGIN INSERT INTO pet VALUES (new.id); END;
COMMIT;
";

fn load(replicas: &mut Replicas, bytes: &[u8]) -> String {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, bytes).unwrap();
    let mut pieces = 0;
    let read = read_dump(file.path(), &mut |piece| {
        replicas.apply(Command::Load(Step::Stage { load: 1, number: pieces, piece }));
        pieces += 1;
        Ok(())
    });
    match read {
        Ok(()) => replicas.apply(Command::Load(Step::RunDump { load: 1, pieces })).remove(0),
        Err(error) => format!("error: {error}"),
    }
}

#[test]
fn a_dump_adds_to_the_database_in_each_encoding() {
    // The ends of the pieces fall within this text, and within its characters.
    let dump = DUMP.replace("NAME", &"🦜;".repeat(250_000));
    let marked = format!("\u{feff}{}", dump.replace('\n', "\r\n"));
    let utf16 = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [dump.into_bytes(), marked.into_bytes(), utf16] {
        let mut replicas = Replicas::with(
            "CREATE TABLE kept (n INTEGER PRIMARY KEY AUTOINCREMENT); INSERT INTO kept VALUES (6); DELETE FROM kept",
        );
        assert_eq!(load(&mut replicas, &bytes), "4 rows, id 0");
        replicas.ok("INSERT INTO owner (name) VALUES (''); INSERT INTO kept DEFAULT VALUES");
        assert_eq!(
            replicas.query("SELECT n, id, length(name) FROM kept, pet, owner ON id = owner"),
            "7|1|500005; 7|41|0"
        );
    }
}

#[test]
fn a_dump_that_cannot_run_whole_changes_nothing() {
    let mut replicas = Replicas::with("CREATE TABLE kept (n)");
    for (bytes, reason) in [
        (DUMP.replace("COMMIT;", "").into_bytes(), "incomplete"),
        (DUMP.replace("COMMIT;", "ROLLBACK; -- due to errors").into_bytes(), "not allowed"),
        (format!("{DUMP} CREATE TABLE kept (n)").into_bytes(), "already exists"),
        (
            format!("{DUMP} CREATE VIEW v AS SELECT * FROM (SELECT n, n, n, n, n, n, n FROM kept)")
                .into_bytes(),
            "at random",
        ),
        (DUMP.chars().map(|letter| letter as u8).collect(), "UTF-8"),
        (b"PRAGMA journal_mode=wal INSERT INTO kept VALUES (1)".to_vec(), "error"),
        (Vec::new(), "no SQL"),
    ] {
        let result = load(&mut replicas, &bytes);
        assert!(result.contains(reason), "{result}");
        assert_eq!(replicas.query("SELECT name FROM sqlite_schema"), "kept");
    }
}
