//! Safe transfers between groups: replies, the origin of a command, links that begin with a state, and new names.

use std::time::Duration;

use lovebird::feeds::{FIRST, Feed, FeedOperator, InMemory, events, link_replies};
use lovebird::services::NoService;
use lovebird::tables::{self, TableClient};
use lovebird::testing::Cluster;
use lovebird::{OnDisk, Read};
use lovebird_sqlite::View;
use lovebird_tests::in_memory::LONG;
use wallet::AnyWallet;
use wallet::{Balance, Command, Payment, Reply, WALLETS, in_memory, on_sqlite};

use crate::reshapes::site::{balance, deposit, done, on_disk, pay};
use lovebird_tests::services::counts::Owners;
use lovebird_tests::services::shop::{Ledger, Shop, numbers_in, sales, sell};

const NAMES: [&str; 5] = ["ada", "bob", "cyd", "dan", "eve"];

fn with_feed<S: lovebird::Service>(cluster: Cluster<S>, feed: Feed) -> Cluster<S> {
    cluster.with_feed(move |_| feed.clone())
}

async fn restart_all<S: lovebird::Service>(cluster: &mut Cluster<S>) {
    for id in cluster.ids() {
        cluster.shut_down(id).await;
        cluster.restart(id).await;
    }
}

async fn refunds_once<S: AnyWallet>(make: fn() -> S) {
    let cluster = Cluster::new(3, |_| NoService::default()).with_groups(WALLETS, 4, move |_| make());
    let mut cluster = wallet::links::<S>().into_iter().fold(cluster, with_feed).started().await;
    let wallets = cluster.groups::<S>(WALLETS).await.with_timeout(LONG);
    for name in NAMES {
        done(&wallets, deposit(name, 100)).await;
    }
    for victim in 1..=3 {
        for name in NAMES {
            done(&wallets, pay(name, "nobody", 7, Duration::ZERO)).await;
            done(&wallets, pay(name, "ada", 1, Duration::ZERO)).await;
        }
        cluster.kill(victim).await;
        cluster.restart(victim).await;
    }

    // A client's credit is refused. It looks like a refused credit of the link, but causes no refund.
    let forged = Payment { from: "bob".into(), to: "nobody".into(), cents: 50 };
    for command in [Command::Credit(forged.clone()), Command::Refund(forged)] {
        assert_eq!(wallets.propose(command).await.unwrap().reply, Reply::Forbidden);
    }
    cluster.feeds_delivered().await;
    for (name, cents) in NAMES.into_iter().zip([112, 97, 97, 97, 97]) {
        assert_eq!(balance(&wallets, name).await, Some(Balance { cents, waiting: 0 }), "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_refused_credit_is_refunded_once_in_memory() {
    refunds_once(in_memory::Wallet::default).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_refused_credit_is_refunded_once_on_disk() {
    refunds_once(on_disk).await;
}

#[tokio::test(start_paused = true)]
async fn the_replies_of_a_link_leave_out_clients_also_when_a_late_feed_replays_them() {
    type Wallet = in_memory::Wallet;
    let [credits, _] = wallet::links::<Wallet>();
    let cluster = Cluster::new(1, |_| NoService::default()).with_groups(WALLETS, 1, |_| Wallet::default());
    let cluster = with_feed(cluster, credits).started().await;
    let wallets = cluster.groups::<Wallet>(WALLETS).await;
    done(&wallets, deposit("ada", 100)).await;
    done(&wallets, pay("ada", "nobody", 1, Duration::ZERO)).await;
    done(&wallets, pay("ada", "ada", 2, Duration::ZERO)).await;
    cluster.feeds_delivered().await;

    let replies = InMemory::new(|all: &mut Vec<Reply>, _, (_, reply): (Command, Reply)| all.push(reply));
    let mut cluster =
        with_feed(cluster, link_replies::<Wallet>(WALLETS).exactly_once("replies", replies.clone()));
    restart_all(&mut cluster).await;
    cluster.feeds_delivered().await;
    assert_eq!(replies.read(0, Vec::clone), [Reply::NoSuchAccount, Reply::Done]);
}

/// The numbers in all groups of the name `copy`, sorted.
async fn copied<S: lovebird::Service>(cluster: &Cluster<S>) -> Vec<u64> {
    let mut numbers: Vec<u64> =
        numbers_in(&cluster.groups::<Shop>("copy").await).await.into_values().flatten().collect();
    numbers.sort_unstable();
    numbers
}

#[tokio::test(start_paused = true)]
async fn a_link_begins_with_one_state_even_if_its_node_dies() {
    for kill_after_ms in [0, 5, 20, 80, 300, 1_000] {
        let cluster =
            Cluster::new(3, |_| Shop::default()).with_groups("copy", 3, |_| Shop::default()).started().await;
        let shop = cluster.client().with_timeout(LONG);
        shop.propose(sell(0..50)).await.unwrap();
        let link = sales(FIRST)
            .starting_with_state(|sold| sold)
            .link::<Shop, _>("copy", "copy", |number| [sell([number])]);
        let mut cluster = with_feed(cluster, link);
        restart_all(&mut cluster).await;
        for victim in 1..=3 {
            tokio::time::sleep(Duration::from_millis(kill_after_ms)).await;
            cluster.kill(victim).await;
            shop.propose(sell([49 + victim])).await.unwrap();
            cluster.restart(victim).await;
        }
        cluster.feeds_delivered().await;
        assert_eq!(copied(&cluster).await, Vec::from_iter(0..53), "with kills after {kill_after_ms} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn a_link_begins_with_the_rows_of_a_table() {
    let cluster =
        Cluster::new(1, |_| Owners::default()).with_groups("copy", 2, |_| Shop::default()).started().await;
    let table = TableClient::from(cluster.client().with_timeout(LONG));
    for (key, value) in [("a", 10), ("b", 20), ("c", 30), ("b", 21)] {
        table.put(key, &value).await.unwrap();
    }
    table.delete("a").await.unwrap();
    let link = tables::changes::<Owners>(FIRST)
        .link::<Shop, _>("copy", "copy", |change| change.value.map(|value| sell([value])));
    let mut cluster = with_feed(cluster, link);
    restart_all(&mut cluster).await;
    cluster.feeds_delivered().await;
    table.put("d", &40).await.unwrap();
    restart_all(&mut cluster).await;
    cluster.feeds_delivered().await;
    assert_eq!(copied(&cluster).await, [21, 30, 40]);
}

#[tokio::test]
async fn a_sink_and_a_link_begin_with_a_state_on_disk() {
    type Disk = OnDisk<on_sqlite::Wallet>;
    let cluster = Cluster::new(1, |_| on_disk()).with_groups("copy", 2, |_| Shop::default()).started().await;
    let client = cluster.client().with_timeout(LONG);
    client.propose(deposit("ada", 100)).await.unwrap();
    client.propose(pay("ada", "bob", 10, Duration::ZERO)).await.unwrap();

    let balances = |db: &View| {
        let mut select = db.prepare("SELECT name, cents FROM accounts")?;
        let rows = select
            .query_map([], |row| Ok(Payment { from: String::new(), to: row.get(0)?, cents: row.get(1)? }))?;
        Ok(rows.collect::<Result<Vec<_>, _>>()?)
    };
    let source = events::<Disk, Payment>(FIRST).starting_with_store(balances);
    let sink = InMemory::new(|all: &mut Vec<u32>, _, payment: Payment| all.push(payment.cents));
    let link = source.clone().link::<Shop, _>("copy", "copy", |payment| [sell([payment.cents.into()])]);
    let mut cluster = with_feed(with_feed(cluster, link), source.exactly_once("report", sink.clone()));
    restart_all(&mut cluster).await;
    cluster.feeds_delivered().await;
    client.propose(pay("ada", "bob", 5, Duration::ZERO)).await.unwrap();
    cluster.feeds_delivered().await;
    assert_eq!((sink.read(0, Vec::clone), copied(&cluster).await), (vec![90, 5], vec![5, 90]));
    assert_eq!(client.query("ada".into(), Read::Linearizable).await.unwrap().answer.unwrap().cents, 85);
}

#[tokio::test(start_paused = true)]
async fn feeds_get_new_names_in_a_rolling_restart_and_repeat_nothing() {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering};

    let (ledger, upgraded) = (Ledger::new(), Arc::new(AtomicU64::new(0)));
    let (sink, newest) = (ledger.clone(), upgraded.clone());
    let cluster = Cluster::new(3, |_| Shop::default()).with_groups("copy", 2, |_| Shop::default());
    let cluster = cluster.with_plan(move |id, plan| {
        let link = |name| sales(FIRST).link::<Shop, _>(name, "copy", |number| [sell([number])]);
        let report = |name| sales(FIRST).exactly_once(name, sink.clone());
        let feeds = match id <= newest.load(Ordering::Relaxed) {
            true => [link("mirror").formerly("copy"), report("audit").formerly("report")],
            false => [link("copy"), report("report")],
        };
        feeds.into_iter().for_each(|feed| plan.add(feed));
    });
    let mut cluster = cluster.started().await;
    for id in 1..=3 {
        cluster.client().with_timeout(LONG).propose(sell([id])).await.unwrap();
        cluster.feeds_delivered().await;
        upgraded.store(id, Ordering::Relaxed);
        cluster.shut_down(id).await;
        cluster.restart(id).await;
    }
    cluster.client().with_timeout(LONG).propose(sell([4])).await.unwrap();
    cluster.feeds_delivered().await;
    assert_eq!((ledger.first(), copied(&cluster).await), (vec![1, 2, 3, 4], vec![1, 2, 3, 4]));

    let operator = cluster.operator();
    FeedOperator::new(&operator).pause("mirror").await.unwrap();
    let mut names = Vec::from_iter(
        FeedOperator::new(&operator).status().await.unwrap().into_iter().map(|feed| feed.name),
    );
    names.sort();
    assert_eq!(names, ["audit", "mirror"]);
}
