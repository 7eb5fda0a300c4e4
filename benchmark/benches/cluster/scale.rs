//! The sizes of all measurements.

use std::time::Duration;

/// The sizes of one run.
#[derive(Clone, Debug)]
pub(crate) struct Scale {
    pub(crate) rounds: usize,
    /// The rounds of the measurements with large states, each of which takes up to minutes.
    pub(crate) long_rounds: usize,
    /// Numbers of concurrent callers.
    pub(crate) callers: Vec<usize>,
    /// Numbers of callers with their own connections.
    pub(crate) connections: Vec<usize>,
    /// Number of connections that send single commands over HTTP. A server with default settings takes twice as many.
    pub(crate) http_callers: usize,
    /// Number of connections that send batches over HTTP.
    pub(crate) batch_callers: usize,
    /// Number of callers for the peak rate. With more callers, the latency grows, but the rate hardly changes.
    pub(crate) peak_callers: usize,
    /// Numbers of callers inside the leader's process.
    pub(crate) library_callers: Vec<usize>,
    /// Numbers of callers that read.
    pub(crate) read_callers: Vec<usize>,
    /// Number of callers for each group, when writes are spread over groups.
    pub(crate) group_callers: usize,
    /// Writes per second: a rate that all systems can take, and a higher one.
    pub(crate) fixed_rates: [f64; 2],
    /// Calls per second to nodes that are far apart.
    pub(crate) distant_rate: f64,
    /// Larger values are cut to this size.
    pub(crate) value_bytes_max: usize,
    /// Number of accounts in the ledger.
    pub(crate) accounts: i32,
    /// Batches are faster without a session, but then an election on a busy machine fails them.
    pub(crate) batches_have_session: bool,
    /// The records between two snapshots in the part `snapshots`. `None` leaves that to the nodes.
    pub(crate) snapshot_records: Option<u64>,
    /// Size of the state in that part, in MiB.
    pub(crate) ballast_mib: usize,
    /// Number of records that are appended to the log and read back.
    pub(crate) log_records: u64,
    /// Number of records that each turn loads into PostgreSQL.
    pub(crate) backlog_records: u64,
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
    /// Whether all groups must sleep before that time begins. A busy machine may keep waking them.
    pub(crate) awaits_sleep: bool,
    /// Each of the two warm-ups of ZooKeeper, whose Java virtual machine needs time to compile hot code. Other systems get a tenth of it.
    pub(crate) first_warm_up: Duration,
    /// Warm-up before each measurement.
    pub(crate) warm_up: Duration,
    /// Duration of each measurement in a round.
    pub(crate) slice: Duration,
    /// The numbers of shards in the part `wide`, and the factor between its two inputs.
    pub(crate) wide: ([u32; 2], u64),
    pub(crate) on_disk: DiskScale,
    pub(crate) archive: ArchiveScale,
    pub(crate) log_server: LogServerScale,
    pub(crate) keys: KeysScale,
}

/// The sizes of the parts `keys` and `endurance`.
#[derive(Clone, Debug)]
pub(crate) struct KeysScale {
    /// Number of shards. With a multiple of three, each node leads equally many, so it does not matter which one gets the requests.
    pub(crate) shards: u32,
    /// Number of writes before the first reading of the memory. They fill the cache of the log.
    pub(crate) warm_up_writes: u64,
    /// Number of writes between the two readings.
    pub(crate) measured_writes: u64,
    /// Time between the last write and a reading. A node counts the memory of its keys twice a second.
    pub(crate) rest: Duration,
    pub(crate) endurance_writes: u64,
    /// The memory for keys during those writes. `None` is the default of the nodes.
    pub(crate) memory_mib: Option<u32>,
}

