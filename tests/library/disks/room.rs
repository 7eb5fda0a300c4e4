//! No node stops because its disk fills up.

use std::io::{ErrorKind, Write};
use std::path::Path;
use std::time::Duration;

use lovebird::settings::Config;
use lovebird::status::Health;
use lovebird::{Client, OnceKey, ProposeError, Read};
use lovebird_storage::Disk;
use lovebird_tests::in_memory::{ALL, Cluster, List, Sizes, Sum, increment, on_machine, operator, steady};

const FLOOR: u64 = 32 << 10;

async fn on_small_disks(cluster: Cluster<Sum>) -> Cluster<Sum> {
    for id in cluster.ids() {
        cluster.disk(id).set_size(Some(50 * FLOOR));
    }
    let cluster = cluster.started().await;
    cluster.make_leader(1).await;
    cluster
}

fn nodes(count: u64) -> Cluster<Sum> {
    Cluster::new(count, Sum::for_node).with_config(steady())
}

/// Lets another program take all but this many floors, and gives the nodes the virtual time to notice.
async fn leave(cluster: &Cluster<Sum>, ids: &[u64], floors: f64) {
    for id in ids {
        cluster.disk(*id).leave_free((floors * FLOOR as f64) as u64);
    }
    tokio::time::sleep(Duration::from_secs(4)).await;
}

async fn assert_refused(client: &Client<Sum>) {
    let error = client.propose(1000).await.unwrap_err();
    assert!(matches!(error, ProposeError::NotCommitted { .. }) && error.is_retryable(), "{error:?}");
    assert!(error.to_string().contains("no room for commands"), "{error}");
}

async fn troubles(cluster: &Cluster<Sum>, id: u64) -> String {
    cluster.node(id).endpoint().report(0).await.unwrap().troubles.concat()
}

#[tokio::test(start_paused = true)]
async fn a_full_cluster_refuses_writes_serves_reads_and_continues() {
    let cluster = on_small_disks(nodes(3)).await;
    let client = cluster.client();
    let key = OnceKey::plain("first");
    client.propose_once(&key, 1).await.unwrap();
    for (ids, floors) in [(&ALL[1..], 2.5), (&ALL[..], 2.5), (&ALL[..], 0.0)] {
        leave(&cluster, ids, floors).await;
        assert_refused(&client).await;
        assert_refused(&cluster.client_at("newcomer", &ALL)).await;
        assert_eq!(client.propose_once(&key, 1).await.unwrap().reply, 1);
        assert_eq!(client.query((), Read::Linearizable).await.unwrap().answer, 1);
        assert!(troubles(&cluster, 2).await.contains("no room for commands"));
    }
    cluster.make_leader(2).await;
    assert_eq!(client.query((), Read::Linearizable).await.unwrap().answer, 1);
    leave(&cluster, &ALL, 20.0).await;
    assert_eq!(client.propose(1).await.unwrap().reply, 2);
    assert_eq!(troubles(&cluster, 2).await, "");
}

#[tokio::test(start_paused = true)]
async fn a_full_leader_hands_over_pauses_and_catches_up() {
    let mut cluster = on_small_disks(nodes(3)).await;
    leave(&cluster, &[1], 0.5).await;
    increment(&cluster, &ALL, 5).await;
    let leader = cluster.leader().await;
    assert_eq!(cluster.node(1).status().last, 0);
    assert!(troubles(&cluster, 1).await.contains("has paused"));
    assert!(cluster.node(leader).hand_over(Some(1)).await.unwrap_err().contains("no room"));

    // The paused node still confirms reads.
    cluster.kill(if leader == 2 { 3 } else { 2 }).await;
    leave(&cluster, &[1], 0.5).await;
    let client = cluster.node(leader).client();
    assert_refused(&client).await;
    assert_eq!(client.query((), Read::Linearizable).await.unwrap().answer, 5);
    leave(&cluster, &[1], 20.0).await;
    assert_eq!(client.propose(1).await.unwrap().reply, 6);
}

