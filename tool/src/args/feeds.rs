//! The arguments of `lovebird feeds`.

use clap::{Subcommand, ValueEnum};

#[derive(Debug, Subcommand)]
pub(crate) enum FeedsCommand {
    /// Stops the deliveries of a feed. It still holds the log, up to its cap.
    Pause {
        /// The feed's name.
        feed: String,
    },
    /// Ends a pause. A feed that waits after a failure tries again at once.
    Resume {
        /// The feed's name.
        feed: String,
    },
    /// Gives up the record at which a feed has stopped. The destination never gets it.
    Skip {
        /// The feed's name.
        feed: String,
        /// The log index that the feed's error names.
        record: u64,
        /// The number of the source's group, or its label.
        #[arg(long, value_name = "N", value_parser = group_number, default_value_t = 0)]
        group: u32,
    },
    /// Begins a feed again. The destination then gets records a second time, or misses some.
    Reset {
        /// The feed's name.
        feed: String,
        /// Where the feed begins.
        #[arg(long, value_enum)]
        from: Beginning,
        /// Only in the source's group with this number or label. Without it, all groups begin again, also the healthy ones.
        #[arg(long, value_name = "N", value_parser = group_number)]
        group: Option<u32>,
    },
    /// Ends a feed, and frees the log that it holds. A reset begins it again, and so does a program that gives its name another source.
    Remove {
        /// The feed's name.
        feed: String,
    },
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Beginning {
    /// With the first record, if the log still has it.
    First,
    /// After the newest record.
    Now,
    /// With the present state, if the feed can read one.
    State,
}

/// A feed has only one source, so the name in a label such as `orders/17` adds nothing.
fn group_number(text: &str) -> Result<u32, &'static str> {
    text.rsplit_once('/')
        .map_or(text, |(_, number)| number)
        .parse()
        .map_err(|_| "expected a group such as 17 or orders/17")
}
