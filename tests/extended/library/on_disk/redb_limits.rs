//! Commands on redb that write without end, and never call `check_limits`.

use std::ops::RangeInclusive;
use std::path::Path;

use lovebird::store::Result;
use lovebird::{Context, DiskStateMachine, OnDisk, Read};
use lovebird_redb::redb::{ReadableTable, TableDefinition};
use lovebird_redb::{RedbStore, Transaction, View};
use lovebird_storage::{Disk, RealDisk};
use lovebird_tests::real_node::save;
use lovebird_tests::services::fragile::assert_skipped;

use super::small_disk::{on_small_disk, run_in_all};

const NUMBERS: TableDefinition<u64, u64> = TableDefinition::new("numbers");
const BLOBS: TableDefinition<u64, &[u8]> = TableDefinition::new("blobs");

#[derive(Clone, Copy, Debug, serde::Serialize, serde::Deserialize)]
enum Command {
    /// Appends the sum of this number and of all earlier rows. So the last row shows each loss and each repeat.
    Add(u64),
    /// Like `Add`, from the bottom of a recursion that needs more than the stack of an ordinary thread.
    DeepAdd(u64),
    /// Adds about 10 MB.
    Grow,
    /// Adds one value that is as large as the disk. It is the call's last write.
    Lump,
    /// Ends with the first error.
    Flood,
    /// Ignores all errors, for about eight times the size of the disk.
    DeafFlood,
    /// Panics at the first error.
    RashFlood,
}

#[derive(Clone, Default)]
struct Sums;

impl DiskStateMachine for Sums {
    type Store = RedbStore;
    type Command = Command;
    type Reply = ();
    type Query = ();
    /// The numbers, and whether there is a blob.
    type Answer = (Vec<u64>, bool);

    fn migrate(&self, transaction: &mut Transaction, _: u32) -> Result<()> {
        transaction.open_table(NUMBERS)?;
        transaction.open_table(BLOBS)?;
        Ok(())
    }

    fn apply(&self, transaction: &mut Transaction, context: &Context, command: Command) -> Result<()> {
        let (mut numbers, mut blobs) = (transaction.open_table(NUMBERS)?, transaction.open_table(BLOBS)?);
        let mut random = context.random();
        let mut blob = || Vec::from_iter((0..8000).flat_map(|_| random.next_u64().to_le_bytes()));
        match command {
            Command::Grow => (0..156)
                .try_for_each(|key| blobs.insert(context.index() << 32 | key, &blob()[..]).map(drop))?,
            Command::Add(number) | Command::DeepAdd(number) => {
                descend(if matches!(command, Command::DeepAdd(_)) { 4000 } else { 0 });
                let last = numbers.last()?.map_or((0, 0), |(key, sum)| (key.value(), sum.value()));
                numbers.insert(last.0 + 1, last.1 + number)?;
            }
            Command::Lump => drop(blobs.insert(0, &blob().repeat(2000)[..])?),
            Command::Flood => (0..).try_for_each(|key| blobs.insert(key, &blob()[..]).map(drop))?,
            Command::DeafFlood => {
                let blob = blob();
                (0..16_000).for_each(|key| drop(blobs.insert(key, &blob[..])));
            }
            Command::RashFlood => {
                (0..1_000_000).for_each(|key| drop(blobs.insert(key, &blob()[..]).unwrap()))
            }
        }
        Ok(())
    }

    fn query(&self, view: &View, _: &Context, (): ()) -> Result<(Vec<u64>, bool)> {
        let numbers = view.open_table(NUMBERS)?;
        let sums = numbers.iter()?.map(|row| Ok(row?.1.value())).collect::<Result<_>>()?;
        // This reads each page, so a large store does not fit into the cache.
        let blobs = view.open_table(BLOBS)?.iter()?.try_fold(0, |count, row| row.map(|_| count + 1))?;
        Ok((sums, blobs > 0))
    }
}

fn descend(depth: u32) {
    let frame = std::hint::black_box([0_u8; 1024]);
    if depth > 0 {
        descend(depth - 1);
    }
    std::hint::black_box(&frame);
}

/// redb doubles its file, so most of this flood goes into holes.
#[test]
#[ignore = "slow"]
fn a_large_store_takes_small_commands_and_gives_back_the_room_of_a_flood() {
    let make = || OnDisk::new(Sums);
    on_small_disk(1, make, async |node| {
        let shard = &node.shards[0];
        for _ in 0..9 {
            shard.propose(Command::Grow).await.unwrap();
            shard.query((), Read::Linearizable).await.unwrap();
        }
        run_in_all(&node.shards, Command::Flood, &node.disk).await.iter().for_each(assert_skipped);
        let free = RealDisk.free_bytes(&node.disk).unwrap();
        assert!(free > 16 << 20, "only {free} bytes are free");
        shard.propose(Command::Add(1)).await.unwrap();
        assert_eq!(shard.query((), Read::Linearizable).await.unwrap().answer, (vec![1], true));
    });
}

