//! Commands that arrive while a batch is in flight share the next entry. The bytes of an entry are the same on every node.

use std::sync::Arc;

use lovebird_core::format::entry::{Entry, EntryKind, encode_entries};
use lovebird_core::ports::past::Past;
use lovebird_storage::ReadOnlyDisk;
use lovebird_storage::rescue::StoredHistory;
use lovebird_tests::in_memory::{Cluster, LONG, Sum, on_machine, steady, until};

const CALLERS: u64 = 256;
const COMMANDS: u64 = 8;

/// Many tasks propose commands through the same client of node `id`. Each command adds 1, so its reply must be equal to its log index.
async fn propose_from_many(cluster: &Cluster<Sum>, id: u64) {
    let client = cluster.node(id).client().with_timeout(LONG);
    let callers = (0..CALLERS).map(|_| {
        let client = client.clone();
        tokio::spawn(async move {
            let mut last = 0;
            for _ in 0..COMMANDS {
                let committed = client.propose(1).await.unwrap();
                assert_eq!(
                    committed.reply, committed.index,
                    "each command adds 1, so the sum is the log index"
                );
                assert!(committed.index > last);
                last = committed.index;
            }
        })
    });
    for caller in callers.collect::<Vec<_>>() {
        caller.await.unwrap();
    }
}

/// Waits until all disks hold all commands. A node may apply a command that only the others have synced.
async fn until_stored(cluster: &Cluster<Sum>) {
    let last = cluster.nodes.values().map(|node| node.status().applied).max().unwrap();
    for id in cluster.ids() {
        let end = || {
            entries(cluster, id)
                .pop()
                .map(|entry| entry.header.first_index + u64::from(entry.header.record_count))
        };
        until("the disk holds all commands", || end().filter(|end| *end > last)).await;
    }
}

/// Reads the entries from a node's disk, up to the last one with a record.
fn entries(cluster: &Cluster<Sum>, id: u64) -> Vec<Entry> {
    let history = StoredHistory::open(Arc::new(ReadOnlyDisk), &cluster.data_dir(id)).unwrap();
    let mut entries =
        history.past(0).unwrap().unwrap().with_uncertain_records().entries(0, usize::MAX).unwrap();
    while entries.pop_if(|entry| entry.header.kind != EntryKind::Commands).is_some() {}
    entries
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn many_callers_share_entries_and_all_disks_hold_the_same_bytes() {
    let mut cluster = on_machine::<Sum>(3, steady()).await;
    let leader = cluster.leader().await;
    let follower = leader % 3 + 1;
    for id in [leader, follower] {
        let before = entries(&cluster, leader).len();
        propose_from_many(&cluster, id).await;
        until_stored(&cluster).await;
        let commands: Vec<Entry> = entries(&cluster, leader)
            .into_iter()
            .skip(before)
            .filter(|entry| entry.header.kind == EntryKind::Commands)
            .collect();
        let records: u64 = commands.iter().map(|entry| u64::from(entry.header.record_count)).sum();
        let average = records / commands.len() as u64;
        println!("through node {id} (leader {leader}): {records} records in {} entries", commands.len());
        assert_eq!(records, CALLERS * COMMANDS);
        assert!(average >= 10, "{records} records came in {} entries", commands.len());
    }
    cluster.applied(2 * CALLERS * COMMANDS).await;
    let expected = encode_entries(&entries(&cluster, leader));
    cluster.kill_all().await;
    for id in 1..=3 {
        cluster.restart(id).await;
        let held = encode_entries(&entries(&cluster, id));
        // After the restart, a new leader may have added entries. The bytes of the earlier entries must be unchanged.
        assert_eq!(
            &held[..expected.len()],
            &expected[..],
            "the entries of node {id} differ from those of node {leader}"
        );
    }
    cluster.kill_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn commands_proposed_together_without_a_session_stay_in_one_entry_under_load() {
    const BATCH: u64 = 500;
    let mut cluster = on_machine::<Sum>(3, steady()).await;
    let leader = cluster.leader().await;
    for id in [leader, leader % 3 + 1] {
        let plain = cluster.node(id).client().with_timeout(LONG).without_session();
        let others = propose_from_many(&cluster, id);
        let at_once = async {
            let outcomes = plain.propose_all(&vec![1; BATCH as usize]).await.unwrap();
            outcomes.into_iter().map(Result::unwrap).collect::<Vec<_>>()
        };
        let (committed, ()) = futures_util::join!(at_once, others);
        let first = committed[0].index;
        for (place, committed) in committed.iter().enumerate() {
            assert_eq!(committed.index, first + place as u64);
            assert_eq!(committed.reply, committed.index, "each command adds 1, so the sum is the log index");
        }
        assert_eq!(committed.len() as u64, BATCH);
        let holds = |entry: &Entry, index| {
            let records =
                entry.header.first_index..entry.header.first_index + u64::from(entry.header.record_count);
            records.contains(&index)
        };
        until_stored(&cluster).await;
        let whole = entries(&cluster, leader)
            .into_iter()
            .any(|entry| holds(&entry, first) && holds(&entry, first + BATCH - 1));
        assert!(whole, "the records from {first} on are not in one entry");
    }
    cluster.kill_all().await;
}
