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
    /// Lists the segments of the log and the snapshots.
    #[command(after_help = EXIT_CODES)]
    List(TargetArgs),
    /// Prints the records of the log, one per line, up to the first damage in each segment.
    ///
    /// Does not print records that were truncated later. To see them, use `--operations`. Also prints purged records if their segment still
    /// exists.
    #[command(after_help = EXIT_CODES)]
    Dump(Dump),
    /// Reads everything. Checks whether a node would start from the directory. If not, says what to do.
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
    /// Print only data of this group.
    #[arg(long, value_name = "GROUP")]
    pub(crate) group: Option<GroupId>,
    /// Print only records with this log index or a higher one.
    #[arg(long, value_name = "INDEX")]
    from: Option<u64>,
    /// Print only records with this log index or a lower one.
    #[arg(long, value_name = "INDEX")]
    to: Option<u64>,
    /// Print all operations in the order of the stream, each with its file and offset. The output also contains entries without records,
    /// entries that were truncated later, votes, truncations, purges, commit indexes and checkpoints. `--from` and `--to` have an effect
    /// only on records.
    #[arg(long)]
    operations: bool,
    /// Format of the payloads.
    #[arg(long, value_enum, default_value_t = Payload::Hex)]
    pub(crate) payload: Payload,
}

/// Format of the payloads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Payload {
    /// Two hexadecimal digits per byte.
    Hex,
    /// UTF-8 text. Invalid bytes are replaced, and control characters are escaped.
    Text,
    /// No payloads.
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
