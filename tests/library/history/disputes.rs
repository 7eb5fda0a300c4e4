//! A snapshot can copy damage from one replica to another. The audit must never stop the sound replica because of such a copy.

use std::io::ErrorKind;
use std::path::Path;

use lovebird::Read;
use lovebird::settings::{Audit, Config};
use lovebird::status::Health;
use lovebird::subscriptions::Event;
use lovebird_core::node::formation::IfEmpty;
use lovebird_storage::disk::{Call, Fault};
use lovebird_tests::in_memory::{ALL, Cluster, Gate, LONG, until};

use super::audit::{finding, flip, options, serves, wait_for_alarm};
use super::service::{Command, Mixer, alarms, snapshot, start, state_at, write};

/// Node 1 leads and is damaged, and node 3 is down. The nodes take a snapshot after the record `snapshot_at`, and find their difference at
/// record 53. Then node 3 returns, and gets the damaged snapshot.
async fn cluster_with_a_copy(snapshot_at: u64) -> Cluster<Mixer> {
    let mut cluster = cluster_with_a_dispute(snapshot_at).await;
    cluster.restart(3).await;
    cluster.applied(60).await;
    cluster
}

async fn cluster_with_a_dispute(snapshot_at: u64) -> Cluster<Mixer> {
    let (mut cluster, probes) = start(3, options()).await;
    cluster.make_leader(1).await;
    cluster.kill(3).await;
    flip(&probes, 1);
    let client = cluster.client_at("writer", &[1]);
    write(&client, 1..=snapshot_at).await;
    snapshot(&cluster, &[1, 2], snapshot_at).await;
    until("the log is purged", || (cluster.node(1).status().first > snapshot_at).then_some(())).await;
    write(&client, snapshot_at + 1..=60).await;
    finding(&cluster, 2, |_| true).await;
    probes.flips.lock().unwrap().clear();
    cluster
}

