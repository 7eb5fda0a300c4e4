//! Says which other nodes run, according to their pulses. Quiet groups rely on this instead of their own heartbeats.
//!
//! This knowledge only decides when a group wakes up or stands for election. If it is wrong, a group loses time, but never data.

use std::collections::BTreeSet;
use std::sync::Mutex;

use crate::collections::SmallMap;
use crate::format::directory::is_on_disk;
use crate::format::identity::{GroupId, RaftId};
use crate::ports::runtime::{Instant, Signal, lock};
use crate::ports::transport::Pulse;

/// The state of the other nodes.
#[derive(Debug)]
pub(crate) struct Liveness {
    local: RaftId,
    began: Instant,
    /// By the ids of the nodes' disks.
    nodes: Mutex<SmallMap<RaftId, Watched>>,
    /// Raised when a node or one of its groups has failed or has returned.
    pub(crate) changes: Signal,
}

#[derive(Debug)]
struct Watched {
    pulse: Pulse,
    /// Since this time, pulses of the same run have arrived without a gap. `None` while the node is down.
    up_since: Option<Instant>,
    stopped: BTreeSet<GroupId>,
    /// The groups that have started on this node after `up_since`.
    started: SmallMap<GroupId, Instant>,
}

impl Liveness {
    pub(crate) fn new(local: RaftId) -> Self {
        Liveness { local, began: Instant::now(), nodes: Mutex::default(), changes: Signal::default() }
    }

    /// Records a pulse of the node with this disk.
    pub(crate) fn hear(&self, disk: RaftId, pulse: Pulse) {
        let (now, stopped) = (Instant::now(), pulse.stopped.iter().copied().collect::<BTreeSet<_>>());
        let mut nodes = lock(&self.nodes);
        match nodes.get_mut(&disk).filter(|node| node.up_since.is_some() && node.pulse.run == pulse.run) {
            Some(node) if node.stopped == stopped => return node.pulse = pulse,
            Some(node) => {
                node.started.extend(node.stopped.difference(&stopped).map(|group| (*group, now)));
                (node.pulse, node.stopped) = (pulse, stopped);
            }
            None => {
                nodes.insert(disk, Watched { pulse, up_since: Some(now), stopped, started: SmallMap::new() });
            }
        }
        drop(nodes);
        self.changes.raise();
    }

    /// Records that a node does not answer. Returns whether this is news.
    pub(crate) fn lose(&self, disk: RaftId) -> bool {
        let was_up = lock(&self.nodes).get_mut(&disk).and_then(|node| node.up_since.take()).is_some();
        if was_up {
            self.changes.raise();
        }
        was_up
    }

    /// Forgets a node that has left the cluster.
    pub(crate) fn forget(&self, disk: RaftId) {
        lock(&self.nodes).remove(&disk);
        self.changes.raise();
    }

    /// The time since which a replica of `group` has been running without a break. `None` if it does not seem to run.
    pub(crate) fn up_since(&self, replica: RaftId, group: GroupId) -> Option<Instant> {
        if is_on_disk(replica, self.local) {
            return Some(self.began);
        }
        let nodes = lock(&self.nodes);
        let (_, node) = nodes.iter().find(|(disk, _)| is_on_disk(replica, **disk))?;
        let since = node.up_since.filter(|_| !node.stopped.contains(&group))?;
        Some(node.started.get(&group).copied().unwrap_or(since))
    }

    /// Whether a replica of `group` seems to run.
    pub(crate) fn is_up(&self, replica: RaftId, group: GroupId) -> bool {
        self.up_since(replica, group).is_some()
    }

    /// Whether the node of this replica or disk sends pulses.
    pub(crate) fn is_node_up(&self, replica: RaftId) -> bool {
        self.is_up(replica, 0)
    }

    /// Calls `look` with the latest pulse from the node of this replica or disk, however old it is.
    pub(crate) fn with_pulse<T>(&self, replica: RaftId, look: impl FnOnce(&Pulse) -> T) -> Option<T> {
        let nodes = lock(&self.nodes);
        nodes.iter().find(|(disk, _)| is_on_disk(replica, **disk)).map(|(_, node)| look(&node.pulse))
    }
}
