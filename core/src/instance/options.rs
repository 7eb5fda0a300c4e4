//! The settings of a node. All its instances use them.

use std::time::Duration;

use crate::audit::Audit;
use crate::client::ClientOptions;
use crate::history::{Keep, ReplayLimits};
use crate::ports::limits::Limits;
use crate::ports::runtime;

/// The settings of a node. They may differ between nodes and between starts.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The node takes a snapshot after this many records. A follower takes it up to a third earlier.
    pub snapshot_records: u64,
    /// The node also takes a snapshot after this many bytes of entries. A follower takes it up to a third earlier.
    pub snapshot_bytes: u64,
    /// If this is set, a leader fetches its snapshots from its followers, and gives each follower this much time. See
    /// `lovebird::NodeBuilder::leave_snapshots_to_followers`. By default, each node takes its own snapshots.
    pub snapshot_fetch_timeout: Option<Duration>,
    /// Number of records that the log keeps although a snapshot covers them. So a follower that was away briefly needs no snapshot.
    pub keep_records: u64,
    /// Maximum size in bytes of the records that the log keeps although a snapshot covers them. [`Options::keep_records`] also limits these
    /// records. A leader may keep more: see [`Options::catch_up_bytes`].
    pub keep_bytes: u64,
    /// A leader keeps the entries that a follower still needs, if this follower is slow or has just received a snapshot. If these entries
    /// have more than this many bytes, the leader purges them, and sends the follower a snapshot. With a budget for the log, all named
    /// groups share this limit.
    pub catch_up_bytes: u64,
    /// The rate at which this node sends the snapshots of its further groups, all together. Values below 1 MiB count as 1 MiB.
    pub move_bytes_per_second: u64,
    /// The history that the node keeps of each group; see `lovebird::NodeBuilder::keep`. By default, the history begins at the newest
    /// snapshot.
    pub keep: Option<Keep>,
    /// The history of one group never has more bytes of log than this, whatever `keep` says. `lovebird::NodeBuilder` sets it, because each
    /// file of the log stays open.
    pub history_log_bytes: u64,
    /// Limits on the replays that compute past states.
    pub replays: ReplayLimits,
    /// What the node does about replicas that differ.
    pub audit: Audit,
    /// If this is set, the audit also compares the whole state, after each so many records. All nodes need the same value.
    pub audit_states_every: Option<u64>,
    /// Identifies the program. Only nodes with the same value can outvote this one. `lovebird::NodeBuilder` takes it from the executable.
    pub build: u64,
    /// Interval of the leader's heartbeats. Keep it at a fifth of the election timeout or more: an answer must arrive within it, and
    /// it grows only together with that timeout.
    pub heartbeat: Duration,
    /// Election timeout. If a follower hears nothing from the leader, it stands for election. It first waits for a random time between one
    /// and a half and two election timeouts. Should be several heartbeat intervals. While a disk, a link or the processor is slow, the
    /// node makes this and its other timeouts up to 64 times as long. A lease does not grow.
    ///
    /// If the leader's process dies, its connections close. Its followers then stand as soon as its lease has ended.
    ///
    /// A leader's lease lasts one election timeout. A node may have granted such a lease before it was restarted. So a restarted node
    /// neither votes nor stands for election until that lease has ended. If the whole cluster restarts, its former leader can be elected at
    /// once. Without the former leader, the cluster takes up to one election timeout longer to start.
    ///
    /// The nodes may have different values, for example during a rolling restart. A [`crate::ports::transport::Read::Lease`] relies on at
    /// most 500 ms of the lease. A node with a shorter timeout waits that long before it elects another leader, unless its leader has
    /// named a shorter lease.
    pub election: Duration,
    /// The node's wall clock. Returns nanoseconds since the Unix epoch. The default is the system's clock. Some tests use a clock that
    /// shows a wrong time.
    pub wall_clock: fn() -> u64,
    /// Whether `apply` and `query` may run on the async runtime for small batches. `lovebird::NodeBuilder::apply_in_place` says when this
    /// is safe.
    pub applies_in_place: bool,
    /// Settings of the clients that [`Node::client`](crate::node::Node::client) returns.
    pub client: ClientOptions,
    /// Limits on the connections and the memory of callers on other machines.
    pub limits: Limits,
    /// Whether a founder first listens for members of a former cluster. Only tests on a new network may switch this off.
    #[doc(hidden)]
    pub listens_before_founding: bool,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            snapshot_records: 100_000,
            snapshot_bytes: 64 << 20,
            snapshot_fetch_timeout: None,
            keep_records: 10_000,
            keep_bytes: 256 << 20,
            catch_up_bytes: 4 << 30,
            move_bytes_per_second: 64 << 20,
            keep: None,
            history_log_bytes: u64::MAX,
            replays: ReplayLimits::default(),
            audit: Audit::default(),
            audit_states_every: None,
            build: 0,
            heartbeat: Duration::from_millis(100),
            election: Duration::from_millis(500),
            wall_clock: runtime::unix_time,
            applies_in_place: false,
            client: ClientOptions::default(),
            limits: Limits::default(),
            listens_before_founding: true,
        }
    }
}
