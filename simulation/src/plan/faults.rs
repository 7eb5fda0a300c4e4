//! The faults that a plan can inject into a cluster.

use serde::{Deserialize, Serialize};

use super::Request;

/// Selects the unsynced data that a disk keeps when power fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UnsyncedData {
    /// None of it.
    Nothing,
    /// A random subset of the sectors. The number selects this subset.
    Subset(u64),
}

/// Selects the node that a fault affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Target {
    /// This node.
    Node(u64),
    /// The node that leads when the fault happens. If several nodes claim to lead, this is the node with the highest term. If no node
    /// leads, nothing happens.
    Leader,
    /// Like [`Target::Leader`], for the group with this id.
    LeaderOf(u32),
}

/// Selects which messages of a node are lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Direction {
    /// Messages to the node.
    Inwards,
    /// Messages from the node.
    Outwards,
    /// Both.
    Both,
}

/// A fault, or the end of a fault. If a fault is not possible, nothing happens. For example, a node that is already stopped cannot be
/// killed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fault {
    /// The process is killed. The node's disk keeps all written data, even the data that was not synced.
    Kill {
        /// The node.
        #[serde(rename = "who")]
        target: Target,
    },
    /// The machines of these nodes lose power in the same instant.
    PowerLoss {
        /// The nodes.
        nodes: Vec<u64>,
        /// The unsynced data that the disks keep.
        #[serde(rename = "survives")]
        unsynced: UnsyncedData,
    },
    /// The machine loses power in the middle of a disk operation.
    CrashInDisk {
        /// The node.
        #[serde(rename = "who")]
        target: Target,
        /// Selects the disk operation during which the power fails; 1 is the next operation. Operations that do not change the disk are not
        /// counted.
        operation: u64,
        /// The unsynced data that the disk keeps.
        #[serde(rename = "survives")]
        unsynced: UnsyncedData,
    },
    /// A stopped node starts.
    Restart {
        /// The node.
        node: u64,
    },
    /// All stopped nodes start.
    #[serde(rename = "Revive")]
    RestartAll,
    /// The process is paused. It continues later, and does not notice the pause.
    Pause {
        /// The node.
        #[serde(rename = "who")]
        target: Target,
        /// The duration in milliseconds.
        for_ms: u64,
    },
    /// All messages from one address to the other are lost.
    Cut {
        /// The sender: a node or a client.
        from: u64,
        /// The receiver.
        to: u64,
    },
    /// Ends a cut.
    Heal {
        /// The sender.
        from: u64,
        /// The receiver.
        to: u64,
    },
    /// A node is cut off from all other nodes.
    Isolate {
        /// The node.
        #[serde(rename = "who")]
        target: Target,
        /// The messages that are lost.
        direction: Direction,
    },
    /// Ends all cuts between nodes.
    #[serde(rename = "Rejoin")]
    HealPartitions,
    /// The network is bad. The rates are per thousand messages.
    #[serde(rename = "Weather")]
    BadNetwork {
        /// Messages that are lost.
        lost_per_mille: u16,
        /// Messages that arrive twice.
        doubled_per_mille: u16,
        /// Messages that break their connection.
        reset_per_mille: u16,
        /// Additional delay of every message, in milliseconds.
        slow_ms: u64,
    },
    /// A node's clock runs at a wrong rate from now on.
    Drift {
        /// The node.
        node: u64,
        /// Error of the clock's rate, in parts per million. A positive value makes the clock fast, a negative value makes it slow.
        ppm: i32,
    },
    /// A node's wall clock shows a wrong time from now on.
    #[serde(rename = "Leap")]
    ClockJump {
        /// The node.
        node: u64,
        /// Error of the clock in milliseconds. A positive value sets the clock ahead, a negative value sets it behind.
        ahead_ms: i64,
    },
    /// A disk is slow.
    SlowDisk {
        /// The node.
        node: u64,
        /// The shortest duration of a sync, in milliseconds; 0 makes the disk fast again.
        sync_ms: u64,
    },
    /// A sync fails, and the data that was not synced yet is lost.
    SyncFails {
        /// The node.
        #[serde(rename = "who")]
        target: Target,
        /// Selects the sync that fails; 1 is the next sync.
        nth: u64,
    },
    /// A disk is full.
    #[serde(rename = "Full")]
    DiskFull {
        /// The node.
        node: u64,
    },
    /// The disk has free space again.
    #[serde(rename = "Space")]
    FreeSpace {
        /// The node.
        node: u64,
    },
    /// The process is killed. Then one durable bit on its disk flips, or one durable sector is destroyed. The library's promises hold only
    /// if this happens to a minority of the nodes.
    FlipBit {
        /// The node.
        node: u64,
        /// Selects the bit or the sector.
        choice: u64,
    },
    /// The process is killed, and its disk is replaced by an empty one. The library's promises hold only if this happens to a minority of
    /// the nodes.
    Wipe {
        /// The node.
        node: u64,
    },
    /// A node that is not a member starts on an empty disk, and waits until it is added.
    Join {
        /// The node.
        node: u64,
    },
    /// A member's process is killed, and its disk is replaced by an empty one. The node becomes a member again after it starts. If another
    /// member has lost its disk in this way and has not rejoined yet, nothing happens.
    #[serde(rename = "Renew")]
    ReplaceDisk {
        /// The node.
        node: u64,
    },
    /// The node shuts down and starts again within the same process. Old handles to the node still exist for a while. The old state machine
    /// may still execute a command or query.
    #[serde(rename = "Relive")]
    RestartInProcess {
        /// The node.
        #[serde(rename = "who")]
        target: Target,
    },
    /// The service needs a long time for its next command or query.
    Busy {
        /// The node.
        #[serde(rename = "who")]
        target: Target,
        /// The duration in milliseconds.
        for_ms: u64,
    },
    /// The service panics while it writes its next snapshots.
    SnapshotsPanic {
        /// The node.
        node: u64,
        /// The number of snapshots during which the service panics.
        times: u32,
    },
    /// The process is killed. Then it starts again with another build of the service. The older build supports only the previous
    /// version of the service. The newer build supports all versions, and one more command of the simulator.
    Deploy {
        /// The node.
        node: u64,
        /// Whether the node gets the newer build.
        newer: bool,
    },
    /// An operator holds the version of the service.
    Hold {
        /// The hold allows this many versions more than the older build supports. With 0, every node can go back to the older build.
        ahead: u32,
    },
    /// An operator releases the hold.
    Release,
    /// The node starts on an older copy of its data directory, and must detect this. All other faults are healed first. The library's
    /// promises hold only if this happens to a minority of the nodes.
    OlderCopy {
        /// The node.
        node: u64,
    },
    /// A voter restarts. At the same moment, the leader is cut off from the cluster. The leader's lease has not expired yet. All other
    /// faults are healed first.
    RestartedVoters {
        /// The number of repetitions.
        times: u32,
    },
    /// The node gets a forged vote request. The request has the id of another member and an absurdly high term.
    AbsurdTerm {
        /// The node that gets the request.
        node: u64,
        /// The term.
        term: u64,
    },
    /// An operator begins to spread the groups evenly over the nodes.
    Rebalance {
        /// The number of groups that move at the same time. 0 ends the rebalance.
        at_once: u32,
    },
    /// An operator chooses the node that should lead a group.
    Lead {
        /// The id of the group.
        group: u32,
        /// The node.
        node: u64,
    },
    /// Waits until a node has written the first entry of a new group. A moment later, this node loses power. Later faults wait, too.
    FounderFails {
        /// The id of the group.
        group: u32,
        /// The time between the first entry and the failure, in milliseconds.
        after_ms: u64,
        /// Whether the node also loses its disk, as with [`Fault::ReplaceDisk`].
        loses_disk: bool,
    },
    /// The machine loses power when the node next erases a group.
    CrashInErase {
        /// The node.
        node: u64,
        /// Selects the disk operation during which the power fails; 1 is the first operation of the erasure.
        operation: u64,
        /// The unsynced data that the disk keeps.
        unsynced: UnsyncedData,
    },
    /// An operator sends a request.
    #[serde(rename = "Ask")]
    OperatorRequest {
        /// The request.
        request: Request,
        /// The timeout in milliseconds.
        #[serde(rename = "patience_ms")]
        timeout_ms: u64,
    },
}

