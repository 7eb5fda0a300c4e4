//! The ready sinks.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use lovebird::feeds::conformance::{Subject, check};
use lovebird::feeds::{Batch, Cursor, FIRST, FeedOperator, InMemory, Sink, SinkError, SourceId, Start};
use lovebird_postgres::{Postgres, params};
use lovebird_sqlite::{Sqlite, rusqlite};
use lovebird_tests::harness::webhook::Receiver;
use lovebird_tests::in_memory::{Cluster, steady};
use lovebird_webhook::Webhook;

use super::servers::PostgresServer;
use lovebird_tests::services::shop::*;

/// The tables refuse this number.
pub const BAD: u64 = 999_999_999;

pub fn sqlite(path: &Path) -> Sqlite<u64> {
    Sqlite::new(path, |db, id, number: u64| {
        db.execute("INSERT INTO sales VALUES (?1, ?2)", (id.group(), number as i64))
    })
    .schema("CREATE TABLE IF NOT EXISTS sales (source, number CHECK (number < 999999999))")
}

pub fn in_sqlite(path: &Path) -> Numbers {
    let (db, mut numbers) = (rusqlite::Connection::open(path).unwrap(), Numbers::new());
    let mut select = db.prepare("SELECT source, number FROM sales ORDER BY rowid").unwrap();
    for (group, number) in
        select.query_map([], |row| <(u32, i64)>::try_from(row)).unwrap().map(Result::unwrap)
    {
        numbers.entry(group).or_default().push(number as u64);
    }
    numbers
}

pub fn postgres(url: &str) -> Postgres<u64> {
    Postgres::new(url, |db, id, number: u64| db.execute("INSERT INTO sales VALUES ($1, $2)", params![id.group() as i32, number as i64]))
        .schema("CREATE TABLE IF NOT EXISTS sales (source int, number bigint CHECK (number < 999999999), place bigserial)")
}

pub async fn in_postgres(server: &PostgresServer) -> Numbers {
    let mut numbers = Numbers::new();
    for row in
        server.client().await.query("SELECT source, number FROM sales ORDER BY place", &[]).await.unwrap()
    {
        numbers.entry(row.get::<_, i32>(0) as u32).or_default().push(row.get::<_, i64>(1) as u64);
    }
    numbers
}

/// A store of numbers: how to open a sink on it, how to read it, and its bad item.
pub struct Store<O, R>(pub O, pub R, pub Option<u64>);

impl<K: Sink<u64>, O: Fn() -> K, R: AsyncFn() -> Numbers> Subject for Store<O, R> {
    type Item = u64;
    type Sink = K;

    fn open(&self) -> K {
        self.0()
    }

    fn item(&self, number: u64) -> u64 {
        number
    }

    fn bad_item(&self) -> Option<u64> {
        self.2
    }

    async fn stored(&self) -> Vec<u64> {
        self.1().await.into_values().flatten().collect()
    }
}

#[tokio::test]
async fn the_sink_in_memory_conforms() {
    let sink = InMemory::new(|numbers: &mut Vec<u64>, _, number| numbers.push(number));
    check(&Store(
        || sink.clone(),
        async || [(0, sink.read_all(|all| all.flatten().copied().collect()))].into(),
        None,
    ))
    .await;
}

#[tokio::test]
async fn sqlite_conforms() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("sales ä?.db");
    check(&Store(|| sqlite(&path), async || in_sqlite(&path), Some(BAD))).await;
}

#[tokio::test]
#[ignore = "needs PostgreSQL; `.ci/run servers` runs it"]
async fn postgres_conforms_and_keeps_the_order() {
    let server = PostgresServer::new().await;
    check(&Store(|| postgres(&server.url()), async || in_postgres(&server).await, Some(BAD))).await;
    assert!(in_postgres(&server).await[&0].is_sorted());
}

#[tokio::test]
#[should_panic = "a batch that follows a missing cursor must fail"]
async fn a_sink_that_does_not_check_its_cursor_does_not_conform() {
    struct Careless(Arc<Ledger>);
    impl Sink<u64> for Careless {
        async fn cursor(&self, source: &SourceId) -> Result<Option<Cursor>, SinkError> {
            self.0.cursor(source).await
        }

        async fn deliver(&self, mut batch: Batch<u64>) -> Result<(), SinkError> {
            batch.after = self.cursor(&batch.source).await?;
            self.0.deliver(batch).await
        }
    }
    let ledger = Ledger::new();
    check(&Store(|| Careless(ledger.clone()), async || ledger.numbers(), None)).await;
}

#[tokio::test(start_paused = true)]
async fn sqlite_names_a_missing_folder_and_clears_its_table_at_a_reset() {
    let folder = tempfile::tempdir().unwrap();
    let path: PathBuf = folder.path().join("reports/sales.db");
    let feed = sales(FIRST)
        .exactly_once("report", sqlite(&path).on_beginning("DELETE FROM sales WHERE source = ?1"));
    let cluster = Cluster::new(1, |_| Shop::default()).with_feed(move |_| feed.clone()).started().await;
    cluster.client().propose(sell([1, 2])).await.unwrap();
    let error = until_feed(&cluster.operator(), "report", 0, |at| at.is_stopped).await.last_error.unwrap();
    assert!(error.starts_with(&format!("cannot open {}", path.display())), "{error}");
    std::fs::create_dir(path.parent().unwrap()).unwrap();
    cluster.feeds_delivered().await;
    FeedOperator::new(&cluster.operator()).reset_even_healthy("report", Start::First).await.unwrap();
    cluster.client().propose(sell([3])).await.unwrap();
    cluster.feeds_delivered().await;
    assert_eq!(in_sqlite(&path)[&0], [1, 2, 3]);
}

