//! A large snapshot is sent to a follower in chunks. No node ever holds the whole snapshot in memory.
//!
//! The state is small, but its snapshot has 200 MiB. The state machine generates these bytes while it writes the snapshot, and checks them
//! while it reads the snapshot. So if the memory use grows, the library is the cause.
//!
//! This test has its own process, because it measures the memory of the whole process.

use std::io::{self, Read, Write};

use lovebird::settings::Config;
use lovebird::{Context, Read as Freshness, Snapshot, StateMachine};
use lovebird_tests::in_memory::{LONG, on_machine, steady, until};
use lovebird_tests::own_process::alone;

const SNAPSHOT_BYTES: u64 = 200 << 20;

/// Limit for the growth of memory while the snapshot is written, sent, verified and restored. The limit applies to all three nodes
/// together, with their buffers and caches.
const GROWTH_BYTES_MAX: u64 = 100 << 20;

#[derive(Default)]
struct Large(u64);

/// A snapshot: a number, and 200 MiB of data that are computed from this number.
struct SumSnapshot(u64);

/// The bytes that are computed from `seed`, one block at a time (xorshift64, Marsaglia 2003).
///
/// Random bytes are slow to compute, so they repeat after 256 KiB. LZ4 looks back only 64 KiB and cannot compress them. Each block begins
/// with its number, so no two blocks are equal.
fn blocks(seed: u64) -> impl Iterator<Item = [u8; 4096]> {
    let mut state = seed.wrapping_mul(2).wrapping_add(1);
    let mut pool = vec![[0_u8; 4096]; 64];
    for word in pool.as_flattened_mut().as_chunks_mut::<8>().0 {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        word.copy_from_slice(&state.to_le_bytes());
    }
    (0..SNAPSHOT_BYTES / 4096).map(move |number| {
        let mut block = pool[number as usize % pool.len()];
        block[..8].copy_from_slice(&number.to_le_bytes());
        block
    })
}

impl Snapshot for SumSnapshot {
    fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        out.write_all(&self.0.to_le_bytes())?;
        for block in blocks(self.0) {
            out.write_all(&block)?;
        }
        Ok(())
    }

    fn read(_version: u32, input: &mut dyn Read) -> io::Result<Self> {
        let mut seed = [0; 8];
        input.read_exact(&mut seed)?;
        let seed = u64::from_le_bytes(seed);
        let mut found = [0; 4096];
        for expected in blocks(seed) {
            input.read_exact(&mut found)?;
            assert!(found == expected, "the snapshot differs from the written one");
        }
        assert_eq!(input.read(&mut found)?, 0, "the snapshot is longer than the written one");
        Ok(SumSnapshot(seed))
    }
}

impl StateMachine for Large {
    type Command = u64;
    type Reply = u64;
    type Query = ();
    type Answer = u64;
    type Snapshot = SumSnapshot;

    fn apply(&mut self, _: &Context, add: u64) -> u64 {
        self.0 += add;
        self.0
    }

    fn query(&self, _: &Context, _: ()) -> u64 {
        self.0
    }

    fn snapshot(&self, _version: u32) -> SumSnapshot {
        SumSnapshot(self.0)
    }

    fn restore(&mut self, _version: u32, snapshot: SumSnapshot) {
        self.0 = snapshot.0;
    }
}

/// Reads a value from this process's status, and returns it in bytes. `VmRSS` is the present resident memory, and `VmHWM` is its peak.
pub fn memory(line: &str) -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|l| l.starts_with(line)).unwrap();
    line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap() << 10
}

#[test]
#[ignore = "slow"]
fn a_follower_that_needs_purged_entries_gets_a_200_mib_snapshot_in_chunks() {
    alone(send_large_snapshot);
}

#[tokio::main(worker_threads = 2)]
async fn send_large_snapshot() {
    // To undo a record, a replica would keep a copy of its initial state. The snapshot of this one has 200 MiB, too.
    let options = Config { snapshot_records: 1000, keep_records: 10, failed_records: None, ..steady() };
    let mut cluster = on_machine::<Large>(3, options).await;
    let leader = cluster.leader().await;
    let behind = leader % 3 + 1;
    cluster.kill(behind).await;
    let before = memory("VmRSS");
    let client = cluster.node(leader).client().with_timeout(LONG);
    let mut last = 0;
    while last < 1000 {
        let callers: Vec<_> = (0..100)
            .map(|_| {
                let client = client.clone();
                tokio::spawn(async move { client.propose(1).await.unwrap().index })
            })
            .collect();
        for caller in callers {
            last = last.max(caller.await.unwrap());
        }
    }
    until("every possible leader has purged entries that the follower needs", || {
        let mut statuses = (1..=3).filter(|id| *id != behind).map(|id| cluster.node(id).status());
        statuses.all(|status| status.snapshot > 0 && status.first > 1).then_some(())
    })
    .await;
    cluster.restart(behind).await;
    cluster.applied(last).await;
    // The follower first restores the state, and purges its log after that.
    until("the follower's log begins after the received snapshot", || {
        let status = cluster.node(behind).status();
        (status.snapshot > 0 && status.first == status.snapshot + 1).then_some(())
    })
    .await;
    let answered = cluster.node(behind).client().query((), Freshness::Stale).await.unwrap();
    assert_eq!((answered.index, answered.answer), (last, last));
    let growth = memory("VmHWM").saturating_sub(before);
    println!("memory grew by {} MiB", growth >> 20);
    assert!(
        growth < GROWTH_BYTES_MAX,
        "memory grew by {growth} bytes while {SNAPSHOT_BYTES} bytes were sent"
    );
    cluster.kill_all().await;
}
