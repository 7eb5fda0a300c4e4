//! Three linked names and the three ready sinks, with real processes, while nodes and sinks are killed and a disk is replaced.
//!
//! `LOVEBIRD_FEEDS_SECONDS` sets the duration, and `LOVEBIRD_SEED` the faults. The nodes run this test program.

use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lovebird::shards::connect_groups;
use lovebird::{NodeBuilder, operate};
use lovebird_tests::harness::ports;
use lovebird_tests::harness::process::Process;
use lovebird_tests::harness::soak::{Rng, setting};
use lovebird_tests::harness::webhook::Receiver;
use lovebird_tests::in_memory::LONG;
use lovebird_webhook::Webhook;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::servers::PostgresServer;
use super::sinks::{in_postgres, in_sqlite, postgres, sqlite};
use lovebird_tests::services::shop::*;

const VARIABLE: &str = "LOVEBIRD_FEEDS_NODE";

#[derive(Serialize, Deserialize)]
struct Setup {
    folder: PathBuf,
    addresses: Vec<String>,
    postgres: String,
    webhook: String,
}

impl Setup {
    fn data(&self, id: u64) -> PathBuf {
        self.folder.join(id.to_string())
    }

    fn spawn(&self, id: u64, replaces: bool) -> Process {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.env(VARIABLE, serde_json::json!((self, id, replaces)).to_string());
        command.args(["--ignored", "--nocapture", "three_linked_names_and_three_sinks"]);
        Process::logged(&mut command, &self.folder.join(format!("{id}.log")))
    }

    async fn serve(self, id: u64, replaces: bool) {
        let link = |from: &str, to: &str| {
            sales(from).link::<Shop, _>(format!("to-{to}"), to, |number| [sell([number])])
        };
        let builder =
            NodeBuilder::new(Shop::default).cluster("shop").id(id).listen(&self.addresses[id as usize - 1]);
        let builder =
            (1..).zip(&self.addresses).fold(builder, |builder, (id, address)| builder.member(id, address));
        let builder = [("a", 3), ("b", 2), ("c", 2)]
            .into_iter()
            .fold(builder, |builder, (name, count)| builder.groups(name, count, |_| Shop::default()));
        let builder = builder
            .data_dir(self.data(id))
            .snapshot_every(300, u64::MAX)
            .keep_records(10)
            .feed(link("a", "b"))
            .feed(link("b", "c"))
            // All nodes are on one machine, so they can share the file.
            .feed(sales("a").exactly_once("sqlite", sqlite(&self.folder.join("sales.db"))))
            .feed(sales("b").exactly_once("postgres", postgres(&self.postgres)))
            .feed(
                Webhook::new(&self.webhook)
                    .unwrap()
                    .at_least_once("webhook", sales("c"), |id, number| (id.group(), number)),
            );
        let node = if replaces { builder.replace() } else { builder }.start().await.unwrap();
        panic!("the node has stopped: {}", node.stopped().await);
    }

