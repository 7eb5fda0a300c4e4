//! Defines the arguments of the command line.

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use clap::{Parser, Subcommand, ValueEnum};
use lovebird_core::format::identity::GroupId;

const EXIT_CODES: &str = "Exit codes: 0 no problems; 1 the log ends with an unfinished write, which is harmless; \
                          2 something is damaged or missing; 3 the directory could not be read, or a newer version wrote it.";

/// Inspects a node's data directory without changing it.
///
/// You may use this tool while the node is running, because the tool takes no lock and opens all files read-only.
#[derive(Debug, Parser)]
#[command(name = "lovebird-log", version, after_help = EXIT_CODES)]
pub(crate) struct Args {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Lists the log's segment files and the snapshots.
    #[command(after_help = EXIT_CODES)]
    List(TargetArgs),
    /// Prints the records of the log, one per line. In a corrupt segment, the output stops at the corruption.
    ///
    /// Records that Raft has truncated are shown only with `--operations`. Records that were removed by log
    /// compaction are shown as long as their segment file exists.
    #[command(after_help = EXIT_CODES)]
    Dump(Dump),
    /// Reads the log and the snapshots, and checks whether a node could start from the directory. If it could
    /// not, the output says what to do.
    #[command(after_help = EXIT_CODES)]
    Verify(TargetArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct TargetArgs {
    /// A node's data directory, or the directory of a log.
    #[arg(value_name = "DIR")]
    pub(crate) dir: PathBuf,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Dump {
    #[command(flatten)]
    pub(crate) target: TargetArgs,
    /// Print only the data of the Raft group with this numeric id.
    #[arg(long, value_name = "GROUP")]
    pub(crate) group: Option<GroupId>,
    /// Print only records with this log index or a higher one.
    #[arg(long, value_name = "INDEX")]
    from: Option<u64>,
    /// Print only records with this log index or a lower one.
    #[arg(long, value_name = "INDEX")]
    to: Option<u64>,
    /// Print every operation in the order in which it was written, with its file and offset. This adds
    /// entries without records, truncated entries, votes, truncations, compactions (purges), commit indexes
    /// and checkpoints. `--from` and `--to` filter only the records.
    #[arg(long)]
    operations: bool,
    /// How to print the payload of each record.
    #[arg(long, value_enum, default_value_t = Payload::Hex)]
    pub(crate) payload: Payload,
}

/// Format of the payloads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Payload {
    /// Print two hexadecimal digits per byte.
    Hex,
    /// Print UTF-8 text. Invalid bytes are replaced, and control characters are escaped.
    Text,
    /// Omit the payloads.
    None,
}

/// Output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    Text,
    Json,
}

/// The part of the log to print.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Content {
    /// All records, except those that were truncated later.
    Records,
    /// All operations.
    Operations,
}

impl Command {
    pub(crate) fn dir(&self) -> &Path {
        match self {
            Command::List(target) | Command::Verify(target) => &target.dir,
            Command::Dump(dump) => &dump.target.dir,
        }
    }
}

impl TargetArgs {
    pub(crate) fn format(&self) -> Format {
        if self.json { Format::Json } else { Format::Text }
    }
}

impl Dump {
    pub(crate) fn content(&self) -> Content {
        if self.operations { Content::Operations } else { Content::Records }
    }

    /// The selected log indexes. `None` selects all records, including records without a log index.
    pub(crate) fn indexes(&self) -> Option<RangeInclusive<u64>> {
        let chosen = self.from.is_some() || self.to.is_some();
        chosen.then(|| self.from.unwrap_or(0)..=self.to.unwrap_or(u64::MAX))
    }
}
