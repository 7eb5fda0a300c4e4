//! Tests `lovebird::testing`, the cluster in memory for the users' own tests.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use lovebird::testing::Cluster;
use lovebird::{Primary, ProposeError, Read};

use lovebird_tests::in_memory::{Gate, HookedSum, ServiceCall, Sum, quick, restart_all, until};
use lovebird_tests::network::{Fault, faulty_network};
use lovebird_tests::services::scripted::{COUNTING, Rules, Scripted};

/// Remembers the time of the last command. A reply is the time since the command before, in nanoseconds. An answer holds the log index
/// and the time since the last command.
const CLOCK: Rules = Rules {
    apply: |state, context, _| {
        let before = state.timer.replace(context.time());
        before.map_or(0, |before| context.time().duration_since(before).unwrap().as_nanos() as u64)
    },
    next_wake: |_| None,
    query: |state, context, _| {
        let since = context.time().duration_since(state.timer.unwrap()).unwrap();
        vec![context.index(), since.as_nanos() as u64]
    },
    ..COUNTING
};

async fn start(size: u64, rules: Rules) -> Cluster<Scripted> {
    Cluster::start(size, move || rules.service()).await
}

const HOUR: Duration = Duration::from_secs(3600);

#[tokio::test(start_paused = true)]
async fn advanced_log_time_survives_a_leader_change() {
    let mut cluster = start(3, CLOCK).await;
    let client = cluster.client();
    client.propose(0).await.unwrap();
    cluster.advance_time(HOUR).await;
    let leader = cluster.leader().await;
    cluster.kill(leader).await;
    let passed = Duration::from_nanos(client.propose(0).await.unwrap().reply);
    assert!(passed >= HOUR && passed < 2 * HOUR, "{passed:?}");
    let answer = client.query(0, Read::Linearizable).await.unwrap().answer;
    let index = answer[0];
    let since = Duration::from_nanos(answer[1]);
    assert!(index == 2 && since < HOUR, "{since:?} since record {index}");
    cluster.restart(leader).await;
    cluster.assert_equal_states().await;
    cluster.kill_all().await;
}

#[tokio::test(start_paused = true)]
async fn a_minority_commits_nothing_until_the_network_is_healed() {
    let mut cluster = start(3, CLOCK).await;
    let leader = cluster.leader().await;
    let follower = cluster.others(leader)[0];
    cluster.partition(&[follower]);
    let alone = cluster.node(follower).client();
    let refused = alone.with_timeout(Duration::from_millis(500)).propose(0).await.unwrap_err();
    assert!(matches!(refused, ProposeError::NotCommitted { .. }), "{refused}");
    cluster.client().propose(0).await.unwrap();
    cluster.heal_all();
    cluster.assert_equal_states().await;
    cluster.kill_all().await;
}

/// A service that is not deterministic. All nodes share one counter, so each node gets a different state. Its `restore` is wrong, too.
const RANDOM: Rules = Rules {
    apply: |state, _, _| {
        static NEXT: AtomicU64 = AtomicU64::new(1);
        state.list = vec![NEXT.fetch_add(1, Ordering::Relaxed)];
        0
    },
    restore: |_, _| {},
    ..COUNTING
};

