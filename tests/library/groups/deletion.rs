//! An operator deletes a name.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lovebird::clients::ClientOptions;
use lovebird::operations::{Change, OperatorError, Standing};
use lovebird::shards::{Arrangement, GroupLimits, GroupsError};
use lovebird::{GroupClient, NodeId, Read, StartError};
use lovebird_core::node::formation::IfEmpty;
use lovebird_core::node::groups::GroupDefinition;
use lovebird_storage::Disk;
use lovebird_tests::network::{Fault, Firewall};
use tokio::time::{Instant, sleep};

use super::service::{Counts, Get, count};
use super::support::{Cluster, Groups, Load, NAME, address, counts, defining, with_counts, write_to_all};

/// The name to delete. It has the groups 4 and 5, after the two of [`NAME`].
const OLD: &str = "old";

fn with_old(size: u64) -> Cluster {
    defining(size, |_| vec![counts(2, None), GroupDefinition::new(OLD, 2, Counts::new)])
}

async fn delete(cluster: &Cluster) {
    cluster.operator().delete_groups(OLD).await.unwrap();
}

async fn refusal(cluster: &Cluster, name: &str) -> String {
    match cluster.operator().delete_groups(name).await {
        Err(OperatorError::Refused(reason)) => reason,
        other => panic!("{name}: {other:?}"),
    }
}

async fn create(cluster: &Cluster, name: &str) -> Result<u64, OperatorError> {
    let (name, machine, limits) = (name.to_owned(), OLD.to_owned(), GroupLimits::default());
    cluster.operator().arrange(Arrangement::Create { name, machine, count: 1, replicas: None, limits }).await
}

async fn until_erased(cluster: &Cluster) {
    let is_clean = |id: &NodeId| {
        let has_folder =
            |group| cluster.disk(*id).exists(format!("snapshots/group-{group}").as_ref()).unwrap();
        [4, 5].iter().all(|group| !cluster.stored(*id).contains(group) && !has_folder(*group))
    };
    cluster.until("no disk holds the deleted groups", || cluster.nodes.keys().all(is_clean)).await;
    cluster.until_in_place().await;
}

