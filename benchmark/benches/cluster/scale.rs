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
    /// Number of callers for the peak rate. With more callers, the latency grows, but the rate hardly changes.
    pub(crate) peak_callers: usize,
    /// Numbers of callers inside the leader's process.
    pub(crate) library_callers: Vec<usize>,
    /// Numbers of callers that read.
    pub(crate) read_callers: Vec<usize>,
    /// Number of callers that write while snapshots are taken.
    pub(crate) snapshot_callers: usize,
    /// Size of the snapshots that are taken during writes, in MiB.
    pub(crate) ballast_mib: usize,
    /// Number of idempotency keys that the cluster remembers.
    pub(crate) keys: u64,
    /// Number of records that are appended to the log and read back.
    pub(crate) log_records: u64,
    /// Numbers of commands after which memory is measured.
    pub(crate) memory_commands: Vec<u64>,
    /// Number of times that a node is killed.
    pub(crate) kills: usize,
    /// Number of groups for writes.
    pub(crate) few_groups: u32,
    /// A higher number of groups for writes.
    pub(crate) more_groups: u32,
    /// Number of groups that are idle, or lose a node.
    pub(crate) many_groups: u32,
    /// The sizes of the clusters of the part `nodes`, the smallest first.
    pub(crate) nodes: Vec<u32>,
    pub(crate) groups_per_node: u32,
    /// Whether the parts `round` and `nodes` add turns under `perf`.
    pub(crate) uses_perf: bool,
    /// Number of parts that run at once. With tiny sizes, a part mostly waits: each new cluster listens for seconds before it forms.
    pub(crate) parts_at_once: usize,
    /// Time for which an idle cluster is measured.
    pub(crate) idle: Duration,
    /// Each of the two warm-ups of ZooKeeper, whose Java virtual machine needs time to compile hot code. Other systems get a tenth of it.
    pub(crate) first_warm_up: Duration,
    /// Warm-up before each measurement.
    pub(crate) warm_up: Duration,
    /// Duration of each measurement in a round.
    pub(crate) slice: Duration,
    pub(crate) feeds: FeedsScale,
    pub(crate) on_disk: DiskScale,
    pub(crate) archive: ArchiveScale,
    pub(crate) growing: GrowingScale,
}

/// The sizes of the part `growing`.
#[derive(Clone, Debug)]
pub(crate) struct GrowingScale {
    pub(crate) small_mb: u64,
    pub(crate) large_mb: u64,
    /// Number of groups in the three zones.
    pub(crate) groups: u32,
}

/// The sizes of the part `archive`.
#[derive(Clone, Debug)]
pub(crate) struct ArchiveScale {
    /// The interval of the restore points. `None` is the tool's default.
    pub(crate) every: Option<Duration>,
    pub(crate) warm_up: Duration,
    /// Duration of each measurement of writes. It is a multiple of the interval.
    pub(crate) slice: Duration,
    /// Number of cuts that are watched.
    pub(crate) cuts: usize,
    pub(crate) small_mib: usize,
    pub(crate) large_mib: usize,
    /// Number of records that are written beside these states.
    pub(crate) records: u32,
}

/// The sizes of the part `on-disk`.
#[derive(Clone, Debug)]
pub(crate) struct DiskScale {
    /// The number of tables in the smaller dump.
    pub(crate) dump_tables: u32,
    /// The data in the stores, the smallest first.
    pub(crate) sizes_mb: Vec<u64>,
    /// Number of single inserts between a checkpoint and a kill.
    pub(crate) tail_rows: u64,
    /// Number of single inserts before memory and disk space are measured. They make the nodes purge their logs.
    pub(crate) single_rows: u64,
    /// The rate of inserts while a new node is filled.
    pub(crate) writes_per_second: f64,
    /// Time for the stores to sync their last commits.
    pub(crate) rest: Duration,
}