#[tokio::test(start_paused = true)]
async fn a_service_that_is_not_deterministic_or_does_not_restore_is_noticed() {
    for (size, expected) in [(3, "differ"), (1, "`restore`")] {
        let cluster = start(size, RANDOM).await;
        cluster.client().propose(0).await.unwrap();
        let panic = AssertUnwindSafe(cluster.assert_equal_states()).catch_unwind().await.unwrap_err();
        let text = panic.downcast::<String>().unwrap();
        assert!(text.contains(expected), "{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_killed_node_is_not_the_leader_and_its_links_stay_cut() {
    let mut cluster = start(3, CLOCK).await;
    cluster.client().propose(0).await.unwrap();
    let killed = cluster.leader().await;
    cluster.isolate(killed);
    cluster.kill(killed).await;
    let leader = cluster.leader().await;
    assert_ne!(leader, killed);
    assert!(cluster.network.is_cut(&cluster.address(killed), &cluster.address(leader)));
    // The new leader may not know yet that the command is committed.
    cluster.applied(1).await;
    cluster.assert_equal_states().await;
    tokio::time::timeout(Duration::from_millis(20), cluster.make_leader(4)).await.unwrap_err();
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn time_advances_during_a_partition_and_survives_a_restart_of_all_nodes() {
    let mut cluster = start(3, CLOCK).await;
    cluster.client().propose(0).await.unwrap();
    cluster.isolate(3);
    cluster.advance_time(HOUR).await;
    cluster.heal_all();
    restart_all(&mut cluster).await;
    let passed = Duration::from_nanos(cluster.client().propose(0).await.unwrap().reply);
    assert!(passed >= HOUR && passed < 2 * HOUR, "{passed:?}");
}

#[tokio::test(start_paused = true)]
async fn a_dropped_cluster_drops_its_services() {
    let alive = Arc::new(());
    let shared = alive.clone();
    let cluster = Cluster::start_with(3, quick(), HookedSum::factory(move |_, _| drop(shared.clone()))).await;
    cluster.client().propose(1).await.unwrap();
    drop(cluster);
    until("all services are dropped", || (Arc::strong_count(&alive) == 1).then_some(())).await;
}

#[tokio::test(start_paused = true)]
async fn virtual_time_passes_while_a_test_sleeps_and_stands_still_while_a_service_works() {
    let slow = HookedSum::factory(|_, _| std::thread::sleep(Duration::from_millis(100)));
    let cluster = Cluster::start_with(1, quick(), slow).await;
    let client = cluster.client();
    client.propose(1).await.unwrap();
    let begun = tokio::time::Instant::now();
    client.propose(1).await.unwrap();
    assert!(begun.elapsed() < Duration::from_millis(20), "{:?}", begun.elapsed());

    let cluster = start(1, CLOCK).await;
    cluster.client().propose(0).await.unwrap();
    tokio::time::sleep(Duration::from_secs(10)).await;
    let passed = Duration::from_nanos(cluster.client().propose(0).await.unwrap().reply);
    assert!(passed.abs_diff(Duration::from_secs(10)) < Duration::from_millis(100), "{passed:?}");
}

#[tokio::test]
#[should_panic(expected = "the clock was paused after the cluster had started")]
async fn a_clock_that_is_paused_too_late_is_reported() {
    let cluster = start(1, CLOCK).await;
    tokio::time::pause();
    cluster.leader().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn groups_of_both_models_survive_the_loss_of_their_leader() {
    let primary = |_: &_| Primary(HookedSum::default());
    let cluster = Cluster::new(4, Sum::for_node).with_groups("plain", 1, Sum::for_group);
    let mut cluster = cluster.with_groups("primary", 2, primary).with_replicas(3).started().await;
    let (plain, primary) =
        (cluster.groups::<Sum>("plain").await, cluster.groups::<Primary<HookedSum>>("primary").await);
    for sum in 1..=2 {
        assert_eq!(plain.group(0).propose(1).await.unwrap().reply, sum);
        assert_eq!(primary.group(1).propose(1).await.unwrap().reply, sum);
        let leader = cluster.group_leader("primary", 1).await;
        cluster.kill(leader).await;
        assert_ne!(cluster.group_leader("primary", 1).await, leader);
        cluster.restart(leader).await;
    }
    cluster.assert_equal_states().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
#[should_panic(expected = "sums/0: nodes 1 and 2 differ at log index 1")]
async fn replicas_of_a_group_that_differ_are_found() {
    let next = AtomicU64::new(0);
    let different = move |_: &_| Sum(next.fetch_add(1, Ordering::Relaxed));
    let cluster = Cluster::new(2, Sum::for_node).with_groups("sums", 1, different).started().await;
    cluster.groups::<Sum>("sums").await.group(0).propose(1).await.unwrap();
    cluster.assert_equal_states().await;
}

#[tokio::test(start_paused = true)]
async fn virtual_time_passes_while_a_test_only_queries() {
    let cluster = Cluster::start(1, Sum::default).await;
    let (client, writer) = (cluster.client(), cluster.client());
    client.propose(1).await.unwrap();
    tokio::spawn(async move { writer.propose(1).await });
    for _ in 0..1000 {
        if client.query((), Read::Linearizable).await.unwrap().answer == 2 {
            return;
        }
    }
    panic!("the write never ends");
}

/// A command sets a timer of one minute. The answer is the number of timers that are still set.
const ALARM: Rules = Rules {
    apply: |state, context, _| {
        state.timer = Some(context.time() + Duration::from_secs(60));
        0
    },
    query: |state, _, _| vec![state.timer.is_some().into()],
    ..COUNTING
};

#[tokio::test(start_paused = true)]
async fn advanced_time_fires_the_timers_of_a_sleeping_group_while_a_node_is_cut_off() {
    let cluster = Cluster::new(3, Sum::for_node).with_groups("alarms", 1, |_| ALARM.service::<1>());
    let cluster = cluster.started().await;
    cluster.isolate(3);
    let alarm = cluster.groups::<Scripted>("alarms").await.group(0);
    alarm.propose(0).await.unwrap();
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert_eq!(alarm.query(0, Read::Linearizable).await.unwrap().answer, [1]);
    let begun = tokio::time::Instant::now();
    cluster.advance_time(Duration::from_secs(3600)).await;
    assert_eq!(alarm.query(0, Read::Linearizable).await.unwrap().answer, [0]);
    assert!(begun.elapsed() < Duration::from_secs(30), "the timer has fired by itself");
}

#[tokio::test(start_paused = true)]
async fn any_two_nodes_of_a_cluster_that_has_just_started_serve_and_fire_timers() {
    for lost in 1..=3 {
        let mut cluster = start(3, ALARM).await;
        cluster.kill_all().await;
        for id in cluster.others(lost) {
            cluster.restart(id).await;
        }
        let client = cluster.client().with_timeout(Duration::from_secs(5));
        client.propose(0).await.unwrap();
        cluster.advance_time(HOUR).await;
        assert_eq!(client.query(0, Read::Linearizable).await.unwrap().answer, [0], "without node {lost}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_first_leader_may_fail_even_if_its_heartbeats_overtake_its_entries() {
    let network = faulty_network(|message| {
        (message.kind == "append opening").then_some(Fault::Delay(Duration::from_millis(150)))
    });
    let mut cluster = Cluster::start_on(network, 3, quick(), Sum::for_node).await;
    let leader = cluster.leader().await;
    cluster.isolate(leader);
    cluster.kill(leader).await;
    assert_eq!(cluster.client().with_timeout(Duration::from_secs(5)).propose(7).await.unwrap().reply, 7);
}

#[tokio::test(start_paused = true)]
async fn a_cluster_starts_behind_a_cut_and_forms_when_it_heals() {
    let cluster = Cluster::new(3, Sum::for_node);
    cluster.isolate(3);
    let cluster = cluster.started().await;
    cluster.rejoin(3);
    assert_eq!(cluster.client().propose(7).await.unwrap().reply, 7);
}

#[tokio::test(start_paused = true)]
async fn a_cluster_starts_although_its_service_holds_up_the_first_leader() {
    let gate = Gate::default();
    let closed = gate.close();
    let make = HookedSum::blocked_in(ServiceCall::Clone, &gate);
    let cluster = Cluster::start_with(1, quick(), move |id| Primary(make(id))).await;
    assert!(!cluster.node(1).status().versions.allow_wakes(), "the leader was not held up");
    drop(closed);
    assert_eq!(cluster.client().propose(7).await.unwrap().reply, 7);
}

#[tokio::test(start_paused = true)]
#[should_panic(expected = "no node was started: call `started`")]
async fn a_timeout_says_that_the_cluster_was_not_started() {
    Cluster::new(1, Sum::for_node).leader().await;
}

#[tokio::test(start_paused = true)]
#[should_panic(expected = "node 1 has stopped")]
async fn a_timeout_says_why_a_node_has_stopped() {
    let cluster = Cluster::start(1, Sum::default).await;
    cluster.node(1).fail("its socket broke");
    cluster.applied(1).await;
}
