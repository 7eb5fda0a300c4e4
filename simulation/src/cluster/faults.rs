//! Injects the faults of a plan into the cluster.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use lovebird_core::format::directory::Arrangement;
use lovebird_core::ports::runtime::{self, Clocks};
use lovebird_core::ports::transport::Change;
use lovebird_storage::MemoryDisk;
use lovebird_storage::disk::{Fault as DiskFault, LostSector, Space};
use madsim::runtime::Handle;
use tokio::sync::mpsc;

use super::{Cluster, Crash, NodeState};
use crate::cluster::sync_latency::Latency;
use crate::lock;
use crate::plan::{Direction, Fault, Rng, Target, UnsyncedData};
use crate::service::{self, Build};

impl Cluster {
    /// Injects a fault.
    pub(crate) fn inject(&self, fault: &Fault) {
        let targets = self.targets(fault);
        self.env.checker.on_fault(fault.kind(), targets.clone(), || format!("{fault:?}"));
        match fault {
            Fault::Kill { .. } => targets.iter().for_each(|node| self.kill(*node, Crash::Process)),
            Fault::PowerLoss { unsynced, .. } => self.lose_power(&targets, *unsynced),
            Fault::CrashInDisk { operation, unsynced, .. } => {
                targets.iter().for_each(|node| self.crash_in_disk(*node, *operation, *unsynced));
            }
            Fault::Restart { node } => self.restart(*node),
            Fault::RestartAll => self.ids().into_iter().for_each(|id| self.restart(id)),
            Fault::Pause { for_ms, .. } => targets.iter().for_each(|node| self.pause(*node, *for_ms)),
            Fault::Cut { from, to } => self.links().cut(*from, *to),
            Fault::Heal { from, to } => self.links().heal(*from, *to),
            Fault::Isolate { direction, .. } => {
                targets.iter().for_each(|node| self.isolate(*node, *direction))
            }
            Fault::HealPartitions => self.heal_partitions(),
            Fault::BadNetwork { .. } => self.bad_network(fault),
            Fault::Drift { node, ppm } => self.with_clock(*node, |clocks, id| clocks.set_drift(id, *ppm)),
            Fault::ClockJump { node, ahead_ms } => {
                self.with_clock(*node, |_, id| self.env.world.clocks.set_error(id, *ahead_ms));
            }
            Fault::SlowDisk { node, sync_ms } => {
                self.with_state(*node, |state| state.syncs.set(latency(*sync_ms)));
            }
            Fault::SyncFails { nth, .. } => {
                targets.iter().for_each(|node| self.with_running(*node, |state| state.fail_sync(*nth)));
            }
            Fault::DiskFull { node } => self.with_state(*node, |state| state.set_space(Space::Full)),
            Fault::FreeSpace { node } => self.with_state(*node, |state| state.set_space(Space::Free)),
            Fault::FlipBit { node, choice } => self.damage(*node, |disk| flip_bit(disk, *choice)),
            Fault::Wipe { node } => self.damage(*node, MemoryDisk::wipe),
            Fault::Join { node } => self.join(*node),
            Fault::ReplaceDisk { node } => self.replace_disk(*node),
            Fault::OperatorRequest { request, timeout_ms } => self.send_request(*request, *timeout_ms),
            Fault::RestartInProcess { .. } => {
                targets
                    .iter()
                    .for_each(|node| self.with_running(*node, |state| state.restart_signal.notify_one()));
            }
            Fault::Busy { for_ms, .. } => {
                let busy = Duration::from_millis(*for_ms);
                targets
                    .iter()
                    .for_each(|node| self.with_clock(*node, |clocks, id| clocks.keep_busy(id, busy)));
            }
            Fault::SnapshotsPanic { node, times } => {
                self.with_clock(*node, |_, id| service::faults::set_snapshot_panics(id, *times));
            }
            Fault::Deploy { node, newer } => {
                self.deploy(*node, if *newer { Build::Newer } else { Build::Older });
            }
            Fault::Hold { ahead } => self.hold(fault.kind(), *ahead),
            Fault::Release => self.send_hold(fault.kind(), Change::Release),
            Fault::Rebalance { at_once } => {
                self.arrange(fault.kind(), Arrangement::Rebalance { at_once: *at_once })
            }
            Fault::Lead { group, node } => {
                self.arrange(fault.kind(), Arrangement::Lead { group: *group, node: *node })
            }
            Fault::CrashInErase { node, operation, unsynced } => {
                self.with_state(*node, |state| self.crash_in_erase(state, *operation, *unsynced))
            }
            // These faults take a long time, so the run's main task executes them.
            Fault::FounderFails { .. } | Fault::OlderCopy { .. } | Fault::RestartedVoters { .. } => {}
            Fault::AbsurdTerm { node, term } => self.forge_vote(*node, *term),
        }
    }

