//! The connector for PostgreSQL, without a cluster. `.ci/run servers` runs these tests.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use lovebird::sources::{Connector, Incoming, RowChange};
use lovebird_postgres::tokio_postgres::Client;
use lovebird_postgres::{TablePosition, TableRows, rows};
use lovebird_tests::harness::soak::{Rng, setting};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use crate::feeds::servers::PostgresServer;

struct Reading<R> {
    source: Incoming<TableRows<R>>,
    connector: TableRows<R>,
    position: Option<TablePosition>,
    sql: Client,
    _server: PostgresServer,
}

impl<R: DeserializeOwned + Send + 'static> Reading<R> {
    async fn of(table: &str, setup: &str) -> Self {
        let mut server = PostgresServer::new().await;
        server.client().await.batch_execute("ALTER SYSTEM SET wal_level = logical").await.unwrap();
        server.crash();
        server.start().await;
        let sql = server.client().await;
        sql.batch_execute(&format!("{setup}; ALTER TABLE {table} REPLICA IDENTITY FULL")).await.unwrap();
        let source = rows("My-Source", server.url(), table);
        Reading { connector: source.connector(), source, position: None, sql, _server: server }
    }

    async fn run(&self, sql: &str) {
        self.sql.batch_execute(sql).await.unwrap();
    }

    /// The next batch with items. It is empty if the source is idle.
    async fn next(&mut self) -> Vec<RowChange<R>> {
        let mut idle_reads = 0;
        while idle_reads < 2 {
            let Some(changes) = self.connector.read(self.position.clone()).await.unwrap() else {
                idle_reads += 1;
                continue;
            };
            self.position = Some(changes.position);
            if !changes.items.is_empty() {
                return changes.items;
            }
        }
        Vec::new()
    }
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
enum Mood {
    Glad,
}

