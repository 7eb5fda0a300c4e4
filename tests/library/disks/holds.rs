//! What holds the log of a node whose disk is small.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lovebird::ProposeError;
use lovebird::feeds::{FIRST, FeedOperator};
use lovebird::settings::Config;
use lovebird_core::ports::transport::backups::BackupHold;
use lovebird_core::ports::transport::calls;
use lovebird_tests::in_memory::{ALL, Cluster, steady};
use lovebird_tests::network::{Fault, faulty_network};
use lovebird_tests::services::shop::*;
use tokio::time::{Instant, sleep};

const DISK_BYTES: u64 = 2 << 20;
const COMMAND_BYTES: u64 = 8 << 10;

fn small_node() -> Cluster<Shop> {
    let options = Config { snapshot_records: 10, keep_records: 2, ..steady() };
    let cluster = Cluster::new(1, Shop::for_node).with_config(options.clone());
    cluster.disk(1).set_size(Some(DISK_BYTES));
    cluster
}

/// Begins or renews the hold of a backup that never copies anything.
async fn hold(cluster: &Cluster<Shop>) {
    let hold = BackupHold { backup: 7, copied: Some(BTreeMap::new()) };
    calls::cut(&*cluster.node(1).endpoint(), 0, Some(hold), false).await.unwrap();
}