    /// Holds the cluster `ahead` versions above the older build.
    fn hold(&self, kind: &'static str, ahead: u32) {
        self.send_hold(kind, Change::Hold { version: self.env.older_version().saturating_add(ahead) });
    }

    /// The nodes that a fault affects.
    fn targets(&self, fault: &Fault) -> Vec<u64> {
        match fault {
            Fault::PowerLoss { nodes, .. } => nodes.clone(),
            Fault::Kill { target }
            | Fault::CrashInDisk { target, .. }
            | Fault::Pause { target, .. }
            | Fault::Isolate { target, .. }
            | Fault::SyncFails { target, .. }
            | Fault::RestartInProcess { target }
            | Fault::Busy { target, .. } => self.resolve(*target).into_iter().collect(),
            fault => fault.node().and_then(|node| self.resolve(Target::Node(node))).into_iter().collect(),
        }
    }

    pub(crate) fn lose_power(&self, nodes: &[u64], unsynced: UnsyncedData) {
        let mut keep = sector_filter(unsynced);
        for node in nodes {
            self.kill(*node, Crash::Machine(&mut keep));
        }
    }

    fn crash_in_disk(&self, node: u64, operation: u64, unsynced: UnsyncedData) {
        let Some(machine) = self.machines.get(&node) else { return };
        if !machine.is_up() {
            // The node does not run now. So the power loss happens during the next start of the node.
            *lock(&machine.crash_at_start) = Some((operation, unsynced));
        } else {
            self.schedule_crash(machine, operation, unsynced);
        }
    }

    /// Makes the machine lose power in the middle of a disk operation. If the current run of the node ends before this operation, the
    /// machine does not lose power.
    pub(super) fn schedule_crash(&self, state: &Arc<NodeState>, operation: u64, unsynced: UnsyncedData) {
        self.schedule_crash_within(state, Path::new(""), operation, Some(unsynced));
    }

    /// The same, but only the operations on this file or folder count. With `None`, all writes survive, as after a kill.
    pub(crate) fn schedule_crash_within(
        &self,
        state: &Arc<NodeState>,
        path: &Path,
        operation: u64,
        unsynced: Option<UnsyncedData>,
    ) {
        state.schedule_crash(self.power_losses.clone(), path, operation, unsynced);
    }

    fn crash_in_erase(&self, state: &Arc<NodeState>, operation: u64, unsynced: UnsyncedData) {
        let (node_state, power_losses) = (Arc::downgrade(state), self.power_losses.clone());
        *lock(&state.before_erase) = Some(Box::new(move || {
            node_state.upgrade().inspect(|state| {
                state.schedule_crash(power_losses, Path::new(""), operation, Some(unsynced))
            });
        }));
    }

