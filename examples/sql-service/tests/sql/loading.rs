//! Loading an existing file.

use lovebird::DiskStateMachine;
use lovebird::store::{Result, Store};
use lovebird_sqlite::SqliteStore;
use lovebird_sqlite::rusqlite::Connection;
use sql_service::load::{Step, read_file};
use sql_service::{Command, Database, Outcome};

use crate::replicas::{Replica, Replicas, context};

const OLD: &str =
    "CREATE TABLE old (a PRIMARY KEY); CREATE TABLE child (a REFERENCES old); CREATE VIEW v AS SELECT 1;
    INSERT INTO old VALUES (1); INSERT INTO child VALUES (1)";

/// The commands that load the file which `sql` creates.
fn commands(load: i64, sql: &str) -> Result<Vec<Command>> {
    let (folder, mut steps) = (tempfile::tempdir()?, Vec::new());
    let path = folder.path().join("file");
    Connection::open(&path)?.execute_batch(&format!("PRAGMA synchronous = OFF; {sql}"))?;
    read_file(&path, &mut |piece| {
        steps.push(Step::Stage { load, number: steps.len() as u32, piece });
        Ok(())
    })?;
    steps.push(Step::Install { load, pieces: steps.len() as u32 });
    Ok(steps.into_iter().map(Command::Load).collect())
}

#[test]
fn a_file_replaces_the_database_at_once() {
    let sql = r#"PRAGMA user_version = 3;
        CREATE TABLE child (parent REFERENCES parent, twice AS (parent * 2) STORED);
        CREATE TABLE parent (id INTEGER PRIMARY KEY AUTOINCREMENT, data);
        CREATE TABLE "odd "" name" (rowid TEXT PRIMARY KEY); CREATE TABLE pairs (a, b, PRIMARY KEY (b, a)) WITHOUT ROWID;
        CREATE INDEX i ON child (twice); CREATE VIEW v AS SELECT * FROM child;
        CREATE TRIGGER born AFTER INSERT ON parent WHEN new.id < 9 BEGIN INSERT INTO child VALUES (new.id); END;
        INSERT INTO parent VALUES (1, printf('%.600000c', 'x')), (2, x'00ff'), (3, 'grüß'), (4, 9e999), (9, NULL);
        DELETE FROM parent WHERE id = 9; DELETE FROM child WHERE parent = 2;
        INSERT INTO "odd "" name" (oid, rowid) VALUES (7, 'a'); INSERT INTO pairs VALUES (0.1, 2)"#;
    let (mut replicas, expected) = (Replicas::with(OLD), Replica::new());
    for command in commands(
        1,
        &format!(
            "PRAGMA encoding = 'UTF-16'; PRAGMA page_size = 512; PRAGMA journal_mode = WAL; {sql}; ANALYZE"
        ),
    )
    .unwrap()
    {
        assert_eq!(replicas.query("SELECT * FROM child"), "1");
        let reply = replicas.apply(command);
        assert!(!reply[0].starts_with("error"), "{reply:?}");
    }
    expected.write(sql);
    assert!(replicas.steady.describe() == expected.describe());
    replicas.refuses("INSERT INTO child VALUES (99)", "FOREIGN KEY");
}

#[test]
fn a_load_that_fails_or_is_overtaken_leaves_the_old_data() {
    let mut replicas = Replicas::with(OLD);
    let before = replicas.steady.describe();
    let first = commands(1, "CREATE TABLE t (a)").unwrap();
    replicas.apply(first[0].clone());
    let second =
        commands(2, "CREATE TABLE t (a); INSERT INTO t (rowid) VALUES (9223372036854775807)").unwrap();
    let replies: Vec<_> = second.into_iter().flat_map(|command| replicas.apply(command)).collect();
    assert!(replies.last().unwrap().contains("rowid is too large"), "{replies:?}");
    for command in &first[1..] {
        assert!(replicas.apply(command.clone())[0].contains("another load"));
    }
    replicas.apply(Command::Load(Step::Discard(2)));
    assert_eq!(replicas.steady.describe(), before);
}