async fn assert_the_copy_decides_nothing(cluster: &Cluster<Mixer>) {
    write(&cluster.client_at("writer", &[1]), 61..=70).await;
    let found = finding(cluster, 2, |found| found.other == 3 || found.has_stopped).await;
    assert!(found.outvoted.is_empty() && serves(cluster, 2), "{found:?}");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_copy_of_the_damaged_leader_does_not_outvote_the_sound_replica() {
    for snapshot_at in [51, 59] {
        assert_the_copy_decides_nothing(&cluster_with_a_copy(snapshot_at).await).await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_difference_is_found_again_after_a_restart_and_ends_when_the_others_are_replaced() {
    let mut cluster = cluster_with_a_copy(59).await;
    cluster.kill(2).await;
    cluster.restart(2).await;
    assert_the_copy_decides_nothing(&cluster).await;
    cluster.make_leader(2).await;
    for node in [1, 3] {
        replace(&mut cluster, node).await;
    }
    wait_for_alarm(&cluster, 2, |text| !text.contains("differ")).await;
    assert_no_warning_after_a_restart(&mut cluster).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_restart_does_not_turn_a_copy_into_a_witness() {
    let mut cluster = cluster_with_a_dispute(51).await;
    // Node 3 must remember its snapshot although its audit is off, and although its first attempt to store that fails.
    cluster.config = Config { audit: Audit::Off, ..options() };
    cluster.disk(3).fail_within(Path::new("audit.new"), Fault::Create, 1, ErrorKind::StorageFull);
    cluster.restart(3).await;
    cluster.applied(60).await;
    assert_eq!(cluster.disk(3).pending_failures(), 0);
    cluster.config = options();
    for node in [3, 2] {
        cluster.kill(node).await;
        cluster.restart(node).await;
    }
    cluster.applied(60).await;
    assert_the_copy_decides_nothing(&cluster).await;
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_that_is_offered_before_a_difference_but_installed_after_it_makes_a_copy() {
    const FAILURES: usize = 20_000;
    let (mut cluster, probes) = start(3, options()).await;
    cluster.make_leader(1).await;
    cluster.kill(3).await;
    flip(&probes, 1);
    let client = cluster.client_at("writer", &[1]);
    write(&client, 1..=51).await;
    snapshot(&cluster, &[1, 2], 51).await;
    until("the log is purged", || (cluster.node(1).status().first > 51).then_some(())).await;
    let disk = cluster.disk(3).clone();
    (0..FAILURES)
        .for_each(|_| disk.fail_within(Path::new("snapshots"), Fault::Rename, 1, ErrorKind::StorageFull));
    cluster.restart(3).await;
    until("a transfer has failed", || (disk.pending_failures() < FAILURES).then_some(())).await;
    write(&client, 52..=60).await;
    finding(&cluster, 2, |_| true).await;
    probes.flips.lock().unwrap().clear();
    // The restart repairs the disk.
    cluster.kill(3).await;
    cluster.restart(3).await;
    cluster.applied(60).await;
    assert_the_copy_decides_nothing(&cluster).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn an_old_dispute_and_own_snapshots_do_not_protect_a_damaged_replica() {
    for snapshot_fetch_timeout in [None, Some(LONG)] {
        damage_a_replica_after_an_old_dispute(Config { snapshot_fetch_timeout, ..options() }).await;
    }
}

async fn damage_a_replica_after_an_old_dispute(options: Config) {
    let (mut cluster, probes) = start(3, options).await;
    let client = cluster.client();
    cluster.make_leader(1).await;
    write(&client, 1..=10).await;
    // The leader may fetch this snapshot, but it never starts from it.
    snapshot(&cluster, &[1], 10).await;
    write(&client, 11..=20).await;
    // Each replica has another reply, but all states stay equal.
    client.propose(Command::List).await.unwrap();
    for node in ALL {
        finding(&cluster, node, |_| true).await;
    }
    write(&client, 22..=40).await;
    snapshot(&cluster, &ALL, 40).await;
    for node in ALL {
        cluster.kill(node).await;
        cluster.restart(node).await;
    }
    flip(&probes, 3);
    write(&client, 41..=70).await;
    finding(&cluster, 3, |found| found.has_stopped).await;
}

async fn assert_no_warning_after_a_restart(cluster: &mut Cluster<Mixer>) {
    cluster.kill(2).await;
    cluster.restart(2).await;
    tokio::time::sleep(options().election * 2).await;
    assert!(!alarms(cluster, 2).await.contains("differ"));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_node_that_returns_from_its_own_snapshot_decides_a_dispute_and_ends_it() {
    let (mut cluster, probes) = start(3, options()).await;
    cluster.make_leader(1).await;
    let client = cluster.client_at("writer", &[1]);
    write(&client, 1..=30).await;
    snapshot(&cluster, &ALL, 30).await;
    cluster.kill(3).await;
    cluster.kill(1).await;
    cluster.restart(1).await;
    flip(&probes, 1);
    write(&client, 31..=60).await;
    finding(&cluster, 1, |_| true).await;
    finding(&cluster, 2, |_| true).await;
    cluster.restart(3).await;
    finding(&cluster, 1, |found| found.has_stopped).await;
    finding(&cluster, 2, |found| found.outvoted == [1]).await;
    cluster.kill(1).await;
    assert_no_warning_after_a_restart(&mut cluster).await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_replaces_the_snapshot_that_it_has_fetched_from_a_damaged_follower() {
    let (cluster, probes) = start(3, Config { snapshot_fetch_timeout: Some(LONG), ..options() }).await;
    cluster.make_leader(1).await;
    flip(&probes, 2);
    let client = cluster.client_at("writer", &[1]);
    write(&client, 1..=51).await;
    snapshot(&cluster, &[1], 51).await;
    write(&client, 52..=60).await;
    until("the leader has its own snapshot", || (cluster.node(1).status().snapshot > 51).then_some(())).await;
    assert_eq!(cluster.node(1).client().query((), Read::AsOf(60)).await.unwrap().answer, state_at(60));
}

#[tokio::test(start_paused = true)]
async fn a_fetched_snapshot_is_replaced_even_if_no_record_follows() {
    let (mut cluster, probes) = start(3, Config { snapshot_fetch_timeout: Some(LONG), ..options() }).await;
    cluster.make_leader(1).await;
    flip(&probes, 2);
    write(&cluster.client_at("writer", &[1]), 1..=53).await;
    snapshot(&cluster, &[1], 53).await;
    finding(&cluster, 1, |found| found.outvoted == [2]).await;
    // The leader replaces its snapshot in the background. Until then, it would send the damaged one to the new disk.
    wait_for_sound_snapshot(&cluster, 1, 53).await;
    probes.flips.lock().unwrap().clear();
    replace(&mut cluster, 2).await;
    cluster.applied(53).await;
    assert_eq!(cluster.node(2).client().query((), Read::Stale).await.unwrap().answer, state_at(53));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_leader_that_starts_from_a_fetched_snapshot_is_a_copy() {
    let (mut cluster, probes) = start(3, options()).await;
    // Without its audit, node 1 does not notice the damage. So it keeps the snapshot that it fetches from node 2.
    cluster.config = Config { audit: Audit::Off, snapshot_fetch_timeout: Some(LONG), ..options() };
    cluster.kill(1).await;
    cluster.restart(1).await;
    cluster.make_leader(1).await;
    flip(&probes, 2);
    write(&cluster.client_at("writer", &[1]), 1..=60).await;
    finding(&cluster, 3, |_| true).await;
    snapshot(&cluster, &[1], 60).await;
    probes.flips.lock().unwrap().clear();
    cluster.config = options();
    cluster.kill(1).await;
    cluster.restart(1).await;
    write(&cluster.client(), 61..=70).await;
    let found = finding(&cluster, 3, |found| found.other == 1 || found.has_stopped).await;
    assert!(found.outvoted.is_empty() && serves(&cluster, 3), "{found:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_leader_that_has_agreed_and_then_starts_from_an_older_fetched_snapshot_is_a_copy() {
    let (mut cluster, probes) = start(3, Config { snapshot_fetch_timeout: Some(LONG), ..options() }).await;
    cluster.make_leader(1).await;
    flip(&probes, 2);
    let client = cluster.client_at("writer", &[1]);
    write(&client, 1..=51).await;
    snapshot(&cluster, &[1], 51).await;
    // Node 1 applies record 52, but loses it in a power failure. The pause lets the purge after the snapshot end first.
    tokio::time::sleep(options().election).await;
    let gate = Gate::default();
    let (closed, syncs) = (gate.close(), gate.clone());
    cluster.disk(1).on_call(move |call| {
        if matches!(call, Call::Sync(_)) {
            syncs.pass();
        }
    });
    write(&client, 52..=52).await;
    cluster.applied(52).await;
    // Meanwhile, node 3 compares itself with the live state of node 1, which is sound.
    tokio::time::sleep(options().election * 3).await;
    cluster.disk(1).crash();
    drop(closed);
    cluster.kill(1).await;
    let client = cluster.client();
    write(&client, 53..=60).await;
    finding(&cluster, 3, |_| true).await;
    probes.flips.lock().unwrap().clear();
    cluster.config = options();
    cluster.restart(1).await;
    cluster.applied(60).await;
    // The copy must remember where its state comes from, even after it has written a snapshot itself.
    snapshot(&cluster, &[1], 60).await;
    cluster.kill(1).await;
    cluster.restart(1).await;
    write(&client, 61..=70).await;
    let found = finding(&cluster, 3, |found| found.other == 1 || found.has_stopped).await;
    assert!(found.outvoted.is_empty() && serves(&cluster, 3), "{found:?}");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_start_from_a_fetched_snapshot_makes_a_copy_for_all_records_in_the_log() {
    let options = Config { keep_records: 1000, ..options() };
    let (mut cluster, probes) = start(3, options.clone()).await;
    cluster.config = Config { audit: Audit::Off, snapshot_fetch_timeout: Some(LONG), ..options.clone() };
    cluster.kill(1).await;
    cluster.restart(1).await;
    cluster.make_leader(1).await;
    cluster.kill(3).await;
    flip(&probes, 2);
    let client = cluster.client_at("writer", &[1]);
    write(&client, 1..=51).await;
    snapshot(&cluster, &[1], 51).await;
    write(&client, 52..=60).await;
    cluster.config = options;
    cluster.kill(1).await;
    cluster.restart(1).await;
    cluster.applied(60).await;
    cluster.restart(3).await;
    let found = finding(&cluster, 3, |_| true).await;
    assert!(found.outvoted.is_empty() && serves(&cluster, 3), "{found:?}");
}

/// Waits until the newest snapshot of a node holds the right state. While no entry follows, a subscriber causes no new snapshot.
async fn wait_for_sound_snapshot(cluster: &Cluster<Mixer>, node: u64, index: u64) {
    let client = cluster.node(node).client();
    let waiting = async {
        loop {
            let event = client.subscribe_with_state().next().await.unwrap();
            if matches!(event, Event::State { snapshot: state, .. } if state == state_at(index)) {
                return;
            }
            tokio::time::sleep(options().heartbeat).await;
        }
    };
    tokio::time::timeout(LONG, waiting).await.expect("the node replaces its snapshot");
}

async fn replace(cluster: &mut Cluster<Mixer>, node: u64) {
    cluster.kill(node).await;
    cluster.lose_disk(node);
    cluster.start_again(node, IfEmpty::Replace).await.unwrap();
    until("the new disk votes", || (cluster.node(node).health() == Health::Ready).then_some(())).await;
}
