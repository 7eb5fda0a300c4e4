//! What comes along: states, keys, timers, links, sinks and jobs.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use lovebird::feeds::{FIRST, FeedOperator, InMemory, Start, events};
use lovebird::shards::directory::FEEDS_NAME;
use lovebird::tables::{DiskTable, Table, TableClient};
use lovebird::{NodeBuilder, OnDisk, OnceKey, Read, Service};
use lovebird_redb::RedbStore;
use lovebird_sqlite::SqliteStore;
use lovebird_storage::disk::read_exact_at;
use lovebird_storage::{Disk, MemoryDisk};
use lovebird_tests::in_memory::LONG;
use wallet::AnyWallet;
use wallet::{Balance, Command, Payment, WALLETS, in_memory, on_sqlite};

use super::site::*;
use lovebird_tests::services::shop::{Numbers, Shop, numbers_in, sales, sell};

const NAMES: [&str; 8] = ["ada", "bob", "cyd", "dan", "eve", "fay", "gus", "hal"];
const NOW: Duration = Duration::ZERO;
const NEXT_WEEK: Duration = Duration::from_secs(7 * 24 * 3600);

/// Each account pays the next one, and someone without an account. All amounts differ.
async fn round<S: AnyWallet>(site: &Site<impl Service>, paid: &mut Vec<(OnceKey, Command, u64)>) {
    let wallets = site.groups::<S>(WALLETS).await;
    for (number, from) in NAMES.iter().enumerate() {
        for to in [NAMES[(number + 1) % NAMES.len()], "nobody"] {
            let cents = paid.len() as u32 + 1;
            let (key, command) = (OnceKey::plain(format!("payment-{cents}")), pay(from, to, cents, NOW));
            let index = wallets.propose_once(&key, command.clone()).await.unwrap().index;
            paid.push((key, command, index));
        }
    }
}

async fn assert_exact<S: AnyWallet>(
    site: &Site<impl Service>,
    paid: &[(OnceKey, Command, u64)],
    sink: &Sent,
) {
    let wallets = site.groups::<S>(WALLETS).await;
    for (key, command, index) in paid {
        assert_eq!(wallets.propose_once(key, command.clone()).await.unwrap().index, *index);
    }
    let payments = paid.iter().filter_map(|(_, command, _)| match command {
        Command::Pay { payment, .. } if payment.to != "nobody" => Some(payment),
        _ => None,
    });
    for name in NAMES {
        let change =
            |it: &Payment| i64::from(it.cents) * (i64::from(it.to == name) - i64::from(it.from == name));
        let cents = 9_000 + payments.clone().map(change).sum::<i64>();
        becomes(Some(Balance { cents, waiting: 1_000 }), async || balance(&wallets, name).await).await;
    }
    let count = paid.len() as u32;
    becomes(Vec::from_iter(1..=count), async || amounts(sink)).await;
    becomes(u64::from(count * (count + 1) / 2), async || site.turnover().await).await;
    site.assert_healthy_feeds().await;
}

#[tokio::test]
async fn the_wallet_moves_to_disk_and_into_four_and_eight_groups() {
    type Disk = OnDisk<on_sqlite::Wallet>;
    let (sink, mut paid) = (sent(), Vec::new());
    let site = Site::new(reported_wallets(in_memory::Wallet::default, 1, &sink), 4).await;
    let wallets = site.groups::<in_memory::Wallet>(WALLETS).await;
    for name in NAMES {
        done(&wallets, deposit(name, 10_000)).await;
        done(&wallets, pay(name, "ada", 1_000, NEXT_WEEK)).await;
    }
    round::<in_memory::Wallet>(&site, &mut paid).await;

    let mut site = site;
    for count in [1, 4, 8] {
        site = site.reshape(reported_wallets(on_disk, count, &sink)).await;
        assert_eq!(site.groups::<Disk>(WALLETS).await.count(), count);
        assert_exact::<Disk>(&site, &paid, &sink).await;
        round::<Disk>(&site, &mut paid).await;
    }
    let site = site.restart(reported_wallets(on_disk, 8, &sink)).await;
    assert_exact::<Disk>(&site, &paid, &sink).await;
    site.stop().await;
}