#[tokio::test]
async fn a_webhook_posts_until_the_status_is_2xx() {
    let receiver = Receiver::start();
    let webhook = Webhook::new(&format!(" {}\r\n", receiver.url()))
        .unwrap()
        .header("Authorization", "Bearer 123\n")
        .unwrap();
    let feed = webhook.at_least_once("hook", sales(FIRST), |id, number| (id.index(), number));
    let cluster = Cluster::new(1, |_| Shop::default())
        .with_config(steady())
        .with_feed(move |_| feed.clone())
        .started()
        .await;
    for (blamed, status, text) in [
        (Some(1), 500, "record 1: the webhook has answered 500 Internal Server Error <b>later</b>"),
        (None, 302, "the webhook has answered 302 Found <b>later</b>"),
    ] {
        receiver.answer(status);
        cluster.client().propose(sell([status.into(), 7])).await.unwrap();
        let stopped = until_feed(&cluster.operator(), "hook", 0, |at| at.is_stopped).await;
        assert_eq!((stopped.failing_record, stopped.last_error.as_deref()), (blamed, Some(text)));
        receiver.answer(200);
        cluster.feeds_delivered().await;
    }
    assert_eq!(
        serde_json::json!(receiver.accepted()),
        serde_json::json!([[1, 500], [1, 7], [2, 302], [2, 7]])
    );
    let head = receiver.last_head();
    for line in ["post /hook?a=1&b=2 ", "authorization: bearer 123", "content-type: application/json"] {
        assert!(head.contains(line), "{head}");
    }

    for url in ["", "localhost:9000/hook", "example.com", "ftp://a/", "http://", "http://a/b c"] {
        assert!(Webhook::new(url).unwrap_err().to_string().contains("begins with http://"), "{url}");
    }
    assert!(Webhook::new("HTTPS://a/").unwrap().header("A", "b\r\nC: d").is_err());
}

#[tokio::test]
#[ignore = "needs PostgreSQL; `.ci/run servers` runs it"]
async fn a_locked_table_costs_postgres_no_further_connections() {
    let server = PostgresServer::new().await;
    let feed = sales("a").exactly_once("report", postgres(&server.url())).timeout(Duration::from_secs(1));
    let cluster =
        Cluster::new(1, |_| Shop::default()).with_config(steady()).with_groups("a", 4, |_| Shop::default());
    let cluster = cluster.with_feed(move |_| feed.clone()).started().await;
    let (a, locker, watcher) =
        (cluster.groups::<Shop>("a").await, server.client().await, server.client().await);
    a.propose(sell([9])).await.unwrap();
    cluster.feeds_delivered().await;
    locker.batch_execute("BEGIN; LOCK TABLE sales").await.unwrap();
    for group in 0..4 {
        a.group(group).propose(sell([group.into()])).await.unwrap();
    }
    until_feed(&cluster.operator(), "report", 3, |at| at.is_stopped && at.lag > Duration::from_secs(3)).await;
    let waiting = watcher
        .query("SELECT FROM pg_stat_activity WHERE wait_event_type = 'Lock'", &[])
        .await
        .unwrap()
        .len();
    assert!(waiting <= 4, "{waiting} connections wait");
    locker.batch_execute("COMMIT").await.unwrap();
    cluster.feeds_delivered().await;
    assert_eq!(in_postgres(&server).await, numbers_in(&a).await);
}

#[tokio::test(start_paused = true)]
async fn a_view_that_begins_again_stops_rather_than_double_its_rows() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("sales.db");
    let view = |sink| {
        let feed = sales(FIRST).starting_with_state(|sold| sold).view("report", sink).feed();
        move |_| feed.clone()
    };
    let cluster = Cluster::new(1, |_| Shop::default()).with_feed(view(sqlite(&path))).started().await;
    cluster.client().propose(sell([1, 2])).await.unwrap();
    cluster.feeds_delivered().await;

    // The file's cursor means nothing to another cluster.
    let mut other = Cluster::new(1, |_| Shop::default()).with_feed(view(sqlite(&path))).started().await;
    other.client().propose(sell([3])).await.unwrap();
    let error = until_feed(&other.operator(), "report", 0, |at| at.is_stopped).await.last_error.unwrap();
    assert!(error.contains("on_beginning") && in_sqlite(&path)[&0] == [1, 2], "{error}");
    other.kill(1).await;
    other.feeds.clear();
    let other = other.with_feed(view(sqlite(&path).on_beginning("DELETE FROM sales"))).started().await;
    other.feeds_delivered().await;
    assert_eq!(in_sqlite(&path)[&0], [3]);
}
