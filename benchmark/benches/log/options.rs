//! The command line.

use std::path::PathBuf;

use clap::{Parser, ValueEnum};

use crate::scale::Scale;
use crate::stores::StoreKind;

/// A part of the benchmark that can be selected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum PartName {
    /// Appends batches of 1 to 4096 entries, and syncs after each batch.
    Append,
    /// Opens and replays a million entries: time and memory.
    Open,
    /// Reads 64 entries at a random position.
    Read,
    /// Appends while a snapshot is written.
    Snapshot,
}

/// Measures Lovebird's log, compares it with raft-log, fjall and redb, and prints Markdown.
#[derive(Clone, Debug, Parser)]
#[command(name = "log")]
pub(crate) struct Options {
    /// Uses tiny sizes, to check within seconds that everything works and no entry is lost.
    #[arg(long)]
    pub(crate) smoke: bool,

    /// Measures only these parts, separated by commas.
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<PartName>,

    /// Number of rounds for appending [default: 7, or 2 with --smoke].
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: Option<u32>,

    /// Writes all results to this file, as JSON.
    #[arg(long)]
    pub(crate) json: Option<PathBuf>,

    /// Parent directory for the stores' data [default: the build's target directory].
    #[arg(long)]
    pub(crate) dir: Option<PathBuf>,

    /// Cargo passes this flag to every benchmark.
    #[arg(long, hide = true)]
    bench: bool,

    /// Runs as a child process: opens this store in `--dir` and measures it.
    #[arg(long, hide = true, value_enum)]
    pub(crate) child: Option<StoreKind>,
}

impl Options {
    /// Parses the command line. If it is invalid, prints the error and ends the process.
    pub(crate) fn read() -> Options {
        Options::parse()
    }

    pub(crate) fn wants(&self, part: PartName) -> bool {
        self.only.is_empty() || self.only.contains(&part)
    }

    pub(crate) fn rounds(&self) -> usize {
        self.rounds.unwrap_or(if self.smoke { 2 } else { 7 }) as usize
    }

    pub(crate) fn scale(&self) -> Scale {
        if self.smoke { Scale::SMOKE } else { Scale::FULL }
    }
}
