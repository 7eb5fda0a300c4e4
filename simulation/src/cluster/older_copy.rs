//! Starts a node on a backup of its data directory. Operators must never do this, and the node must detect it.

use std::sync::atomic::Ordering;
use std::time::Duration;

use lovebird_core::format::entry::EntryId;
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::Role;
use lovebird_storage::MemoryDisk;

use super::{Cluster, Crash, NodeState};
use crate::check::Invariant;

/// Time without faults before the disk is copied. The same time passes again before the node starts on the copy.
const QUIET_PERIOD: Duration = Duration::from_millis(1500);

/// The node must detect the older copy within this time.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(5);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Cluster {
    /// Starts a node on an older copy of its disk.
    ///
    /// A node detects an older copy only if it can reach another node with newer data. So all other faults are healed first.
    pub(crate) async fn restore_older_copy(&self, node: u64) {
        let Some(machine) = self.machines.get(&node) else { return };
        let state = machine;
        self.heal();
        runtime::sleep(QUIET_PERIOD).await;
        let Some(copy) = self.outdated_copy(node, state).await else { return };
        self.kill(node, Crash::Process);
        state.data_lost.store(true, Ordering::Relaxed);
        state.disk.replace_by(&copy);
        self.restart(node);
        lovebird_core::sometimes!("a node is started on an older copy of its disk");
        let mut waited = Duration::ZERO;
        while !state.ended.load(Ordering::Relaxed) {
            if waited >= DETECTION_TIMEOUT {
                let message = format!(
                    "node {node} runs on an older copy of its disk, and has not noticed it within {waited:?}"
                );
                return self.env.checker.violation(Invariant::Copies, message);
            }
            runtime::sleep(POLL_INTERVAL).await;
            waited += POLL_INTERVAL;
        }
    }

    /// Copies a node's disk, and then makes the node write newer data. So the copy is outdated. If the node leads, it writes new records.
    /// Otherwise, the node restarts, because each start also writes data. Returns `None` if the other nodes may not know about the newer
    /// data.
    async fn outdated_copy(&self, node: u64, state: &NodeState) -> Option<MemoryDisk> {
        let before = progress(state)?;
        let copy = state.disk.copy();
        if before.leads {
            runtime::sleep(QUIET_PERIOD / 2).await;
            let has_written = progress(state)?.committed > before.last;
            // The other nodes receive the new records only if this node stays the leader.
            runtime::sleep(QUIET_PERIOD / 2).await;
            let still_leads = progress(state)?.leads && progress(state)?.term == before.term;
            lovebird_core::sometimes!(has_written && still_leads, "a leader's disk is copied while it leads");
            return (has_written && still_leads).then_some(copy);
        }
        self.kill(node, Crash::Process);
        self.restart(node);
        runtime::sleep(QUIET_PERIOD).await;
        progress(state).map(|_| copy)
    }
}

/// The state of a running node.
struct Progress {
    leads: bool,
    term: u64,
    committed: Option<EntryId>,
    last: Option<EntryId>,
}

/// Returns the state of a node. Returns `None` if the node does not run, may stop soon, or does not know any committed entry.
fn progress(state: &NodeState) -> Option<Progress> {
    let running = state.running();
    let replica = running.as_ref().filter(|_| !state.may_stop())?;
    let (status, log) = (replica.node.status(), replica.log.state());
    log.committed.is_some().then(|| Progress {
        leads: status.role == Role::Leader,
        term: status.term,
        committed: log.committed,
        last: log.last,
    })
}