#[tokio::test(start_paused = true)]
async fn an_operator_opens_the_reserve_of_all_groups() {
    let cluster = on_small_disks(nodes(3).with_groups("sums", 2, Sum::for_group)).await;
    let groups = cluster.groups::<Sum>("sums").await;
    let client = groups.group(0);
    client.propose(1).await.unwrap();
    leave(&cluster, &ALL, 2.9).await;
    assert_refused(&client).await;
    assert_eq!(operator(&cluster, &[2]).use_reserve().await.unwrap(), ALL);
    assert_eq!(client.propose(1).await.unwrap().reply, 2);
    leave(&cluster, &ALL, 1.5).await;
    assert!(operator(&cluster, &[2]).use_reserve().await.unwrap_err().to_string().contains("reserve left"));
    assert_refused(&client).await;
}

#[tokio::test(start_paused = true)]
async fn a_catalog_and_the_deletion_of_a_name_need_no_open_reserve() {
    let options = Config { small_commands_use_reserve: true, ..steady() };
    let cluster =
        Cluster::new(3, Sizes::for_node).with_config(options).with_groups("sums", 1, Sum::for_group);
    ALL.iter().for_each(|id| cluster.disk(*id).set_size(Some(50 * FLOOR)));
    let cluster = cluster.started().await;
    let sums = cluster.groups::<Sum>("sums").await.group(0);
    sums.propose(1).await.unwrap();
    let catalog = cluster.client();
    let leave_on_all = async |bytes: u64| {
        ALL.iter().for_each(|id| cluster.disk(*id).leave_free(bytes));
        tokio::time::sleep(Duration::from_secs(4)).await;
    };

    leave_on_all(FLOOR * 29 / 10).await;
    assert_refused(&sums).await;
    catalog.propose(Sizes::command(1)).await.unwrap();
    let error = catalog.propose(Sizes::command(5000)).await.unwrap_err().to_string();
    assert!(error.contains("`lovebird use-reserve`"), "{error}");

    leave_on_all(FLOOR * 3 / 2).await;
    let error = catalog.propose(Sizes::command(1)).await.unwrap_err().to_string();
    assert!(error.contains("no room for commands") && !error.contains("use-reserve"), "{error}");
    cluster.node(1).operator().delete_groups("sums").await.unwrap();
    assert!(cluster.node(1).groups_report().directory.unwrap().is_deleted("sums"));
}

#[tokio::test(start_paused = true)]
async fn a_log_that_outgrows_its_disk_is_purged_early() {
    let options = Config { snapshot_records: 100_000, keep_records: 10_000, ..steady() };
    let cluster = on_small_disks(nodes(1).with_config(options)).await;
    leave(&cluster, &[1], 5.0).await;
    let client = cluster.client();
    let mut sum = 0;
    for _ in 0..1200 {
        match client.propose(1).await {
            Ok(_) => sum += 1,
            Err(ProposeError::NotCommitted { .. }) => tokio::time::sleep(Duration::from_millis(200)).await,
            Err(error) => panic!("{error}"),
        }
    }
    assert!(sum > 1100, "only {sum} commands were committed");
    assert_eq!(client.query((), Read::Linearizable).await.unwrap().answer, sum);
    assert_eq!(cluster.node(1).health(), Health::Ready);
}

