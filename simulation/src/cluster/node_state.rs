//! What a plan's run knows about one node: the faults that it has met, and so the stops that it is allowed.

use std::ops::Deref;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use lovebird_core::error::Stopped;
use lovebird_core::node::formation::IfEmpty;
use lovebird_core::ports::runtime::Instant;
use tokio::sync::Notify;

use super::{Environment, Replica};
use crate::lock;
use crate::plan::UnsyncedData;
use crate::service::{self, Build};
use crate::world::Machine;

pub(crate) struct NodeState {
    pub(super) machine: Arc<Machine>,
    pub(super) runs: AtomicU64,
    /// Whether the node's machine exists already.
    pub(super) exists: AtomicBool,
    /// If the node's log is empty at its start, this option selects what the node does.
    pub(super) if_empty: Mutex<IfEmpty>,
    /// Whether the operator replaces the lost disk without the check that no group needs it.
    pub(super) risks_loss: AtomicBool,
    /// `removal_requested`: an operator has requested the node's removal. `removed`: the node was told that it was removed.
    pub(super) removal_requested: AtomicBool,
    pub(super) removed: AtomicBool,
    /// The highest term that the node has reported, in all its runs. A node reports a term only after the term is durable. So the term on
    /// the node's disk must not be lower.
    pub(super) term: AtomicU64,
    /// Whether a disk fault is planned for the current run of the node. Such a fault may make the node stop by itself.
    pub(super) has_disk_fault: AtomicBool,
    /// If this value is set, the machine loses power during the node's next start. The number selects the disk operation in which the power
    /// fails.
    pub(super) crash_at_start: Mutex<Option<(u64, UnsyncedData)>>,
    /// Whether the disk is full. A full disk may make the node stop by itself or refuse to start.
    pub(super) full: AtomicBool,
    /// Whether the node's data is damaged or lost. Such a node may stop by itself or refuse to start, now and after every restart.
    pub(super) data_lost: AtomicBool,
    /// Whether the node has stopped by itself, or has refused to start.
    pub(super) ended: AtomicBool,
    /// Whether the node was stopped because it was not a member, and has not been started since.
    pub(super) is_dismissed: AtomicBool,
    /// Tells the node to shut down and to start again in the same process.
    pub(super) restart_signal: Notify,
    /// The build of the service that the node uses after its next start.
    pub(super) build: Mutex<Build>,
    /// The one run of the node that has a build which changes history, and the id of that build.
    pub(super) changed_build: Mutex<Option<(u64, u64)>>,
    /// Whether the node has ever run the newer build.
    pub(super) was_newer: AtomicBool,
    /// The message with which the node has last stopped by itself, or refused to start.
    pub(super) message: Mutex<String>,
    /// The number of incidents that keep the node from starting.
    pub(super) downtimes: AtomicU64,
    /// Whether the machine may ever have lost a write, even one that it had not synced.
    pub(super) has_lost_writes: AtomicBool,
    /// The run of the node that was last paused, and the end of that pause.
    pub(super) pause: Mutex<Option<(u64, Instant)>>,
    /// The size of the node's stores when another program last took room on its disk, or gave it back.
    pub(super) settled_store_bytes: AtomicU64,
    /// Whether another program has taken room beside a store in redb, which may then stop its node.
    pub(super) is_redb_squeezed: AtomicBool,
    pub(super) running: Mutex<Option<Replica>>,
}

impl Deref for NodeState {
    type Target = Machine;

    fn deref(&self) -> &Machine {
        &self.machine
    }
}

impl NodeState {
    pub(super) fn running(&self) -> MutexGuard<'_, Option<Replica>> {
        lock(&self.running)
    }

    pub(super) fn run(&self) -> u64 {
        self.runs.load(Ordering::Relaxed)
    }

    pub(super) fn new(machine: Arc<Machine>, is_initial: bool) -> NodeState {
        NodeState {
            machine,
            runs: AtomicU64::new(0),
            exists: AtomicBool::new(is_initial),
            if_empty: Mutex::new(if is_initial { IfEmpty::Form } else { IfEmpty::Wait }),
            risks_loss: AtomicBool::new(false),
            removal_requested: AtomicBool::new(false),
            removed: AtomicBool::new(false),
            term: AtomicU64::new(0),
            has_disk_fault: AtomicBool::new(false),
            crash_at_start: Mutex::default(),
            full: AtomicBool::new(false),
            data_lost: AtomicBool::new(false),
            ended: AtomicBool::new(false),
            is_dismissed: AtomicBool::new(false),
            restart_signal: Notify::new(),
            build: Mutex::default(),
            changed_build: Mutex::default(),
            was_newer: AtomicBool::new(false),
            message: Mutex::default(),
            downtimes: AtomicU64::new(0),
            has_lost_writes: AtomicBool::new(false),
            pause: Mutex::default(),
            settled_store_bytes: AtomicU64::new(0),
            is_redb_squeezed: AtomicBool::new(false),
            running: Mutex::default(),
        }
    }

    /// The machine never returns, so it can no longer prove what it has not applied.
    pub(crate) fn lose_for_good(&self) {
        self.has_lost_writes.store(true, Ordering::Relaxed);
    }

    pub(crate) fn expect_disk_fault(&self) {
        self.has_lost_writes.store(true, Ordering::Relaxed);
        self.has_disk_fault.store(true, Ordering::Relaxed);
    }

    /// Returns `true` if the node's data is damaged, and the node has not opened its disk since the damage.
    pub(super) fn has_undetected_damage(&self) -> bool {
        let opened = self.ended.load(Ordering::Relaxed) || self.running().is_some();
        self.data_lost.load(Ordering::Relaxed) && !opened
    }

    /// `found` says whether the node was told that it was removed. If an operator has also requested this removal, the function records the
    /// removal and returns `true`.
    pub(super) fn is_removed(&self, found: bool) -> bool {
        let removed = found && self.removal_requested.load(Ordering::Relaxed);
        self.removed.fetch_or(removed, Ordering::Relaxed);
        removed
    }

    /// Installs a build of the service. The node uses this build after its next start.
    pub(super) fn deploy(&self, build: Build) {
        *lock(&self.build) = build;
        service::faults::deploy(self.simulated, build);
    }

    /// Returns `true` if the node was allowed to stop because of its older build. A node stops if its build does not support the cluster's
    /// version. But the cluster uses a new version only after all members support it. So the node must have run the newer build before.
    /// During a hold at the older version, a rollback must work.
    pub(super) fn is_outdated(&self, reason: &Stopped, env: &Environment) -> bool {
        let may_be = self.was_newer.load(Ordering::Relaxed) && *lock(&self.build) == Build::Older;
        may_be && !env.checker.is_held_at(env.older_version()) && matches!(reason, Stopped::Outdated(_))
    }

    /// Whether a fault of the disk, and not its content, may have stopped the node.
    pub(crate) fn has_failing_disk(&self) -> bool {
        [&self.has_disk_fault, &self.full, &self.is_redb_squeezed]
            .iter()
            .any(|flag| flag.load(Ordering::Relaxed))
    }

    pub(crate) fn is_paused(&self) -> bool {
        lock(&self.pause).is_some_and(|(run, until)| run == self.run() && Instant::now() < until)
    }

    pub(super) fn may_stop(&self) -> bool {
        self.has_failing_disk() || self.is_damaged() || self.lacks_volume.load(Ordering::Relaxed)
    }
}