impl Fault {
    /// The name of this kind of fault.
    pub fn kind(&self) -> &'static str {
        match self {
            Fault::Kill { target: Target::Leader | Target::LeaderOf(_) } => "kill of the leader",
            Fault::Kill { .. } => "kill",
            Fault::PowerLoss { nodes, .. } if nodes.len() == 1 => "power loss of one",
            Fault::PowerLoss { .. } => "power loss of all",
            Fault::CrashInDisk { .. } => "crash in a disk operation",
            Fault::Restart { .. } => "restart",
            Fault::RestartAll => "revive",
            Fault::Pause { .. } => "pause",
            Fault::Cut { .. } => "cut",
            Fault::Heal { .. } => "heal",
            Fault::Isolate { .. } => "isolate",
            Fault::HealPartitions => "rejoin",
            Fault::BadNetwork { .. } => "weather",
            Fault::Drift { .. } => "drift",
            Fault::ClockJump { .. } => "leap",
            Fault::SlowDisk { .. } => "slow disk",
            Fault::SyncFails { .. } => "failing sync",
            Fault::DiskFull { .. } => "full disk",
            Fault::FreeSpace { .. } => "space",
            Fault::FlipBit { .. } => "flipped bit",
            Fault::Wipe { .. } => "wiped disk",
            Fault::Join { .. } => "newcomer",
            Fault::ReplaceDisk { .. } => "new disk",
            Fault::RestartInProcess { .. } => "restart within the process",
            Fault::Busy { .. } => "busy service",
            Fault::SnapshotsPanic { .. } => "panicking snapshots",
            Fault::Deploy { newer: true, .. } => "upgrade",
            Fault::Deploy { .. } => "downgrade",
            Fault::Hold { .. } => "hold",
            Fault::Release => "release",
            Fault::OlderCopy { .. } => "older copy",
            Fault::RestartedVoters { .. } => "restarted voters",
            Fault::AbsurdTerm { .. } => "absurd term",
            Fault::FounderFails { .. } => "failing founder",
            Fault::CrashInErase { .. } => "crash in an erasure",
            Fault::Rebalance { .. } => "rebalance",
            Fault::Lead { .. } => "choose a leader",
            Fault::OperatorRequest { request, .. } => request.kind(),
        }
    }

    /// Whether the fault changes the members.
    pub fn is_change(&self) -> bool {
        matches!(
            self,
            Fault::Join { .. }
                | Fault::ReplaceDisk { .. }
                | Fault::FounderFails { loses_disk: true, .. }
                | Fault::OperatorRequest { .. }
        )
    }

    /// Returns the node whose data the fault damages, if it does that.
    pub fn damaged_node(&self) -> Option<u64> {
        self.node()
            .filter(|_| matches!(self, Fault::FlipBit { .. } | Fault::Wipe { .. } | Fault::OlderCopy { .. }))
    }

    /// Returns the affected node, if the fault names a node.
    pub fn node(&self) -> Option<u64> {
        match self {
            Fault::Kill { target: Target::Node(node) }
            | Fault::CrashInDisk { target: Target::Node(node), .. }
            | Fault::Pause { target: Target::Node(node), .. }
            | Fault::Isolate { target: Target::Node(node), .. }
            | Fault::SyncFails { target: Target::Node(node), .. }
            | Fault::RestartInProcess { target: Target::Node(node) }
            | Fault::Busy { target: Target::Node(node), .. }
            | Fault::SnapshotsPanic { node, .. }
            | Fault::Deploy { node, .. }
            | Fault::OlderCopy { node }
            | Fault::CrashInErase { node, .. }
            | Fault::AbsurdTerm { node, .. }
            | Fault::Restart { node }
            | Fault::Drift { node, .. }
            | Fault::ClockJump { node, .. }
            | Fault::SlowDisk { node, .. }
            | Fault::DiskFull { node }
            | Fault::FreeSpace { node }
            | Fault::FlipBit { node, .. }
            | Fault::Wipe { node }
            | Fault::Join { node }
            | Fault::ReplaceDisk { node } => Some(*node),
            _ => None,
        }
    }
}
