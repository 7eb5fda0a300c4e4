//! `Transaction::retain_rows`.

use lovebird::check::Reshaping;
use lovebird::reshape::OwnedKeys;
use lovebird::store::Result;
use lovebird::{Context, DiskStateMachine, OnDisk};
use lovebird_sqlite::{SqliteStore, Transaction, View};

/// More keys than one pass takes.
const KEYS: u32 = 2_500;

/// Holds the definition of the key's column, and the name that `retain_rows` gets.
struct Rows(&'static str, &'static str);

impl DiskStateMachine for Rows {
    type Store = SqliteStore;
    /// An expression for the key of row `n`.
    type Command = String;
    type Reply = ();
    type Query = String;
    type Answer = u32;

    fn migrate(&self, db: &mut Transaction, _: u32) -> Result<()> {
        Ok(db.execute_batch(&format!(r#"CREATE TABLE IF NOT EXISTS "the ""rows""" (owner {})"#, self.0))?)
    }

    fn apply(&self, db: &mut Transaction, _: &Context, key: String) -> Result<()> {
        let numbers = format!(
            "WITH RECURSIVE numbers (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < {KEYS})"
        );
        Ok(db.execute_batch(&format!(
            r#"{numbers} INSERT OR IGNORE INTO "the ""rows""" SELECT {key} FROM numbers"#
        ))?)
    }

    fn query(&self, db: &View, _: &Context, key: String) -> Result<u32> {
        let select = r#"SELECT count(*) FROM "the ""rows""" WHERE CAST(owner AS BLOB) = CAST(?1 AS BLOB)"#;
        Ok(db.query_row(select, [key], |row| row.get(0))?)
    }

    fn retain_keys(&self, db: &mut Transaction, keys: &OwnedKeys) -> Result<()> {
        db.retain_rows(r#"the "rows""#, self.1, keys)?;
        let mut select = db.prepare(r#"SELECT CAST(owner AS BLOB) FROM "the ""rows""""#)?;
        for key in select.query_map([], |row| row.get::<_, Vec<u8>>(0))? {
            assert!(keys.contains(key?), "a row of another group has stayed");
        }
        Ok(())
    }
}

fn check(column: &'static str, name: &'static str, keys: &[&str]) {
    let make = move || OnDisk::new(Rows(column, name));
    let queries =
        (1..=KEYS).step_by(97).flat_map(|number| [format!("key-{number}"), format!("KEY-{number}")]);
    Reshaping::new(make, make, 2).commands(keys.iter().map(ToString::to_string)).queries(queries).check();
}

#[test]
fn texts_and_blobs_are_split_by_their_bytes_with_and_without_an_index() {
    let keys = ["'key-' || n", "'KEY-' || n", "CAST('key-' || n AS BLOB)", "x'ff' || n"];
    for column in ["", "PRIMARY KEY", "TEXT COLLATE NOCASE"] {
        check(column, "owner", &keys);
    }
}

#[test]
#[should_panic(expected = "not a text or a blob")]
fn a_number_is_no_key() {
    check("", "owner", &["n"]);
}

#[test]
#[should_panic(expected = "no such column")]
fn a_misspelt_column_is_an_error() {
    check("", "onwer", &["'key-' || n"]);
}