    /// Kills a running node and damages its disk. Does nothing if the node is stopped, because its machine may have lost power. After a
    /// power loss, the disk may have only one proof of where the log ends. The damage could destroy this proof.
    fn damage(&self, node: u64, damage: impl FnOnce(&MemoryDisk)) {
        self.with_state(node, |state| {
            // Until the cluster has formed, it needs all of its initial members.
            let formed =
                state.running().as_ref().is_some_and(|replica| replica.log.state().committed.is_some());
            if formed && !state.may_stop() {
                state.data_lost.store(true, Ordering::Relaxed);
                self.kill(node, Crash::Process);
                damage(&state.disk);
            }
        });
    }

    /// Calls `action` only if the node's process runs. If the process does not run, a disk fault would only take effect in a later run of
    /// the node.
    fn with_running(&self, node: u64, action: impl FnOnce(&Arc<NodeState>)) {
        let runs = self.machines.get(&node).is_some_and(|machine| machine.is_up());
        if runs {
            self.with_state(node, action);
        }
    }

    fn with_state(&self, node: u64, action: impl FnOnce(&Arc<NodeState>)) {
        if let Some(machine) = self.machines.get(&node) {
            action(machine);
        }
    }

    pub(crate) fn pause(&self, node: u64, for_ms: u64) {
        let id = self.machines[&node].simulated;
        if Handle::current().is_exit(id) {
            return;
        }
        let run = self.machines[&node].run();
        let state = self.machines[&node].clone();
        Handle::current().pause(id);
        let until = runtime::Instant::now() + Duration::from_millis(for_ms);
        let earlier = *lock(&state.pause);
        *lock(&state.pause) = earlier.max(Some((run, until)));
        madsim::task::spawn(async move {
            runtime::sleep(Duration::from_millis(for_ms)).await;
            if state.runs.load(Ordering::Relaxed) == run {
                Handle::current().resume(id);
            }
        });
    }

    pub(super) fn isolate(&self, node: u64, direction: Direction) {
        for other in self.ids().into_iter().filter(|other| *other != node) {
            if direction != Direction::Inwards {
                self.links().cut(node, other);
            }
            if direction != Direction::Outwards {
                self.links().cut(other, node);
            }
        }
    }

    pub(super) fn heal_partitions(&self) {
        let ids = self.ids();
        for (from, to) in ids.iter().flat_map(|from| ids.iter().map(move |to| (*from, *to))) {
            self.links().heal(from, to);
        }
    }

    /// Sets how many messages are lost, how many are doubled, and how many break their connection. Also sets the delay of messages. This
    /// affects all links, including the links to and from clients.
    fn bad_network(&self, bad_network: &Fault) {
        let Fault::BadNetwork { lost_per_mille, doubled_per_mille, reset_per_mille, slow_ms } = *bad_network
        else {
            return;
        };
        let ids = self.ids();
        let addresses: Vec<u64> = ids.iter().copied().chain(self.client_addresses.iter().copied()).collect();
        for (node, other) in ids.iter().flat_map(|node| addresses.iter().map(move |other| (*node, *other))) {
            for (from, to) in [(node, other), (other, node)] {
                self.links().set(from, to, |link| {
                    link.loss_per_mille = lost_per_mille.into();
                    link.doubling_per_mille = doubled_per_mille.into();
                    link.resets_per_mille = reset_per_mille.into();
                    link.slow = Duration::from_millis(slow_ms);
                });
            }
        }
    }

    /// Installs another build of the service on a node. Restarts the node if it was running.
    fn deploy(&self, node: u64, build: Build) {
        let Some(machine) = self.machines.get(&node) else { return };
        let runs = machine.is_up();
        self.kill(node, Crash::Process);
        machine.deploy(build);
        if runs {
            self.restart(node);
        }
    }

    fn with_clock(&self, node: u64, set: impl FnOnce(&Clocks, madsim::task::NodeId)) {
        if let Some(machine) = self.machines.get(&node) {
            set(&Clocks::current(), machine.simulated);
        }
    }

