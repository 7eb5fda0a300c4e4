//! Loads into SQLite. Those into PostgreSQL are in `tests/python/postgres/test_loads.py`.

#[path = "../../programs/warehouse/extremes.rs"]
mod extremes;

use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use lovebird::feeds::{FIRST, FeedOperator, Start, events};
use lovebird::tables::{Step, Table, TableClient, changes};
use lovebird_sqlite::Load;
use lovebird_sqlite::rusqlite::Connection;
use lovebird_sqlite::rusqlite::types::Value as Cell;
use lovebird_tests::in_memory::{Cluster, until};
use lovebird_tests::services::shop::*;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

struct Database(tempfile::TempDir);

impl Database {
    fn new() -> Database {
        Database(tempfile::tempdir().unwrap())
    }

    fn path(&self) -> PathBuf {
        self.0.path().join("loads.db")
    }

    fn load(&self) -> Load {
        Load::new(self.path(), "t")
    }

    fn run(&self, statements: &str) {
        Connection::open(self.path()).unwrap().execute_batch(statements).unwrap();
    }

    /// The cells of all rows, one after the other. `None` while the table is missing.
    fn select(&self, query: &str) -> Option<Value> {
        let connection = Connection::open(self.path()).unwrap();
        let mut statement = connection.prepare(query).ok()?;
        let width = statement.column_count();
        let mut rows = statement.query([]).unwrap();
        let mut cells = Vec::new();
        while let Some(row) = rows.next().unwrap() {
            cells.extend((0..width).map(|column| match row.get(column).unwrap() {
                Cell::Null => Value::Null,
                Cell::Integer(number) => json!(number),
                Cell::Real(number) => json!(number),
                Cell::Text(text) => json!(text),
                Cell::Blob(bytes) => json!(bytes),
            }));
        }
        Some(cells.into())
    }

    async fn shows(&self, query: &str, expected: Value) {
        until(&format!("{query} gives {expected}"), || self.select(query).filter(|cells| *cells == expected))
            .await;
    }

    /// Waits until the feed `load` stops with these words, and runs the statements of its error.
    async fn follow_advice(&self, operator: &lovebird::Operator, words: &str) {
        let stopped = until_feed(operator, "load", 0, |it| {
            it.last_error.as_ref().is_some_and(|error| error.contains(words))
        })
        .await;
        self.run(stopped.last_error.unwrap().split('`').nth(1).unwrap());
    }
}