#[tokio::test]
async fn a_timer_that_is_due_during_the_stop_fires_once_in_the_new_cluster() {
    let sink = sent();
    let site = Site::new(reported_wallets(on_disk, 2, &sink), 4).await;
    let wallets = site.groups(WALLETS).await;
    let successor = Successor::new(reported_wallets(on_disk, 4, &sink));
    for (cents, name) in (1..).zip(NAMES) {
        done::<OnDisk<on_sqlite::Wallet>>(&wallets, deposit(name, 100)).await;
        done(&wallets, pay(name, "ada", cents, Duration::from_secs(2))).await;
    }
    successor.reshape().run([&site.address]).await.unwrap();
    let before = amounts(&sink);
    tokio::time::sleep(Duration::from_millis(2_200)).await;
    assert_eq!(amounts(&sink), before, "the retired cluster has fired a timer");
    site.stop().await;

    let site = successor.start().await;
    let wallets = site.groups::<OnDisk<on_sqlite::Wallet>>(WALLETS).await;
    becomes(Some(Balance { cents: 135, waiting: 0 }), async || balance(&wallets, "ada").await).await;
    becomes(Vec::from_iter(1..=8), async || amounts(&sink)).await;
    site.stop().await;
}

#[tokio::test]
async fn the_first_state_machine_moves_into_groups_and_then_refuses_calls() {
    type Old = in_memory::Wallet;
    let (sink, key) = (sent(), OnceKey::plain("payment"));
    let payments = events::<Old, Payment>(FIRST);
    let credits =
        payments.clone().link_to_first::<Old, _>("credits", |payment| Some(Command::Credit(payment)));
    let old =
        NodeBuilder::new(Old::default).feed(credits).feed(payments.exactly_once("report", sink.clone()));
    let site = Site::new(old, 2).await;
    let client = site.node.client().with_timeout(LONG);
    for name in NAMES {
        client.propose(deposit(name, 100)).await.unwrap();
    }
    let first = client.propose_once(&key, pay("ada", "bob", 1, NOW)).await.unwrap();

    let [credits, _] = wallet::links::<OnDisk<on_sqlite::Wallet>>();
    let report = events::<OnDisk<on_sqlite::Wallet>, Payment>(WALLETS).exactly_once("report", sink.clone());
    let new = NodeBuilder::new(on_disk).groups(WALLETS, 4, |_| on_disk()).feed(credits).feed(report);
    let successor = Successor::new(new);
    let report = successor.reshape().first_into(WALLETS).run([&site.address]).await.unwrap();
    assert_eq!(report.changes, ["From the unsharded service in memory to 4 groups of wallets in sqlite."]);
    site.stop().await;

    let site = successor.start().await;
    let wallets = site.groups::<OnDisk<on_sqlite::Wallet>>(WALLETS).await;
    assert_eq!(wallets.propose_once(&key, pay("ada", "bob", 1, NOW)).await.unwrap().index, first.index);
    for (cents, name) in (2..).zip(NAMES) {
        done(&wallets, pay(name, "bob", cents, NOW)).await;
    }
    becomes(Some(Balance { cents: 142, waiting: 0 }), async || balance(&wallets, "bob").await).await;
    becomes(Vec::from_iter(1..=9), async || amounts(&sink)).await;

    let first = site.node.client().with_timeout(LONG);
    let refusals = [
        first.propose(deposit("ada", 1)).await.unwrap_err().to_string(),
        first.query("ada".into(), Read::Linearizable).await.unwrap_err().to_string(),
        first.subscribe_from_oldest().next().await.map(drop).unwrap_err().to_string(),
    ];
    assert!(refusals.iter().all(|text| text.contains("has moved this service into groups")), "{refusals:?}");
    site.stop().await;
}

#[tokio::test]
async fn a_subscriber_cannot_continue_in_a_group_that_was_split() {
    let site = Site::new(wallets(on_disk, 1), 2).await;
    let old = site.groups::<OnDisk<on_sqlite::Wallet>>(WALLETS).await;
    done(&old, deposit("ada", 1)).await;
    let mut subscription = old.group(0).subscribe(1);
    subscription.next().await.unwrap();
    let position = subscription.position().unwrap();

    let site = site.reshape(wallets(on_disk, 2)).await;
    let new = site.groups::<OnDisk<on_sqlite::Wallet>>(WALLETS).await;
    for name in NAMES {
        done(&new, deposit(name, 1)).await;
    }
    for number in 0..2 {
        let event = new.group(number).subscribe_after(position).next().await;
        assert!(event.is_err(), "group {number} continues the old position");
    }
    site.stop().await;
}

/// Copies a folder or a file to the same path on the real disk.
fn copy_out(disk: &MemoryDisk, path: &Path) {
    if let Ok(names) = disk.list(path) {
        std::fs::create_dir_all(path).unwrap();
        return names.iter().for_each(|name| copy_out(disk, &path.join(name)));
    }
    let file = disk.open(path).unwrap();
    let mut bytes = vec![0; file.len().unwrap() as usize];
    read_exact_at(&*file, 0, &mut bytes).unwrap();
    std::fs::write(path, bytes).unwrap();
}

