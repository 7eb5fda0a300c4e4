//! The sizes of all measurements.

use std::time::Duration;

/// The sizes of one run.
#[derive(Clone, Debug)]
pub(crate) struct Scale {
    pub(crate) rounds: usize,
    /// Numbers of concurrent callers.
    pub(crate) callers: Vec<usize>,
    /// Numbers of callers with their own connections.
    pub(crate) connections: Vec<usize>,
    /// Numbers of callers that write values of other sizes.
    pub(crate) payload_callers: Vec<usize>,
    /// Number of callers for the peak rate. With more callers, the latency grows, but the rate hardly changes.
    pub(crate) peak_callers: usize,
    /// Numbers of callers that read.
    pub(crate) read_callers: Vec<usize>,
    /// Number of callers that write while snapshots are taken.
    pub(crate) snapshot_callers: usize,
    /// Size of the snapshots that are taken during writes, in MiB.
    pub(crate) ballast_mib: usize,
    /// Numbers of commands in flight when consensus alone is measured.
    pub(crate) consensus_callers: Vec<usize>,
    /// Number of records that are appended to the log and read back.
    pub(crate) log_records: u64,
    /// Numbers of commands after which memory is measured.
    pub(crate) memory_commands: Vec<u64>,
    /// Number of times that a leader is killed.
    pub(crate) kills: usize,
    /// Number of groups for writes and for limits.
    pub(crate) few_groups: u32,
    /// Number of groups for writes and for a node that joins.
    pub(crate) more_groups: u32,
    /// Number of groups that are idle, or lose a node.
    pub(crate) many_groups: u32,
    /// Commands a second that a limited name may write.
    pub(crate) group_limit: u64,
    /// Number of rows of the part `groups` that run at the same time. They mostly wait for elections, but disturb each other.
    pub(crate) rows_at_once: usize,
    /// Time for which an idle cluster is measured.
    pub(crate) idle: Duration,
    /// Each of the two warm-ups of ZooKeeper, whose Java virtual machine needs time to compile hot code. Other systems get a tenth of it.
    pub(crate) first_warm_up: Duration,
    /// Warm-up before each measurement.
    pub(crate) warm_up: Duration,
    /// Duration of each measurement in a round.
    pub(crate) slice: Duration,
}

impl Scale {
    /// The sizes for real results.
    pub(crate) fn full() -> Scale {
        Scale {
            rounds: 5,
            callers: vec![1, 64, 256, 1_024, 4_096],
            connections: vec![64, 256],
            payload_callers: vec![1, 64, 256, 1_024],
            peak_callers: 1_024,
            read_callers: vec![1, 256],
            snapshot_callers: 64,
            ballast_mib: 256,
            consensus_callers: vec![1, 64, 256, 1_024],
            log_records: 3_000_000,
            memory_commands: vec![1_000_000, 3_000_000, 10_000_000],
            kills: 7,
            few_groups: 8,
            more_groups: 64,
            many_groups: 1_000,
            group_limit: 500,
            rows_at_once: 1,
            idle: Duration::from_secs(15),
            first_warm_up: Duration::from_secs(15),
            warm_up: Duration::from_millis(200),
            slice: Duration::from_millis(700),
        }
    }

    /// Small sizes that check within seconds that everything works.
    pub(crate) fn smoke() -> Scale {
        Scale {
            rounds: 1,
            callers: vec![1, 64],
            connections: vec![8],
            payload_callers: vec![8],
            peak_callers: 8,
            read_callers: vec![8],
            snapshot_callers: 8,
            ballast_mib: 4,
            consensus_callers: vec![16],
            log_records: 20_000,
            memory_commands: vec![10_000, 120_000],
            kills: 1,
            few_groups: 2,
            more_groups: 4,
            many_groups: 6,
            group_limit: 50,
            rows_at_once: 5,
            idle: Duration::from_millis(300),
            first_warm_up: Duration::from_millis(20),
            warm_up: Duration::from_millis(20),
            slice: Duration::from_millis(100),
        }
    }
}