#[tokio::test(start_paused = true)]
async fn two_jobs_never_count_on_the_same_room() {
    let cluster = on_small_disks(nodes(1)).await;
    leave(&cluster, &[1], 14.0).await;
    let room = cluster.node(1).room();
    let first = room.reserve(6 * FLOOR).unwrap();
    assert_eq!(room.reserve(6 * FLOOR).unwrap_err().kind(), ErrorKind::StorageFull);
    drop(first);

    // A job that writes more than it has announced ends before it costs a command.
    let mut second = room.reserve(6 * FLOOR).unwrap().meter(std::io::sink());
    let file = cluster.disk(1).create(Path::new("upload")).unwrap();
    while second.write_all(&[0; 1024]).is_ok() {
        file.write_at(file.len().unwrap(), &[0; 1024]).unwrap();
    }
    assert!(file.len().unwrap().abs_diff(10 * FLOOR) < FLOOR / 4);
    cluster.client().propose(1).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_start_removes_the_temporary_folders_of_the_last_run() {
    let mut cluster = on_machine::<Sum>(1, steady()).await;
    let folder = cluster.node(1).room().temporary_folder().unwrap();
    std::fs::write(folder.path().join("upload"), "half").unwrap();
    assert!(folder.path().ancestors().any(|data| data.join("identity").exists()));
    cluster.kill(1).await;
    cluster.restart(1).await;
    assert!(!folder.path().exists());
    cluster.shut_down(1).await;
}

#[tokio::test(start_paused = true)]
async fn no_refused_command_is_applied_when_the_followers_fill_up_under_load() {
    let cluster = on_small_disks(nodes(3)).await;
    let client = &cluster.client();
    let writers = (0..60).map(|bit| async move {
        tokio::time::sleep(Duration::from_millis(100 * bit)).await;
        (bit, client.propose(1 << bit).await)
    });
    let filling = async {
        leave(&cluster, &[2, 3], 0.5).await;
        leave(&cluster, &[2, 3], 20.0).await;
    };
    let (outcomes, ()) = tokio::join!(futures_util::future::join_all(writers), filling);
    let sum = client.propose(0).await.unwrap().reply;
    assert!(outcomes.iter().any(|(_, outcome)| outcome.is_err()));
    for (bit, outcome) in outcomes {
        if !matches!(outcome, Err(ProposeError::Unknown { .. })) {
            assert_eq!((sum >> bit) & 1 == 1, outcome.is_ok(), "{bit}: {outcome:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_snapshots_of_many_small_groups_leave_room_for_a_restart() {
    const GROUPS: u32 = 24;
    let mut cluster = on_small_disks(nodes(1).with_groups("lists", GROUPS, |_| List::default())).await;
    let groups = cluster.groups::<List>("lists").await;
    for number in 0..GROUPS {
        // These numbers cannot be compressed, so each snapshot takes about a tenth of a floor.
        let client = groups.group(number);
        let commands = (1..=300_u64).map(|nth| client.propose(nth.wrapping_mul(0x9e37_79b9_7f4a_7c15)));
        futures_util::future::try_join_all(commands).await.unwrap();
    }
    leave(&cluster, &[1], 1.5).await;
    let free = cluster.disk(1).free_bytes(Path::new("")).unwrap();
    assert!(free > FLOOR * 2 / 3, "only {free} bytes are free");

    cluster.kill(1).await;
    cluster.restart(1).await;
    for number in 0..GROUPS {
        assert_eq!(groups.group(number).query((), Read::Linearizable).await.unwrap().answer.len(), 300);
    }
}

#[tokio::test(start_paused = true)]
async fn many_jobs_of_unknown_size_stop_at_their_mark_together() {
    let cluster = on_small_disks(nodes(1)).await;
    leave(&cluster, &[1], 5.0).await;
    let room = cluster.node(1).room();
    let mut jobs: Vec<_> = (0..100).map(|_| room.reserve(0).unwrap()).collect();
    let granted = jobs.iter_mut().filter_map(|job| job.spend(FLOOR / 16).ok()).count();
    assert!((8..=16).contains(&granted), "{granted} jobs got a sixteenth of the one spare floor");
}

#[tokio::test(start_paused = true)]
async fn a_node_starts_on_a_disk_that_is_full_to_the_last_byte() {
    let mut cluster = on_small_disks(nodes(1)).await;
    cluster.client().propose(7).await.unwrap();
    cluster.shut_down(1).await;
    cluster.disk(1).leave_free(0);
    cluster.restart(1).await;
    assert_eq!(cluster.client().query((), Read::Linearizable).await.unwrap().answer, 7);
    assert_refused(&cluster.client()).await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_has_no_room_for_one_large_command_says_so_and_hands_over() {
    let cluster = Cluster::new(3, Sizes::for_node).with_config(steady());
    ALL.iter().for_each(|id| cluster.disk(*id).set_size(Some(50 * FLOOR)));
    let cluster = cluster.started().await;
    cluster.make_leader(1).await;
    cluster.disk(1).leave_free(3 * FLOOR + FLOOR / 4);
    tokio::time::sleep(Duration::from_secs(4)).await;

    cluster.client().propose(Sizes::command(FLOOR as usize / 2)).await.unwrap();
    assert_ne!(cluster.leader().await, 1);
    let troubles = cluster.node(1).endpoint().report(0).await.unwrap().troubles.concat();
    assert!(troubles.contains("no room for commands"), "{troubles}");
}

#[tokio::test(start_paused = true)]
async fn a_command_that_fits_on_no_node_harms_no_smaller_one() {
    let cluster = Cluster::new(3, Sizes::for_node).with_config(steady());
    ALL.iter().for_each(|id| cluster.disk(*id).set_size(Some(50 * FLOOR)));
    let mut cluster = cluster.started().await;
    ALL.iter().for_each(|id| cluster.disk(*id).leave_free(6 * FLOOR));
    tokio::time::sleep(Duration::from_secs(4)).await;

    let client = cluster.client();
    let term = cluster.node(1).status().term;
    for _ in 0..20 {
        let error = client.propose(Sizes::command(4 * FLOOR as usize)).await.unwrap_err();
        assert!(error.to_string().contains("no room for commands"), "{error}");
        client.propose(Sizes::command(1)).await.unwrap();
        tokio::time::sleep(Duration::from_secs(2)).await;
    }
    assert!(cluster.node(1).status().term <= term + 2, "the leader changes again and again");

    // Those that have refused it still count for a majority.
    let leader = cluster.leader().await;
    let mut has_not_refused = None;
    for id in ALL.into_iter().filter(|id| *id != leader) {
        let troubles = cluster.node(id).endpoint().report(0).await.unwrap().troubles.concat();
        assert!(!troubles.contains("has paused"), "{troubles}");
        has_not_refused = has_not_refused.or((!troubles.contains("no room")).then_some(id));
    }
    cluster.kill(has_not_refused.unwrap()).await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    client.propose(Sizes::command(1)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_node_tells_the_room_that_a_majority_has() {
    let mut cluster = on_small_disks(nodes(3)).await;
    for (id, floors) in [(1, 30.0), (2, 20.0), (3, 10.0)] {
        leave(&cluster, &[id], floors).await;
    }
    let floors = async |cluster: &Cluster<Sum>| {
        cluster.node(1).available_bytes_of_majority().await.map(|bytes| bytes.div_ceil(FLOOR))
    };
    assert_eq!(floors(&cluster).await, Some(16));
    cluster.kill(2).await;
    assert_eq!(floors(&cluster).await, Some(6));
    cluster.kill(3).await;
    assert_eq!(floors(&cluster).await, None);
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_has_no_room_for_its_snapshot_says_so() {
    let options = Config { snapshot_records: 5000, keep_records: 2, ..steady() };
    let cluster = Cluster::new(3, |_| List::default()).with_config(options);
    cluster.disk(3).set_size(Some(50 * FLOOR));
    let mut cluster = cluster.started().await;
    cluster.make_leader(1).await;
    cluster.kill(3).await;
    cluster.disk(3).leave_free(5 * FLOOR);
    // These numbers cannot be compressed, so the snapshot takes more than four floors.
    let client = cluster.client_at("writer", &[1]);
    for round in 0..25_u64 {
        let numbers = (0..1000).map(|nth| (round * 1000 + nth).wrapping_mul(0x9e37_79b9_7f4a_7c15));
        futures_util::future::try_join_all(numbers.map(|number| client.propose(number))).await.unwrap();
    }
    cluster.restart(3).await;
    cluster.disk(3).leave_free(9 * FLOOR / 2);
    tokio::time::sleep(Duration::from_secs(10)).await;
    let troubles = async || cluster.node(3).endpoint().report(0).await.unwrap().troubles.concat();
    assert!(troubles().await.contains("no room for the leader's snapshot"), "{}", troubles().await);
    let error = cluster.node(3).client().query((), Read::Linearizable).await.unwrap_err().to_string();
    assert!(error.contains("no room for the leader's snapshot"), "{error}");

    cluster.disk(3).set_size(Some(50 * FLOOR));
    cluster.applied(cluster.node(1).status().last).await;
    tokio::time::sleep(Duration::from_secs(4)).await;
    assert_eq!(troubles().await, "");
}
