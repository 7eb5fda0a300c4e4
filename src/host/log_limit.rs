//! Limits the log that a node retains, because each segment stays open and a process may open only so many files.

use lovebird_core::format::directory::{FEEDS_NAME, KAFKA_NAME};
use lovebird_core::history::Keep;
use lovebird_core::node::groups::GroupDefinition;
use lovebird_feeds::runner::Runner;
use lovebird_storage::LogOptions;

/// The log may use this part of the files that the process may open.
const FILES_DIVISOR: u64 = 6;

/// A log that groups share may take this many times the size of its entries.
const SHARED_LOG_FACTOR: u64 = 3;

/// The bytes of log that the history of one group may have. Warns if `keep` or a feed asks for more.
pub(super) fn history_bytes_max(
    files: usize,
    keep: Option<Keep>,
    feeds: &Runner,
    definitions: &[GroupDefinition],
) -> u64 {
    let counted = definitions.iter().filter(|groups| ![FEEDS_NAME, KAFKA_NAME].contains(&&*groups.name));
    let further_groups: u64 = counted.map(|groups| u64::from(groups.count.max(1))).sum();
    let all = (files as u64 / FILES_DIVISOR).saturating_mul(LogOptions::default().segment_bytes);
    let bytes = all.checked_div(SHARED_LOG_FACTOR * further_groups).unwrap_or(all);
    let cuts_a_feed = feeds.limit_holds(bytes);
    if cuts_a_feed || keep.is_some_and(|keep| keep.bytes > bytes) {
        tracing::warn!(
            "this process may open only {files} files, so a group keeps at most {} MiB of log for its history and feeds: raise `ulimit -n` for more",
            bytes >> 20
        );
    }
    bytes
}
