//! The command line.

use std::path::PathBuf;

use clap::{Parser, Subcommand, ValueEnum};

use crate::probe::ProbeOptions;
use crate::scale::Scale;
use crate::system::is_named;
use crate::systems::loads::{LoaderOptions, TopicNodeOptions};
use crate::systems::on_disk::DiskNodeOptions;
use crate::systems::{GroupNodeOptions, NodeOptions};

/// A part of the benchmark that can be selected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum PartName {
    /// 100-byte writes by 1 to 1,024 callers that share one client.
    Writes,
    /// 100-byte writes by callers that each have their own client and connection.
    Connections,
    /// Linearizable reads, and reads by lease.
    Reads,
    /// The latency of writes at a fixed rate.
    FixedRate,
    /// Writes of 4 KiB and of 1 MiB.
    Values,
    /// Writes from inside the leader's process, beside hashicorp/raft and hiqlite.
    Libraries,
    /// The same with inserts into SQLite and redb, beside hiqlite.
    Inserts,
    /// What a round of consensus costs each node. Some counts need `ss` or `perf`.
    Round,
    /// The instructions for a round and for a command. Needs `valgrind`, and the feature `instructions`.
    Instructions,
    /// What a write costs on 3, 6 and 12 nodes. Some counts need `ss` or `perf`.
    Nodes,
    /// Appends batches of records to the log and to a topic, and reads them back. One reader needs `kcat`.
    Log,
    /// The example `log-server`: appends beside NATS, a Kafka consumer, and memory. Needs 6 GB of free disk space.
    LogServer,
    /// The time of each hop on the way of a write and of a read.
    Trace,
    /// Writes with and without TLS.
    Tls,
    /// Kills the leader under load.
    Failover,
    /// Writes and reads with round trips of 30 ms, to one group and to several, beside etcd.
    Distance,
    /// Writes over HTTP, with 100 in a request, beside the Rust client.
    Batches,
    /// Writes over HTTP with and without idempotency keys, and the memory of a key. Needs 4 GB of free disk space.
    Keys,
    /// A long run of writes with keys. It runs only on request: see `--endurance`.
    Endurance,
    /// Writes over HTTP with the default settings, beside release 0.2.4 or a stand-in for it: see `--older`.
    Defaults,
    /// Writes that are spread over 1, 8 and 64 groups.
    Groups,
    /// 1,000 groups that are idle, or lose a node.
    ManyGroups,
    /// Transfers between accounts, beside PostgreSQL.
    Ledger,
    /// The cost of a unit of work through each interface, with a small and a hundredfold input, in 1 and 32 shards. Needs `kcat`.
    Wide,
    /// Loads a topic into PostgreSQL, beside a hand-written sink. Needs four times the largest `--store-mb` of free disk space.
    Loads,
    /// Writes beside a caller whose commands panic.
    Failures,
    /// The snapshots of a state of 1 GiB in memory. Needs 8 GB of memory and 20 GB of free disk space.
    Snapshots,
    /// Restarts, absences and new replicas with SQLite. Needs seven times the largest `--store-mb` of free disk space.
    Sqlite,
    /// The same with redb.
    Redb,
    /// A reshape, a backup and a restore. Needs eight times the largest `--store-mb` of free disk space.
    Reshape,
    /// What `lovebird export --follow` costs and saves. Needs 4 GB of memory and 8 GB of free disk space.
    Archive,
}

impl PartName {
    /// The parts that share the running systems, in their order. After many or large writes, etcd reads at only half the rate.
    pub(crate) const COMPARISONS: [PartName; 5] =
        [PartName::Reads, PartName::Writes, PartName::FixedRate, PartName::Connections, PartName::Values];
}

/// Measures a cluster of three nodes, compares it with other systems and with a probe of the machine, and prints Markdown.
#[derive(Clone, Debug, Parser)]
#[command(name = "cluster")]
pub(crate) struct Options {
    /// Uses tiny sizes, to check that everything works and no write is lost. Of the other systems, only PostgreSQL takes part.
    #[arg(long)]
    pub(crate) smoke: bool,

    /// Measures only these parts, separated by commas.
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<PartName>,

    /// Sizes of the stores of the parts `sqlite`, `redb` and `reshape`, and of the backlogs of `loads`, separated by commas [default: 100,1000].
    #[arg(long, value_delimiter = ',', value_parser = clap::value_parser!(u64).range(1..))]
    store_mb: Vec<u64>,

    /// Measures only these systems, separated by commas. Use the first word of each name.
    #[arg(long, value_delimiter = ',')]
    systems: Vec<String>,

    /// Numbers of concurrent callers, separated by commas [default: 1,64,1024].
    #[arg(long, value_delimiter = ',')]
    callers: Vec<usize>,

    /// Number of rounds [default: 5, or 1 with --smoke].
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: Option<u32>,