fn log_bytes(cluster: &Cluster, id: NodeId) -> u64 {
    let (disk, log) = (cluster.disk(id), Path::new("log"));
    disk.list(log).unwrap().iter().map(|name| disk.open(&log.join(name)).unwrap().len().unwrap()).sum()
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_deleted_name_stays_away_and_its_ids_are_not_used_again() {
    let mut cluster =
        defining(3, |_| vec![counts(2, None)]).with_groups(OLD, 2, Counts::new).in_place().await;
    write_to_all(&cluster.groups(OLD).await, 1).await;
    let load = Load::start(&cluster.counts().await).await;
    delete(&cluster).await;
    delete(&cluster).await;
    until_erased(&cluster).await;
    load.finish().await;

    cluster.operator().for_group(1).take_snapshot().await.unwrap();
    cluster.kill_all().await;
    cluster.start_all(1..=3).await;
    sleep(Duration::from_secs(3)).await;
    assert!(create(&cluster, OLD).await.unwrap_err().to_string().contains("old was deleted"));
    // The program still has the state machine.
    create(&cluster, "new").await.unwrap();
    until_erased(&cluster).await;
    let directory = cluster.directory();
    let names: Vec<_> = directory.live_names().map(|(text, name)| (text.as_str(), name.groups())).collect();
    assert_eq!(names, [(NAME, 2..4), ("new", 6..7)]);
    write_to_all(&cluster.groups("new").await, 1).await;
    cluster.assert_equal_states().await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn clients_and_subscribers_get_a_final_error_quickly() {
    let cluster = with_old(4).with_replicas(3).in_place().await;
    let clients = [cluster.groups::<Counts>(OLD).await, cluster.node(2).groups(OLD).await.unwrap()];
    let mut subscribers = Vec::new();
    for client in &clients {
        client.group(0).propose(count("a")).await.unwrap();
        client.group(0).query(Get("a".to_owned()), Read::Linearizable).await.unwrap();
        let mut log = client.group(0).subscribe(1);
        subscribers.push(tokio::spawn(async move {
            loop {
                if let Err(error) = log.next().await {
                    return (error.is_retryable(), error.to_string());
                }
            }
        }));
    }
    cluster.until_asleep().await;
    delete(&cluster).await;
    let (deleted_at, mut errors) = (Instant::now(), Vec::new());
    for subscriber in subscribers {
        errors.push(subscriber.await.unwrap());
    }
    // Group 0 has open streams, and group 1 was never used.
    for group in clients.iter().flat_map(|client| [client.group(0), client.group(1)]) {
        let error = group.propose(count("a")).await.unwrap_err();
        errors.push((error.is_retryable(), error.to_string()));
        let error = group.query(Get("a".to_owned()), Read::Linearizable).await.unwrap_err();
        errors.push((error.is_retryable(), error.to_string()));
    }
    assert!(errors.iter().all(|(retry, text)| !retry && text.contains("old was deleted")), "{errors:#?}");
    let transport = Arc::new(cluster.network.transport("late"));
    let connect = |name| {
        GroupClient::<Counts>::connect(transport.clone(), [address(1)], name, ClientOptions::default())
    };
    assert!(connect(OLD).await.unwrap_err().to_string().contains("old (deleted)"));
    assert!(deleted_at.elapsed() < Duration::from_secs(3), "{:?}", deleted_at.elapsed());

    assert!(matches!(connect("old (deleted)").await, Err(GroupsError::UnknownName { .. })));
    assert!(matches!(cluster.node(2).groups::<Counts>(OLD).await, Err(GroupsError::UnknownName { .. })));
    assert_eq!(cluster.node(1).groups_report().machines, [NAME], "an older client would wait for the name");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_node_drops_its_clients_of_a_deleted_name() {
    let cluster = with_old(3).in_place().await;
    let old = cluster.node(1).groups::<Counts>(OLD).await.unwrap();
    old.group(0).propose(count("a")).await.unwrap();
    delete(&cluster).await;
    until_erased(&cluster).await;
    let has_latest = || old.directory().is_deleted(OLD) && old.directory().index == cluster.directory().index;
    cluster.until("the client has the latest directory", has_latest).await;
    let copy = Arc::downgrade(&old.directory());
    drop(old);
    cluster.until("the client's copy of the directory is freed", || copy.strong_count() == 0).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_node_that_missed_the_deletion_starts_without_the_definition_once_a_member_confirms_it() {
    let mut cluster = with_old(3).in_place().await;
    write_to_all(&cluster.groups(OLD).await, 1).await;
    cluster.kill(3).await;
    cluster.define = Box::new(|_| vec![counts(2, None)]);
    assert!(matches!(cluster.start_again(3, IfEmpty::Form).await, Err(StartError::Config(_))));
    delete(&cluster).await;
    cluster.isolate(3);
    assert!(matches!(cluster.start_again(3, IfEmpty::Form).await, Err(StartError::Config(_))));
    cluster.rejoin(3);
    cluster.restart(3).await;
    until_erased(&cluster).await;
    cluster.add(4).await;
    write_to_all(&cluster.counts().await, 1).await;
}

#[tokio::test(start_paused = true)]
async fn a_program_needs_no_definition_after_its_last_name_is_deleted() {
    let mut cluster = with_counts(3, 1, None).await;
    cluster.kill(3).await;
    cluster.operator().delete_groups(NAME).await.unwrap();
    cluster.until_in_place().await;
    cluster.define = Box::new(|_| Vec::new());
    cluster.kill_all().await;
    cluster.start_all(1..=3).await;
    cluster.until_in_place().await;
    assert_eq!(cluster.client().propose(4).await.unwrap().reply, 4);
    assert!(cluster.stored(3).is_empty());
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_deletion_ends_the_moves_of_its_groups() {
    let (firewall, network) = Firewall::closed(Fault::Reset, |message| message.kind == "snapshot opening");
    let mut cluster = with_old(2).with_replicas(2).on(network).in_place().await;
    cluster.add(3).await;
    let old = cluster.groups(OLD).await;
    for nth in 1..50 {
        write_to_all(&old, nth).await;
    }
    cluster.operator().arrange(Arrangement::Rebalance { at_once: 4 }).await.unwrap();
    sleep(Duration::from_secs(3)).await;
    assert!(cluster.directory().unsettled().any(|group| group >= 4), "a move waits for its snapshot");
    delete(&cluster).await;
    firewall.open();
    until_erased(&cluster).await;
}

/// Writes 1.5 MB to each name, in turns. The log's usual rule would then keep all its segments after the deletion.
async fn with_full_log() -> Cluster {
    let mut cluster = with_old(1);
    cluster.config.keep_records = 1000;
    let cluster = cluster.in_place().await;
    let clients = [cluster.counts().await, cluster.groups(OLD).await];
    for client in clients.iter().cycle().take(100) {
        client.group(0).propose(count("k".repeat(30_000))).await.unwrap();
    }
    let (disk, aside) = (cluster.disk(1), Path::new("aside/files"));
    ["aside", "aside/files"].iter().for_each(|dir| disk.create_dir(dir.as_ref()).unwrap());
    for group in [2, 4] {
        disk.create(&aside.join(format!("1-snapshots-group-{group}-7-1.snapshot"))).unwrap();
    }
    disk.sync_dir(aside).unwrap();
    assert!(log_bytes(&cluster, 1) > 3_000_000);
    cluster
}

async fn until_freed(cluster: &Cluster) {
    until_erased(cluster).await;
    cluster.until("the log has shrunk", || log_bytes(cluster, 1) < 2_200_000).await;
    assert_eq!(cluster.disk(1).list("aside/files".as_ref()).unwrap(), ["1-snapshots-group-2-7-1.snapshot"]);
    assert_eq!(
        cluster.counts().await.group(0).propose(count("k".repeat(30_000))).await.unwrap().reply.count,
        51
    );
}

#[tokio::test(start_paused = true)]
async fn a_quiet_node_frees_the_log_and_forgets_the_subscribers() {
    let cluster = with_full_log().await;
    cluster.groups::<Counts>(OLD).await.group(0).subscribe(1).register("billing").await.unwrap();
    let subscribers = || cluster.disk(1).open("subscribers".as_ref()).unwrap().len().unwrap();
    let before = subscribers();
    cluster.until_asleep().await;
    delete(&cluster).await;
    until_freed(&cluster).await;
    assert!(subscribers() < before);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_power_loss_during_a_deletion_leaves_nothing_behind() {
    let mut cluster = with_full_log().await;
    cluster.shut_down(1).await;
    let full = cluster.disk(1).copy();
    for step in [8, 16, 24, 40] {
        cluster.put_disk(1, full.copy());
        cluster.restart(1).await;
        cluster.until_in_place().await;
        let has_crashed = Arc::new(AtomicBool::new(false));
        let crash = has_crashed.clone();
        cluster.disk(1).crash_at(step, || false, move || crash.store(true, Ordering::SeqCst));
        let outcome = cluster.operator().with_timeout(Duration::from_secs(1)).delete_groups(OLD).await;
        sleep(Duration::from_millis(500)).await;
        cluster.kill(1).await;
        cluster.restart(1).await;
        if outcome.is_err() {
            delete(&cluster).await;
        }
        until_freed(&cluster).await;
        cluster.kill(1).await;
        assert!(has_crashed.load(Ordering::SeqCst), "the deletion has ended before disk call {step}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_deletion_needs_a_name_of_the_program_and_its_version() {
    let mut cluster = with_old(3);
    cluster.config.library_version = 2;
    let mut cluster = cluster.in_place().await;
    assert!(refusal(&cluster, "odl").await.contains("no such name"));
    assert!(refusal(&cluster, "old/1").await.contains("invalid name"));
    for own in ["lovebird.feeds", "lovebird.jobs", "lovebird.kafka"] {
        assert!(refusal(&cluster, own).await.contains("belongs to the library"));
    }
    let directory = cluster.operator().for_group(1);
    directory.change(Change::Hold { version: 1 }, None, drop).await.unwrap();
    cluster.config.library_version = lovebird_core::format::versions::LIBRARY_VERSION;
    for id in 1..=3 {
        cluster.shut_down(id).await;
        cluster.restart(id).await;
    }
    assert!(refusal(&cluster, OLD).await.contains("a deletion needs version 5"));
    directory.change(Change::Release, None, drop).await.unwrap();
    delete(&cluster).await;
    until_erased(&cluster).await;

    cluster.config.library_version = 2;
    cluster.join(4).await;
    let add = Change::Add { node: 4, address: address(4), standing: Standing::Learner };
    let error = cluster.operator().change(add, None, |_| {}).await.unwrap_err();
    assert!(error.to_string().contains("node 4 runs an older build"), "{error}");
}
