//! A program that breaks the rules of a state machine is named as the cause. No node is stopped for it.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use lovebird::Read;
use lovebird::settings::Config;
use lovebird::status::Health;
use lovebird_tests::in_memory::{ALL, Cluster};
use lovebird_tests::services::account::Account;

use super::audit::{options, wait_for_alarm};
use super::service::{EVERYTHING, alarms};

#[tokio::test(start_paused = true)]
async fn a_reply_with_two_forms_stops_no_node() {
    // Like the order of a `HashSet` of two items, the form differs from one service to the next.
    let made = [0, 0, 1].map(AtomicU64::new);
    let cluster = Cluster::start_with(3, options(), move |node| {
        Account::with_fee(made[node as usize - 1].fetch_add(1, SeqCst) % 2)
    })
    .await;
    cluster.client().propose(1).await.unwrap();
    wait_for_alarm(&cluster, 3, |alarms| alarms.contains("the program is not deterministic")).await;
    tokio::time::sleep(options().election * 4).await;
    assert_eq!(ALL.map(|node| cluster.node(node).health()), [Health::Ready; 3]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn an_upgrade_that_changes_a_reply_stops_no_node() {
    let mut cluster = Cluster::start_with(3, options(), |_| Account::default()).await;
    cluster.set_service(|_| Account::with_fee(1));
    cluster.config.build = 7;
    for node in ALL {
        cluster.shut_down(node).await;
        cluster.restart(node).await;
        cluster.client().propose(1).await.unwrap();
        tokio::time::sleep(options().election * 6).await;
        assert_eq!(ALL.map(|node| cluster.node(node).health()), [Health::Ready; 3]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_changed_rule_without_a_new_version_is_noticed_at_the_next_start() {
    let mut cluster = Cluster::start_with(1, options(), |_| Account::default()).await;
    for fee in [0, 0, 1] {
        cluster.client().propose(1).await.unwrap();
        tokio::time::sleep(options().election * 4).await;
        assert_eq!(alarms(&cluster, 1).await, "");
        cluster.shut_down(1).await;
        cluster.set_service(move |_| Account::with_fee(fee));
        cluster.restart(1).await;
    }
    wait_for_alarm(&cluster, 1, |alarms| alarms.contains("other replies or events than before this start"))
        .await;
}

#[tokio::test(start_paused = true)]
async fn a_replay_does_not_rewind_a_shared_state() {
    let account = Account::default();
    let cluster =
        Cluster::start_with(1, Config { keep: Some(EVERYTHING), ..options() }, move |_| account.clone())
            .await;
    let client = cluster.client();
    for _ in 0..5 {
        client.propose(1).await.unwrap();
    }
    let error = client.query((), Read::AsOf(2)).await.unwrap_err().to_string();
    assert!(error.contains("returns the live state"), "{error}");
    assert_eq!(client.propose(1).await.unwrap().reply, 6);
}