/// The sizes of the part `log-server`.
#[derive(Clone, Debug)]
pub(crate) struct LogServerScale {
    /// Number of records that the log server takes or serves in a turn.
    pub(crate) records: u64,
    /// Number of records that NATS takes in a turn. It has ten turns in each round.
    pub(crate) nats_records: u64,
    /// The two sizes of the retained values at which the memory is compared, the smaller first.
    pub(crate) retained_mb: [u64; 2],
    /// Time between the last append and a reading of the memory.
    pub(crate) rest: Duration,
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

/// The sizes of the states on disk.
#[derive(Clone, Debug)]
pub(crate) struct DiskScale {
    /// The data in the stores, the smallest first.
    pub(crate) sizes_mb: Vec<u64>,
    /// Number of single inserts between a checkpoint and a kill.
    pub(crate) tail_rows: u64,
    /// Time for which a follower is away.
    pub(crate) absence: Duration,
    /// Number of single inserts in that time. They suffice for several snapshots.
    pub(crate) missed_rows: u64,
    /// The rate of inserts while a new node is filled.
    pub(crate) writes_per_second: f64,
    /// Time for the stores to sync their last commits.
    pub(crate) rest: Duration,
}

impl Scale {
    /// The sizes for real results.
    pub(crate) fn full() -> Scale {
        Scale {
            rounds: 5,
            long_rounds: 5,
            callers: vec![1, 64, 1_024],
            connections: vec![256],
            http_callers: 128,
            batch_callers: 32,
            peak_callers: 1_024,
            library_callers: vec![1, 64, 1_024],
            read_callers: vec![1, 256],
            group_callers: 256,
            fixed_rates: [500.0, 20_000.0],
            distant_rate: 2_000.0,
            value_bytes_max: usize::MAX,
            accounts: 100_000,
            batches_have_session: false,
            snapshot_records: None,
            ballast_mib: 1_024,
            log_records: 500_000,
            backlog_records: 200_000,
            few_groups: 8,
            more_groups: 64,
            many_groups: 1_000,
            nodes: vec![3, 6, 12],
            groups_per_node: 4,
            uses_perf: true,
            parts_at_once: 1,
            idle: Duration::from_secs(15),
            awaits_sleep: true,
            first_warm_up: Duration::from_secs(15),
            warm_up: Duration::from_millis(200),
            slice: Duration::from_secs(1),
            wide: ([1, 32], 100),
            archive: ArchiveScale {
                every: None,
                warm_up: Duration::from_secs(1),
                slice: Duration::from_secs(4),
                cuts: 10,
                small_mib: 100,
                large_mib: 1024,
                records: 10_000,
            },
            log_server: LogServerScale {
                records: 500_000,
                nats_records: 64_000,
                retained_mb: [100, 1_000],
                rest: Duration::from_millis(500),
            },
            keys: KeysScale {
                shards: 6,
                warm_up_writes: 500_000,
                measured_writes: 2_000_000,
                rest: Duration::from_millis(1_500),
                endurance_writes: 30_000_000,
                memory_mib: None,
            },
            on_disk: DiskScale {
                sizes_mb: vec![100, 1_000],
                tail_rows: 5_000,
                absence: Duration::from_secs(60),
                missed_rows: 300_000,
                writes_per_second: 1_000.0,
                rest: Duration::from_millis(1_200),
            },
        }
    }

    /// Small sizes that check within seconds that everything works.
    pub(crate) fn smoke() -> Scale {
        Scale {
            rounds: 1,
            long_rounds: 1,
            callers: vec![1, 64],
            connections: vec![8],
            http_callers: 4,
            batch_callers: 2,
            peak_callers: 8,
            library_callers: vec![8],
            read_callers: vec![8],
            group_callers: 4,
            fixed_rates: [100.0, 200.0],
            distant_rate: 100.0,
            value_bytes_max: 16 << 10,
            accounts: 1_000,
            batches_have_session: true,
            snapshot_records: Some(200),
            ballast_mib: 1,
            log_records: 2_000,
            backlog_records: 2_000,
            few_groups: 2,
            more_groups: 3,
            many_groups: 3,
            nodes: vec![3, 4],
            groups_per_node: 1,
            uses_perf: false,
            parts_at_once: 4,
            idle: Duration::from_millis(300),
            awaits_sleep: false,
            first_warm_up: Duration::from_millis(20),
            warm_up: Duration::from_millis(20),
            slice: Duration::from_millis(50),
            wide: ([1, 2], 2),
            archive: ArchiveScale {
                every: Some(Duration::from_millis(100)),
                warm_up: Duration::from_millis(20),
                slice: Duration::from_millis(200),
                cuts: 2,
                small_mib: 1,
                large_mib: 2,
                records: 100,
            },
            log_server: LogServerScale {
                records: 2_500,
                nats_records: 2_500,
                retained_mb: [1, 2],
                rest: Duration::from_millis(20),
            },
            keys: KeysScale {
                shards: 2,
                warm_up_writes: 20,
                measured_writes: 100,
                rest: Duration::from_millis(20),
                endurance_writes: 100,
                memory_mib: Some(1),
            },
            on_disk: DiskScale {
                sizes_mb: vec![1],
                tail_rows: 50,
                absence: Duration::from_millis(200),
                missed_rows: 50,
                writes_per_second: 50.0,
                rest: Duration::ZERO,
            },
        }
    }
}
