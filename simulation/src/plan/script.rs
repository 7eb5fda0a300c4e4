//! The part of a plan that the closed types [`Plan`](super::Plan) and [`Fault`](super::Fault) cannot hold.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// The features and the incidents of a run in the mixed world. A plan with a script also has an operator, who follows
/// the advice of the nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Script {
    pub(crate) features: BTreeSet<Feature>,
    pub(crate) incidents: Vec<Incident>,
}

/// A fault or a task of the operator that takes several steps.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Incident {
    pub(crate) at_ms: u64,
    /// The name of a kind in the module `faults`.
    pub(crate) kind: String,
    /// Decides the details, such as the nodes and the durations.
    #[serde(default)]
    pub(crate) seed: u64,
}

/// Something that a run has or lacks. The plan's seed decides its details.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Feature {
    /// A user's workload has asked for all incidents.
    AllIncidents,
    /// A reshape can split the shards of that workload, or move it to disk.
    Splits,
    /// The diaries are in stores, or a service of that workload is.
    OnDisk,
    /// Those stores are in SQLite.
    Sqlite,
    /// Those stores are in redb.
    Redb,
    /// The diaries run in the primary-backup model.
    Primary,
    Timers,
    /// Some commands and batches have idempotency keys.
    Keys,
    /// The memory for these keys is full within seconds.
    SmallKeyMemory,
    /// A link leads from the shards back to them.
    Link,
    /// An exactly-once feed delivers the diaries to a sink that fails.
    Sink,
    /// A job, its topic and its table, and a source.
    Jobs,
    /// Has no effect, because the nodes skip and repair by default. Saved plans name it.
    #[serde(alias = "Repair")]
    Skips,
    /// At a record that fails, most nodes wait for an operator.
    Parks,
    /// A record that fails would stop its replicas, so none fails.
    Stops,
    /// The nodes neither scrub nor repair without an operator.
    NoRepair,
    AutoJoin,
    /// The disks have a size, so the nodes keep their ledgers of room.
    SizedDisks,
    /// Each start of a node has another election timeout.
    MixedTimeouts,
    /// Log time follows a jump of the wall clocks by up to a day.
    FollowsClocks,
    /// The shards have a small budget for their logs.
    SmallLogs,
    Archiver,
    SecondArchiver,
    /// The older build of the service also has an older version of the library's rules.
    OlderLibrary,
    /// Each leader has a task that reads by reference, and proposes fenced commands.
    LeaderTask,
    /// Most nodes delay their snapshots and keep their logs for absent members, as with a large state.
    LargeStates,
    /// The nodes have the default settings for large states. A flood may consist of large replies, and may meet a member
    /// that is absent, slow or full.
    SmallDisks,
    /// The incidents follow each other, and the cluster must recover from each.
    OneByOne,
    /// The nodes keep production's timeouts, against which a drill measures.
    DefaultTimeouts,
    /// Commands take time while a storm lasts. So no node applies them in place.
    SlowCommands,
    /// The diaries have leases in `Timers`, and half of the poisons hit one of those.
    Leases,
}