    /// Number of rounds in the parts `snapshots`, `sqlite`, `redb` and `reshape`, where each takes minutes [default: as --rounds].
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    long_rounds: Option<u32>,

    /// Seconds for each measurement in a round [default: 1].
    #[arg(long)]
    seconds: Option<f64>,

    /// Selects the part `endurance`, as --only does, and sets its number of writes [default: 30000000].
    #[arg(long, value_name = "WRITES", value_parser = clap::value_parser!(u64).range(10..))]
    endurance: Option<u64>,

    /// The nodes' memory for keys in that part. The last two minutes of keys must fit, so allow 10 MiB for each 1,000 writes a second
    /// [default: an eighth of the machine's memory].
    #[arg(long, value_name = "MIB", value_parser = clap::value_parser!(u32).range(1..))]
    key_memory_mib: Option<u32>,

    /// The absolute path of this program in a build of release 0.2.4, as the baseline of the part `defaults`.
    #[arg(long, value_name = "PROGRAM")]
    pub(crate) older: Option<PathBuf>,

    /// Leaves out the turns under `perf` in the parts `round` and `nodes`.
    #[arg(long)]
    without_perf: bool,

    /// Draws the rates and latencies of writes into this file, as SVG.
    #[arg(long)]
    pub(crate) plot: Option<PathBuf>,

    /// Keeps the profiles of the part `instructions` in this folder, for `callgrind_annotate`.
    #[arg(long)]
    pub(crate) profiles: Option<PathBuf>,

    /// Parent directory for the nodes' data [default: the build's target directory].
    #[arg(long)]
    pub(crate) dir: Option<PathBuf>,

    /// Cargo passes this flag to every benchmark.
    #[arg(long, hide = true)]
    bench: bool,

    #[command(subcommand)]
    pub(crate) child: Option<Child>,
}

/// Roles of the child processes that this program starts from its own binary.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum Child {
    /// A Lovebird node.
    #[command(hide = true)]
    Node(NodeOptions),

    /// A Lovebird node with many groups.
    #[command(hide = true)]
    GroupNode(GroupNodeOptions),

    /// A Lovebird node that follows orders.
    #[command(hide = true)]
    DiskNode(DiskNodeOptions),

    /// A Lovebird node with rows in SQLite, or its reshape.
    #[command(hide = true)]
    Rows(crate::systems::rows::RowsOptions),

    /// A Lovebird node with a topic.
    #[command(hide = true)]
    TopicNode(TopicNodeOptions),

    /// A process that loads that topic into PostgreSQL.
    #[command(hide = true)]
    Loader(LoaderOptions),

    /// A node of the probe.
    #[command(hide = true)]
    Probe(ProbeOptions),
}

impl Options {
    /// Parses the command line. If it is invalid, prints the error and ends the process.
    pub(crate) fn read() -> Options {
        let mut options = Options::parse();
        options.only.extend(options.endurance.map(|_| PartName::Endurance));
        options
    }

    pub(crate) fn wants(&self, part: PartName) -> bool {
        let is_default = match part {
            PartName::Instructions => cfg!(feature = "instructions") && !self.smoke,
            PartName::Endurance => self.smoke,
            _ => true,
        };
        (self.only.is_empty() && is_default) || self.only.contains(&part)
    }

    pub(crate) fn wants_system(&self, name: &str) -> bool {
        self.systems.is_empty() || self.systems.iter().any(|wanted| is_named(name, wanted))
    }

    /// Whether to measure another library, or the peer of the log server. `--systems` can name one even in a smoke run. A library is a
    /// program of its own, so it then needs no feature `peers`.
    pub(crate) fn wants_library(&self, name: &str) -> bool {
        if self.systems.is_empty() { cfg!(feature = "peers") && !self.smoke } else { self.wants_system(name) }
    }

    pub(crate) fn scale(&self) -> Scale {
        let mut scale = if self.smoke { Scale::smoke() } else { Scale::full() };
        scale.uses_perf &= !self.without_perf;
        if let Some(rounds) = self.rounds {
            scale.rounds = rounds as usize;
        }
        if let Some(rounds) = self.long_rounds.or(self.rounds) {
            scale.long_rounds = rounds as usize;
        }
        if let Some(seconds) = self.seconds {
            scale.slice = std::time::Duration::from_secs_f64(seconds);
        }
        if let Some(writes) = self.endurance {
            scale.keys.endurance_writes = writes;
        }
        scale.keys.memory_mib = self.key_memory_mib.or(scale.keys.memory_mib);
        if !self.store_mb.is_empty() {
            scale.on_disk.sizes_mb.clone_from(&self.store_mb);
            scale.on_disk.sizes_mb.sort_unstable();
        }
        if !self.callers.is_empty() {
            let all = [
                &mut scale.callers,
                &mut scale.connections,
                &mut scale.read_callers,
                &mut scale.library_callers,
            ];
            for callers in all {
                callers.clone_from(&self.callers);
            }
        }
        scale
    }
}