/// The sizes of the part `feeds`.
#[derive(Clone, Debug)]
pub(crate) struct FeedsScale {
    /// Number of records that a feed and a subscription read in each round.
    pub(crate) read_records: u64,
    /// Number of records that a link and a client write in each round.
    pub(crate) link_records: u64,
    /// The rate at which the delay of deliveries is measured.
    pub(crate) writes_per_second: f64,
    /// Number of subscribers that never read.
    pub(crate) readers: usize,
    /// Number of writes after which their buffers are full: twice the window of a stream.
    pub(crate) filling_writes: f64,
    /// The backlogs with which memory is measured, the smallest first.
    pub(crate) backlogs_bytes: Vec<u64>,
    /// Time for the pumps to follow an order, and for the nodes to finish earlier work.
    pub(crate) rest: Duration,
    /// Time for which idle feeds are watched. A subscription's slowest timer fires after 30 s.
    pub(crate) idle: Duration,
    /// Whether all groups must sleep before that time begins. A busy machine may keep waking them.
    pub(crate) awaits_sleep: bool,
    /// Batches are faster without a session, but then an election on a busy machine fails them.
    pub(crate) batches_have_session: bool,
}

impl Scale {
    /// The sizes for real results.
    pub(crate) fn full() -> Scale {
        Scale {
            rounds: 5,
            callers: vec![1, 64, 256, 1_024, 4_096],
            connections: vec![64, 256],
            peak_callers: 1_024,
            library_callers: vec![1, 64, 1_024],
            read_callers: vec![1, 256],
            snapshot_callers: 64,
            ballast_mib: 256,
            keys: 10_000_000,
            log_records: 3_000_000,
            memory_commands: vec![1_000_000, 3_000_000, 10_000_000],
            kills: 7,
            few_groups: 8,
            more_groups: 64,
            many_groups: 1_000,
            nodes: vec![3, 6, 12],
            groups_per_node: 4,
            uses_perf: true,
            parts_at_once: 1,
            idle: Duration::from_secs(15),
            first_warm_up: Duration::from_secs(15),
            warm_up: Duration::from_millis(200),
            slice: Duration::from_secs(1),
            growing: GrowingScale { small_mb: 100, large_mb: 1_000, groups: 64 },
            archive: ArchiveScale {
                every: None,
                warm_up: Duration::from_secs(1),
                slice: Duration::from_secs(4),
                cuts: 10,
                small_mib: 100,
                large_mib: 1024,
                records: 10_000,
            },
            feeds: FeedsScale {
                read_records: 3_000_000,
                link_records: 500_000,
                writes_per_second: 10_000.0,
                readers: 100,
                filling_writes: 80_000.0,
                backlogs_bytes: vec![100_000_000, 1_000_000_000],
                rest: Duration::from_millis(700),
                idle: Duration::from_secs(35),
                awaits_sleep: true,
                batches_have_session: false,
            },
            on_disk: DiskScale {
                dump_tables: 200,
                sizes_mb: vec![50, 500, 5_000],
                tail_rows: 5_000,
                single_rows: 200_000,
                writes_per_second: 1_000.0,
                rest: Duration::from_millis(1_200),
            },
        }
    }

    /// Small sizes that check within seconds that everything works.
    pub(crate) fn smoke() -> Scale {
        Scale {
            rounds: 1,
            callers: vec![1, 64],
            connections: vec![8],
            peak_callers: 8,
            library_callers: vec![8],
            read_callers: vec![8],
            snapshot_callers: 8,
            ballast_mib: 1,
            keys: 500,
            log_records: 3_000,
            memory_commands: vec![2_000, 5_000],
            kills: 1,
            few_groups: 2,
            more_groups: 3,
            many_groups: 3,
            nodes: vec![3, 4],
            groups_per_node: 1,
            uses_perf: false,
            parts_at_once: 4,
            idle: Duration::from_millis(300),
            first_warm_up: Duration::from_millis(20),
            warm_up: Duration::from_millis(20),
            slice: Duration::from_millis(50),
            growing: GrowingScale { small_mb: 1, large_mb: 2, groups: 6 },
            archive: ArchiveScale {
                every: Some(Duration::from_millis(100)),
                warm_up: Duration::from_millis(20),
                slice: Duration::from_millis(200),
                cuts: 2,
                small_mib: 1,
                large_mib: 2,
                records: 100,
            },
            feeds: FeedsScale {
                read_records: 2_000,
                link_records: 2_000,
                writes_per_second: 200.0,
                readers: 3,
                filling_writes: 0.0,
                backlogs_bytes: vec![1_000_000],
                rest: Duration::ZERO,
                idle: Duration::from_millis(100),
                awaits_sleep: false,
                batches_have_session: true,
            },
            on_disk: DiskScale {
                dump_tables: 2,
                sizes_mb: vec![1],
                tail_rows: 50,
                single_rows: 50,
                writes_per_second: 50.0,
                rest: Duration::ZERO,
            },
        }
    }
}
