//! The old cluster during and after a reshape: rehearsals, aborts, and the way back.

use std::sync::Arc;
use std::time::Duration;

use lovebird::feeds::events;
use lovebird::operations::{Change, Standing};
use lovebird::services::NoService;
use lovebird::{OnDisk, OnceKey, Read};
use lovebird_backup::{Cluster, back_up};
use lovebird_tests::harness::ports;
use lovebird_tests::in_memory::LONG;
use lovebird_transport::GrpcTransport;
use tokio::sync::Notify;
use wallet::{Balance, Payment, WALLETS, on_sqlite};

use super::site::*;
use crate::backups::site::{folder, temporary};

type Disk = OnDisk<on_sqlite::Wallet>;

const BRIEFLY: Duration = Duration::from_millis(500);

async fn with_ada(program: lovebird::NodeBuilder<NoService>, feeds: usize) -> Site<NoService> {
    let site = Site::new(program, feeds).await;
    let wallets = site.groups::<Disk>(WALLETS).await;
    wallets.propose_once(&OnceKey::plain("first"), deposit("ada", 10)).await.unwrap();
    site
}

async fn assert_refuses_commands(site: &Site<NoService>, text: &str) {
    let wallets = site.groups::<Disk>(WALLETS).await;
    let repeat = wallets.propose_once(&OnceKey::plain("first"), deposit("ada", 10)).await.unwrap();
    assert_eq!(repeat.index, 1);
    // If a deadline passes before the first refusal arrives, the error cannot name it.
    let refusal =
        async || wallets.with_timeout(BRIEFLY).propose(deposit("ada", 1)).await.unwrap_err().to_string();
    becomes(true, async || refusal().await.contains(text)).await;
}

async fn assert_serves(site: &Site<NoService>) {
    let wallets = site.groups::<Disk>(WALLETS).await;
    done(&wallets, deposit("ada", 1)).await;
    assert_eq!(balance(&wallets, "ada").await, Some(Balance { cents: 11, waiting: 0 }));
}

fn block_on<T>(future: impl Future<Output = T>) -> T {
    tokio::task::block_in_place(|| tokio::runtime::Handle::current().block_on(future))
}

/// Drops a reshape at the beginning of a step.
async fn interrupt(successor: &Successor<NoService>, site: &Site<NoService>, step: &'static str) {
    let reached = Arc::new(Notify::new());
    let notify = reached.clone();
    let reshape = successor.reshape().on_progress(move |line| {
        if line.starts_with(step) {
            notify.notify_one();
        }
    });
    tokio::select! {
        biased;
        () = reached.notified() => {}
        ended = reshape.run([&site.address]) => panic!("the reshape has ended: {ended:?}"),
    }
}

