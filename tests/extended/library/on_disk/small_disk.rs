//! The shards of one node, whose disk is a small file system of its own.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use lovebird::{Client, DiskStateMachine, FailedRecords, OnDisk, ProposeError};
use lovebird_storage::{Disk, RealDisk};
use lovebird_tests::harness::ports::free_address;
use lovebird_tests::in_memory::{Cluster, steady};
use lovebird_tests::own_process;

const DISK_BYTES: u64 = 128 << 20;

/// Filling the disk takes processor time, of which a busy machine gives any share. So this limit only ends a test that hangs.
const HANG: Duration = Duration::from_mins(10);

pub struct SmallNode<S: DiskStateMachine> {
    pub cluster: Cluster<OnDisk<S>>,
    pub shards: Vec<Client<OnDisk<S>>>,
    pub disk: PathBuf,
}

impl<S: DiskStateMachine> SmallNode<S> {
    pub async fn restart(&mut self) {
        self.cluster.shut_down(1).await;
        self.cluster.restart(1).await;
        self.connect(self.shards.len() as u32).await;
    }

    pub async fn connect(&mut self, shard_count: u32) {
        let groups = self.cluster.node(1).groups::<OnDisk<S>>("shards").await.unwrap();
        self.shards = (0..shard_count).map(|number| groups.group(number).with_timeout(HANG)).collect();
    }
}

pub fn on_small_disk<S: DiskStateMachine>(
    shard_count: u32,
    make: fn() -> OnDisk<S>,
    test: impl AsyncFnOnce(&mut SmallNode<S>),
) {
    own_process::with_own_mounts(|| {
        let disk = tempfile::tempdir().unwrap();
        let options = ["-t", "tmpfs", "-o", &format!("size={DISK_BYTES}"), "tmpfs"];
        assert!(Command::new("mount").args(options).arg(disk.path()).status().unwrap().success());
        tokio::runtime::Runtime::new().unwrap().block_on(async {
            let cluster = Cluster::new(1, move |_| make())
                .with_config(steady())
                .on_machine(tempfile::tempdir_in(&disk).unwrap(), free_address, move |_, builder| {
                    builder
                        .groups("shards", shard_count, move |_| make())
                        .failed_records(FailedRecords::skip().time_limit(HANG))
                })
                .started()
                .await;
            let mut node = SmallNode { cluster, shards: Vec::new(), disk: disk.path().to_owned() };
            node.connect(shard_count).await;
            test(&mut node).await;
            node.cluster.shut_down(1).await;
        });
        assert!(Command::new("umount").arg("--lazy").arg(disk.path()).status().unwrap().success());
    });
}

/// Sends `command` to all shards at once, and checks that half a floor stays free meanwhile. Returns the errors.
pub async fn run_in_all<S: DiskStateMachine<Command: Clone>>(
    shards: &[Client<OnDisk<S>>],
    command: S::Command,
    disk: &Path,
) -> Vec<ProposeError> {
    let commands = shards.iter().map(|shard| shard.propose(command.clone()));
    let mut commands = std::pin::pin!(futures_util::future::join_all(commands));
    loop {
        let outcomes = tokio::time::timeout(Duration::from_millis(1), &mut commands).await;
        let free = RealDisk.free_bytes(disk).unwrap();
        assert!(free > DISK_BYTES / 100, "only {free} bytes are free");
        if let Ok(outcomes) = outcomes {
            return outcomes.into_iter().filter_map(|outcome| outcome.err()).collect();
        }
    }
}
