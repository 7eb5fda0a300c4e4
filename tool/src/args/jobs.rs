//! The arguments of `lovebird jobs`.

use clap::{Args, Subcommand};

#[derive(Debug, Subcommand)]
pub(crate) enum JobsCommand {
    /// Starts a new version of a stream job, which reads its sources from the beginning. The live version
    /// keeps serving meanwhile.
    Reprocess {
        #[command(flatten)]
        which: JobVersion,
        /// Start even if the sources have already deleted some records. The new version reads only the
        /// remaining records. This also starts a new job that waits because its input has partly expired.
        #[arg(long)]
        from_kept: bool,
    },
    /// Compares a version of a stream job with the live version. Both answer the same query after they have
    /// read the same input records.
    Compare {
        #[command(flatten)]
        which: JobVersion,
        /// The query in RON, which is like a Rust literal with parentheses instead of braces, such as
        /// 'Count(page: "home")'.
        #[arg(default_value = "()", allow_negative_numbers = true)]
        query: String,
    },
    /// Makes a version of a stream job live, so that it answers queries and emits the output. The previous
    /// version keeps reading its input, so you can switch back to it.
    Switch(JobVersion),
    /// Permanently deletes a version of a stream job, including its shards, feeds and files. The live version
    /// is deleted only if another job replaces its job. The command then waits until that job has caught up,
    /// and until the old job's output is delivered.
    Delete {
        #[command(flatten)]
        which: JobVersion,
        /// Delete the live version in any case. You lose its undelivered output, and all further output until you
        /// switch to another version.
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
