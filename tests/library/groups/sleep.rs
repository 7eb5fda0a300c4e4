//! Quiet groups send nothing, and wake when they are needed.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lovebird::subscriptions::Event;
use lovebird::{Operator, Read};
use lovebird_tests::network::{Fault, Firewall, faulty_network};

use super::service::{Count, Get, count};
use super::support::{FIRST, Groups, address, counts, defining, keys, with_counts, write_to_all};

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn quiet_groups_send_no_messages_even_with_subscribers() {
    let sent = Arc::new(Mutex::new(BTreeMap::<&str, u64>::new()));
    let counter = sent.clone();
    let mut cluster = defining(3, |_| vec![counts(40, None)]);
    cluster.config.election = Duration::from_secs(1);
    cluster.config.heartbeat = Duration::from_millis(200);
    cluster.network = faulty_network(move |envelope| {
        if envelope.from != "client" && envelope.to != "client" {
            *counter.lock().unwrap().entry(envelope.kind).or_default() += 1;
        }
        None
    });
    let cluster = cluster.in_place().await;
    let client = cluster.counts().await;
    write_to_all(&client, 1).await;
    let subscribe = |number| {
        let mut subscription = client.group(number).subscribe(2);
        tokio::spawn(async move { subscription.next().await.unwrap() })
    };
    let subscribers: Vec<_> = (0..40).map(subscribe).collect();
    cluster.until_asleep().await;
    sent.lock().unwrap().clear();
    cluster
        .until("the audit has compared the last records", || sent.lock().unwrap().get("pulse") >= Some(&36))
        .await;
    sent.lock().unwrap().clear();
    // Six streams carry three pulses a second. A subscriber's node would check its leader after three seconds.
    cluster
        .until("four seconds of pulses have passed", || sent.lock().unwrap().get("pulse") >= Some(&72))
        .await;
    let mut sent = sent.lock().unwrap().clone();
    let (pulses, heartbeats) = (
        sent.remove("pulse").unwrap(),
        sent.remove("append").unwrap() + sent.remove("append reply").unwrap(),
    );
    // Each node measures the round trip to each other one twice a second.
    for kind in ["probe", "probe taken", "probe reply", "end"] {
        assert!(sent.remove(kind).unwrap() < pulses / 2);
    }
    // The first group sends 80 such messages in this time. One heartbeat of each further group would be 160.
    assert!(sent.is_empty() && heartbeats < 2 * pulses, "{sent:?}, {heartbeats} heartbeats, {pulses} pulses");
    write_to_all(&client, 2).await;
    for subscriber in subscribers {
        assert!(matches!(subscriber.await.unwrap(), Event::Record(logged) if logged.index == 2));
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn one_lost_heartbeat_does_not_mute_a_quiet_leader() {
    let (firewall, network) = Firewall::closed(Fault::Loss, |message| message.kind == "append reply");
    firewall.open();
    let mut cluster = defining(3, |_| vec![counts(1, None)]).on(network);
    cluster.config = lovebird::settings::Config::default();
    let cluster = cluster.in_place().await;
    let (leader, lease) = (cluster.leaders()[&FIRST], cluster.config.election);
    let client = cluster.nodes[&leader].groups(super::support::NAME).await.unwrap().with_timeout(lease / 10);
    let key = keys(&client).remove(0);
    tokio::time::sleep(lease * 10).await;
    firewall.close();
    client.query(Get(key.clone()), Read::Lease).await.unwrap_err();
    tokio::time::sleep(lease / 2).await;
    firewall.open();
    for _ in 0..2 {
        tokio::time::sleep(lease * 3 / 2).await;
        client.query(Get(key.clone()), Read::Lease).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_request_wakes_its_group_without_an_election_or_an_error() {
    let mut cluster = defining(3, |_| vec![counts(3, None)]);
    cluster.config.election = Duration::from_secs(1);
    let cluster = cluster.in_place().await;
    let terms = || cluster.replicas(1).iter().map(|replica| replica.term).collect::<Vec<_>>();
    let before = terms();
    // Commands without a session show a refusal as an error. Node 1 leads one group and follows in two.
    let client = cluster.nodes[&1].groups(super::support::NAME).await.unwrap();
    for read in [None, Some(Read::Lease), Some(Read::Linearizable)] {
        cluster.until_asleep().await;
        // The leases end.
        tokio::time::sleep(cluster.config.election).await;
        for key in keys(&client) {
            match read {
                None => assert_eq!(
                    client.for_key(key.as_bytes()).without_session().propose(count(key)).await.unwrap().index,
                    1
                ),
                Some(read) => assert_eq!(client.query(Get(key), read).await.unwrap().answer, 1),
            }
        }
    }
    assert_eq!(terms(), before);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn sleeping_groups_elect_leaders_when_a_node_dies_falls_silent_or_restarts() {
    let mut cluster = with_counts(3, 12, None).await;
    let client = cluster.counts().await;
    cluster.until_asleep().await;
    cluster.kill(1).await;
    cluster.until("each group has a leader, without any request", || cluster.leaders().len() == 12).await;
    cluster.until_asleep().await;
    cluster.restart(1).await;
    cluster.until_in_place().await;

    cluster.until_asleep().await;
    [2, 3].iter().for_each(|id| cluster.network.cut(&address(1), &address(*id)));
    let led = |id| {
        cluster.replicas(id).iter().filter(|replica| replica.role == lovebird::status::Role::Leader).count()
    };
    cluster.until("the others lead all groups", || led(2) + led(3) == 12).await;
    [2, 3].iter().for_each(|id| cluster.network.heal(&address(1), &address(*id)));
    write_to_all(&client, 1).await;
    cluster.until_in_place().await;

    cluster.until_asleep().await;
    cluster.kill(2).await;
    cluster.restart(2).await;
    cluster.until_in_place().await;
    write_to_all(&client, 2).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_request_replaces_a_leader_that_hears_nothing_but_whose_pulses_arrive() {
    let (firewall, network) =
        Firewall::closed(Fault::Loss, |envelope| envelope.to == "node-1" && envelope.kind != "pulse");
    firewall.open();
    let cluster = defining(3, |_| vec![counts(3, None)]).on(network).in_place().await;
    assert_eq!(cluster.leaders()[&FIRST], 1);
    let (client, deaf) =
        (cluster.counts().await, cluster.nodes[&1].groups(super::support::NAME).await.unwrap());
    cluster.until_asleep().await;
    firewall.close();
    // The deaf leader's own reads make it send heartbeats.
    let reading = tokio::spawn(async move {
        loop {
            deaf.query(Get(keys(&deaf).remove(0)), Read::Linearizable).await.unwrap_err();
        }
    });
    write_to_all(&client, 1).await;
    reading.abort();
    assert!(reading.await.unwrap_err().is_cancelled());
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_timer_wakes_a_sleeping_group_even_after_its_leader_has_died() {
    let mut cluster = with_counts(3, 3, None).await;
    let client = cluster.counts().await;
    for key in keys(&client) {
        client.propose(Count::Later(key, Duration::from_secs(2))).await.unwrap();
    }
    cluster.until_asleep().await;
    cluster.kill(1).await;
    cluster
        .until("all timers have fired", || cluster.replicas(2).iter().all(|replica| replica.applied == 2))
        .await;
    write_to_all(&client, 2).await;
}

#[tokio::test(start_paused = true)]
async fn a_quiet_group_gets_a_leader_after_a_hand_over_whose_messages_were_lost() {
    let (firewall, network) = Firewall::closed(Fault::Loss, |envelope| envelope.kind == "transfer");
    firewall.open();
    let cluster = defining(3, |_| vec![counts(1, None)]).on(network).in_place().await;
    firewall.close();
    let (leader, term) = (cluster.leaders()[&FIRST], cluster.replicas(1)[0].term);
    let operator = Operator::over(&cluster.network.transport("operator"), [address(leader)])
        .for_group(FIRST)
        .with_timeout(Duration::ZERO);
    operator.hand_over(None).await.unwrap_err();
    firewall.open();
    cluster
        .until("the group has had an election", || {
            cluster.replicas(leader)[0].term > term && cluster.leaders().len() == 1
        })
        .await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_subscriber_leaves_a_sleeping_leader_that_was_deposed_behind_its_back() {
    let cluster = with_counts(3, 1, None).await;
    let client = cluster.counts().await;
    let mut subscription = client.group(0).subscribe(1);
    write_to_all(&client, 1).await;
    subscription.next().await.unwrap();
    cluster.until_asleep().await;
    cluster.network.cut(&address(1), &address(2));
    cluster.network.cut(&address(2), &address(1));
    cluster.until("node 2 leads", || cluster.replicas(2)[0].role == lovebird::status::Role::Leader).await;
    write_to_all(&cluster.nodes[&2].groups(super::support::NAME).await.unwrap(), 2).await;
    // The rare check of a trusted leader would come only after 30 s.
    tokio::time::timeout(Duration::from_secs(25), subscription.next()).await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_leader_that_has_slept_fetches_its_snapshot() {
    let fetched = Arc::new(Mutex::new(0));
    let counter = fetched.clone();
    let mut cluster = defining(3, |_| vec![counts(1, None)]);
    cluster.config.snapshot_fetch_timeout = Some(Duration::from_secs(60));
    cluster.network = faulty_network(move |envelope| {
        *counter.lock().unwrap() += u32::from(envelope.kind == "snapshot piece");
        None
    });
    let cluster = cluster.in_place().await;
    write_to_all(&cluster.counts().await, 1).await;
    // A leader gives up on a follower that is silent for ten election timeouts.
    tokio::time::sleep(cluster.config.election * 14).await;
    let leader = Operator::over(&cluster.network.transport("operator"), [address(cluster.leaders()[&FIRST])]);
    leader.for_group(FIRST).take_snapshot().await.unwrap();
    assert!(*fetched.lock().unwrap() > 0);
}

/// Only node 5 reaches a majority. The other nodes still lead groups, and their heartbeats reach node 5.
#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn leaders_without_a_majority_give_way_to_the_only_node_that_reaches_one() {
    let cluster = defining(5, |_| vec![counts(5, None)]).with_fast_failover().in_place().await;
    let election = cluster.config.election;
    let client = &cluster.nodes[&5].groups(super::support::NAME).await.unwrap().with_timeout(election * 2);
    write_to_all(client, 1).await;
    for from in 1..5 {
        (1..5).filter(|to| *to != from).for_each(|to| cluster.cut(from, to));
    }
    let begun = tokio::time::Instant::now();
    futures_util::future::join_all(keys(client).into_iter().map(|key| async move {
        while client.propose(count(key.clone())).await.is_err() {
            assert!(begun.elapsed() < election * 7, "the group of {key:?} has no leader");
            tokio::time::sleep(election / 2).await;
        }
    }))
    .await;

    // Node 5 does not return a group to a node that cannot win its election.
    let terms = || cluster.replicas(5).iter().map(|replica| replica.term).collect::<Vec<_>>();
    let before = terms();
    tokio::time::sleep(election * 20).await;
    assert_eq!(terms(), before);
}

#[tokio::test(start_paused = true)]
async fn a_node_with_a_long_election_timeout_does_not_seem_down_to_the_others() {
    let openings = Arc::new(Mutex::new(0));
    let counter = openings.clone();
    let mut cluster = defining(3, |_| vec![counts(1, None)]);
    cluster.config.election = Duration::from_millis(500);
    cluster.network = faulty_network(move |envelope| {
        *counter.lock().unwrap() += u32::from(envelope.kind == "watch");
        None
    });
    let mut cluster = cluster.in_place().await;
    cluster.shut_down(3).await;
    cluster.config.election = Duration::from_secs(5);
    cluster.restart(3).await;
    tokio::time::sleep(Duration::from_secs(2)).await;

    // A node that misses the pulses opens their stream again.
    let before = *openings.lock().unwrap();
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!(*openings.lock().unwrap(), before);
}

#[tokio::test(start_paused = true)]
async fn a_sleeping_leader_takes_a_write_in_one_round_trip_but_confirms_no_read_by_pulses() {
    const ROUND_TRIP: Duration = Duration::from_millis(30);
    let is_cut = Arc::new(AtomicBool::new(false));
    let cuts = is_cut.clone();
    // The pulses always arrive.
    let network = faulty_network(move |message| match message.kind {
        "pulse" => None,
        _ if cuts.load(Ordering::SeqCst) && message.from != message.to => Some(Fault::Loss),
        "append" => Some(Fault::Delay(ROUND_TRIP)),
        _ => None,
    });
    let mut cluster = defining(3, |_| vec![counts(1, None)]).on(network);
    cluster.config = lovebird::settings::Config::default();
    let cluster = cluster.in_place().await;
    let (leader, lease) = (cluster.leaders()[&FIRST], cluster.config.election);
    let client = cluster.nodes[&leader].groups(super::support::NAME).await.unwrap();
    let key = keys(&client).remove(0);
    client.propose(count(key.clone())).await.unwrap();
    tokio::time::sleep(lease * 10).await;
    let begun = tokio::time::Instant::now();
    client.propose(count(key.clone())).await.unwrap();
    assert!(begun.elapsed() < ROUND_TRIP * 3 / 2, "{:?}", begun.elapsed());

    tokio::time::sleep(lease * 10).await;
    is_cut.store(true, Ordering::SeqCst);
    let client = client.with_timeout(lease / 4);
    client.propose(count(key.clone())).await.unwrap_err();
    for read in [Read::Lease, Read::Linearizable] {
        client.query(Get(key.clone()), read).await.unwrap_err();
    }
}
