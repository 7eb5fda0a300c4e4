//! The arguments of `lovebird jobs`.

use clap::{Args, Subcommand};

#[derive(Debug, Subcommand)]
pub(crate) enum JobsCommand {
    /// Feeds a new version from the beginning of its sources, beside the live one.
    Reprocess {
        #[command(flatten)]
        which: JobVersion,
        /// Begin even if the sources have deleted records that the live version has read.
        #[arg(long)]
        from_kept: bool,
    },
    /// Asks a version and the live one the same query, after the same records.
    Compare {
        #[command(flatten)]
        which: JobVersion,
        /// Written as in Rust, with round brackets, such as 'Count(page: "home")'.
        #[arg(default_value = "()", allow_negative_numbers = true)]
        query: String,
    },
    /// Makes a version the live one. The other one stays fed, so the same command is the way back.
    Switch(JobVersion),
    /// Deletes a version for good, with its groups, its feeds and its files.
    Delete {
        #[command(flatten)]
        which: JobVersion,
        /// Even the live version. Its undelivered output is lost, and so is all output until the next switch.
        #[arg(long)]
        force: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct JobVersion {
    /// The name of the job.
    pub(crate) job: String,
    /// The number of the version.
    #[arg(value_name = "VERSION", value_parser = version_number)]
    pub(crate) number: u32,
}

fn version_number(text: &str) -> Result<u32, &'static str> {
    text.trim().trim_start_matches(['v', 'V']).parse().map_err(|_| "expected a version such as 2 or v2")
}
