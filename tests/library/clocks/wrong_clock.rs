//! Log time while one node has a wrong wall clock.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::{FutureExt, StreamExt, stream};
use lovebird::Client;
use lovebird_core::format::identity::RaftId;
use lovebird_core::ports::log_store::Vote;
use lovebird_core::ports::runtime::unix_time;
use lovebird_core::ports::transport::{AppendRequest, Route};
use tokio::time::Instant;

use super::service::{Command, Leases, Reply};
use lovebird_tests::fake_node::empty_append;
use lovebird_tests::in_memory::{ALL, Cluster, LONG, Sum, quick, restart_all, until};
use lovebird_tests::network::{Fault, faulty_network};
use tracing_subscriber::filter::LevelFilter;

const HOUR: Duration = Duration::from_secs(3600);

fn hour_ahead() -> u64 {
    unix_time() + HOUR.as_nanos() as u64
}

fn hour_behind() -> u64 {
    unix_time() - HOUR.as_nanos() as u64
}

async fn acquire(client: &Client<Leases>, lease: &str, duration: Duration) -> Option<u64> {
    let command = Command::Acquire { lease: lease.to_owned(), duration };
    let Reply::Granted { token } = client.propose(command).await.unwrap().reply else { return None };
    Some(token)
}

/// Checks that the long lease from the beginning of the test has not ended. Then checks that a new short lease ends on time.
async fn leases_end_on_time(client: &Client<Leases>, when: &str) {
    assert!(acquire(client, "long", HOUR / 2).await.is_none(), "the long lease ended early {when}");
    let (began, short) = (Instant::now(), Duration::from_millis(200));
    assert!(acquire(client, "short", short).await.is_some(), "the short lease was taken {when}");
    let token = loop {
        if let Some(token) = acquire(client, "short", HOUR).await {
            break token;
        }
        assert!(began.elapsed() < LONG, "the short lease never ends {when}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    };
    assert!(began.elapsed() > short * 9 / 10, "the short lease ended after {:?} {when}", began.elapsed());
    client.propose(Command::Release { lease: "short".to_owned(), token }).await.unwrap();
}

/// Gives one node a wrong clock. This node is a follower first, then the leader, and then a follower again. At the end, the whole cluster
/// restarts.
async fn run_with_wrong_clock(clock: fn() -> u64) {
    let mut cluster = Cluster::start_with(3, quick(), |_| Leases::default()).await;
    let client = cluster.client_at("client", &ALL);
    let leader = cluster.leader().await;
    let wrong = cluster.others(leader)[0];
    cluster.kill(wrong).await;
    cluster.set_clock(wrong, clock);
    cluster.restart(wrong).await;
    assert!(acquire(&client, "long", HOUR / 2).await.is_some());
    leases_end_on_time(&client, "while the node with the wrong clock follows").await;
    let off_ms = i64::try_from(clock().abs_diff(unix_time()) / 1_000_000).unwrap();
    for to in [wrong, leader, wrong] {
        cluster.make_leader(to).await;
        leases_end_on_time(&client, &format!("while node {to} leads, and node {wrong} has the wrong clock"))
            .await;
        let shown_ms = cluster.node(wrong).status().clock.unwrap().ahead_ms().unwrap().abs();
        assert!((shown_ms - off_ms).abs() < 10_000, "the wrong clock is shown as {shown_ms} ms off");
    }
    // A node warns only after its clock has been wrong for a second. It logs the warning before it updates its report.
    until("the node reports its wrong clock", || {
        let report = cluster.node(wrong).endpoint().report(0).now_or_never()?.ok()?;
        report.troubles.concat().contains("check the clocks").then_some(())
    })
    .await;
    restart_all(&mut cluster).await;
    leases_end_on_time(&client, "after all nodes had stopped").await;
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn leases_end_on_time_while_the_clock_of_one_node_is_an_hour_ahead() {
    let log = tempfile::NamedTempFile::new().unwrap();
    // The subscriber is global. It records only warnings, so that it does not slow down the other tests.
    tracing_subscriber::fmt()
        .with_max_level(LevelFilter::WARN)
        .with_writer(Mutex::new(log.reopen().unwrap()))
        .init();
    run_with_wrong_clock(hour_ahead).await;
    let log = std::fs::read_to_string(log.path()).unwrap();
    assert!(log.contains("ahead of log time: check the clocks of all nodes"), "{log}");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn leases_end_on_time_while_the_clock_of_one_node_is_an_hour_behind() {
    run_with_wrong_clock(hour_behind).await;
}

#[tokio::test(start_paused = true)]
async fn a_late_voter_that_knows_log_time_outranks_a_restarted_majority_with_wrong_clocks() {
    let is_spare = Arc::new(AtomicBool::new(false));
    let has_faults = is_spare.clone();
    // Node 3 takes part in no election, and answers after the others.
    let network = faulty_network(move |message| {
        let delay = Fault::Delay(quick().heartbeat / 4);
        let fault = if message.kind.contains("vote") { Fault::Loss } else { delay };
        (has_faults.load(Ordering::SeqCst) && message.from == "node-3").then_some(fault)
    });
    let mut cluster = Cluster::start_on(network, 3, quick(), Sum::for_node).await;
    cluster.make_leader(1).await;
    cluster.client_at("client", &[1]).propose(1).await.unwrap();
    cluster.applied(1).await;

    is_spare.store(true, Ordering::SeqCst);
    for id in [1, 2] {
        cluster.kill(id).await;
        cluster.set_clock(id, hour_ahead);
    }
    for id in [1, 2] {
        cluster.restart(id).await;
    }
    cluster.client_at("client", &[1, 2]).with_timeout(LONG).propose(1).await.unwrap();
    let leader = cluster.leader_among(&[1, 2]).await;
    let time = cluster.node(leader).status().clock.unwrap().log_time_ns.unwrap();
    assert!(time < unix_time().midpoint(hour_ahead()), "log time has followed the wrong clocks");
    cluster.kill_all().await;
}

/// Log time never goes back. If a node accepted one false message with a time in the far future, log time would jump to this time and stay
/// there.
#[tokio::test(start_paused = true)]
async fn no_message_makes_log_time_leap() {
    forge_log_time(false).await;
    forge_log_time(true).await;
}

/// Sends a follower an absurd log time. If `as_leader` is true, the message names the leader as its sender. Otherwise it names the other
/// follower. In both cases, the follower that received the message then becomes the leader.
async fn forge_log_time(as_leader: bool) {
    let mut cluster = Cluster::start_with(3, quick(), Sum::for_node).await;
    let leader = cluster.leader().await;
    let [follower, other] = cluster.others(leader)[..] else { unreachable!() };
    cluster.client_at("client", &[leader]).propose(1).await.unwrap();
    cluster.applied(1).await;
    let status = cluster.node(leader).status();
    // In this cluster, the incarnation number of a node's first disk equals the node's id.
    let sender = if as_leader { leader } else { other };
    let (from, to) = (RaftId::new(sender, sender), RaftId::new(follower, follower));
    let request = AppendRequest {
        log_time_ns: u64::MAX,
        ..empty_append(Vote { term: status.term, node: from, committed: true })
    };
    let route = Route { cluster: status.cluster.id, cluster_key: 0, group: 0, from, to };
    let requests = stream::iter([request]).boxed();
    let mut replies = cluster.node(follower).endpoint().append(route, requests).await.unwrap();
    replies.next().await;
    cluster.make_leader(follower).await;
    cluster.client_at("client", &[follower]).propose(1).await.unwrap();
    let time = cluster.node(follower).status().clock.unwrap().log_time_ns.unwrap();
    assert!(time < hour_ahead(), "a false message has moved log time forward");
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_correction_follows_only_a_majority_of_the_clocks() {
    let mut cluster = Cluster::start_with(3, quick(), Sum::for_node).await;
    for (id, clock, expected) in
        [(1, hour_ahead as fn() -> u64, Some(false)), (2, hour_behind, None), (3, hour_ahead, Some(true))]
    {
        cluster.kill(id).await;
        cluster.set_clock(id, clock);
        cluster.restart(id).await;
        cluster.applied(cluster.client().propose(1).await.unwrap().index).await;
        tokio::time::sleep(Duration::from_secs(10)).await;
        let leader = cluster.node(cluster.leader().await);
        let has_jumped =
            || leader.status().clock.unwrap().log_time_ns.unwrap() > unix_time().midpoint(hour_ahead());
        assert!(!has_jumped(), "by default, log time follows no jump");
        let result = lovebird_tests::in_memory::operator(&cluster, &ALL).correct_time().await;
        assert_eq!(
            (result.is_ok(), has_jumped()),
            (expected.is_some(), expected == Some(true)),
            "{result:?}"
        );
    }
}
