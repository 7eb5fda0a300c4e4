//! A node's report on its health, for dashboards.

use std::fmt;

use super::Status;

/// Whether a node can serve its clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Health {
    /// The node has a leader, and has applied everything that the leader held two seconds ago.
    Ready,
    /// The node has a leader, but its state is older than that of a ready node, or it is still replacing its lost disk. With many
    /// groups, a node that has started also has this health until its groups have caught up.
    CatchingUp,
    /// The node knows no leader, or has not heard from it for two election timeouts. A leader has this health if no majority answers it.
    NoLeader,
    /// The node has stopped.
    Stopped,
}

impl fmt::Display for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Health::Ready => "ready",
            Health::CatchingUp => "catching up",
            Health::NoLeader => "no leader",
            Health::Stopped => "stopped",
        })
    }
}

/// A node's status, health, measurements and latest events.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// Role, log indexes and members.
    pub status: Status,
    /// Whether the node can serve its clients.
    pub health: Health,
    /// The node's load.
    pub measurements: Measurements,
    /// One sentence for each current trouble.
    pub troubles: Vec<String>,
    /// The latest events, oldest first.
    pub events: Vec<NodeEvent>,
}

/// The load of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Measurements {
    /// Time from the arrival of commands until their reply, during the last second. Forwarded commands count only on their first node.
    pub reply: Timings,
    /// Time until new log entries were durable, during the last second.
    pub sync: Timings,
    /// Commands in the node's queue.
    pub queued_commands: u64,
    /// Commands that have arrived and have no reply yet, including the queued ones.
    pub in_flight_commands: u64,
    /// Size of the entries in the log's files.
    pub log_bytes: u64,
    /// Free space on the disk of the data directory, if known.
    pub free_disk_bytes: Option<u64>,
}

/// A summary of measured durations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Timings {
    /// Number of durations.
    pub count: u64,
    /// Their sum, in microseconds.
    pub total_us: u64,
    /// The longest one, in microseconds.
    pub longest_us: u64,
}

impl Timings {
    /// Combines two summaries.
    pub fn merge(self, other: Timings) -> Timings {
        Timings {
            count: self.count.saturating_add(other.count),
            total_us: self.total_us.saturating_add(other.total_us),
            longest_us: self.longest_us.max(other.longest_us),
        }
    }

    /// The mean in microseconds. `None` if nothing was measured.
    pub fn mean_us(&self) -> Option<u64> {
        self.total_us.checked_div(self.count)
    }
}

/// Something that an operator should know, such as an election or a lost peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeEvent {
    /// Identifies the event among those of its node, also after a restart.
    pub id: u64,
    /// Milliseconds since the event. An age stays right even if the node's clock is wrong.
    pub age_ms: u64,
    /// Whether the event is a warning: the beginning of a trouble, a pause, or a refused caller.
    pub is_warning: bool,
    /// The event as a sentence.
    pub text: String,
}
