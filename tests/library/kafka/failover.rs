//! A consumer group whose coordinator is cut off, shuts down, is replaced, or cannot write.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use lovebird_kafka::Offsets;
use lovebird_tests::in_memory::ALL;
use lovebird_tests::kafka::Consumer;
use lovebird_tests::kafka::member::{
    ILLEGAL_GENERATION, NOT_COORDINATOR, commit, coordinator, heartbeat, join, leave,
};
use lovebird_tests::network::{Fault, faulty_network};
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, sleep, timeout};

use super::{NOT_LEADER_OR_FOLLOWER, append, connect, lines, nodes, until_closed};
use crate::groups::support::{Cluster, Groups};

/// The unit in which a node with a disk of 50 floors measures its room.
const FLOOR: u64 = 128 << 10;

fn with_offsets() -> Cluster {
    nodes(3, 1).with_groups(Offsets::NAME, 1, |_| Offsets::default())
}

fn connect_all(cluster: &Cluster) -> BTreeMap<u64, Consumer> {
    ALL.map(|node| (node, connect(cluster, node, lines()))).into()
}

async fn on_small_disks() -> Cluster {
    let cluster = with_offsets();
    for node in ALL {
        cluster.disk(node).set_size(Some(50 * FLOOR));
    }
    cluster.in_place().await
}

/// Fills all disks, and gives the nodes the virtual time to notice.
async fn leave_free(cluster: &Cluster, bytes: u64) {
    for node in ALL {
        cluster.disk(node).leave_free(bytes);
    }
    sleep(Duration::from_secs(4)).await;
}

#[tokio::test(start_paused = true)]
async fn a_member_continues_at_the_next_coordinator_and_the_deposed_one_accepts_nothing() {
    let cluster = with_offsets().in_place().await;
    let mut ports = connect_all(&cluster);
    let deposed = cluster.group_leader(Offsets::NAME, 0).await;
    let mut old = ports.remove(&deposed).unwrap();
    let member = join(&mut old, "", 1).await;
    assert_eq!(commit(&mut old, &member, 1, 0).await, 0);

    cluster.isolate(deposed);
    assert_eq!(heartbeat(&mut old, &member, 1).await, NOT_COORDINATOR);
    let mut successors = Vec::new();
    for mut port in ports.into_values() {
        // The look-up waits for the election.
        assert_eq!(port.committed("g").await, 0);
        if heartbeat(&mut port, &member, 1).await == 0 {
            successors.push(port);
        }
    }
    let [new] = &mut successors[..] else { panic!("{} nodes coordinate", successors.len()) };
    assert_eq!(commit(new, &member, 1, 1).await, 0);

    join(new, &member, 2).await;
    assert_eq!(commit(new, &member, 1, 0).await, ILLEGAL_GENERATION);
    assert_eq!(commit(&mut old, &member, 1, 0).await, NOT_COORDINATOR);
    cluster.rejoin(deposed);
    sleep(Duration::from_secs(3)).await;
    assert_ne!(commit(&mut old, &member, 1, 0).await, 0);
    assert_eq!(new.committed("g").await, 1);
}

#[tokio::test(start_paused = true)]
async fn a_group_that_empties_continues_with_its_next_generation() {
    let cluster = with_offsets().in_place().await;
    let mut ports = connect_all(&cluster);
    let deposed = cluster.group_leader(Offsets::NAME, 0).await;
    let mut old = ports.remove(&deposed).unwrap();
    // The first member leaves no offset behind.
    let first = join(&mut old, "", 1).await;
    leave(&mut old, &first).await;
    let second = join(&mut old, "", 2).await;
    assert_eq!(commit(&mut old, &second, 2, 0).await, 0);
    leave(&mut old, &second).await;
    // A tool resets the offsets of the empty group.
    assert_eq!(commit(&mut old, "", -1, 1).await, 0);

    cluster.isolate(deposed);
    for port in ports.values_mut() {
        // The look-up waits for the election.
        assert_eq!(port.committed("g").await, 1);
    }
    let successor = coordinator(ports.values_mut().next().unwrap()).await;
    let new = ports.get_mut(&successor).unwrap();
    join(new, "", 3).await;
    assert_ne!(commit(new, &second, 2, 0).await, 0);
}