    /// Waits until a node has its place in all groups.
    async fn until_settled(&self, id: u64) {
        let (operator, deadline) = (operate([&self.addresses[id as usize - 1]]), Instant::now() + 2 * LONG);
        loop {
            let is_ready = |report: lovebird::status::Report| {
                report.health == lovebird::status::Health::Ready && report.status.voters().len() == 3
            };
            let is_placed = |report: lovebird::status::GroupsReport| {
                report
                    .replicas
                    .iter()
                    .filter(|replica| replica.group > 1 && replica.role != lovebird::status::Role::Learner)
                    .count()
                    == 8
                    && report.directory.is_some_and(|directory| directory.unsettled().count() == 0)
            };
            if operator.reports().await.remove(0).1.is_ok_and(is_ready)
                && operator.groups().await.remove(0).1.is_ok_and(is_placed)
            {
                return;
            }
            assert!(Instant::now() < deadline, "node {id} does not join all groups");
            sleep(Duration::from_millis(200)).await;
        }
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL; `.ci/run servers` runs it"]
async fn three_linked_names_and_three_sinks_get_every_record() {
    if let Ok(text) = std::env::var(VARIABLE) {
        let (setup, id, replaces): (Setup, _, _) = serde_json::from_str(&text).unwrap();
        return setup.serve(id, replaces).await;
    }
    let (folder, receiver, mut server) =
        (tempfile::tempdir().unwrap(), Receiver::start(), PostgresServer::new().await);
    let addresses = Vec::from_iter((0..3).map(|_| ports::free_address()));
    let setup = Setup {
        folder: folder.path().to_owned(),
        addresses: addresses.clone(),
        postgres: server.url(),
        webhook: receiver.url(),
    };
    let mut nodes = [1, 2, 3].map(|id| setup.spawn(id, false));
    for id in 1..=3 {
        setup.until_settled(id).await;
    }
    let groups =
        async |name| connect_groups::<Shop>("shop", &addresses, name).await.unwrap().with_timeout(2 * LONG);
    let (a, ends) = (groups("a").await, Arc::new(AtomicBool::new(false)));
    let writer = tokio::spawn({
        let (a, ends) = (a.clone(), ends.clone());
        async move {
            let mut count = 0;
            while !ends.load(Ordering::Relaxed) {
                let sales = (0..5).map(|at| a.propose(sell([count + 2 * at, count + 2 * at + 1])));
                futures_util::future::try_join_all(sales).await.unwrap();
                count += 10;
                sleep(Duration::from_millis(50)).await;
            }
            count
        }
    });

    let (mut rng, duration) = (
        Rng(setting("LOVEBIRD_SEED").unwrap_or(1)),
        Duration::from_secs(setting("LOVEBIRD_FEEDS_SECONDS").unwrap_or(12)),
    );
    let (began, mut kills, mut replaced) = (Instant::now(), 0, false);
    while began.elapsed() < duration || !replaced {
        let (id, replaces) = (1 + rng.below(3), !replaced && began.elapsed() > duration / 2);
        if replaces {
            for id in 1..=3 {
                setup.until_settled(id).await;
            }
        }
        nodes[id as usize - 1].kill();
        match kills % 3 {
            0 => server.crash(),
            1 => receiver.answer([0, 500][rng.below(2) as usize]),
            _ => {}
        }
        sleep(Duration::from_millis(rng.below(2000))).await;
        if replaces {
            std::fs::remove_dir_all(setup.data(id)).unwrap();
        }
        nodes[id as usize - 1] = setup.spawn(id, replaces);
        if kills % 3 == 0 {
            server.start().await;
        }
        receiver.answer(200);
        if replaces {
            setup.until_settled(id).await;
        }
        (kills, replaced) = (kills + 1, replaced || replaces);
        sleep(Duration::from_millis(1000 + rng.below(2000))).await;
    }
    ends.store(true, Ordering::Relaxed);
    let (count, operator) = (writer.await.unwrap(), operate(&addresses));

    // In the order of the chain, so that each log has its end by then.
    for (feed, name) in [("to-b", "a"), ("sqlite", "a"), ("to-c", "b"), ("postgres", "b"), ("webhook", "c")] {
        let source = groups(name).await;
        for group in 0..source.count() {
            let end = source.group(group).query((), lovebird::Read::Linearizable).await.unwrap().index;
            until_feed(&operator, feed, group, |at| at.cursor == end).await;
        }
    }
    let (a, b, c) =
        (numbers_in(&a).await, numbers_in(&groups("b").await).await, numbers_in(&groups("c").await).await);
    assert_eq!(a.values().flatten().count() as u64, count);
    assert_linked(&a, &b);
    assert_linked(&b, &c);
    assert!(in_sqlite(&folder.path().join("sales.db")) == a, "SQLite differs");
    assert!(in_postgres(&server).await == b, "PostgreSQL differs");
    let mut posted = Numbers::new();
    for (group, number) in
        receiver.accepted().into_iter().map(|element| serde_json::from_value(element).unwrap())
    {
        posted.entry(group).or_default().push(number);
    }
    let repeats = posted.values().flatten().count() as u64 - count;
    assert!(first_deliveries(posted) == c, "the webhook's items differ");
    println!("{count} sales, {kills} kills in {:?}, {repeats} repeats at the webhook", began.elapsed());
}
