//! What each kind of key promises.

use std::time::{Duration, SystemTime};

use lovebird::clients::Key;
use lovebird::{Client, OnceKey, Primary, ProposeError, Service};
use lovebird_tests::in_memory::{ALL, Cluster, HookedSum, Sum, operator, restart_all, steady, three_nodes};

const HOUR: Duration = Duration::from_secs(3600);

async fn add<S: Service<Proposal = u64, Reply = u64>>(client: &Client<S>, key: &OnceKey) -> (u64, u64) {
    let committed = client.propose_once(key, 10).await.unwrap();
    (committed.index, committed.reply)
}

async fn remembers_for_the_stated_time<S: Service<Proposal = u64, Reply = u64>>(mut cluster: Cluster<S>) {
    let (client, other) = (cluster.client(), cluster.client_at("other", &ALL));
    let (short, long) = (OnceKey::plain_for("order/7 ü\n", HOUR), OnceKey::plain("x".repeat(10_000)));
    assert_eq!(tokio::join!(add(&client, &short), add(&other, &short)), ((1, 10), (1, 10)));
    cluster.applied(1).await;
    for id in ALL {
        operator(&cluster, &[id]).take_snapshot().await.unwrap();
    }
    assert_eq!(add(&client, &long).await, (2, 20));
    restart_all(&mut cluster).await;
    cluster.advance_time(HOUR * 9 / 10).await;
    assert_eq!((add(&other, &short).await, add(&other, &long).await), ((1, 10), (2, 20)));
    cluster.advance_time(HOUR / 5).await;
    assert_eq!((add(&other, &short).await, add(&other, &long).await), ((3, 30), (2, 20)));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_plain_key_runs_once_within_its_time_and_is_new_after_it() {
    remembers_for_the_stated_time(three_nodes::<Sum>(steady()).await).await;
    remembers_for_the_stated_time(Cluster::start_with(3, steady(), |_| Primary(HookedSum::default())).await)
        .await;
}

#[tokio::test(start_paused = true)]
async fn a_timed_key_never_runs_twice() {
    let cluster = three_nodes::<Sum>(steady()).await;
    let (client, key) = (cluster.client(), OnceKey::timed("a", SystemTime::now() + HOUR));
    assert_eq!((add(&client, &key).await, add(&client, &key).await), ((1, 10), (1, 10)));
    cluster.advance_time(HOUR * 2).await;
    assert!(matches!(client.propose_once(&key, 10).await, Err(ProposeError::Expired { .. })));
    assert_eq!(client.propose(0).await.unwrap().reply, 10);
}

#[tokio::test(start_paused = true)]
async fn a_key_beyond_the_limits_is_refused() {
    let cluster = three_nodes::<Sum>(steady()).await;
    let (client, too_long) = (cluster.client(), HOUR * 24 * 367);
    let far = OnceKey::timed("a", SystemTime::now() + too_long);
    for key in
        [OnceKey::plain(""), OnceKey::plain_for("a", Duration::ZERO), OnceKey::plain_for("a", too_long), far]
    {
        let error = client.propose_once(&key, 10).await.unwrap_err().to_string();
        assert!(error.contains("366 days"), "{error}");
    }
    assert_eq!(client.propose(0).await.unwrap().reply, 0);
}

#[tokio::test(start_paused = true)]
async fn a_name_continues_in_a_group_in_which_it_has_expired() {
    let cluster = Cluster::new(3, Sum::for_node).with_groups("sums", 1, Sum::for_group).started().await;
    let client = cluster.groups::<Sum>("sums").await.group(0);
    let add = async |number| {
        client.propose_as(&Key { name: "caller".to_owned(), number }, 1).await.map(|done| done.reply)
    };
    assert_eq!(add(5).await.unwrap(), 1);
    tokio::time::sleep(cluster.config.election * 3).await;
    cluster.advance_time(HOUR * 25).await;
    assert_eq!(add(6).await.unwrap(), 2);
    assert!(matches!(add(5).await, Err(ProposeError::KeyTooOld)));
    assert_eq!(add(7).await.unwrap(), 3);
}

#[tokio::test(start_paused = true)]
async fn only_a_key_that_waits_for_a_version_speaks_of_releases() {
    let older = lovebird::settings::Config { library_version: 2, ..steady() };
    let mut cluster = Cluster::start_with(3, older, Sum::for_node).await;
    let followers = cluster.others(cluster.leader().await);
    let client = cluster.client();
    client.propose(1).await.unwrap();
    let failure = async |timeout_ms| {
        let client = client.with_timeout(Duration::from_millis(timeout_ms));
        client.propose_once(&OnceKey::plain("late"), 10).await.unwrap_err().to_string()
    };

    // The client asks each node in turn. Whichever it has asked last, the leader's reason is the one that helps.
    cluster.kill(followers[0]).await;
    for timeout_ms in (2000..3000).step_by(70) {
        let error = failure(timeout_ms).await;
        assert!(error.contains("all its members must run a release that has it, and answer"), "{error}");
    }
    cluster.kill_all().await;
    cluster.config = steady();
    for id in cluster.ids() {
        cluster.restart(id).await;
    }
    let followers = cluster.others(cluster.leader().await);
    add(&client, &OnceKey::plain("first")).await;

    for follower in followers {
        cluster.kill(follower).await;
    }
    let error = failure(2000).await;
    assert!(!error.contains("upgrade") && !error.contains("release"), "{error}");
}