#[tokio::test(start_paused = true)]
async fn a_node_that_shuts_down_first_sends_its_clients_to_the_others() {
    let cluster = with_offsets().in_place().await;
    let mut ports = connect_all(&cluster);
    let leaving = cluster.group_leader(Offsets::NAME, 0).await;
    let mut old = Consumer { wait_ms: 30_000, ..ports.remove(&leaving).unwrap() };
    let member = join(&mut old, "", 1).await;
    assert_eq!(old.brokers().await, ALL);

    let shutdown = async {
        sleep(Duration::from_secs(1)).await;
        cluster.node(leaving).shutdown().await;
    };
    let client = async {
        assert_eq!(old.fetch(1).await.code, 0, "the open long poll gets its answer");
        assert_eq!(old.fetch(1).await.code, NOT_LEADER_OR_FOLLOWER);
        assert_eq!(commit(&mut old, &member, 1, 1).await, NOT_COORDINATOR);
        // Clients pause like this before they look for the coordinator.
        sleep(Duration::from_millis(100)).await;
        let successor = coordinator(&mut old).await;
        for port in ports.values_mut().chain([&mut old]) {
            assert_eq!(port.brokers().await, cluster.others(leaving));
        }
        assert_eq!(commit(ports.get_mut(&successor).unwrap(), &member, 1, 1).await, 0);
        // A client may come back for metadata after it has lost its connection.
        until_closed(old).await;
        assert!(cluster.node(leaving).access().replica(0).is_some(), "the node outlasts a quiet connection");
    };
    tokio::join!(shutdown, client);
}