#[tokio::test]
async fn a_stop_survives_a_restart_until_it_is_aborted() {
    let site = with_ada(wallets(on_disk, 1), 2).await;
    let successor = Successor::new(wallets(on_disk, 2));
    interrupt(&successor, &site, "Step 3").await;
    assert_refuses_commands(&site, "has stopped for a reshape").await;

    let site = site.restart(wallets(on_disk, 1)).await;
    assert_refuses_commands(&site, "has stopped for a reshape").await;
    assert_eq!(balance(&site.groups::<Disk>(WALLETS).await, "ada").await.unwrap().cents, 10);
    site.operator().take_snapshot().await.unwrap();
    site.operator().for_group(2).take_snapshot().await.unwrap();
    let site = site.restart(wallets(on_disk, 1)).await;
    assert_refuses_commands(&site, "has stopped for a reshape").await;

    successor.reshape().abort([&site.address]).await.unwrap();
    assert_serves(&site).await;
    site.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_abort_makes_a_running_reshape_fail() {
    let site = with_ada(wallets(on_disk, 1), 2).await;
    let successor = Successor::new(wallets(on_disk, 2));
    let (aborter, address) = (Successor::new(wallets(on_disk, 2)), site.address.clone());
    let reshape = successor.reshape().on_progress(move |line| {
        if line.starts_with("Step 4") {
            block_on(aborter.reshape().abort([&address])).unwrap();
        }
    });
    let error = reshape.run([&site.address]).await.unwrap_err();
    assert!(error.to_string().contains("somebody has aborted this reshape"), "{error}");
    assert!(!successor.folder.path().join("data/identity").exists());
    assert_serves(&site).await;
    site.stop().await;
}

#[tokio::test]
async fn a_retired_cluster_continues_only_when_the_operator_goes_back() {
    let site = with_ada(wallets(on_disk, 1), 2).await;
    let successor = Successor::new(wallets(on_disk, 2));
    successor.reshape().run([&site.address]).await.unwrap();
    let site = site.restart(wallets(on_disk, 1)).await;
    assert_refuses_commands(&site, "has replaced this cluster").await;
    let old = site.groups::<Disk>(WALLETS).await.with_timeout(BRIEFLY);
    for read in [Read::Linearizable, Read::Stale] {
        let refusal = async || old.query("ada".into(), read).await.unwrap_err().to_string();
        becomes(true, async || refusal().await.contains("has replaced this cluster")).await;
    }

    let error = successor.reshape().abort([&site.address]).await.unwrap_err().to_string();
    assert!(error.contains("the new one may have taken commands"), "{error}");
    successor.reshape().go_back([&site.address]).await.unwrap();
    assert_serves(&site).await;
    site.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_feed_that_does_not_finish_ends_the_stop_and_prevents_the_next_one() {
    let program = |count| {
        let stuck = events::<Disk, Payment>(WALLETS).at_least_once("stuck", |_, _| std::future::pending());
        wallets(on_disk, count).feed(stuck)
    };
    let site = with_ada(program(1), 3).await;
    let (old, successor) = (site.groups::<Disk>(WALLETS).await, Successor::new(program(2)));
    let reshape = || successor.reshape().patience(Duration::from_secs(8));
    let pay_at_the_last_moment = move |line: &str| {
        if line.starts_with("From ") {
            block_on(done(&old, pay("ada", "ada", 1, Duration::ZERO)));
        }
    };
    let error =
        reshape().on_progress(pay_at_the_last_moment).run([&site.address]).await.unwrap_err().to_string();
    assert!(error.contains("the feed stuck") && error.ends_with("takes commands again."), "{error}");
    let error = reshape().run([&site.address]).await.unwrap_err().to_string();
    assert!(error.contains("the feed stuck") && error.ends_with("Nothing was changed."), "{error}");
    assert_serves(&site).await;
    site.stop().await;
}

#[tokio::test]
async fn a_rehearsal_needs_only_a_backup_and_leaves_nothing() {
    let (site, backup) = (with_ada(wallets(on_disk, 2), 2).await, temporary());
    let cluster = Cluster::new(Arc::new(GrpcTransport::new()), vec![site.address.clone()], LONG);
    back_up(&cluster, &folder(backup.path()), |_, _| {}).await.unwrap();
    site.stop().await;

    let successor = Successor::new(wallets(on_disk, 8));
    let report = successor.reshape().rehearse(backup.path()).await.unwrap();
    assert_eq!(report.changes, ["From 2 groups of wallets in sqlite to 8 groups of wallets in sqlite."]);
    assert_eq!(successor.folder.path().read_dir().unwrap().count(), 0);
    let error = Successor::new(wallets(on_disk, 3)).reshape().rehearse(backup.path()).await.unwrap_err();
    assert!(error.to_string().contains("choose a multiple"), "{error}");
}

#[tokio::test]
async fn a_retired_cluster_says_so_and_admits_no_node() {
    let site = with_ada(wallets(on_disk, 1), 2).await;
    let successor = Successor::new(wallets(on_disk, 2));
    successor.reshape().run([&site.address]).await.unwrap();
    let troubles = async || site.operator().reports().await.remove(0).1.unwrap().troubles.concat();
    becomes(true, async || troubles().await.contains("a reshape has replaced this cluster")).await;

    let (address, folder) = (ports::free_address(), temporary());
    let newcomer = wallets(on_disk, 1).cluster(CLUSTER).id(2).listen(&address).join([&site.address]);
    let newcomer = newcomer.data_dir(folder.path()).start().await.unwrap();
    let change = Change::Add { node: 2, address, standing: Standing::Learner };
    let error = site.operator().change(change, None, drop).await.unwrap_err().to_string();
    assert!(error.contains("it admits no node"), "{error}");
    newcomer.shutdown().await;

    successor.reshape().go_back([&site.address]).await.unwrap();
    becomes(false, async || troubles().await.contains("reshape")).await;
    site.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reshape_has_no_result_if_somebody_goes_back_before_it_ends() {
    let site = with_ada(wallets(on_disk, 1), 2).await;
    let successor = Successor::new(wallets(on_disk, 2));
    let (other, address) = (Successor::new(wallets(on_disk, 2)), site.address.clone());
    let reshape = successor.reshape().on_progress(move |line| {
        if line.starts_with("Step 5") {
            block_on(other.reshape().go_back([&address])).unwrap();
        }
    });
    let error = reshape.run([&site.address]).await.unwrap_err();
    assert!(error.to_string().contains("has no result") && !error.leaves_cluster_stopped(), "{error}");
    assert!(!successor.folder.path().join("data/identity").exists());
    assert_serves(&site).await;
    site.stop().await;
}

#[tokio::test]
async fn the_new_cluster_has_the_new_replication_factor_and_cannot_go_back() {
    let site = with_ada(wallets(on_disk, 1), 2).await.reshape(wallets(on_disk, 2).replicas(3)).await;
    assert_eq!(site.groups::<Disk>(WALLETS).await.directory().names[WALLETS].replicas, Some(3));
    let error = Successor::new(wallets(on_disk, 2)).reshape().go_back([&site.address]).await.unwrap_err();
    assert!(error.to_string().contains("if it is the new one"), "{error}");
    site.stop().await;
}
