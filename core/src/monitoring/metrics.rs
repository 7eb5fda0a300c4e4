//! The metrics of a node. `docs/monitoring.md` has the same list, and a test compares the names.

use std::sync::Arc;

use metrics::{Counter, CounterFn, Gauge, Histogram, Label, SharedString};

use crate::format::identity::Identity;

/// The name of a metric, which ends with its unit if it has one, and its description.
#[derive(Clone, Copy)]
pub(crate) struct Metric(pub(crate) &'static str, pub(crate) &'static str);

pub(crate) const ROLE: Metric =
    Metric("lovebird_role", "1 for the current role of the node, 0 for the other roles");
pub(crate) const READY: Metric =
    Metric("lovebird_ready", "1 if the node has a leader and is caught up, unless its cluster is retired");
pub(crate) const TROUBLE: Metric = Metric("lovebird_trouble", "1 while the node has a trouble of this kind");
pub(crate) const LEADER: Metric = Metric("lovebird_leader", "Id of the leader, or 0 if the node has none");
pub(crate) const TERM: Metric = Metric("lovebird_term", "Current term");
pub(crate) const ELECTIONS: Metric =
    Metric("lovebird_elections_total", "Elected leaders that this node has seen");
pub(crate) const VOTERS: Metric = Metric("lovebird_voters", "Number of voters");
pub(crate) const COMMIT_INDEX: Metric =
    Metric("lovebird_commit_index", "Last log index that the node knows to be committed");
pub(crate) const APPLIED_INDEX: Metric = Metric("lovebird_applied_index", "Last applied log index");
pub(crate) const PEER_LAG_RECORDS: Metric =
    Metric("lovebird_peer_lag_records", "Records that a peer lacks; 0 unless this node leads");
pub(crate) const PEER_SILENCE_SECONDS: Metric =
    Metric("lovebird_peer_silence_seconds", "Time since the last answer of a peer; 0 unless this node leads");
pub(crate) const SYNC_SECONDS: Metric =
    Metric("lovebird_sync_seconds", "Time until new log entries are durable");
pub(crate) const SYNC_WAIT_SECONDS: Metric =
    Metric("lovebird_sync_wait_seconds", "Age of the oldest write that is not durable yet");
pub(crate) const TIMEOUT_FACTOR: Metric =
    Metric("lovebird_timeout_factor", "Timeouts are this many times as long as usual");
pub(crate) const QUEUED_COMMANDS: Metric =
    Metric("lovebird_queued_commands", "Commands that wait to be proposed or forwarded");
pub(crate) const APPLY_QUEUE_RECORDS: Metric =
    Metric("lovebird_apply_queue_records", "Committed records that wait to be applied");
pub(crate) const IN_FLIGHT_COMMANDS: Metric =
    Metric("lovebird_in_flight_commands", "Commands that have arrived and have no reply yet");
pub(crate) const REPLY_SECONDS: Metric =
    Metric("lovebird_reply_seconds", "Time from the arrival of a message of commands until its reply");
pub(crate) const SNAPSHOT_SECONDS: Metric =
    Metric("lovebird_snapshot_seconds", "Time to capture, write and check a snapshot");
pub(crate) const STORE_BYTES: Metric = Metric("lovebird_store_bytes", "Size of all states on disk");
pub(crate) const SNAPSHOT_BYTES: Metric = Metric("lovebird_snapshot_bytes", "Size of the newest snapshot");
pub(crate) const SNAPSHOT_FAILURES: Metric =
    Metric("lovebird_snapshot_failures_total", "Snapshots that could not be written");
pub(crate) const SLOW_COPIES: Metric =
    Metric("lovebird_slow_copies_total", "Copies of the state that stopped commands for 100 ms or more");
pub(crate) const SNAPSHOT_FETCHES: Metric =
    Metric("lovebird_snapshot_fetches_total", "Snapshots that this leader has fetched from followers");
pub(crate) const SNAPSHOT_FETCH_FAILURES: Metric =
    Metric("lovebird_snapshot_fetch_failures_total", "Times that a follower did not deliver a snapshot");
pub(crate) const LOG_BYTES: Metric =
    Metric("lovebird_log_bytes", "Size of the entries in the files of the log");
pub(crate) const DISK_FREE_BYTES: Metric =
    Metric("lovebird_disk_free_bytes", "Free space on the disk of the data directory");
pub(crate) const DISK_RESERVED_BYTES: Metric =
    Metric("lovebird_disk_reserved_bytes", "Free space that running jobs have reserved");
pub(crate) const DISK_SHORTAGE: Metric =
    Metric("lovebird_disk_shortage", "0 with room for commands, 1 or 2 without, and 3 if the disk is full");
pub(crate) const RESHAPE_STAGE: Metric = Metric(
    "lovebird_reshape_stage",
    "0 without a reshape, 1 or 2 during its stop, and 3 in a retired cluster",
);
pub(crate) const SESSIONS: Metric =
    Metric("lovebird_sessions", "Open sessions, including the names of idempotency keys");
pub(crate) const KEYS: Metric =
    Metric("lovebird_keys", "Plain and timed idempotency keys that are remembered");
pub(crate) const KEY_MEMORY_BYTES: Metric =
    Metric("lovebird_key_memory_bytes", "Memory of the idempotency keys of all groups, with their replies");
