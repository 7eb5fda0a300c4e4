//! The metrics of jobs. `docs/monitoring.md` has the same list, and a test compares the names.

use std::time::Duration;

use lovebird_core::node::access::NodeAccess;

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

/// The figures of a job's version, over the groups that this node leads.
#[derive(Default)]
pub(crate) struct EventTime {
    pub(crate) watermark_lag: Duration,
    pub(crate) timer_delay: Duration,
    pub(crate) late_records: u64,
}

impl EventTime {
    pub(crate) fn publish(self, node: &NodeAccess, name: &str) {
        let set = |metric, help, value: f64| node.set_gauge(metric, help, ("name", name), value);
        set(
            "lovebird_job_watermark_lag_seconds",
            "Age of the oldest watermark of a job's version, in the groups that this node leads",
            self.watermark_lag.as_secs_f64(),
        );
        set(
            "lovebird_job_timer_delay_seconds",
            "Age of the oldest timer or window end that waits for the watermark of a live version",
            self.timer_delay.as_secs_f64(),
        );
        set(
            "lovebird_job_late_records",
            "Late records in the groups that this node has led since its start",
            self.late_records as f64,
        );
    }
}
