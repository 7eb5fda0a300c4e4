//! The command line.

use std::path::PathBuf;

use clap::{Parser, Subcommand, ValueEnum};

use crate::parts::archive::ArchiveRow;
use crate::parts::feeds::FeedsRow;
use crate::parts::groups::GroupsRow;
use crate::parts::on_disk::DiskRow;
use crate::probe::ProbeOptions;
use crate::scale::Scale;
use crate::system::is_named;
use crate::systems::feeds::FeedOptions;
use crate::systems::on_disk::DiskNodeOptions;
use crate::systems::{GroupNodeOptions, NodeOptions};

/// A part of the benchmark that can be selected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum PartName {
    /// 100-byte writes by 1 to 4,096 callers that share one client.
    Writes,
    /// 100-byte writes by callers that each have their own client and connection.
    Connections,
    /// Reads of every freshness. They go to the leader or to all nodes. Some measurements mix them with writes.
    Reads,
    /// Reads by reference, of an empty state and of a large one.
    LocalReads,
    /// Writes from inside the leader's process, beside hashicorp/raft and hiqlite.
    Libraries,
    /// What a round of consensus costs each node. Some counts need `ss` or `perf`.
    Round,
    /// The instructions for a round and for a command. Needs `valgrind`, and the feature `instructions`.
    Instructions,
    /// What a write costs on 3, 6 and 12 nodes. Some counts need `ss` or `perf`.
    Nodes,
    /// Appends batches of records to the log and reads them back.
    Log,
    /// Writes while the nodes take large snapshots.
    Snapshots,
    /// The memory of ten million idempotency keys, and writes during their snapshot. Needs 3 GB of memory.
    Keys,
    /// The time of each hop on the way of a write and of a read.
    Trace,
    /// Writes with and without TLS.
    Tls,
    /// Kills the leader under load.
    Failover,
    /// More load than the cluster can handle.
    Overload,
    /// Memory use after many commands.
    Memory,
    /// Writes with and without automatic skips, and after a command that panics.
    Skips,
    /// Writes with and without the audit, and beside replays.
    History,
    /// Writes with and without the scrub.
    Scrub,
    /// Writes with bincode and with the self-describing encoding.
    Encoding,
    /// Many groups on one cluster.
    Groups,
    /// Feeds, links, and readers that never read.
    Feeds,
    /// States in SQLite and redb. Needs seven times the largest `--store-mb` of free disk space.
    OnDisk,
    /// What `lovebird export --follow` costs and saves. Needs 4 GB of memory and 8 GB of free disk space.
    Archive,
    /// A reshape of 1 GB, and the loss of a zone. Needs 8 GB of free disk space.
    Growing,
}

/// Measures a cluster of three nodes, compares it with other systems and with a probe of the machine, and prints Markdown.
#[derive(Clone, Debug, Parser)]
#[command(name = "cluster")]
pub(crate) struct Options {
    /// Uses tiny sizes and only our own systems, to check within seconds that everything works and no write is lost.
    #[arg(long)]
    pub(crate) smoke: bool,

    /// Measures only these parts, separated by commas.
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<PartName>,

    /// Measures only these rows of the part `groups`, separated by commas.
    #[arg(long, value_enum, value_delimiter = ',')]
    pub(crate) rows: Vec<GroupsRow>,

    /// Measures only these rows of the part `feeds`, separated by commas.
    #[arg(long, value_enum, value_delimiter = ',')]
    pub(crate) feed_rows: Vec<FeedsRow>,


    /// Measures only these rows of the part `on-disk`, separated by commas.
    #[arg(long, value_enum, value_delimiter = ',')]
    pub(crate) disk_rows: Vec<DiskRow>,

    /// Measures only these rows of the part `archive`, separated by commas.
    #[arg(long, value_enum, value_delimiter = ',')]
    pub(crate) archive_rows: Vec<ArchiveRow>,

    /// Sizes of the stores of the part `on-disk`, separated by commas [default: 50,500,5000].
    #[arg(long, value_delimiter = ',', value_parser = clap::value_parser!(u64).range(1..))]
    store_mb: Vec<u64>,

    /// Measures only these systems, separated by commas. Use the first word of each name.
    #[arg(long, value_delimiter = ',')]
    systems: Vec<String>,

    /// Numbers of concurrent callers, separated by commas [default: 1,64,256,1024,4096].
    #[arg(long, value_delimiter = ',')]
    callers: Vec<usize>,

    /// Number of rounds [default: 5, or 1 with --smoke].
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: Option<u32>,

    /// Seconds for each measurement in a round [default: 1].
    #[arg(long)]
    seconds: Option<f64>,

    /// Leaves out the turns under `perf` in the parts `round` and `nodes`.
    #[arg(long)]
    without_perf: bool,

    /// Writes all results to this file, as JSON.
    #[arg(long)]
    pub(crate) json: Option<PathBuf>,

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

    /// A feed in a process that is no node.
    #[command(hide = true)]
    Feed(FeedOptions),

    /// A node of the probe.
    #[command(hide = true)]
    Probe(ProbeOptions),
}

impl Options {
    /// Parses the command line. If it is invalid, prints the error and ends the process.
    pub(crate) fn read() -> Options {
        Options::parse()
    }

    pub(crate) fn wants(&self, part: PartName) -> bool {
        let is_default = part != PartName::Instructions || (cfg!(feature = "instructions") && !self.smoke);
        (self.only.is_empty() && is_default) || self.only.contains(&part)
    }

    /// Whether any selected part compares systems with each other.
    pub(crate) fn wants_comparison(&self) -> bool {
        let beside = [PartName::Writes, PartName::Connections, PartName::Reads];
        beside.into_iter().any(|part| self.wants(part))
    }

    pub(crate) fn wants_system(&self, name: &str) -> bool {
        self.systems.is_empty() || self.systems.iter().any(|wanted| is_named(name, wanted))
    }

    /// Whether to build and measure another library. It is a program of its own, so `--systems` can name it even without the feature `peers`.
    pub(crate) fn wants_library(&self, name: &str) -> bool {
        if self.systems.is_empty() { cfg!(feature = "peers") && !self.smoke } else { self.wants_system(name) }
    }

    pub(crate) fn scale(&self) -> Scale {
        let mut scale = if self.smoke { Scale::smoke() } else { Scale::full() };
        scale.uses_perf &= !self.without_perf;
        if let Some(rounds) = self.rounds {
            scale.rounds = rounds as usize;
        }
        if let Some(seconds) = self.seconds {
            scale.slice = std::time::Duration::from_secs_f64(seconds);
        }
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