#[tokio::test]
async fn extreme_names_and_values_arrive_unchanged() {
    let db = Database::new();
    let source = events::<Shop, _>(FIRST).starting_with_state(|_| [extremes::extremes()]);
    let view = Load::new(db.path(), "a.\"b").view_of_records("load", source);
    let _cluster = shop_with(&[view.feed()]).started().await;
    let select = |columns: &str| db.select(&format!("SELECT {columns} FROM [a.\"b]"));
    let all = until("the row is there", || select("*").filter(|cells| *cells != json!([]))).await;
    assert!((101..=110).all(|number| all.as_array().unwrap().contains(&json!(number))), "{all}");
    for (columns, expected) in [
        ("unsigned, signed", json!([u64::MAX.to_string(), i128::MIN.to_string()])),
        ("single, tiny, nan, infinite = -9e999", json!([f64::from(0.1f32), 5e-324, "NaN", 1])),
        ("flag, bytes, digits, text", json!([1, [0, 255], "007", "'\"\\\0\u{fdd0}0"])),
        ("at, price", json!(["1970-01-01T00:00:00.999999999Z", "1.50"])),
        ("nested", json!([format!(r#"[{},"Infinity","\u0000"]"#, u128::MAX)])),
    ] {
        assert_eq!(select(columns), Some(expected));
    }
}

#[tokio::test]
async fn a_misfit_in_an_existing_table_stops_the_feed_without_a_dead_letter() {
    let db = Database::new();
    db.run("CREATE TABLE t (id INTEGER PRIMARY KEY, _value INT, note TEXT NOT NULL); INSERT INTO t VALUES (1, 5, 'mine')");
    let cluster =
        shop_with(&[db.load().records("load", sales(FIRST).dead_letters("refused"))]).started().await;
    cluster.client().propose(sell([6, u64::MAX])).await.unwrap();
    db.follow_advice(&cluster.operator(), "\"_value\" does not fit").await;
    db.follow_advice(&cluster.operator(), "no value for the field \"note\"").await;
    db.shows(
        "SELECT _value, note FROM t ORDER BY id",
        json!([5, "mine", 6, null, u64::MAX.to_string(), null]),
    )
    .await;
    assert_eq!(letters(&cluster).await, []);
}

#[tokio::test]
async fn a_reset_of_one_of_two_feeds_fills_a_gap_and_repeats_no_row() {
    let db = Database::new();
    let cluster = shop_with(&["a", "b"].map(|name| db.load().records(name, sales(FIRST)))).started().await;
    cluster.client().propose(sell([7, 7])).await.unwrap();
    let loaded = || db.shows("SELECT _feed, sum(_value) FROM t GROUP BY 1", json!(["a", 14, "b", 14]));
    loaded().await;
    db.run("DELETE FROM t WHERE _feed = 'a' AND _item = 1");
    FeedOperator::new(&cluster.operator()).reset_even_healthy("a", Start::First).await.unwrap();
    loaded().await;
}

#[tokio::test]
async fn an_older_copy_of_the_table_stops_the_feed_but_pruning_does_not() {
    let db = Database::new();
    let cluster = shop_with(&[db.load().records("load", sales(FIRST))]).started().await;
    let sell_and_see = async |number: u64, expected: Value| {
        cluster.client().propose(sell([number])).await.unwrap();
        db.shows("SELECT _value FROM t ORDER BY _index", expected).await;
    };
    sell_and_see(1, json!([1])).await;
    db.run("DELETE FROM t; CREATE TABLE other (n); VACUUM");
    sell_and_see(2, json!([2])).await;
    db.run("BEGIN; ALTER TABLE t RENAME TO night; CREATE TABLE t AS SELECT * FROM night; COMMIT");
    sell_and_see(3, json!([2, 3])).await;

    db.run("BEGIN; DROP TABLE t; CREATE TABLE t AS SELECT * FROM night; COMMIT");
    cluster.client().propose(sell([4])).await.unwrap();
    db.follow_advice(&cluster.operator(), "was restored or copied").await;
    sell_and_see(5, json!([2, 4, 5])).await;
}

#[tokio::test]
async fn a_note_that_an_earlier_release_has_left_behind_proves_nothing() {
    let db = Database::new();
    let cluster = shop_with(&[db.load().records("load", sales(FIRST))]).started().await;
    let sell_and_see = async |number: u64, expected: Value| {
        cluster.client().propose(sell([number])).await.unwrap();
        db.shows("SELECT _value FROM t ORDER BY _index", expected).await;
    };
    let keep_note = "CREATE TABLE note AS SELECT * FROM lovebird_cursors WHERE source LIKE 'last row of %'";
    let put_note_back = "REPLACE INTO lovebird_cursors SELECT * FROM note";
    sell_and_see(1, json!([1])).await;
    db.run(&format!("CREATE TABLE night AS SELECT * FROM t; {keep_note}"));
    sell_and_see(2, json!([1, 2])).await;
    db.run(put_note_back);
    sell_and_see(3, json!([1, 2, 3])).await;

    db.run(&format!("BEGIN; {put_note_back}; DROP TABLE t; CREATE TABLE t AS SELECT * FROM night; COMMIT"));
    cluster.client().propose(sell([4])).await.unwrap();
    db.follow_advice(&cluster.operator(), "was restored or copied").await;
    sell_and_see(5, json!([1, 4, 5])).await;
}

#[tokio::test]
async fn a_strict_table_takes_any_record_and_its_advice_works() {
    let db = Database::new();
    db.run("CREATE TABLE t (unsigned INTEGER, note TEXT) STRICT; INSERT INTO t VALUES (5, 'mine')");
    let source = events::<Shop, _>(FIRST).starting_with_state(|_| [extremes::extremes()]);
    let cluster = shop_with(&[db.load().records("load", source)]).started().await;
    db.follow_advice(&cluster.operator(), "\"unsigned\" does not fit").await;
    let nested = format!(r#"[{},"Infinity","\u0000"]"#, u128::MAX);
    let expected = json!([5, null, null, null, u64::MAX.to_string(), 1, "NaN", nested]);
    db.shows("SELECT unsigned, flag, nan, nested FROM t ORDER BY rowid", expected).await;
}

#[tokio::test]
async fn a_column_of_any_declared_type_keeps_its_values() {
    // The type, a value, and whether the column holds it as it is.
    let cases = [
        ("VARCHAR(2)", json!("007"), true),
        ("SMALLINT", json!(i64::MAX), true),
        ("FLOAT", json!(0.1), true),
        ("DATETIME", json!("2024-01-01T00:00:00Z"), true),
        ("DECIMAL(10,2)", json!(1.255), true),
        ("DECIMAL(10,2)", json!("1.50"), false),
        ("UUID", json!(" 1e5"), false),
        ("ANY", json!("007"), false),
    ];
    let db = Database::new();
    let columns: Vec<_> = cases.iter().enumerate().map(|(n, (name, ..))| format!("c{n} {name}")).collect();
    db.run(&format!("CREATE TABLE t ({})", columns.join(", ")));
    let feed = db.load().table("load", changes::<Table<u8, OldUser>>(FIRST));
    let cluster = Cluster::new(1, |_| Table::<u8, Value>::default());
    let cluster = cluster.with_feed(move |_| feed.clone()).started().await;
    for (n, (_, value, fits)) in cases.iter().enumerate() {
        TableClient::from(cluster.client()).put(&0, &json!({format!("c{n}"): value})).await.unwrap();
        if !fits {
            db.follow_advice(&cluster.operator(), &format!("\"c{n}\" does not fit")).await;
        }
        db.shows(&format!("SELECT c{n} FROM t"), json!([value])).await;
    }
}

#[tokio::test]
async fn an_old_build_keeps_the_unit_variant_of_a_first_flattened_enum() {
    #[derive(Serialize)]
    enum State {
        Banned,
    }
    #[derive(Serialize)]
    struct User {
        age: u8,
        #[serde(flatten)]
        state: State,
    }
    let db = Database::new();
    let old = db.load().table("load", changes::<Table<u8, OldUser>>(FIRST));
    let cluster = Cluster::new(1, |_| Table::<u8, Value>::default());
    let cluster = cluster.with_feed(move |_| old.clone()).started().await;
    let user = json!(User { age: 1, state: State::Banned });
    TableClient::from(cluster.client()).put(&0, &user).await.unwrap();
    db.shows("SELECT age, _exact FROM t", json!([1, r#"{"Banned":null}"#])).await;
}

type Key = (String, i8);

#[derive(Serialize, Deserialize, JsonSchema)]
struct OldUser {
    age: u8,
}

#[derive(Serialize, Deserialize, JsonSchema)]
struct NewUser {
    age: u8,
    city: Option<String>,
}

#[tokio::test]
async fn a_mirror_follows_its_table_through_an_upgrade_and_a_rollback() {
    let db = Database::new();
    let old = db.load().table("load", changes::<Table<Key, OldUser>>(FIRST));
    let new = db.load().table("load", changes::<Table<Key, NewUser>>(FIRST));
    let build = Arc::new(Mutex::new(old.clone()));
    let installed = build.clone();
    let cluster = Cluster::new(1, |_| Table::<Key, Value>::default());
    let mut cluster = cluster.with_feed(move |_| installed.lock().unwrap().clone()).started().await;
    let users = TableClient::from(cluster.client());
    let key = |number| ("long".repeat(20), number);
    let rows = "SELECT _key_1, age, city FROM t ORDER BY 1";

    users.put(&key(1), &json!({"age": 10})).await.unwrap();
    users.put(&key(2), &json!({"age": 20, "city": "Rome"})).await.unwrap();
    let stopped = until_feed(&cluster.operator(), "load", 0, |it| it.failing_record.is_some()).await;
    assert!(stopped.last_error.unwrap().contains("\"city\" has no column"));

    *build.lock().unwrap() = new;
    cluster.kill(1).await;
    cluster.restart(1).await;
    db.shows(rows, json!([1, 10, null, 2, 20, "Rome"])).await;

    // The old build clears and fills the column that it does not know.
    *build.lock().unwrap() = old;
    cluster.kill(1).await;
    cluster.restart(1).await;
    users.apply(Step::new().delete(&key(1)).put(&key(2), &json!({"age": 21}))).await.unwrap();
    db.shows(rows, json!([2, 21, null])).await;
    users.put(&key(3), &json!({"age": 30, "city": "Oslo"})).await.unwrap();
    db.shows(rows, json!([2, 21, null, 3, 30, "Oslo"])).await;

    // A fresh copy also removes a row whose delete the feed has missed.
    db.run("UPDATE t SET _row = x'00' WHERE age = 21");
    users.delete(&key(2)).await.unwrap();
    FeedOperator::new(&cluster.operator()).reset_even_healthy("load", Start::State).await.unwrap();
    db.shows(rows, json!([3, 30, "Oslo"])).await;
}
