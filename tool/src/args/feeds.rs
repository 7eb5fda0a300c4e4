//! The arguments of `lovebird feeds`.

use clap::{Subcommand, ValueEnum};

#[derive(Debug, Subcommand)]
pub(crate) enum FeedsCommand {
    /// Pauses a feed. The cluster keeps the undelivered records, up to the feed's retention limit.
    Pause {
        /// The feed's name.
        feed: String,
    },
    /// Resumes a paused feed. If the feed is waiting to retry a failed delivery, it retries immediately.
    Resume {
        /// The feed's name.
        feed: String,
    },
    /// Skips the record that a feed cannot deliver. The destination never receives that record.
    Skip {
        /// The feed's name.
        feed: String,
        /// The log index of the record, as shown in the feed's error message.
        record: u64,
        /// The source shard that contains the record, such as 17 or orders/17.
        #[arg(long, value_name = "N", value_parser = group_number, default_value_t = 0)]
        group: u32,
    },
    /// Restarts a feed from a new position, in the shards in which it is lost. Depending on that position, the
    /// destination receives some records twice or misses some. A source can restart only from its beginning, with
    /// `--from first`, and then copies all rows again.
    Reset {
        /// The feed's name.
        feed: String,
        /// The position from which the feed restarts.
        #[arg(long, value_enum)]
        from: Beginning,
        /// Reset the feed only for this source shard, such as 17 or orders/17, even if it is not lost there.
        #[arg(long, value_name = "N", value_parser = group_number)]
        group: Option<u32>,
        /// Reset all shards. The healthy ones then skip or repeat records, too. This has no effect with `--from fork`.
        #[arg(long, conflicts_with = "group")]
        even_healthy: bool,
    },
    /// Removes a feed, so that the cluster no longer keeps records for it. The feed starts again if you run
    /// `lovebird feeds reset`, or if your program declares a feed with the same name and a different source.
    /// Removing a source for PostgreSQL drops its replication slot.
    Remove {
        /// The feed's name.
        feed: String,
    },
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Beginning {
    /// Start at the first record, which must still be in the log.
    First,
    /// Start after the newest record.
    Now,
    /// Start with a snapshot of the current state, if the feed supports initial snapshots.
    State,
    /// Start with the first record after the last restore or rescue. This resets only the shards in which the
    /// feed is lost.
    Fork,
}

/// A feed has only one source, so the name in a label such as `orders/17` adds nothing.
fn group_number(text: &str) -> Result<u32, &'static str> {
    text.rsplit_once('/')
        .map_or(text, |(_, number)| number)
        .parse()
        .map_err(|_| "expected a group such as 17 or orders/17")
}
