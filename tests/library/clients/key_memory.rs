//! Keys share a part of the members' memory, age by seen time, and belong to one command.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use lovebird::clients::Key;
use lovebird::operations::KeyBudgets;
use lovebird::settings::Config;
use lovebird::{Client, OnceKey, Primary, ProposeError, Service};
use lovebird_core::client::BatchKey;
use lovebird_core::ports::runtime::unix_time;
use lovebird_tests::in_memory::{
    ALL, Cluster, HookedSum, Sum, operator, restart_all, steady, three_nodes, until,
};
use tokio::time::sleep;

const HOUR: Duration = Duration::from_hours(1);

/// Room for about 2,500 keys.
fn tiny() -> Config {
    Config { key_memory_bytes: Some(100_000), ..steady() }
}

/// A UUIDv7 of the cluster's present time, which runs ahead of the system's here.
fn stamped<S: Service>(cluster: &Cluster<S>, serial: u64) -> OnceKey {
    let now = cluster.ids().into_iter().find_map(|id| cluster.node(id).status().clock?.log_time_ns).unwrap();
    OnceKey::plain(format!("{:012x}70008{serial:015x}", now / 1_000_000))
}

async fn add_each<S: Service<Proposal = u64, Reply = u64>>(
    client: &Client<S>,
    keys: &[OnceKey],
) -> Vec<Result<u64, ProposeError>> {
    let outcomes = join_all(keys.iter().map(|key| client.propose_once(key, 1))).await;
    outcomes.into_iter().map(|outcome| outcome.map(|committed| committed.index)).collect()
}

fn troubles<S: Service>(cluster: &Cluster<S>, id: u64) -> Vec<&'static str> {
    // Log time runs ahead of the wall clock here.
    Vec::from_iter(
        cluster.node(id).access().trouble_kinds().into_iter().filter(|kind| *kind != "wrong_clock"),
    )
}

async fn go_on_for_ever<S: Service<Proposal = u64, Reply = u64>>(mut cluster: Cluster<S>) {
    let client = cluster.client_at("client", &ALL);
    let plain = OnceKey::plain("invoice");
    client.propose_once(&plain, 1).await.unwrap();
    let batch = BatchKey::new(stamped(&cluster, 1 << 40).as_str(), None, b"", true);
    assert!(client.propose_in_batch(&batch, vec![(0, 0)]).await[0].is_ok());
    let mut keys = Vec::new();
    for round in 0..16 {
        let new = Vec::from_iter((0..400).map(|serial| stamped(&cluster, round * 400 + serial)));
        assert!(add_each(&client, &new).await.iter().all(Result::is_ok), "round {round}");
        keys.extend(new);
        cluster.advance_time(Duration::from_secs(70)).await;
        sleep(Duration::from_secs(2)).await;
    }
    assert_eq!(troubles(&cluster, 1), [""; 0]);

    // One node starts again from a snapshot, and the others from their logs.
    operator(&cluster, &[1]).take_snapshot().await.unwrap();
    restart_all(&mut cluster).await;
    for id in ALL {
        cluster.make_leader(id).await;
        let again = add_each(&client, &keys).await;
        let too_old = again.iter().take_while(|outcome| **outcome == Err(ProposeError::KeyTooOld)).count();
        assert!((3900..=5600).contains(&too_old), "{too_old} keys have left");
        assert_eq!(again[too_old..], Vec::from_iter((too_old as u64 + 3..=6402).map(Ok)));
        assert_eq!(client.propose_once(&plain, 1).await.unwrap().index, 1);
        let items = client.propose_in_batch(&batch, vec![(0, 0), (1, 1)]).await;
        assert!(items.iter().all(|item| matches!(item, Err(ProposeError::Expired { .. }))), "{items:?}");
    }
    assert_eq!(client.propose_once(&OnceKey::plain("receipt"), 0).await.unwrap().reply, 6401);
}

