//! Services that run their callers' SQL: the version of the rules, and reads that must not harm the node.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use lovebird::settings::Config;
use lovebird::store::Result;
use lovebird::{Client, Context, DiskStateMachine, OnDisk, Read};
use lovebird_sqlite::{SqliteStore, Transaction, View};
use lovebird_storage::{Disk, RealDisk};
use lovebird_tests::harness::ports::free_address;
use lovebird_tests::in_memory::{Cluster, LONG, steady, until};
use lovebird_tests::services::fragile::assert_skipped;

use super::small_disk::{on_small_disk, run_in_all};

#[derive(Clone, Default)]
pub struct Sql {
    running_queries: Arc<AtomicU64>,
}

impl DiskStateMachine for Sql {
    type Store = SqliteStore;
    type Command = String;
    /// The first value, or the error.
    type Reply = String;
    type Query = String;
    type Answer = String;

    const VERSION: u32 = 2;

    fn migrate(&self, db: &mut Transaction, version: u32) -> Result<()> {
        Ok(db.execute_batch(match version {
            1 => "CREATE TABLE orders (id INTEGER PRIMARY KEY, text); CREATE TABLE other (a)",
            _ => "CREATE TABLE items (id REFERENCES orders DEFERRABLE INITIALLY DEFERRED)",
        })?)
    }

    fn apply(&self, db: &mut Transaction, context: &Context, sql: String) -> Result<String> {
        let result = db.atomically(|| {
            context.emit(&context.index());
            db.query_row(&sql, [], |row| row.get(0))
        });
        Ok(result.unwrap_or_else(|error| error.to_string()))
    }

    fn query(&self, db: &View, _: &Context, sql: String) -> Result<String> {
        self.running_queries.fetch_add(1, Ordering::SeqCst);
        let result = db.query_row(&sql, [], |row| row.get(0));
        self.running_queries.fetch_sub(1, Ordering::SeqCst);
        Ok(result?)
    }
}

pub type Service = OnDisk<Sql>;

/// Nodes on real disks, which repair themselves.
pub async fn started(size: u64, service: &Sql, options: Config) -> Cluster<Service> {
    let service = service.clone();
    let cluster = Cluster::new(size, move |_| OnDisk::new(service.clone())).with_config(options);
    cluster.on_machine(tempfile::tempdir().unwrap(), free_address, |_, builder| builder).started().await
}