async fn write(cluster: &Cluster<Shop>, bytes: u64) -> Result<(), ProposeError> {
    let client = cluster.client_at("writer", &[1]);
    for number in 0..bytes / COMMAND_BYTES {
        client.propose(Sell { padding: "x".repeat(COMMAND_BYTES as usize), ..sell([number]) }).await?;
        sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_stuck_backup_holds_the_log_only_while_that_costs_no_command() {
    let cluster = small_node().started().await;
    for round in 0..12 {
        hold(&cluster).await;
        write(&cluster, DISK_BYTES / 8).await.unwrap();
        assert!(round > 1 || cluster.node(1).status().first == 1, "the hold has yielded too early");
    }

    // Once there is room, the same hold counts again.
    cluster.disk(1).set_size(Some(10 * DISK_BYTES));
    sleep(Duration::from_secs(3)).await;
    let last = cluster.node(1).status().last;
    write(&cluster, DISK_BYTES / 8).await.unwrap();
    assert!(cluster.node(1).status().first <= last);
}

#[tokio::test(start_paused = true)]
async fn the_hold_of_a_killed_tool_ends_within_a_minute() {
    let cluster = small_node().started().await;
    hold(&cluster).await;
    write(&cluster, DISK_BYTES / 8).await.unwrap();
    // The tool of release 0.2.2 pauses for 30 s between two renewals, and each may take 15 s.
    sleep(Duration::from_secs(45)).await;
    assert_eq!(cluster.node(1).status().first, 1);
    sleep(Duration::from_secs(15)).await;
    assert!(cluster.node(1).status().first > 1);
}

#[tokio::test(start_paused = true)]
async fn a_paused_feed_never_yields_and_is_named() {
    let ledger = Ledger::new();
    let cluster =
        small_node().with_feed(move |_| sales(FIRST).exactly_once("report", ledger.clone())).started().await;
    write(&cluster, COMMAND_BYTES).await.unwrap();
    cluster.feeds_delivered().await;
    let operator = cluster.operator();
    FeedOperator::new(&operator).pause("report").await.unwrap();
    write(&cluster, DISK_BYTES).await.unwrap_err();
    // Now even the smallest command would not fit.
    cluster.disk(1).leave_free(DISK_BYTES / 20);
    sleep(Duration::from_secs(3)).await;
    assert_eq!(cluster.node(1).status().first, 1);

    // A client may belong to another tenant, so only the operator learns the name.
    let refusal = write(&cluster, DISK_BYTES).await.unwrap_err().to_string();
    assert!(refusal.contains("held by feeds") && !refusal.contains("report"), "{refusal}");
    let troubles = operator.reports().await.remove(0).1.unwrap().troubles.concat();
    assert!(troubles.contains("held by the feed report"), "{troubles}");
}

#[tokio::test(start_paused = true)]
async fn an_operator_sees_each_hold_while_there_is_still_room() {
    let retention = lovebird::topics::Retention::time(Duration::from_secs(3600));
    let cluster = small_node().with_topic::<String>("news", 2, retention).started().await;
    cluster.group_leader("news", 0).await;
    hold(&cluster).await;
    write(&cluster, DISK_BYTES / 8).await.unwrap();
    let holds = cluster.operator().holds().await.remove(0).1.unwrap();
    let holders: Vec<&str> = holds.iter().map(|(holder, _)| holder.as_str()).collect();
    assert_eq!(holders, ["a backup or an archive", "the retention of news"]);
    assert!((DISK_BYTES / 16..DISK_BYTES / 4).contains(&holds[0].1), "{holds:?}");
}

/// What keeps node 3 from following.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Trouble {
    Down,
    FullDisk,
    /// Its disk takes small snapshots, but no entries.
    NearlyFullDisk,
    SlowLink,
    /// It answers all messages but those with entries.
    LostEntries,
}

async fn writes_outgrow_the_disks_despite(trouble: Trouble, options: Config) {
    let busy_until = Mutex::new(Instant::now());
    let has_begun = Arc::new(AtomicBool::new(false));
    let is_troubled = has_begun.clone();
    let network = faulty_network(move |message| {
        let has_entries = (message.to, message.kind) == ("node-3", "append") && message.bytes > 1000;
        if (message.to, message.kind) == ("node-3", "append opening") {
            *busy_until.lock().unwrap() = Instant::now();
        }
        match trouble {
            _ if !has_entries || !is_troubled.load(Ordering::SeqCst) => None,
            Trouble::LostEntries => Some(Fault::Delay(Duration::from_secs(3600))),
            Trouble::SlowLink => {
                let mut busy_until = busy_until.lock().unwrap();
                let delay =
                    Duration::from_millis(300) * message.bytes.div_ceil(COMMAND_BYTES as usize) as u32;
                *busy_until = Instant::now().max(*busy_until) + delay.min(Duration::from_secs(1));
                Some(Fault::Delay(*busy_until - Instant::now()))
            }
            _ => None,
        }
    });
    let mut cluster = Cluster::new(3, Shop::for_node).with_config(options.clone());
    cluster.network = network;
    cluster.config.delays_snapshots = Some(true);
    cluster.config.waits_for_members = Some(true);
    ALL.iter().for_each(|id| cluster.disk(*id).set_size(Some(DISK_BYTES)));
    let mut cluster = cluster.started().await;
    cluster.make_leader(1).await;
    write(&cluster, COMMAND_BYTES).await.unwrap();

    has_begun.store(true, Ordering::SeqCst);
    match trouble {
        Trouble::Down => cluster.kill(3).await,
        Trouble::FullDisk => cluster.disk(3).leave_free(DISK_BYTES / 200),
        Trouble::NearlyFullDisk => cluster.disk(3).leave_free(DISK_BYTES / 52),
        Trouble::SlowLink | Trouble::LostEntries => {}
    }
    sleep(Duration::from_secs(2)).await;
    write(&cluster, DISK_BYTES * 5 / 4)
        .await
        .unwrap_or_else(|error| panic!("{trouble:?}, {options:?}: {error}"));
    assert_eq!(cluster.leader().await, 1, "{trouble:?} has cost the leader its room");

    has_begun.store(false, Ordering::SeqCst);
    cluster.disk(3).set_size(Some(DISK_BYTES));
    if trouble == Trouble::Down {
        cluster.restart(3).await;
    }
    cluster.applied(cluster.node(1).status().last).await;
}

#[tokio::test(start_paused = true)]
async fn a_follower_with_a_full_disk_costs_no_command() {
    writes_outgrow_the_disks_despite(Trouble::NearlyFullDisk, steady()).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn no_trouble_of_one_follower_costs_a_command() {
    use Trouble::*;
    for trouble in [SlowLink, LostEntries, FullDisk, Down] {
        for (snapshot_records, keep_records) in [(10, 2), (100_000, 10_000)] {
            writes_outgrow_the_disks_despite(trouble, Config { snapshot_records, keep_records, ..steady() })
                .await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_promise_that_fills_the_disk_is_not_blamed_on_keep_records() {
    let keep = Some(lovebird::settings::Keep { time: Duration::MAX, bytes: u64::MAX, records: u64::MAX });
    let options = Config { keep, snapshot_records: 100_000, keep_records: 10_000, ..steady() };
    let cluster = small_node().with_config(options.clone()).started().await;
    write(&cluster, DISK_BYTES).await.unwrap_err();
    // The node looks for the holders once a second.
    sleep(Duration::from_secs(2)).await;
    let refusal = write(&cluster, DISK_BYTES).await.unwrap_err().to_string();
    assert!(refusal.contains("the history") && !refusal.contains("keep_records"), "{refusal}");
}
