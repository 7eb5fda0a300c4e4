//! A child that copies only its rows out of its parent equals one that deletes the others.

use std::fmt::Write as _;
use std::io::{self, Cursor, Read};
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use lovebird::reshape::OwnedKeys;
use lovebird::store::{Result, Store};
use lovebird::{Context, DiskStateMachine, OnDisk, Service};
use lovebird_core::format::fence::FenceState;
use lovebird_core::format::versions::{DRAIN_VERSION, VersionEntry, Versions};
use lovebird_core::ports::snapshot_store::{SnapshotFile, SnapshotId, SnapshotMeta};
use lovebird_core::reshape::{Folders, Way, write_state};
use lovebird_sqlite::rusqlite::Connection;
use lovebird_sqlite::{SqliteStore, Transaction, View};
use lovebird_storage::disk::ScratchFolder;

const CHILDREN: u32 = 3;
const KEYS: u32 = 60;

/// An output of the parent's log. No child may keep it.
const OLD_OUTPUT: &str = "an old reply";

type Retain = fn(&Transaction, &OwnedKeys) -> Result<()>;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Expected {
    Copy,
    Delete,
    /// Both ways fail with the same message, which has this part.
    Error(&'static str),
}

#[derive(Clone, Copy)]
struct Case {
    /// Makes the parent. It can read the view `source (n, key)`, and should have a table `t`.
    setup: &'static str,
    /// Changes the parent's file in a way that no service can.
    edit: &'static str,
    /// The migration that the reshape brings, if any.
    migration: &'static str,
    retain: Retain,
    expected: Expected,
}

const PLAIN: &str = "CREATE TABLE t (owner, value); INSERT INTO t SELECT key, n FROM source";

fn case(expected: Expected, setup: &'static str) -> Case {
    Case { setup, edit: "", migration: "", retain: |db, keys| db.retain_rows("t", "owner", keys), expected }
}

fn body(expected: Expected, retain: Retain) -> Case {
    Case { retain, ..case(expected, PLAIN) }
}

struct Split {
    case: Case,
    must_delete: bool,
}

impl DiskStateMachine for Split {
    type Store = SqliteStore;
    type Command = ();
    type Reply = ();
    type Query = ();
    type Answer = ();

    const VERSION: u32 = 3;

    /// The first migration runs under the oldest rules, which refuse deferred foreign keys.
    fn migrate(&self, db: &mut Transaction, version: u32) -> Result<()> {
        let source = format!(
            "CREATE VIEW source AS WITH RECURSIVE numbers (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < {KEYS})
            SELECT n, 'key-' || n || ';' AS key FROM numbers"
        );
        Ok(db.execute_batch([&source, self.case.setup, self.case.migration][version as usize - 1])?)
    }

    fn apply(&self, _: &mut Transaction, _: &Context, (): ()) -> Result<()> {
        Ok(())
    }

    fn query(&self, _: &View, _: &Context, (): ()) -> Result<()> {
        Ok(())
    }

    /// The child's head thus shows which rows this method has seen.
    fn next_wake(&self, db: &Transaction) -> Result<Option<SystemTime>> {
        let rows = db.query_row("SELECT count(*) FROM t", [], |row| row.get::<_, u32>(0));
        Ok(rows.ok().map(|rows| UNIX_EPOCH + Duration::from_secs(rows.into())))
    }

    fn retain_keys(&self, db: &mut Transaction, keys: &OwnedKeys) -> Result<()> {
        if self.must_delete {
            db.changes();
        }
        (self.case.retain)(db, keys)
    }
}

struct Parent(SnapshotMeta, Vec<u8>);

impl SnapshotFile for Parent {
    fn meta(&self) -> &SnapshotMeta {
        &self.0
    }

    fn id(&self) -> SnapshotId {
        SnapshotId { last: self.0.last_entry(), length: self.content_bytes(), checksum: 0 }
    }

    fn content_bytes(&self) -> u64 {
        self.1.len() as u64
    }

    fn read_raw(&self, _: u64, _: usize) -> io::Result<Bytes> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn open(&self) -> io::Result<Box<dyn Read + Send>> {
        Ok(Box::new(Cursor::new(self.1.clone())))
    }
}

fn meta(version: u32) -> SnapshotMeta {
    let versions = Versions { library: DRAIN_VERSION, service: version };
    SnapshotMeta {
        cluster: Default::default(),
        group: 0,
        last: (1, 10),
        numbering: FenceState { last_index: 10, ..FenceState::default() },
        membership_at: None,
        membership: Default::default(),
        sessions_bytes: 0,
        version_entry: VersionEntry { versions, ..VersionEntry::default() },
    }
}

fn folder() -> ScratchFolder {
    ScratchFolder::create_fast().unwrap()
}

fn find(bytes: &[u8], text: &str) -> Option<usize> {
    bytes.windows(text.len()).position(|window| window == text.as_bytes())
}

/// Divides a state into its checkpoint and its database.
fn parts(state: &[u8]) -> (&[u8], &[u8]) {
    state.split_at(find(state, "SQLite format 3").unwrap())
}

fn open(file: &Path, database: &[u8]) -> Connection {
    std::fs::write(file, database).unwrap();
    Connection::open(file).unwrap()
}

fn parent_of(case: Case) -> Parent {
    let (unused, own, mut state) = (folder(), folder(), Vec::new());
    let folders = Folders { parent: unused.as_ref(), has_parent: false, child: own.as_ref() };
    let service = OnDisk::new(Split { case, must_delete: false }).erase();
    write_state(None, None, service, &meta(2), folders, &mut state)
        .unwrap_or_else(|error| panic!("{}: {error}", case.setup));

    let ((checkpoint, database), file) = (parts(&state), folders.parent.join("edited"));
    let edited = open(&file, database);
    edited.execute("INSERT INTO lovebird_notes VALUES (?1, ?2)", (i64::MIN + 5, OLD_OUTPUT)).unwrap();
    edited.execute_batch(case.edit).unwrap();
    Parent(meta(2), [checkpoint, &std::fs::read(file).unwrap()].concat())
}

/// Builds all children in turn, and hands the parent's store on as a reshape does.
fn children(case: Case, parent: &Parent, must_delete: bool) -> Vec<Result<(Way, Vec<u8>), String>> {
    let meta = meta(if case.migration.is_empty() { 2 } else { 3 });
    let mut left = None;
    let child = |number| {
        let has_parent = left.is_some();
        let (unpacked, own, mut state) = (left.take().unwrap_or_else(folder), folder(), Vec::new());
        let folders = Folders { parent: unpacked.as_ref(), has_parent, child: own.as_ref() };
        let (keys, service) = (OwnedKeys::new(number, CHILDREN, 1), OnDisk::new(Split { case, must_delete }));
        let (_, way) = write_state(Some(parent), Some(&keys), service.erase(), &meta, folders, &mut state)?;
        left = (way == Way::Copied { is_parent_reusable: true }).then_some(unpacked);
        Ok((way, state))
    };
    (0..CHILDREN).map(child).collect()
}

/// All that a state holds, except the places of its pages.
fn content(state: &[u8]) -> String {
    let ((checkpoint, database), folder) = (parts(state), folder());
    SqliteStore::import(self::folder().as_ref(), &mut &*database).map(drop).unwrap();
    let db = open(&folder.as_ref().join("child"), database);
    assert_eq!(db.query_row("PRAGMA integrity_check", [], |row| row.get::<_, String>(0)).unwrap(), "ok");

    let mut queries = vec!["SELECT rowid, type, name, tbl_name, sql FROM sqlite_schema".to_owned()];
    let pragmas = "user_version application_id page_size encoding journal_mode auto_vacuum freelist_count";
    queries.extend(pragmas.split(' ').map(|pragma| format!("PRAGMA {pragma}")));
    let tables = r#"SELECT format('SELECT %s* FROM "%w" NOT INDEXED', iif(wr, '', 'rowid, _rowid_, oid, '), name)
        FROM pragma_table_list WHERE type IN ('table', 'shadow') AND name NOT LIKE '%_schema' ORDER BY name"#;
    queries.extend(db.prepare(tables).unwrap().query_map([], |row| row.get(0)).unwrap().map(Result::unwrap));

    let mut text = format!("{checkpoint:?}\n");
    for query in queries {
        let mut select = db.prepare(&query).unwrap();
        let (columns, mut rows) = (select.column_count(), select.raw_query());
        while let Some(row) = rows.next().unwrap() {
            let values: Vec<_> = (0..columns).map(|column| row.get_ref_unwrap(column)).collect();
            writeln!(text, "{query}: {values:?}").unwrap();
        }
    }
    text
}

fn check(cases: &[Case]) {
    for (number, &case) in cases.iter().enumerate() {
        let (label, parent) = (format!("case {number}, {}", case.setup), parent_of(case));
        let both = children(case, &parent, false).into_iter().zip(children(case, &parent, true));
        for (child, (chosen, deleted)) in (0..).zip(both) {
            if let Expected::Error(part) = case.expected {
                let (chosen, deleted) = (chosen.err(), deleted.err());
                assert_eq!(chosen, deleted, "{label}");
                assert!(chosen.as_ref().is_some_and(|error| error.contains(part)), "{label}: {chosen:?}");
                continue;
            }
            let [(way, chosen), (other_way, deleted)] =
                [chosen, deleted].map(|child| child.unwrap_or_else(|error| panic!("{label}: {error}")));
            let copied = Way::Copied { is_parent_reusable: case.migration.is_empty() };
            let expected = if case.expected == Expected::Copy { copied } else { Way::InPlace };
            assert_eq!([way, other_way], [expected, Way::InPlace], "{label}");
            assert_eq!(content(&chosen), content(&deleted), "{label}");

            // Statistics, and tables that are not split, have foreign keys in both ways.
            assert_eq!(find(&chosen, OLD_OUTPUT), None, "{label}");
            let (keys, [chosen, deleted]) = (
                OwnedKeys::new(child, CHILDREN, 1),
                [&chosen, &deleted].map(|state| String::from_utf8_lossy(state)),
            );
            for key in (1..=KEYS).map(|n| format!("key-{n};")).filter(|key| !keys.contains(key)) {
                assert!(!chosen.contains(&key) || deleted.contains(&key), "{label}: {key} is left");
            }
        }
    }
}

#[test]
fn each_kind_of_table_is_copied_exactly_or_not_at_all() {
    use Expected::{Copy, Delete};
    check(&[
        case(Copy, "CREATE TABLE t (owner, value)"),
        case(Copy, "CREATE TABLE t (owner TEXT PRIMARY KEY, value); INSERT INTO t SELECT key, randomblob(n * 100) FROM source"),
        case(
            Copy,
            "CREATE TABLE t (value, owner, PRIMARY KEY (value DESC, owner)) WITHOUT ROWID; CREATE INDEX i ON t (owner);
            INSERT INTO t SELECT n % 7, key FROM source",
        ),
        case(Copy, "CREATE TABLE t (owner, id INTEGER PRIMARY KEY); INSERT INTO t SELECT key, 100 - 7 * n FROM source"),
        // Not the rowid, although it looks like one.
        case(Copy, "CREATE TABLE t (id INTEGER PRIMARY KEY DESC, owner); INSERT INTO t SELECT 7 * n, key FROM source"),
        case(
            Copy,
            "CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT, owner); CREATE TABLE a (id INTEGER PRIMARY KEY AUTOINCREMENT);
            CREATE TABLE never (id INTEGER PRIMARY KEY AUTOINCREMENT); INSERT INTO a VALUES (9);
            INSERT INTO t SELECT n, key FROM source; DELETE FROM t WHERE id > 50; UPDATE sqlite_sequence SET seq = 2 WHERE name = 'a'",
        ),
        case(Copy, "CREATE TABLE gone (id INTEGER PRIMARY KEY AUTOINCREMENT); DROP TABLE gone; CREATE TABLE t (owner)"),
        case(
            Copy,
            "CREATE TABLE t (owner); CREATE TABLE whole (value); INSERT INTO t (rowid, owner) SELECT -5 * n, key FROM source;
            INSERT INTO whole (rowid, value) SELECT 3 * n, n FROM source; PRAGMA user_version = -7; PRAGMA application_id = 9",
        ),
        case(
            Copy,
            "CREATE TABLE t (owner COLLATE NOCASE, a INTEGER, b REAL, c TEXT, d NUMERIC, e);
            WITH odd (v) AS (VALUES (NULL), (1), (1.0), (-0.0), (1e999), ('01'), (' 1'), (x''), (''), (9223372036854775807),
                (-9223372036854775808.0), (CAST(x'ff00fe' AS TEXT)), (0.1 + 0.2)),
            spelling (owner) AS (SELECT key FROM source UNION ALL SELECT upper(key) FROM source WHERE n < 9
                UNION ALL SELECT CAST(key AS BLOB) FROM source WHERE n < 9
                UNION ALL SELECT CAST(x'ff00' || n AS TEXT) FROM source WHERE n < 9 UNION ALL VALUES (''), (x''))
            INSERT INTO t SELECT owner, v, v, v, v, v FROM spelling, odd",
        ),
        case(Copy, "CREATE TABLE t (owner ANY, value ANY) STRICT; INSERT INTO t SELECT '0' || n, '1.0' FROM source"),
        case(
            Copy,
            "CREATE TABLE t (owner); INSERT INTO t SELECT key FROM source; ALTER TABLE t ADD a TEXT DEFAULT 1.50;
            ALTER TABLE t ADD b REAL DEFAULT 1; ALTER TABLE t ADD c INTEGER NOT NULL DEFAULT '7'; ALTER TABLE t ADD d TEXT DEFAULT true;
            ALTER TABLE t ADD e DEFAULT x'00'; ALTER TABLE t ADD f NUMERIC DEFAULT 2.0; ALTER TABLE t ADD g DEFAULT 2.0",
        ),
        case(
            Copy,
            "CREATE TABLE t (owner UNIQUE ON CONFLICT REPLACE, value CHECK (value > 0), day); CREATE INDEX i ON t (value % 5, date(day));
            CREATE TABLE later (a UNIQUE); CREATE UNIQUE INDEX part ON t (value DESC) WHERE value > 30;
            CREATE VIEW v AS SELECT * FROM missing; INSERT INTO t SELECT key, n, 2460000 + n FROM source; ANALYZE",
        ),
        case(
            Copy,
            "CREATE TABLE t (twice AS (2 * n), n, owner TEXT AS ('key-' || n || ';')); CREATE INDEX i ON t (twice);
            INSERT INTO t SELECT n FROM source",
        ),
        case(Delete, "CREATE TABLE t (owner, size AS (length(owner)) STORED); INSERT INTO t SELECT key FROM source"),
        case(Copy, "CREATE TABLE t (owner, RowId, oid); INSERT INTO t (_rowid_, owner, rowid) SELECT 2 * n, key, 1 FROM source"),
        case(Delete, "CREATE TABLE t (owner, rowid, oid, _rowid_); INSERT INTO t (owner) SELECT key FROM source"),
        Case {
            edit: "CREATE VIRTUAL TABLE words USING fts5 (text); INSERT INTO words VALUES ('a word')",
            ..case(Delete, PLAIN)
        },
        Case { edit: "INSERT INTO lovebird_notes VALUES (0, 'of an earlier release')", ..case(Copy, PLAIN) },
        Case {
            retain: |db, keys| db.retain_rows(r#"THE "o'dd".ü"#, r#"Sel"ect"#, keys),
            ..case(
                Copy,
                r#"CREATE TABLE [the "o'dd".ü] (`sel"ect`, "" /* none */, old); CREATE TABLE parent (main); CREATE TABLE old (old);
                INSERT INTO [the "o'dd".ü] SELECT key, n, n FROM source; INSERT INTO parent VALUES (1); INSERT INTO old VALUES (2)"#,
            )
        },
        Case {
            migration: "ALTER TABLE t ADD more; UPDATE t SET value = value + 1, more = random(); CREATE TABLE new (a)",
            ..case(Copy, PLAIN)
        },
    ]);
}

#[test]
fn a_delete_that_would_fire_a_trigger_is_made() {
    let with = |expected, migration| Case { migration, ..case(expected, PLAIN) };
    check(&[
        with(
            Expected::Copy,
            "CREATE TABLE log (a); CREATE TRIGGER i AFTER INSERT ON t BEGIN INSERT INTO log VALUES (1); END;
            CREATE TRIGGER d AFTER DELETE ON log BEGIN DELETE FROM t; END",
        ),
        with(
            Expected::Delete,
            "CREATE TABLE log (a); CREATE TRIGGER d AFTER delete ON T BEGIN INSERT INTO log VALUES (old.value); END",
        ),
        with(Expected::Delete, "CREATE TRIGGER d BEFORE DELETE ON t BEGIN SELECT RAISE(IGNORE); END"),
        with(
            Expected::Error("kept"),
            "CREATE TRIGGER d BEFORE DELETE ON t BEGIN SELECT RAISE(ABORT, 'kept'); END",
        ),
    ]);
}

#[test]
fn a_delete_that_a_foreign_key_would_notice_is_made() {
    use Expected::{Copy, Delete};
    const VIOLATION: Expected = Expected::Error("FOREIGN KEY");
    let items_first: Retain = |db, keys| {
        db.retain_rows("items", "owner", keys)?;
        db.retain_rows("t", "owner", keys)
    };
    let items_last: Retain = |db, keys| {
        db.retain_rows("t", "owner", keys)?;
        db.retain_rows("items", "owner", keys)
    };
    // `link` is the id of the row of `t` to which the item `n` refers.
    let linked = |column: &str, link: &str| -> &'static str {
        format!(
            "CREATE TABLE t (id INTEGER PRIMARY KEY, owner); CREATE TABLE items (owner, link {column});
            INSERT INTO t SELECT n, key FROM source; INSERT INTO items SELECT key, {link} FROM source"
        )
        .leak()
    };
    let mut cases = Vec::new();
    for (action, if_noticed) in [
        ("", VIOLATION),
        ("ON DELETE RESTRICT", VIOLATION),
        ("DEFERRABLE INITIALLY DEFERRED", VIOLATION),
        ("ON DELETE CASCADE", Delete),
        ("ON DELETE SET NULL", Delete),
        ("ON DELETE SET DEFAULT", Delete),
    ] {
        let column = format!("INT REFERENCES T {action}");
        cases.extend([
            Case { retain: items_first, ..case(Copy, linked(&column, "nullif(n, 5)")) },
            Case { retain: items_first, ..case(if_noticed, linked(&column, "n / 2 + 1")) },
            Case { retain: items_last, ..case(if_noticed, linked(&column, "n")) },
        ]);
    }
    cases.extend([
        case(Delete, linked("TEXT REFERENCES t (id) ON DELETE CASCADE", "n")),
        Case { retain: |db, keys| db.retain_rows("items", "owner", keys), ..case(Copy, linked("REFERENCES t", "n")) },
        case(
            Delete,
            "CREATE TABLE t (id INTEGER PRIMARY KEY, owner, up INT REFERENCES t ON DELETE SET NULL);
            INSERT INTO t SELECT n, key, nullif(n - 1, 0) FROM source",
        ),
        Case {
            retain: items_first,
            ..case(
                Delete,
                "CREATE TABLE t (owner TEXT COLLATE NOCASE PRIMARY KEY); CREATE TABLE items (owner TEXT REFERENCES t ON DELETE CASCADE);
                INSERT INTO t SELECT key FROM source; INSERT INTO items SELECT upper(key) FROM source",
            )
        },
        Case {
            retain: items_first,
            ..case(
                Copy,
                "CREATE TABLE t (n INT, owner TEXT, PRIMARY KEY (owner, n)) WITHOUT ROWID;
                CREATE TABLE items (owner VARCHAR(9), n BIGINT, FOREIGN KEY (owner, n) REFERENCES t ON DELETE CASCADE);
                INSERT INTO t SELECT n % 2, key FROM source; INSERT INTO items SELECT owner, n FROM t",
            )
        },
        Case { migration: "CREATE TABLE items (link REFERENCES t (value))", ..case(Expected::Error("mismatch"), PLAIN) },
    ]);
    check(&cases);
}

#[test]
fn retain_keys_cannot_tell_that_its_deletes_are_postponed() {
    use Expected::{Copy, Delete, Error};
    const TWO_KEYS: &str = "CREATE TABLE t (owner, value); INSERT INTO t SELECT a.key, b.key FROM source AS a, source AS b WHERE b.n < 9";
    let twice: Retain = |db, keys| {
        db.retain_rows("t", "owner", keys)?;
        db.retain_rows("T", "value", keys)
    };
    check(&[
        case(Copy, PLAIN),
        Case { retain: twice, ..case(Copy, TWO_KEYS) },
        body(Copy, |db, keys| {
            db.retain_rows("t", "owner", keys)?;
            db.retain_rows("t", "owner", &OwnedKeys::new(1, 2, 1))
        }),
        body(Delete, |_, _| Ok(())),
        body(Delete, |db, keys| {
            db.retain_rows("t", "owner", keys)?;
            let rows: u32 = db.query_row("SELECT count(*) FROM t", [], |row| row.get(0))?;
            assert!(rows < KEYS);
            db.retain_rows("t", "owner", keys)
        }),
        body(Delete, |db, keys| {
            db.retain_rows("t", "owner", keys)?;
            Ok(db.execute_batch("INSERT INTO t VALUES ('changes', changes()), ('all', total_changes())")?)
        }),
        body(Delete, |db, keys| {
            db.execute_batch("UPDATE t SET owner = owner || '!'")?;
            db.retain_rows("t", "owner", keys)
        }),
        body(Delete, |db, keys| {
            let mut count = db.prepare("SELECT count(*) FROM t")?;
            db.retain_rows("t", "owner", keys)?;
            assert!(count.query_row([], |row| row.get::<_, u32>(0))? < KEYS);
            Ok(())
        }),
        body(Delete, |db, keys| {
            let undone: Result<()> =
                db.atomically(|| db.retain_rows("t", "owner", keys).and(Err("undo".into())));
            assert!(undone.is_err());
            Ok(())
        }),
        body(Delete, |db, keys| db.without_foreign_keys(|| db.retain_rows("t", "owner", keys))),
        // The second call fails, and the service goes on.
        body(Delete, |db, keys| {
            db.retain_rows("t", "owner", keys)?;
            assert!(db.retain_rows("t", "value", keys).is_err());
            Ok(())
        }),
        body(Error("rolled the transaction back"), |db, keys| {
            db.retain_rows("t", "owner", keys)?;
            db.roll_back();
            Ok(())
        }),
        body(Error("its own"), |db, keys| db.retain_rows("t", "owner", keys).and(Err("its own".into()))),
        body(Error("not a text or a blob"), |db, keys| db.retain_rows("t", "value", keys)),
        body(Error("not a text or a blob"), |db, keys| db.retain_rows("t", "rowid", keys)),
        case(Error("not a text or a blob"), "CREATE TABLE t (owner); INSERT INTO t VALUES ('a'), (NULL)"),
        body(Error("no such column"), |db, keys| db.retain_rows("t", "onwer", keys)),
        body(Error("no such table"), |db, keys| db.retain_rows("u", "owner", keys)),
        body(Error("view"), |db, keys| db.retain_rows("source", "key", keys)),
        body(Error("reserved"), |db, keys| db.retain_rows("lovebird_notes", "note", keys)),
        case(Error("already"), r#"CREATE TABLE t (owner); CREATE TABLE "retain_rows of t" (a)"#),
    ]);
}