#[tokio::test]
async fn siblings_share_their_parent_on_a_simulated_disk_and_their_data_outlasts_a_power_loss() {
    let site = Site::new(wallets(on_disk, 2), 2).await;
    let old = site.groups::<OnDisk<on_sqlite::Wallet>>(WALLETS).await;
    for name in NAMES {
        done(&old, deposit(name, 7)).await;
    }

    let (successor, disk) = (Successor::new(wallets(on_disk, 8)), MemoryDisk::new());
    let folder = successor.folder.path().to_owned();
    disk.create_dir(&folder).unwrap();
    let (watched, new, kept) =
        (disk.mount(), folder.join("lovebird-reshape/new"), Arc::new(AtomicU32::new(0)));
    let counter = kept.clone();
    let count_kept_parents = move |line: &str| {
        if line.starts_with("Converted")
            && watched.list(&new).unwrap().iter().any(|name| name.starts_with("parent-"))
        {
            counter.fetch_add(1, Ordering::Relaxed);
        }
    };
    let reshape = successor.reshape().with_disk(Arc::new(disk.mount())).on_progress(count_kept_parents);
    reshape.run([&site.address]).await.unwrap();
    assert_eq!(kept.load(Ordering::Relaxed), 8);
    site.stop().await;

    disk.crash();
    copy_out(&disk.mount(), &folder.join("data"));
    let site = successor.start().await;
    let new = site.groups::<OnDisk<on_sqlite::Wallet>>(WALLETS).await;
    for name in NAMES {
        assert_eq!(balance(&new, name).await.unwrap().cents, 7);
    }
    site.stop().await;
}

#[tokio::test]
async fn a_table_needs_no_methods() {
    type Memory = Table<(String, u32), u64>;
    type Redb = DiskTable<(String, u32), u64, RedbStore>;
    type Sqlite = DiskTable<(String, u32), u64, SqliteStore>;
    fn program<T: Service + Default>(count: u32) -> NodeBuilder<lovebird::services::NoService> {
        NodeBuilder::only_groups().groups("rows", count, |_| T::default())
    }
    macro_rules! assert_rows {
        ($site:expr, $table:ty, $rows:expr) => {{
            let table = TableClient::from($site.groups::<$table>("rows").await);
            let (mut pages, mut found) = (table.range(..), Vec::new());
            while let Some(page) = pages.next().await.unwrap() {
                found.extend(page.into_iter().map(|row| (row.key, row.value, row.version)));
            }
            assert_eq!(found, $rows);
            for (key, value, _) in &found {
                assert_eq!(table.get(key).await.unwrap(), Some(*value));
            }
        }};
    }
    macro_rules! grow {
        ($table:ty) => {{
            let site = Site::new(program::<Memory>(1), 0).await;
            let (table, mut rows) = (TableClient::from(site.groups::<Memory>("rows").await), Vec::new());
            for (name, number) in NAMES.iter().flat_map(|name| [(name, 1), (name, 2)]) {
                let (key, value) = ((name.to_string(), number), rows.len() as u64);
                table.put(&key, &value).await.unwrap();
                rows.push((key, value, value + 1));
            }
            let site = site.reshape(program::<Memory>(2)).await;
            assert_rows!(site, Memory, rows);
            let site = site.reshape(program::<$table>(4)).await;
            assert_rows!(site, $table, rows);
            let site = site.reshape(program::<$table>(8)).await;
            assert_rows!(site, $table, rows);
            site.stop().await;
        }};
    }
    grow!(Redb);
    grow!(Sqlite);
}

#[tokio::test]
async fn after_a_split_a_sink_is_first_reset_as_a_whole() {
    let sink = InMemory::new(|numbers: &mut Vec<u64>, _, number: u64| numbers.push(number));
    let program = |count| {
        let report = sales("shops").starting_with_state(|sold| sold).exactly_once("report", sink.clone());
        NodeBuilder::only_groups().groups("shops", count, |_| Shop::default()).feed(report)
    };
    let site = Site::new(program(1), 1).await;
    for number in 0..10 {
        site.groups::<Shop>("shops").await.propose(sell([number])).await.unwrap();
    }
    let site = site.reshape(program(2)).await;
    let registry = site.groups::<Shop>("shops").await.directory().names[FEEDS_NAME].first;
    site.operator().for_group(registry).take_snapshot().await.unwrap();
    let site = site.restart(program(2)).await;
    let (shops, operator) = (site.groups::<Shop>("shops").await, site.operator());

    let error = FeedOperator::new(&operator).reset("report", Some(1), Start::State).await.unwrap_err();
    assert!(error.to_string().contains("reset all its groups"), "{error}");
    FeedOperator::new(&operator).reset_even_healthy("report", Start::State).await.unwrap();
    let reported = async || Numbers::from([0, 1].map(|group| (group, sink.read(group, Vec::clone))));
    becomes(numbers_in(&shops).await, reported).await;
    FeedOperator::new(&operator).reset("report", Some(1), Start::State).await.unwrap();
    site.stop().await;
}
