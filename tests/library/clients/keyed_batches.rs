//! Many commands under one key, as the route `/batch` proposes them. `tool/tests/commands/serve` tests the route.

use std::time::Duration;

use lovebird::settings::Config;
use lovebird::{Client, Primary, ProposeError, Read, Service};
use lovebird_core::client::BatchKey;
use lovebird_tests::in_memory::{
    ALL, Cluster, HookedSum, ServiceCall, Sum, operator, restart_all, steady, three_nodes, until,
};

fn key(request: &str, keeps_replies: bool) -> BatchKey {
    BatchKey::new("import", None, request.as_bytes(), keeps_replies)
}

/// The rules of release 0.2.4.
fn older() -> Config {
    Config { library_version: 8, ..steady() }
}

/// The command at each place adds that place. Returns the sum after each.
async fn add<S: Service<Proposal = u64, Reply = u64>>(
    client: &Client<S>,
    key: &BatchKey,
    places: impl Iterator<Item = u16>,
) -> Vec<Result<u64, ProposeError>> {
    let commands = places.map(|place| (place, place.into())).collect();
    let outcomes = client.propose_in_batch(key, commands).await;
    outcomes.into_iter().map(|outcome| outcome.map(|committed| committed.reply)).collect()
}

async fn survives_its_leader<S: Service<Proposal = u64, Reply = u64>>(mut cluster: Cluster<S>) {
    let client = cluster.client_at("client", &ALL).with_timeout(Duration::from_secs(30));
    let key = key("numbers", true);
    let sums: Vec<_> = (0..2000).map(|place| Ok(place * (place + 1) / 2)).collect();
    assert_eq!(add(&client, &key, 0..10).await, sums[..10]);

    // The leader appends the rest, but cannot commit it.
    let leader = cluster.leader().await;
    for other in cluster.others(leader) {
        cluster.cut(leader, other);
    }
    let (last, sender) = (cluster.node(leader).status().last, client.clone());
    let commands = (0..2000).map(|place| (place, place.into())).collect();
    let sent = key.clone();
    let proposing = tokio::spawn(async move { sender.propose_in_batch(&sent, commands).await });
    until("the leader appends", || (cluster.node(leader).status().last > last).then_some(())).await;
    cluster.kill(leader).await;
    let replies = proposing.await.unwrap().into_iter().map(|outcome| outcome.map(|done| done.reply));
    assert_eq!(Vec::from_iter(replies), sums);

    // The key is also in a snapshot. After a reshape, a group gets only some of the commands again.
    let survivors = cluster.others(leader);
    for id in &survivors {
        operator(&cluster, &[*id]).take_snapshot().await.unwrap();
    }
    for id in &survivors {
        cluster.kill(*id).await;
        cluster.restart(*id).await;
    }
    let some = Vec::from_iter(sums.into_iter().skip(5).step_by(7));
    assert_eq!(add(&client, &key, (5..2000).step_by(7)).await, some);
    assert_eq!(client.propose(0).await.unwrap().reply, 1999 * 1000);
}

#[tokio::test(start_paused = true)]
async fn a_batch_takes_effect_once_and_in_order_although_its_leader_fails() {
    survives_its_leader(three_nodes::<Sum>(steady()).await).await;
    survives_its_leader(Cluster::start_with(3, steady(), |_| Primary(HookedSum::default())).await).await;
}

#[tokio::test(start_paused = true)]
async fn a_key_belongs_to_its_request_until_it_expires() {
    let mut cluster = three_nodes::<Sum>(steady()).await;
    let client = cluster.client_at("client", &ALL).with_timeout(Duration::from_secs(30));
    assert_eq!(add(&client, &key("first", true), 1..3).await, [Ok(1), Ok(3)]);
    restart_all(&mut cluster).await;
    for other in ["second", "third", "fourth"] {
        assert_eq!(
            add(&client, &key(other, true), 2..4).await,
            [Err(ProposeError::KeyReused), Err(ProposeError::KeyReused)]
        );
    }
    assert_eq!(add(&client, &key("first", true), 1..3).await, [Ok(1), Ok(3)]);
    cluster.advance_time(Duration::from_hours(25)).await;
    assert_eq!(add(&client, &key("second", true), 1..3).await, [Ok(4), Ok(6)]);
}