pub(crate) const KEY_WINDOW_SECONDS: Metric = Metric(
    "lovebird_key_window_seconds",
    "Age beyond which a key that carries its time is refused, or 0 while no key has left early",
);
pub(crate) const KEY_BUDGET_USED_RATIO: Metric = Metric(
    "lovebird_key_budget_used_ratio",
    "Used share of the memory for keys, or of a budget for numbered keys in the fullest group of a name",
);
pub(crate) const HELD_BYTES: Metric =
    Metric("lovebird_held_bytes", "Memory that the node holds for its callers");
pub(crate) const REJECTIONS: Metric = Metric("lovebird_rejections_total", "Refused connections and requests");
pub(crate) const CLOCK_DIFFERENCE_SECONDS: Metric =
    Metric("lovebird_clock_difference_seconds", "Wall clock minus log time");
pub(crate) const PAUSES: Metric =
    Metric("lovebird_pauses_total", "Times that the node did not run for a second or more");
pub(crate) const CERTIFICATE_EXPIRY: Metric = Metric(
    "lovebird_certificate_expiry_timestamp_seconds",
    "End of the certificate of the node, as Unix time; only with TLS",
);
pub(crate) const HISTORY_FIRST_INDEX: Metric =
    Metric("lovebird_history_first_index", "Lowest log index whose state the node can compute");
pub(crate) const HISTORY_BYTES: Metric =
    Metric("lovebird_history_bytes", "Size of the snapshots and of the log's entries");
pub(crate) const ENDANGERED_SUBSCRIBERS: Metric = Metric(
    "lovebird_endangered_subscribers",
    "Registered subscribers that need records which the node will soon delete, or has deleted",
);
pub(crate) const AUDITED_RECORDS: Metric = Metric(
    "lovebird_audited_records_total",
    "Records with the same reply and events on another node, counted for each such node",
);
pub(crate) const AUDIT_MISMATCHES: Metric =
    Metric("lovebird_audit_mismatches_total", "Comparisons in which another replica differed from this one");
pub(crate) const REPAIRS: Metric =
    Metric("lovebird_repairs_total", "Repairs of this node's files and replicas");
pub(crate) const SCRUBBED_BYTES: Metric =
    Metric("lovebird_scrubbed_bytes_total", "Bytes of log and snapshots that were checked for damage");
pub(crate) const PARKED_REPLICAS: Metric =
    Metric("lovebird_parked_replicas", "Replicas that wait before a record which cannot be applied");
pub(crate) const SKIPPED_RECORDS: Metric =
    Metric("lovebird_skipped_records_total", "Records that were skipped because they could not be applied");
pub(crate) const DIVERGED: Metric =
    Metric("lovebird_diverged", "1 if a replica on this node has stopped because a majority outvoted it");
pub(crate) const GROUPS: Metric = Metric(
    "lovebird_groups",
    "Groups of a name on this node, by state: leader, follower, no_leader or stopped",
);
pub(crate) const GROUPS_DEFINED: Metric = Metric(
    "lovebird_groups_defined",
    "Groups that a name has in the whole cluster, with or without a replica",
);
pub(crate) const GROUPS_AWAKE: Metric =
    Metric("lovebird_groups_awake", "Groups of a name that do not sleep on this node");
pub(crate) const GROUPS_MOVING: Metric =
    Metric("lovebird_groups_moving", "Groups of a name whose members do not match the directory yet");
pub(crate) const LIMITED_COMMANDS: Metric =
    Metric("lovebird_limited_commands_total", "Commands and sessions that were refused at a limit of a name");
pub(crate) const GROUP_APPLIED_INDEX: Metric = Metric(
    "lovebird_group_applied_index",
    "Last applied log index of a group; only for the first 128 groups",
);
pub(crate) const GROUP_LEADER: Metric = Metric(
    "lovebird_group_leader",
    "Id of a group's leader, or 0 if the node knows none; only for the first 128 groups",
);

/// The labels of some metrics. Its methods register a metric with the program's recorder. Without a recorder, the metrics do nothing.
#[derive(Clone, Debug, Default)]
pub(crate) struct Labels(Vec<Label>);

impl Labels {
    /// The labels that all metrics of a node have.
    pub(crate) fn of(identity: &Identity) -> Self {
        Labels::default().and("cluster", &identity.cluster_name).and("node", identity.id.node)
    }

    /// Returns these labels and one more.
    pub(crate) fn and(&self, key: &'static str, value: impl ToString) -> Self {
        let label = Label::new(key, SharedString::from_shared(value.to_string().into()));
        Labels(self.0.iter().cloned().chain([label]).collect())
    }

    pub(crate) fn gauge(&self, Metric(name, description): Metric) -> Gauge {
        metrics::describe_gauge!(name, description);
        metrics::gauge!(name, self.0.clone())
    }

    pub(crate) fn counter(&self, Metric(name, description): Metric) -> Counter {
        metrics::describe_counter!(name, description);
        metrics::counter!(name, self.0.clone())
    }

    /// A counter that registers itself at each use. So it still counts after the recorder has dropped it for being idle.
    pub(crate) fn rare_counter(&self, metric: Metric) -> Counter {
        Counter::from_arc(Arc::new(RareCounter(self.clone(), metric)))
    }

    pub(crate) fn histogram(&self, Metric(name, description): Metric) -> Histogram {
        metrics::describe_histogram!(name, description);
        metrics::histogram!(name, self.0.clone())
    }
}

struct RareCounter(Labels, Metric);

impl CounterFn for RareCounter {
    fn increment(&self, value: u64) {
        self.0.counter(self.1).increment(value);
    }

    fn absolute(&self, value: u64) {
        self.0.counter(self.1).absolute(value);
    }
}