#[test]
#[ignore = "slow"]
fn endless_loops_on_redb_leave_the_floor_and_cost_no_commit() {
    let make = || OnDisk::new(Sums);
    on_small_disk(2, make, async |node| {
        let mut sums = Vec::new();
        for flood in [Command::Flood, Command::DeafFlood, Command::RashFlood] {
            // Each query makes the store commit. The flood begins before these commits are synced.
            for number in 1..=3 {
                sums.push(sums.last().unwrap_or(&0) + number);
                for shard in &node.shards {
                    shard.propose(Command::DeepAdd(number)).await.unwrap();
                    assert_eq!(shard.query((), Read::Linearizable).await.unwrap().answer.0, sums);
                }
            }
            let errors = run_in_all(&node.shards, flood, &node.disk).await;
            assert_eq!(errors.len(), node.shards.len(), "{flood:?}");
            errors.iter().for_each(assert_skipped);
            for shard in &node.shards {
                let answer = shard.query((), Read::Linearizable).await.unwrap().answer;
                assert_eq!(answer, (sums.clone(), false), "after {flood:?}");
            }
        }
        node.restart().await;
        for shard in &node.shards {
            assert_eq!(shard.query((), Read::Linearizable).await.unwrap().answer, (sums.clone(), false));
        }
    });
}

/// Checks that so many shards keep the effect of `command`, and that the others skip it.
fn fits_in(shard_count: u32, command: Command, expected: RangeInclusive<usize>) {
    let make = || OnDisk::new(Sums);
    on_small_disk(shard_count, make, async |node| {
        let errors = run_in_all(&node.shards, command, &node.disk).await;
        errors.iter().for_each(assert_skipped);
        node.restart().await;
        let free = RealDisk.free_bytes(&node.disk).unwrap();
        assert!(free > 1 << 20, "only {free} bytes are free");
        let mut kept = 0;
        for shard in &node.shards {
            kept += usize::from(shard.query((), Read::Linearizable).await.unwrap().answer.1);
        }
        assert_eq!(kept + errors.len(), node.shards.len());
        assert!(expected.contains(&kept), "{kept} shards have kept the command");
    });
}

/// No call overflows its cache, so redb alone would write nothing before the commits.
#[test]
#[ignore = "slow"]
fn the_caches_of_all_shards_count_against_the_room() {
    fits_in(16, Command::Grow, 3..=12);
}

#[test]
#[ignore = "slow"]
fn a_last_value_that_exceeds_the_cache_counts_against_the_room() {
    fits_in(1, Command::Lump, 0..=0);
}

/// Leaves less room than the store would book for its cache.
fn fill(disk: &Path, free_bytes: u64) {
    let length = RealDisk.free_bytes(disk).unwrap() - free_bytes;
    std::fs::write(disk.join("filler"), vec![1; length as usize]).unwrap();
}

#[test]
#[ignore = "slow"]
fn small_commands_pass_on_a_tight_disk_while_queries_overflow_the_cache() {
    let make = || OnDisk::new(Sums);
    on_small_disk(1, make, async |node| {
        for _ in 0..5 {
            node.shards[0].propose(Command::Grow).await.unwrap();
        }
        node.restart().await;
        fill(&node.disk, 14 << 20);
        let shard = &node.shards[0];
        let read = async || loop {
            shard.query((), Read::Stale).await.unwrap();
        };
        let write = async {
            for _ in 0..60 {
                shard.propose(Command::Add(1)).await.unwrap();
            }
        };
        tokio::select! {
            _ = futures_util::future::join(read(), read()) => {}
            () = write => {}
        }
        assert_eq!(shard.query((), Read::Linearizable).await.unwrap().answer.0, Vec::from_iter(1..=60));
    });
}

#[test]
#[ignore = "slow"]
fn a_small_store_can_be_exported_from_a_tight_disk() {
    let make = || OnDisk::new(Sums);
    on_small_disk(1, make, async |node| {
        fill(&node.disk, 25 << 20);
        for _ in 0..5 {
            node.shards[0].propose(Command::Add(1)).await.unwrap();
        }
        let export = lovebird::operate([node.cluster.address(1)]).for_group(2).export().await.unwrap();
        assert_eq!(save(export, &node.disk.join("backup")).await, 5);
    });
}