#[tokio::test(start_paused = true)]
async fn a_key_is_stored_once_and_only_its_replies_grow_with_the_batch() {
    for (keeps_replies, bytes) in [(true, 100 * 8 + 2 * 78), (false, 10)] {
        let cluster = three_nodes::<Sum>(steady()).await;
        let (client, key) = (cluster.client(), key("numbers", keeps_replies));
        assert!(add(&client, &key, 0..60).await.iter().all(Result::is_ok));
        let again = add(&client, &key, 0..100).await;
        let settled = again.iter().take_while(|outcome| **outcome == Err(ProposeError::KeyTooOld)).count();
        assert_eq!(settled, if keeps_replies { 0 } else { 60 });
        assert_eq!(again[60..], Vec::from_iter((60..100).map(|place| Ok(place * (place + 1) / 2))));
        assert_eq!(client.query((), Read::Linearizable).await.unwrap().answer, 4950);
        let usage = operator(&cluster, &[cluster.leader().await]).key_usage().await.unwrap();
        assert_eq!((usage.keys, usage.name_bytes, usage.reply_bytes), (1, 0, bytes));
    }
}

#[tokio::test(start_paused = true)]
async fn a_batch_is_one_entry() {
    let cluster = three_nodes::<Sum>(steady()).await;
    let client = cluster.client();
    add(&client, &key("numbers", true), 0..1).await;
    let leader = cluster.leader().await;
    let before = cluster.last_entry(leader).unwrap().raft_index;
    assert!(add(&client, &BatchKey::new("next", None, b"", true), 0..5000).await.iter().all(Result::is_ok));
    assert_eq!(cluster.last_entry(leader).unwrap().raft_index, before + 1);
}

#[tokio::test(start_paused = true)]
async fn a_retry_after_the_upgrade_finds_the_session_of_its_first_attempt() {
    let mut cluster = three_nodes::<Sum>(older()).await;
    let client = cluster.client_at("client", &ALL).with_timeout(Duration::from_secs(30));
    assert_eq!(add(&client, &key("first", true), 1..3).await, [Ok(1), Ok(3)]);
    cluster.config = steady();
    restart_all(&mut cluster).await;
    let leader = cluster.leader().await;
    until("version 9 is in force", || (cluster.node(leader).status().versions.library > 8).then_some(()))
        .await;

    assert_eq!(add(&client, &key("first", true), 1..4).await, [Ok(1), Ok(3), Ok(6)]);
    assert_eq!(add(&client, &key("second", true), 1..2).await, [Err(ProposeError::KeyReused)]);
    assert_eq!(add(&client, &BatchKey::new("next", None, b"", true), 1..3).await, [Ok(7), Ok(9)]);
    let usage = operator(&cluster, &[leader]).key_usage().await.unwrap();
    assert_eq!((usage.keys, usage.name_bytes), (1, 622 + 3 * 128));
}

/// After a panic, the primary puts off the rest of the message until it has copied its state again.
#[tokio::test(start_paused = true)]
async fn the_commands_behind_a_refused_one_follow_in_order() {
    for keeps_replies in [true, false] {
        let make = HookedSum::factory(|_, call| assert!(call != ServiceCall::Execute(3), "a planted panic"));
        let cluster = Cluster::start_with(3, steady(), move |node| Primary(make(node))).await;
        let client = cluster.client_at("client", &ALL).with_timeout(Duration::from_secs(30));
        let mut sums = add(&client, &key("numbers", keeps_replies), 1..7).await;
        let error = sums.remove(2).unwrap_err();
        assert!(error.to_string().contains("the service panicked"), "{error}");
        assert_eq!(sums, [1, 3, 7, 12, 18].map(Ok));
    }
}
