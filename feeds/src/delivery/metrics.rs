//! The metrics of feeds. `docs/monitoring.md` has the same list, and a test compares the names.

use std::time::Duration;

use lovebird_core::node::access::NodeAccess;

/// The figures of one feed, over the groups for which this node answers.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct FeedFigures {
    /// Records that are not delivered yet.
    pub(crate) lag_records: u64,
    /// The age of the oldest one.
    pub(crate) lag: Duration,
    /// Their size in the log.
    pub(crate) held_bytes: u64,
    /// Number of groups in which the feed is failing or lost.
    pub(crate) stopped: u64,
    /// Describes one of them.
    pub(crate) trouble: Option<String>,
    pub(crate) dead_letters: u64,
}

impl FeedFigures {
    /// Shows the figures in the node's metrics, and the trouble in its reports.
    pub(crate) fn publish(self, node: &NodeAccess, feed: &str) {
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

pub(crate) fn publish_retained_bytes(node: &NodeAccess, source: &str, bytes: u64) {
    node.set_gauge(
        "lovebird_source_retained_bytes",
        "Bytes that the outside system retains for a source that this node runs",
        ("feed", source),
        bytes as f64,
    );
}