pub async fn run(client: &Client<Service>, sql: &str) -> String {
    client.clone().with_timeout(LONG).propose(sql.to_owned()).await.unwrap().reply
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_switches_to_the_rules_that_undo_events_and_a_new_store_follows_them() {
    let mut cluster = started(1, &Sql::default(), steady()).await;
    let client = cluster.node(1).client();
    assert_eq!(
        run(&client, "INSERT INTO items VALUES (1) RETURNING 'done'").await,
        "FOREIGN KEY constraint failed"
    );
    run(&client, "SELECT 'done'").await;
    for _ in 0..2 {
        let mut outputs = cluster.node(1).client().outputs::<u64>(1);
        assert!(outputs.next().await.unwrap().events.is_empty());
        assert_eq!(outputs.next().await.unwrap().events, [2]);
        cluster.kill(1).await;
        std::fs::remove_dir_all(cluster.data_dir(1).join("stores")).unwrap();
        cluster.restart(1).await;
    }
    cluster.kill_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_query_ends_at_its_deadline() {
    let service = Sql::default();
    let mut cluster = started(1, &service, steady()).await;
    let client = cluster.node(1).client().with_timeout(Duration::from_millis(300));
    let endless = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT max(i) FROM n";
    client.query(endless.to_owned(), Read::Stale).await.unwrap_err();
    until("the query has ended", || (service.running_queries.load(Ordering::SeqCst) == 0).then_some(()))
        .await;
    assert_eq!(run(&client, "SELECT 'alive'").await, "alive");
    cluster.kill_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_replies_leave_the_store_although_their_commands_are_small() {
    let options = Config { snapshot_bytes: 500_000, keep_bytes: 500_000, ..steady() };
    let mut cluster = started(1, &Sql::default(), options).await;
    let node = cluster.node(1);
    for _ in 0..50 {
        run(&node.client(), "SELECT hex(zeroblob(50000))").await;
    }
    until("the log has dropped most records", || (node.status().first > 35).then_some(())).await;
    run(&node.client(), "SELECT 'the next commit removes their replies'").await;
    let file = tempfile::NamedTempFile::new().unwrap();
    node.export_store(0, file.reopen().unwrap()).await.unwrap();
    let copy = lovebird_sqlite::rusqlite::Connection::open(&file).unwrap();
    let kept: u32 =
        copy.query_row("SELECT sum(length(note)) FROM lovebird_notes", [], |row| row.get(0)).unwrap();
    // The replies took 5 MB, and the log still has at most 1.5 MB of them. The replies of one transaction leave together, and a
    // transaction ends at about 1 MB. So that much more may stay.
    assert!(kept < 3_000_000, "{kept} bytes");
    cluster.kill_all().await;
}

/// Runs `test` once all shards take commands.
fn with_shards(count: u32, test: impl AsyncFnOnce(&[Client<Service>], &Path)) {
    let make = || OnDisk::new(Sql::default());
    on_small_disk(count, make, async |node| {
        for shard in &node.shards {
            assert_eq!(run(shard, "SELECT 'ready'").await, "ready");
        }
        test(&node.shards, &node.disk).await;
    });
}

#[test]
#[ignore = "slow"]
fn endless_commands_in_several_shards_at_once_leave_the_floor() {
    const ENDLESS: &str = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) \
                           INSERT INTO other SELECT zeroblob(100000) FROM n";
    with_shards(4, async |shards, disk| {
        let errors = run_in_all(shards, ENDLESS.to_owned(), disk).await;
        assert_eq!(errors.len(), shards.len());
        errors.iter().for_each(assert_skipped);
    });
}

#[test]
#[ignore = "slow"]
fn a_replica_without_a_store_waits_for_room_and_leaves_the_last_floor_to_the_others() {
    let make = || OnDisk::new(Sql::default());
    on_small_disk(1, make, async |node| {
        assert_eq!(run(&node.shards[0], "INSERT INTO other VALUES ('7') RETURNING a").await, "7");
        node.cluster.shut_down(1).await;
        let stores = node.cluster.data_dir(1).join("stores/group-2");
        std::fs::remove_dir_all(&stores).unwrap();
        // Half a floor is left.
        let (filler, free) = (node.disk.join("filler"), RealDisk.free_bytes(&node.disk).unwrap());
        std::fs::write(&filler, vec![1; free as usize - (1300 << 10)]).unwrap();

        node.cluster.restart(1).await;
        let is_told = |text: &String| text.contains("shards/0 cannot create its store");
        let operator = lovebird::operate([node.cluster.address(1)]);
        let told = async {
            while !operator.reports().await.remove(0).1.unwrap().troubles.iter().any(is_told) {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(LONG, told).await.expect("the node says why it waits");
        assert_eq!(std::fs::read_dir(&stores).map_or(0, Iterator::count), 0);
        std::fs::remove_file(filler).unwrap();
        node.connect(1).await;
        assert_eq!(run(&node.shards[0], "SELECT a FROM other").await, "7");
    });
}

/// Each command leaves 3 MB in SQLite's cache. A few of them fit on the disk, but not all together.
#[test]
#[ignore = "slow"]
fn commands_that_fit_into_the_caches_of_many_shards_leave_the_floor() {
    // The later rows of `n` only take time, so that the commands overlap. Without a row to return, the service would undo them.
    const CACHED: &str = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 300000) \
                          INSERT INTO other SELECT randomblob(100000) FROM n WHERE i <= 30 RETURNING 'kept'";
    with_shards(12, async |shards, disk| {
        let ballast = RealDisk.free_bytes(disk).unwrap() - (24 << 20);
        std::fs::write(disk.join("ballast"), vec![1; ballast as usize]).unwrap();
        let errors = run_in_all(shards, CACHED.to_owned(), disk).await;
        assert!(!errors.is_empty(), "the disk is too large for this test");
        errors.iter().for_each(assert_skipped);
    });
}