    /// Ends all faults: operators stop, links work, clocks are right, disks work and all nodes run.
    pub(crate) fn heal(&self) {
        self.env.checker.on_fault("heal everything", Vec::new(), String::new);
        self.links().heal_all();
        self.stop_operators();
        for node in self.ids() {
            self.with_clock(node, |clocks, id| clocks.set_drift(id, 0));
            self.with_clock(node, |_, id| self.env.world.clocks.set_error(id, 0));
            Handle::current().resume(self.machines[&node].simulated);
            let state = &self.machines[&node];
            state.syncs.set(Latency::default());
            state.set_space(Space::Free);
            *lock(&state.crash_at_start) = None;
            *lock(&state.before_erase) = None;
            if *lock(&state.build) == Build::Older {
                self.deploy(node, Build::Newer);
            }
            // If a disk fault is planned for this node and has not happened yet, the node restarts without this fault.
            if state.has_disk_fault.load(Ordering::Relaxed) {
                self.kill(node, Crash::Process);
            }
            self.restart(node);
        }
    }
}

impl NodeState {
    fn schedule_crash(
        self: &Arc<Self>,
        power_losses: mpsc::UnboundedSender<u64>,
        path: &Path,
        operation: u64,
        unsynced: Option<UnsyncedData>,
    ) {
        if self.has_undetected_damage() {
            // This machine must not lose power yet. A comment in `Cluster::kill` explains the reason.
            return;
        }
        self.expect_disk_fault();
        let id = self.id;
        let mut filter = unsynced.map(sector_filter);
        let keep = move || filter.as_mut().is_none_or(|keep| keep());
        self.disk.crash_within(path, operation, keep, move || {
            // An error means that the simulated run has ended.
            let _ = power_losses.send(id);
        });
    }

    fn fail_sync(&self, nth: u64) {
        self.expect_disk_fault();
        self.disk.fail(DiskFault::Sync, nth, io::ErrorKind::Other);
    }

    /// Makes the disk full, or gives it free space again. A node may still stop by itself because its disk was full, even if the disk has
    /// free space again.
    fn set_space(&self, space: Space) {
        if self.full.swap(space == Space::Full, Ordering::Relaxed) || space == Space::Full {
            self.expect_disk_fault();
        }
        self.disk.set_space(space);
    }
}

/// Flips one bit of a file. For one choice in four, fills a whole sector with garbage instead.
fn flip_bit(disk: &MemoryDisk, choice: u64) {
    // The log never reads a spare, so damage there would test nothing.
    let is_spare = |path: &Path| path.extension().is_some_and(|extension| extension == "spare");
    let is_target = |path: &Path| path.starts_with(damaged_path(choice)) && !is_spare(path);
    match choice / 8 % 4 {
        0 => disk.lose_sector(choice / 32, LostSector::Garbage, is_target),
        _ => disk.flip_bit(choice / 32, is_target),
    };
}

/// Selects the part of a data directory that is damaged. Snapshots fill most of the disk. But the log is more important than the snapshots,
/// so the log is damaged most often.
fn damaged_path(choice: u64) -> &'static str {
    match choice % 8 {
        0..=3 => "/data/log",
        4 | 5 => "/data/snapshots",
        6 => "/data/identity",
        _ => "/data",
    }
}

/// Returns the latency of a disk whose syncs take at least `sync_ms`. If `sync_ms` is 0, returns the usual latency.
fn latency(sync_ms: u64) -> Latency {
    match sync_ms {
        0 => Latency::default(),
        _ => Latency { base: Duration::from_millis(sync_ms), jitter: Duration::from_millis(sync_ms / 2) },
    }
}

/// The returned function says for each unsynced sector whether the disk keeps it.
pub(super) fn sector_filter(unsynced: UnsyncedData) -> impl FnMut() -> bool + Send + 'static {
    let mut rng = match unsynced {
        UnsyncedData::Nothing => None,
        UnsyncedData::Subset(number) => Some(Rng::new(number, 0)),
    };
    move || rng.as_mut().is_some_and(Rng::coin_flip)
}