#[test]
fn a_file_that_cannot_work_is_refused_with_its_reason() {
    for (sql, reason) in [
        ("", "not a SQLite file"),
        ("PRAGMA journal_mode = WAL", "-wal file"),
        ("CREATE VIRTUAL TABLE f USING fts5(a)", "virtual tables"),
        ("CREATE TABLE t AS SELECT CAST(x'ff' AS TEXT) a", "not UTF-8"),
        ("CREATE TABLE t AS SELECT zeroblob(16000000)", "a row has more"),
    ] {
        let error = commands(1, sql).unwrap_err().to_string();
        assert!(error.contains(reason), "{sql}: {error}");
    }
}

/// Loads the file into an empty store, with this version of the service. Returns the last reply.
fn install(commands: &[Command], version: u32) -> Outcome {
    let replica = Replica::new();
    let context = context(1).with_version(version);
    let mut transaction = replica.begin(&context);
    let mut apply = |command: &Command| Database.apply(&mut transaction, &context, command.clone()).unwrap();
    commands.iter().flat_map(&mut apply).fold(None, |_, reply| Some(reply)).unwrap()
}

const NUMBERS: &str = "WITH RECURSIVE r(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM r LIMIT 150000)";

#[cfg(target_os = "linux")]
#[test]
#[ignore = "slow"]
fn an_index_of_random_values_is_written_only_a_few_times() {
    let written_bytes = || -> u64 {
        let counters = std::fs::read_to_string("/proc/thread-self/io").unwrap();
        counters.lines().find_map(|line| line.strip_prefix("wchar: ")).unwrap().parse().unwrap()
    };
    let sql =
        format!("CREATE TABLE t AS {NUMBERS} SELECT hex(randomblob(50)) a FROM r; CREATE INDEX i ON t (a)");
    let commands = commands(1, &sql).unwrap();
    let file_bytes = 150_000 * 2 * 110;
    let before = written_bytes();
    assert!(matches!(install(&commands, Database::VERSION), Outcome::Changed { .. }));
    let times = (written_bytes() - before) / file_bytes;
    assert!(times <= 4, "the load has written {times} times its file");
}

#[test]
#[ignore = "slow"]
fn an_index_of_a_file_may_take_more_steps_than_a_request_from_version_3_on() {
    let cases = "WHEN 0 THEN 0 ".repeat(800);
    let sql =
        format!("CREATE TABLE t AS {NUMBERS} SELECT n FROM r; CREATE INDEX i ON t (CASE n {cases} END)");
    let commands = commands(1, &sql).unwrap();
    assert!(matches!(install(&commands, 2), Outcome::Error(text) if text.contains("steps")));
    assert!(matches!(install(&commands, 3), Outcome::Changed { .. }));
}

#[test]
#[ignore = "slow"]
fn thousands_of_rows_with_random_keys_share_a_commit() {
    let replica = Replica::new();
    replica.write("CREATE TABLE t (key TEXT PRIMARY KEY) WITHOUT ROWID");
    replica.write(&format!("{NUMBERS} INSERT INTO t SELECT hex(randomblob(40)) a FROM r ORDER BY a"));
    // More transactions than the process has large caches, so each must give its own back.
    for round in 0..6 {
        let mut transaction = replica.store.begin().unwrap();
        for row in 0..4_000 {
            SqliteStore::begin_call(&mut transaction, &context(2 + round * 4_000 + row)).unwrap();
            transaction.execute("INSERT INTO t VALUES (hex(randomblob(40)))", []).unwrap();
            SqliteStore::end_call(&mut transaction).unwrap();
            assert!(replica.store.commit_bytes(&transaction).is_some(), "row {row} of round {round}");
        }
        replica.store.commit(transaction).unwrap();
    }
}
