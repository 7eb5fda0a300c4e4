//! The metrics of feeds and jobs. `docs/monitoring.md` has the same list, and a test compares the names.

use std::time::Duration;

use lovebird_core::node::access::NodeAccess;

/// The figures of one feed, over the groups for which this node answers.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct FeedFigures {
    /// Records that are not delivered yet.
    pub(super) lag_records: u64,
    /// The age of the oldest one.
    pub(super) lag: Duration,
    /// Their size in the log.
    pub(super) held_bytes: u64,
    /// Number of groups in which the feed is failing or lost.
    pub(super) stopped: u64,
    /// Describes one of them.
    pub(super) trouble: Option<String>,
    pub(super) dead_letters: u64,
}

impl FeedFigures {
    /// Shows the figures in the node's metrics, and the trouble in its reports.
    pub(super) fn publish(self, node: &NodeAccess, feed: &str) {
        let set = |name, help, value| node.set_gauge(name, help, ("feed", feed), value);
        set(
            "lovebird_feed_lag_records",
            "Records that a feed has not delivered, in the groups that this node leads",
            self.lag_records as f64,
        );
        set("lovebird_feed_lag_seconds", "Age of the oldest such record", self.lag.as_secs_f64());
        set("lovebird_feed_held_bytes", "Size of these records in the log", self.held_bytes as f64);
        set(
            "lovebird_feed_stopped",
            "Groups that this node leads, and in which a feed is failing or lost",
            self.stopped as f64,
        );
        set(
            "lovebird_feed_dead_letters",
            "Records that this node has set aside since its start",
            self.dead_letters as f64,
        );
        node.set_alarm(&format!("feed {feed}"), self.trouble);
    }
}

/// Shows what the version of a job with this name has missed or repeated. All nodes show the same figures.
pub(crate) fn publish_flaws(node: &NodeAccess, name: &str, missed_records: u64, reset_inputs: u64) {
    let set = |metric, help, value: u64| node.set_gauge(metric, help, ("name", name), value as f64);
    set(
        "lovebird_job_missed_records",
        "Records that were deleted before a job's version began, or skipped",
        missed_records,
    );
    set(
        "lovebird_job_reset_inputs",
        "Source groups in which an operator has reset the input of a job's version",
        reset_inputs,
    );
}
