//! The limits of a name are kept before the log.

use std::time::Duration;

use futures_util::future::join_all;
use lovebird::clients::Key;
use lovebird::shards::{Arrangement, GroupLimits};
use lovebird::{ProposeError, Read};
use lovebird_core::format::directory::{DIRECTORY_GROUP, LimitChange};
use lovebird_core::node::groups::GroupDefinition;
use lovebird_tests::in_memory::{LONG, operator, until};
use lovebird_tests::network::{Fault, faulty_network};
use tokio::time::Instant;

use super::service::{Counts, Get, count};
use super::support::{Cluster, FIRST, Groups, NAME, counts, defining, keys};

async fn limited(groups: u32, limits: GroupLimits) -> Cluster {
    let define = move |_| {
        let mut definition = counts(groups, None);
        definition.limits = limits;
        vec![definition, GroupDefinition::new("free", 3, Counts::new)]
    };
    defining(3, define).in_place().await
}

fn assert_limit(error: &ProposeError, text: &str) {
    assert!(matches!(error, ProposeError::NotCommitted { .. }) && error.is_retryable(), "{error:?}");
    assert!(error.to_string().contains(&format!("counts has reached its limit of {text}")), "{error}");
}

async fn set(cluster: &Cluster, limits: GroupLimits) {
    cluster.operator().arrange(Arrangement::Limit { name: NAME.to_owned(), limits }).await.unwrap();
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn commands_beyond_a_rate_never_enter_the_log() {
    let commands = GroupLimits::default().with_commands_per_second(Some(60));
    // Each command has 7 or 8 bytes.
    let bytes = GroupLimits::default().with_bytes_per_second(Some(420));
    for (limits, text) in [(commands, "60 commands a second"), (bytes, "420 bytes a second")] {
        let cluster = limited(3, limits).await;
        let (client, began) = (cluster.counts().await, Instant::now());
        let flood = async |key: String| {
            let mut accepted = 0;
            for _ in 0..10 {
                for outcome in join_all((0..50).map(|_| client.propose(count(&key)))).await {
                    outcome.map_or_else(|error| assert_limit(&error, text), |_| accepted += 1);
                }
            }
            let answered = client.query(Get(key), Read::Linearizable).await.unwrap();
            assert_eq!((answered.answer, answered.index), (accepted, accepted));
            accepted
        };
        let accepted: u64 = join_all(keys(&client).into_iter().map(flood)).await.into_iter().sum();
        let allowed = 60.0 * (began.elapsed().as_secs_f64() + 1.0) + 3.0;
        assert!((50.0..=allowed).contains(&(accepted as f64)), "{accepted} of {allowed}");
        let free = cluster.groups::<Counts>("free").await;
        for outcome in join_all((0..500).map(|_| free.propose(count("a")))).await {
            outcome.unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_retry_of_a_committed_command_gets_its_reply_even_at_a_limit() {
    let cluster = limited(1, GroupLimits::default()).await;
    let (first, second) = (cluster.counts().await.group(0), cluster.counts().await.group(0));
    let committed = first.propose_as(&Key { name: "web".to_owned(), number: 1 }, count("a")).await.unwrap();
    set(&cluster, GroupLimits::default().with_commands_per_second(Some(0)).with_sessions(Some(0))).await;
    let mut sequence = 2;
    let refusal = loop {
        match first.propose_as(&Key { name: "web".to_owned(), number: sequence }, count("a")).await {
            Ok(_) => sequence += 1,
            Err(refusal) => break refusal,
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    };
    // Another client may have used the same key, so a refused key has an unknown outcome.
    assert!(refusal.to_string().contains("limit of 0 commands a second"), "{refusal}");
    assert_eq!(
        second.propose_as(&Key { name: "web".to_owned(), number: 1 }, count("a")).await.unwrap().reply,
        committed.reply
    );
    assert_limit(&second.propose(count("a")).await.unwrap_err(), "0 sessions");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_group_refuses_sessions_beyond_the_limit() {
    let cluster = limited(1, GroupLimits::default().with_sessions(Some(2))).await;
    let clients = join_all((0..5).map(|_| cluster.counts())).await;
    let outcomes = join_all(clients.iter().map(|client| client.propose(count("a")))).await;
    assert_eq!(outcomes.iter().flatten().count(), 2);
    outcomes
        .iter()
        .filter_map(|outcome| outcome.as_ref().err())
        .for_each(|error| assert_limit(error, "2 sessions"));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_state_that_is_too_large_takes_no_commands_until_the_limit_is_raised() {
    let mut cluster = defining(3, |_| {
        let mut definition = counts(1, None);
        definition.limits.state_bytes = Some(20_000);
        vec![definition]
    });
    cluster.config.snapshot_records = u64::MAX;
    let cluster = cluster.in_place().await;
    let client = cluster.counts().await;
    let key = || {
        (0..60).map(|_| format!("{:016x}", lovebird_core::ports::runtime::random_u64())).collect::<String>()
    };
    let mut accepted = 0;
    let refusal = loop {
        match client.propose(count(key())).await {
            Ok(_) => accepted += 1,
            Err(refusal) => break refusal,
        }
        assert!(accepted < 500, "the limit is not kept");
        tokio::time::sleep(Duration::from_millis(20)).await;
    };
    assert_limit(&refusal, "20000 bytes of state");
    assert!(accepted >= 18, "only {accepted} kB were accepted");
    assert_eq!(client.query(Get(key()), Read::Linearizable).await.unwrap().index, accepted);
    set(&cluster, GroupLimits::default()).await;
    let is_open = async { while client.propose(count("a")).await.is_err() {} };
    tokio::time::timeout(lovebird_tests::in_memory::LONG, is_open).await.unwrap();
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn names_of_keys_count_against_the_limits() {
    let cluster = limited(1, GroupLimits::default().with_commands_per_second(Some(0))).await;
    let client = cluster.counts().await.group(0);
    let log_bytes = async || cluster.nodes[&1].endpoint().report(FIRST).await.unwrap().measurements.log_bytes;
    let before = log_bytes().await;
    let keys: Vec<_> = (0..500).map(|n| Key { name: format!("{n:0200}"), number: 1 }).collect();
    assert!(
        join_all(keys.iter().map(|key| client.propose_as(key, count("a")))).await.iter().all(Result::is_err)
    );
    assert!(log_bytes().await < before + 20_000, "the names have entered the log");
}

#[tokio::test(start_paused = true)]
async fn changes_of_different_limits_through_different_nodes_at_once_are_all_kept() {
    let cluster = &limited(1, GroupLimits::default().with_sessions(Some(9))).await;
    let changes = [
        (1, LimitChange { commands_per_second: Some(Some(1)), ..LimitChange::default() }),
        (2, LimitChange { bytes_per_second: Some(Some(2)), ..LimitChange::default() }),
        (3, LimitChange { sessions: Some(None), ..LimitChange::default() }),
    ];
    let changing = changes.map(|(id, change)| async move {
        operator(cluster, &[id]).change_limits(NAME, change).await.unwrap()
    });
    join_all(changing).await;
    let expected = GroupLimits::default().with_commands_per_second(Some(1)).with_bytes_per_second(Some(2));
    assert_eq!(cluster.operator().directory().await.unwrap().unwrap().names[NAME].limits, expected);
}

/// The leader's command waits in its log, because its entries no longer arrive. Meanwhile a successor changes another limit.
#[tokio::test(start_paused = true)]
async fn a_change_of_limits_under_a_deposed_leader_undoes_no_later_one() {
    // The first change is cut off after each of its steps.
    for cut_after_ms in 0..10 {
        let network = faulty_network(|_| Some(Fault::Delay(Duration::from_millis(1))));
        let cluster = &defining(3, |_| vec![counts(1, None)]).on(network).in_place().await;
        let leader_known_to = |id| {
            let replicas = cluster.node(id).groups_report().replicas;
            replicas.iter().find(|replica| replica.group == DIRECTORY_GROUP)?.leader
        };
        let leader = leader_known_to(1).unwrap();
        let change = async |ids: &[u64], change| {
            operator(cluster, ids).with_timeout(LONG).change_limits(NAME, change).await.unwrap()
        };
        let first = LimitChange { commands_per_second: Some(Some(1)), ..LimitChange::default() };
        let second = LimitChange { bytes_per_second: Some(Some(2)), ..LimitChange::default() };
        let overtake = async {
            tokio::time::sleep(Duration::from_millis(cut_after_ms)).await;
            let others = cluster.others(leader);
            others.iter().for_each(|other| cluster.cut(leader, *other));
            let successor =
                until("another node leads", || leader_known_to(others[0]).filter(|id| *id != leader)).await;
            change(&[successor], second).await;
            cluster.heal_all();
        };
        tokio::join!(change(std::slice::from_ref(&leader), first), overtake);
        let expected =
            GroupLimits::default().with_commands_per_second(Some(1)).with_bytes_per_second(Some(2));
        let limits = cluster.operator().directory().await.unwrap().unwrap().names[NAME].limits;
        assert_eq!(limits, expected, "cut after {cut_after_ms} ms");
    }
}