#[tokio::test(start_paused = true)]
async fn a_client_that_stalls_delays_a_shutdown_only_briefly() {
    let cluster = with_offsets().in_place().await;
    let mut ports = connect_all(&cluster);
    ports.get_mut(&1).unwrap().stream.write_u32(100).await.unwrap();
    sleep(Duration::from_secs(1)).await;
    let begun = Instant::now();
    cluster.node(1).shutdown().await;
    assert_eq!(begun.elapsed().as_secs(), 2);
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_that_is_cancelled_while_clients_leave_does_not_keep_the_port() {
    let cluster = with_offsets().in_place().await;
    let token = Arc::new(());
    let held = token.clone();
    let port = lines().authorize(move |_, _| {
        let _held = &held;
        Ok(())
    });
    let mut stalled = connect(&cluster, 3, port);
    let _other = connect(&cluster, 1, lines());
    stalled.stream.write_u32(100).await.unwrap();
    sleep(Duration::from_secs(1)).await;
    timeout(Duration::from_secs(1), cluster.node(3).shutdown()).await.unwrap_err();
    cluster.node(3).abort().await;
    assert_eq!(Arc::strong_count(&token), 1);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn groups_rebalance_on_full_disks_without_a_write_and_are_stored_when_room_returns() {
    for has_stand_in in [false, true] {
        let mut cluster = on_small_disks().await;
        let leader = cluster.group_leader(Offsets::NAME, 0).await;
        let node = if has_stand_in { cluster.others(leader)[0] } else { leader };
        let mut port = connect(&cluster, node, lines());
        let member = join(&mut port, "", 1).await;
        let offsets = cluster.groups::<Offsets>(Offsets::NAME).await.group(0);
        let end = async || offsets.backlog(0, true).await.unwrap().end.index();
        let before = end().await;

        // Only the reserve is left, then it is spent, and then nothing is left.
        for (generation, free) in [(2, 5 * FLOOR / 2), (3, 3 * FLOOR / 2), (4, 0)] {
            leave_free(&cluster, free).await;
            join(&mut port, &member, generation).await;
            assert_eq!(commit(&mut port, &member, generation, 1).await, NOT_COORDINATOR);
            assert_eq!(heartbeat(&mut port, &member, generation).await, 0);
        }
        assert_eq!(end().await, before);

        leave_free(&cluster, 20 * FLOOR).await;
        cluster.shut_down(node).await;
        let mut new = connect(&cluster, cluster.group_leader(Offsets::NAME, 0).await, lines());
        assert_eq!(commit(&mut new, &member, 1, 0).await, ILLEGAL_GENERATION);
        assert_eq!(commit(&mut new, &member, 4, 1).await, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_coordinator_that_starts_on_full_disks_rebalances_too() {
    let cluster = on_small_disks().await;
    let leader = cluster.group_leader(Offsets::NAME, 0).await;
    let mut stand_in = connect(&cluster, cluster.others(leader)[0], lines());
    let member = join(&mut stand_in, "", 1).await;
    leave_free(&cluster, 0).await;
    let mut port = connect(&cluster, leader, lines());
    join(&mut port, &member, 2).await;
    leave_free(&cluster, 20 * FLOOR).await;
    assert_eq!(commit(&mut port, &member, 2, 1).await, 0);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn commits_continue_after_the_keys_of_a_stand_in_have_expired() {
    let cluster = with_offsets().in_place().await;
    let leader = cluster.group_leader(Offsets::NAME, 0).await;
    let mut stand_in = connect(&cluster, cluster.others(leader)[0], lines());
    for offset in [0, 1] {
        // The first attempt may find that the name has expired. The stand-in then takes another one.
        stand_in.commit("g", 1, offset, "").await;
        assert_eq!(stand_in.commit("g", 1, offset, "").await, 0);
        cluster.advance_time(Duration::from_hours(48)).await;
    }
    assert_eq!(connect(&cluster, leader, lines()).commit("g", 1, 0, "").await, 0);
}

#[tokio::test(start_paused = true)]
async fn a_late_commit_of_a_replaced_stand_in_does_not_undo_a_rewind() {
    for is_replaced_by_leader in [true, false] {
        let delay = Duration::from_secs(4);
        let slow_node = Arc::new(OnceLock::<String>::new());
        let sender = slow_node.clone();
        let network = faulty_network(move |message| {
            (message.kind == "propose" && message.from == sender.get()?.as_str())
                .then_some(Fault::Delay(delay))
        });
        let cluster = with_offsets().on(network).in_place().await;
        append(&cluster, 0, &["a", "b", "c"]).await;
        let leader = cluster.group_leader(Offsets::NAME, 0).await;
        let followers = cluster.others(leader);
        let mut old = connect(&cluster, followers[1], lines());
        assert_eq!(old.commit("g", 1, 2, "").await, 0);

        slow_node.set(cluster.address(followers[1])).unwrap();
        let rewind = async {
            sleep(Duration::from_millis(10)).await;
            let successor = if is_replaced_by_leader { leader } else { followers[0] };
            assert_eq!(connect(&cluster, successor, lines()).commit("g", 1, 1, "").await, 0);
            sleep(delay).await;
        };
        let (late, ()) = tokio::join!(old.commit("g", 1, 4, ""), rewind);
        assert_eq!(old.committed("g").await, 1);
        assert_eq!(late, i16::from(NOT_COORDINATOR));
    }
}

#[tokio::test(start_paused = true)]
async fn a_stand_in_that_returns_in_the_same_term_knows_the_generation_of_its_successor() {
    let mut cluster = with_offsets().in_place().await;
    let followers = cluster.others(cluster.group_leader(Offsets::NAME, 0).await);
    let mut first = connect(&cluster, followers[1], lines());
    let member = join(&mut first, "", 1).await;
    join(&mut connect(&cluster, followers[0], lines()), &member, 2).await;
    cluster.shut_down(followers[0]).await;

    assert_eq!(commit(&mut first, &member, 1, 1).await, NOT_COORDINATOR);
    assert_eq!(commit(&mut first, &member, 2, 1).await, 0);
}

#[tokio::test(start_paused = true)]
async fn no_look_up_waits_for_a_spare_node_that_is_far_or_silent() {
    let round_trip = Duration::from_millis(150);
    for (fault, is_listed) in [(Fault::Delay(round_trip), true), (Fault::Loss, false)] {
        let spare_host = Arc::new(OnceLock::<String>::new());
        let sender = spare_host.clone();
        let network =
            faulty_network(move |message| (message.from == sender.get()?.as_str()).then_some(fault));
        let cluster = with_offsets().on(network).in_place().await;
        let mut ports = connect_all(&cluster);
        let leader = cluster.group_leader(Offsets::NAME, 0).await;
        let [asked, spare] = cluster.others(leader)[..] else { unreachable!() };
        cluster.make_leader(leader).await;
        let port = ports.get_mut(&asked).unwrap();
        assert_eq!(port.brokers().await, ALL);
        assert_eq!(coordinator(port).await, leader);

        spare_host.set(format!("node-{spare}")).unwrap();
        let mut brokers = Vec::new();
        for _ in 0..3 {
            sleep(Duration::from_secs(3)).await;
            let begun = Instant::now();
            brokers = port.brokers().await;
            assert!(begun.elapsed() < round_trip, "the metadata took {:?}", begun.elapsed());
            let begun = Instant::now();
            coordinator(port).await;
            assert!(begun.elapsed() < round_trip, "the coordinator took {:?}", begun.elapsed());
        }
        assert_eq!(brokers, if is_listed { ALL.to_vec() } else { cluster.others(spare) });
    }
}