#[derive(Clone, Debug, PartialEq, Deserialize)]
struct Everything {
    id: i64,
    price: rust_decimal::Decimal,
    digits: String,
    ratio: f64,
    at: chrono::DateTime<chrono::Utc>,
    local: chrono::NaiveDateTime,
    day: chrono::NaiveDate,
    system: SystemTime,
    token: uuid::Uuid,
    document: serde_json::Value,
    tags: Vec<Option<String>>,
    grid: Vec<Vec<u8>>,
    moods: Vec<Mood>,
    bytes: Vec<u8>,
    #[serde(rename = "Is \"on\"")]
    is_on: bool,
    nothing: Option<i32>,
    large: String,
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn the_copy_and_the_stream_bring_each_type_intact() {
    let setup = r#"ALTER ROLE test SET TimeZone = 'Asia/Kathmandu'; ALTER ROLE test SET DateStyle = German;
        ALTER ROLE test SET bytea_output = escape; ALTER ROLE test SET extra_float_digits = -3;
        CREATE SCHEMA shop; CREATE TYPE mood AS ENUM ('Glad'); CREATE DOMAIN flag AS bool;
        CREATE TABLE shop."It's all" AS SELECT 1::int8 id, 1234567890123456789.10 price,
            1234567890123456789012345678901234567890.5 digits, 0.1::float8 + 0.2 ratio,
            '2001-02-03 04:05:06.000007+02'::timestamptz AS at, '2001-02-03 04:05:06'::timestamp AS local,
            '2001-02-03'::date AS day, to_timestamp(1000.5) AS system, '00000000-0000-0000-0000-000000000007'::uuid token,
            '{"a": [1, null, "ü"]}'::jsonb AS document, ARRAY['a,"b\', NULL, 'NULL', '{}'] tags, '{{1,2},{3,4}}'::int2[] grid,
            '{Glad}'::mood[] moods, '\x00ff'::bytea bytes, true::flag "Is ""on""", NULL::int AS nothing,
            repeat('🐦 ', 600000) AS large;
        ALTER TABLE shop."It's all" ADD PRIMARY KEY (id), ADD twice int8 GENERATED ALWAYS AS (2 * id) STORED"#;
    let mut reading = Reading::of(r#"shop."It's all""#, setup).await;
    let before = Everything {
        id: 1,
        price: "1234567890123456789.10".parse().unwrap(),
        digits: "1234567890123456789012345678901234567890.5".into(),
        ratio: 0.1 + 0.2,
        at: "2001-02-03T02:05:06.000007Z".parse().unwrap(),
        local: "2001-02-03T04:05:06".parse().unwrap(),
        day: "2001-02-03".parse().unwrap(),
        system: SystemTime::UNIX_EPOCH + Duration::from_millis(1_000_500),
        token: uuid::Uuid::from_u128(7),
        document: json!({"a": [1, null, "ü"]}),
        tags: vec![Some("a,\"b\\".into()), None, Some("NULL".into()), Some("{}".into())],
        grid: vec![vec![1, 2], vec![3, 4]],
        moods: vec![Mood::Glad],
        bytes: vec![0, 255],
        is_on: true,
        nothing: None,
        large: "🐦 ".repeat(600_000),
    };
    let after = Everything { id: 2, ..before.clone() };
    assert!(reading.next().await == [RowChange::Insert(before.clone())]);
    assert!(reading.next().await.is_empty());
    reading.run(r#"ALTER TABLE shop."It's all" ADD fresh point; UPDATE shop."It's all" SET id = 2"#).await;
    assert!(reading.next().await == [RowChange::Update { before, after: after.clone() }]);
    reading.run(r#"DELETE FROM shop."It's all""#).await;
    assert!(reading.next().await == [RowChange::Delete(after)]);
    reading.run(r#"TRUNCATE shop."It's all""#).await;
    assert!(reading.next().await == [RowChange::Truncate]);
}

#[derive(Deserialize)]
struct Counter {
    name: String,
    number: i32,
    count: i32,
}

type Counters = BTreeMap<(String, i32), i32>;

/// Panics unless the change continues the rows exactly.
fn apply(rows: &mut Counters, change: RowChange<Counter>) {
    match change {
        RowChange::Insert(row) => assert_eq!(rows.insert((row.name, row.number), row.count), None),
        RowChange::Delete(row) => assert_eq!(rows.remove(&(row.name, row.number)), Some(row.count)),
        RowChange::Update { before, after } => {
            apply(rows, RowChange::Delete(before));
            apply(rows, RowChange::Insert(after));
        }
        _ => rows.clear(),
    }
}

const ENGLISH_TEXT: &str = r#"text COLLATE "en-x-icu""#;

/// Each batch comes from a new connector. Rows change and move between the first ones.
async fn interrupt_after_each_batch(name_type: &str, truncates: bool) {
    // A batch has about 25 rows. The keys sort neither as bytes nor as texts do.
    let fill = format!(
        r"INSERT INTO counters
        SELECT (ARRAY['a', 'B', 'c''\'])[1 + n % 3]::{name_type}, n, 0, repeat('x', 20000) FROM generate_series(1, 150) n"
    );
    let create = format!(
        "CREATE SCHEMA extensions; CREATE EXTENSION citext SCHEMA extensions; CREATE DOMAIN email AS extensions.citext;
        CREATE TYPE letter AS ENUM ('d', 'c''\\', 'a', 'B'); CREATE DOMAIN grade AS letter; CREATE DOMAIN mark AS grade;
        CREATE TABLE counters (name {name_type}, number int, count int, padding text, PRIMARY KEY (name, number))"
    );
    let mut reading = Reading::of("counters", &format!("{create}; {fill}")).await;
    let mut rng = Rng(setting("PROPTEST_RNG_SEED").unwrap_or(1));
    let mut rows = Counters::new();
    for round in 0.. {
        let batch = reading.next().await;
        if batch.is_empty() {
            break;
        }
        batch.into_iter().for_each(|change| apply(&mut rows, change));
        reading.connector = reading.source.connector();
        if truncates && round == 2 {
            reading.run(&format!("TRUNCATE counters; {fill}")).await;
        }
        if round < 8 {
            let name = ["a", "B", "d"][round % 3];
            for (change, one_in) in [
                ("UPDATE counters SET count = count + 1".to_owned(), 4),
                (format!("UPDATE counters SET name = '{name}'"), 11),
                ("DELETE FROM counters".to_owned(), 37),
            ] {
                reading.run(&format!("{change} WHERE number % {one_in} = {}", rng.below(one_in))).await;
            }
            reading.run(&format!("INSERT INTO counters VALUES ('{name}', {}, 0)", 1000 + round)).await;
        }
    }
    let expected = reading.sql.query("SELECT name::text, number, count FROM counters", &[]).await.unwrap();
    assert_eq!(rows, expected.iter().map(|row| ((row.get(0), row.get(1)), row.get(2))).collect());
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn an_interrupted_copy_and_an_interrupted_transaction_bring_each_change_once() {
    interrupt_after_each_batch(ENGLISH_TEXT, false).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn a_truncate_between_two_parts_of_the_copy_loses_no_later_row() {
    interrupt_after_each_batch(ENGLISH_TEXT, true).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn an_interrupted_copy_keeps_the_order_of_a_type_outside_the_search_path() {
    for name_type in ["extensions.citext", "email"] {
        interrupt_after_each_batch(name_type, false).await;
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn an_interrupted_copy_continues_after_a_key_that_is_a_domain_over_an_enum() {
    interrupt_after_each_batch("mark", false).await;
}