#[tokio::test(start_paused = true)]
async fn keys_that_carry_their_time_go_on_for_ever_and_a_late_retry_is_refused() {
    go_on_for_ever(three_nodes::<Sum>(tiny()).await).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn so_they_do_with_a_primary() {
    go_on_for_ever(Cluster::start_with(3, tiny(), |_| Primary(HookedSum::default())).await).await;
}

#[tokio::test(start_paused = true)]
async fn the_smallest_member_limits_the_other_keys_of_all_shards_until_they_expire() {
    let mut cluster = Cluster::new(3, Sum::for_node).with_groups("sums", 2, Sum::for_group).started().await;
    cluster.kill(3).await;
    cluster.config.key_memory_bytes = tiny().key_memory_bytes;
    cluster.restart(3).await;
    let sums = cluster.groups::<Sum>("sums").await;
    let keys = Vec::from_iter((0..2550).map(|serial| OnceKey::plain(serial.to_string())));
    assert!(add_each(&sums.group(0), &keys).await.iter().all(Result::is_ok));
    until("the small node has a trouble", || (troubles(&cluster, 3) == ["key_memory"]).then_some(())).await;
    sleep(Duration::from_secs(1)).await;
    assert_eq!(troubles(&cluster, 1), [""; 0]);

    let next = OnceKey::plain("next");
    for client in [sums.group(1), cluster.client()] {
        let error = client.propose_once(&next, 1).await.unwrap_err();
        assert!(error.http_status() == 503 && error.to_string().contains("UUIDv7"), "{error}");
        client.propose_once(&stamped(&cluster, 0), 1).await.unwrap();
    }
    assert_eq!(add_each(&sums.group(0), &keys[..1]).await, [Ok(1)], "no key is forgotten");

    // A raised budget holds whatever the memory says.
    operator(&cluster, &[1]).raise_key_budgets(KeyBudgets::default().with_keys(2_000_000)).await.unwrap();
    cluster.client().propose_once(&next, 1).await.unwrap();

    // The shard that has the keys is idle. It must still give way.
    cluster.advance_time(HOUR * 25).await;
    until("the trouble ends", || troubles(&cluster, 3).is_empty().then_some(())).await;
    sleep(Duration::from_secs(1)).await;
    sums.group(1).propose_once(&next, 1).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn no_clock_expires_a_key_or_a_name_early() {
    static AHEAD: AtomicU64 = AtomicU64::new(0);
    let wall_clock = || unix_time() + AHEAD.load(Ordering::Relaxed);
    let jump = |time: Duration| AHEAD.fetch_add(time.as_nanos() as u64, Ordering::Relaxed);
    let mut cluster = three_nodes::<Sum>(Config { wall_clock, ..steady() }).await;
    let client = cluster.client_at("client", &ALL).with_timeout(Duration::from_secs(30));
    let key = OnceKey::fresh();
    let numbered = Key { name: "producer".to_owned(), number: 1 };
    let indexes = async || {
        (
            client.propose_once(&key, 1).await.unwrap().index,
            client.propose_as(&numbered, 1).await.map(|done| done.index),
        )
    };
    assert_eq!(indexes().await, (1, Ok(2)));
    let log_time = |cluster: &Cluster<Sum>| cluster.node(1).status().clock.unwrap().log_time_ns.unwrap();
    let before = log_time(&cluster);

    // Log time follows the clocks twice while the nodes run, and once more at their start.
    for _ in 0..2 {
        jump(HOUR * 13);
        operator(&cluster, &ALL).correct_time().await.unwrap();
        client.propose(0).await.unwrap();
    }
    assert_eq!(indexes().await, (1, Ok(2)));
    operator(&cluster, &[1]).take_snapshot().await.unwrap();
    jump(HOUR * 24 * 400);
    restart_all(&mut cluster).await;
    for id in ALL {
        cluster.make_leader(id).await;
        assert_eq!(indexes().await, (1, Ok(2)));
    }
    assert!(Duration::from_nanos(log_time(&cluster) - before) > HOUR * 24 * 401);

    cluster.advance_time(HOUR * 25).await;
    assert_eq!(indexes().await, (5, Err(ProposeError::KeyTooOld)));
}

async fn refuses_another_command<S: Service<Proposal = u64, Reply = u64>>(mut cluster: Cluster<S>) {
    let client = cluster.client_at("client", &ALL).with_timeout(Duration::from_secs(30));
    let fresh = OnceKey::fresh();
    assert_ne!(fresh, OnceKey::fresh());
    let numbered = Key { name: "order".to_owned(), number: 17 };
    let timed = OnceKey::timed("a", std::time::SystemTime::now() + HOUR);
    let each = async |command| {
        let stored = OnceKey::plain(fresh.as_str());
        [
            client.propose_once(&stored, command).await,
            client.propose_as(&numbered, command).await,
            client.propose_once(&timed, command).await,
        ]
        .map(|outcome| outcome.map(|committed| committed.reply))
    };
    assert_eq!(each(1).await, [Ok(1), Ok(2), Ok(3)]);
    operator(&cluster, &[1]).take_snapshot().await.unwrap();
    restart_all(&mut cluster).await;
    for id in ALL {
        cluster.make_leader(id).await;
        assert_eq!(each(2).await, [const { Err(ProposeError::KeyReused) }; 3]);
        assert_eq!(each(1).await, [Ok(1), Ok(2), Ok(3)]);
    }
    assert_eq!(client.propose_once(&fresh.clone().unbound(), 2).await.unwrap().reply, 1);

    // Two commands may also meet in one entry.
    let key = OnceKey::fresh();
    let (first, second) = tokio::join!(client.propose_once(&key, 10), client.propose_once(&key, 20));
    assert_eq!((first.unwrap().reply, second), (13, Err(ProposeError::KeyReused)));
}

#[tokio::test(start_paused = true)]
async fn each_kind_of_key_refuses_another_command() {
    refuses_another_command(three_nodes::<Sum>(steady()).await).await;
    refuses_another_command(Cluster::start_with(3, steady(), |_| Primary(HookedSum::default())).await).await;
}

#[tokio::test(start_paused = true)]
async fn a_dropped_client_gives_up_its_session_and_no_other() {
    let cluster = three_nodes::<Sum>(steady()).await;
    let stays = cluster.client_at("stays", &ALL);
    stays.propose(1).await.unwrap();
    let usage = async || operator(&cluster, &ALL).key_usage().await.unwrap().session_reply_bytes;
    let one = usage().await;
    let leaving = Vec::from_iter((0..5).map(|_| cluster.client_at("leaves", &ALL)));
    for client in &leaving {
        client.propose(1).await.unwrap();
    }
    assert_eq!(usage().await, 6 * one);
    drop(leaving);
    sleep(Duration::from_secs(1)).await;
    assert_eq!(usage().await, one);
}
