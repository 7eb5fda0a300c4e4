//! Inflicts the faults of a plan on the cluster.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use lovebird_core::ports::runtime::{self, Clocks};
use lovebird_storage::MemoryDisk;
use lovebird_storage::disk::{Fault as DiskFault, Lost, Space};
use madsim::runtime::Handle;

use super::{Cluster, Ends, NodeState, lock};
use crate::cluster::sync_latency::Latency;
use crate::plan::{Chance, Direction, Fault, Survives, Who};
use crate::service::{self, Build, Subject};

impl<S: Subject> Cluster<S> {
    /// Inflicts a fault.
    pub(crate) fn inflict(&self, fault: &Fault) {
        let struck = self.struck(fault);
        self.setting.checker.fault(fault.kind(), struck.clone(), || format!("{fault:?}"));
        match fault {
            Fault::Kill { .. } => struck.iter().for_each(|node| self.kill(*node, Ends::Process)),
            Fault::PowerLoss { survives, .. } => self.lose_power(&struck, *survives),
            Fault::CrashInDisk { operation, survives, .. } => {
                struck.iter().for_each(|node| self.crash_in_disk(*node, *operation, *survives));
            }
            Fault::Restart { node } => self.restart(*node),
            Fault::Revive => self.ids().into_iter().for_each(|id| self.restart(id)),
            Fault::Pause { for_ms, .. } => struck.iter().for_each(|node| self.pause(*node, *for_ms)),
            Fault::Cut { from, to } => self.links().cut(*from, *to),
            Fault::Heal { from, to } => self.links().heal(*from, *to),
            Fault::Isolate { direction, .. } => {
                struck.iter().for_each(|node| self.isolate(*node, *direction))
            }
            Fault::Rejoin => self.rejoin(),
            Fault::Weather { .. } => self.weather(fault),
            Fault::Drift { node, ppm } => self.with_clock(*node, |clocks, id| clocks.set_drift(id, *ppm)),
            Fault::Leap { node, ahead_ms } => {
                self.with_clock(*node, |clocks, id| clocks.set_wall_error(id, ahead_ms * 1_000_000));
            }
            Fault::SlowDisk { node, sync_ms } => {
                self.with_state(*node, |state| state.sync_latency.set(latency(*sync_ms)));
            }
            Fault::SyncFails { nth, .. } => {
                struck.iter().for_each(|node| self.with_running(*node, |state| state.fail_a_sync(*nth)));
            }
            Fault::Full { node } => self.with_state(*node, |state| state.set_space(Space::Full)),
            Fault::Space { node } => self.with_state(*node, |state| state.set_space(Space::Free)),
            Fault::FlipBit { node, choice } => self.damage(*node, |disk| {
                let which = |path: &Path| path.starts_with(part(*choice));
                match choice / 8 % 4 {
                    0 => disk.lose_sector(choice / 32, Lost::Garbage, which),
                    _ => disk.flip_bit(choice / 32, which),
                };
            }),
            Fault::Wipe { node } => self.damage(*node, MemoryDisk::wipe),
            Fault::Join { node } => self.join(*node),
            Fault::Renew { node } => self.renew(*node),
            Fault::Ask { request, patience_ms } => self.ask(*request, *patience_ms),
            Fault::Relive { .. } => {
                struck.iter().for_each(|node| self.with_running(*node, |state| state.again.notify_one()));
            }
            Fault::Busy { for_ms, .. } => {
                let busy = Duration::from_millis(*for_ms);
                struck
                    .iter()
                    .for_each(|node| self.with_clock(*node, |clocks, id| clocks.keep_busy(id, busy)));
            }
            Fault::SnapshotsPanic { node, times } => {
                self.with_clock(*node, |_, id| service::faults::have_snapshots_panic(id, *times));
            }
            Fault::Deploy { node, newer } => {
                self.deploy(*node, if *newer { Build::Newer } else { Build::Older });
            }
            // These two faults take a long time, so other functions execute them: `Cluster::restore_a_copy` and `Cluster::restart_voters`.
            Fault::OlderCopy { .. } | Fault::RestartedVoters { .. } => {}
            Fault::AbsurdTerm { node, term } => self.claim_a_term(*node, *term),
        }
    }

    /// The nodes that a fault affects.
    fn struck(&self, fault: &Fault) -> Vec<u64> {
        match fault {
            Fault::PowerLoss { nodes, .. } => nodes.clone(),
            Fault::Kill { who }
            | Fault::CrashInDisk { who, .. }
            | Fault::Pause { who, .. }
            | Fault::Isolate { who, .. }
            | Fault::SyncFails { who, .. }
            | Fault::Relive { who }
            | Fault::Busy { who, .. } => self.who(*who).into_iter().collect(),
            fault => fault.node().and_then(|node| self.who(Who::Node(node))).into_iter().collect(),
        }
    }

    fn lose_power(&self, nodes: &[u64], survives: Survives) {
        let mut keep = keeping(survives);
        for node in nodes {
            self.kill(*node, Ends::Machine(&mut keep));
        }
    }

    fn crash_in_disk(&self, node: u64, operation: u64, survives: Survives) {
        let Some(machine) = self.machines.get(&node) else { return };
        if Handle::current().is_exit(machine.handle.id()) {
            // The node does not run now. So the power loss happens during the next start of the node.
            *lock(&machine.state.crash_at_start) = Some((operation, survives));
        } else {
            self.arm(&machine.state, operation, survives);
        }
    }

    /// Makes the machine lose power in the middle of a disk operation. If the current run of the node ends before this operation, the
    /// machine does not lose power.
    pub(super) fn arm(&self, state: &Arc<NodeState<S>>, operation: u64, survives: Survives) {
        if state.is_damaged_unseen() {
            // This machine must not lose power yet. A comment in `Cluster::kill` explains the reason.
            return;
        }
        state.excuse();
        let (of_node, struck) = (state.clone(), self.struck.clone());
        state.disk.crash_at(operation, keeping(survives), move || {
            of_node.revoke();
            // An error means that the simulated run has ended.
            let _ = struck.send(of_node.id);
        });
    }

    /// Kills a running node and damages its disk. Does nothing if the node is stopped, because its machine may have lost power. After a
    /// power loss, the disk may have only one proof of where the log ends. The damage could destroy this proof.
    fn damage(&self, node: u64, damage: impl FnOnce(&MemoryDisk)) {
        self.with_state(node, |state| {
            // Until the cluster has formed, it needs all of its initial members.
            let formed =
                state.running().as_ref().is_some_and(|replica| replica.log.state().committed.is_some());
            if formed && !state.may_stop() {
                state.lost.store(true, Ordering::Relaxed);
                self.kill(node, Ends::Process);
                damage(&state.disk);
            }
        });
    }

    /// Calls `act` only if the node's process runs. If the process does not run, a disk fault would only take effect in a later run of the
    /// node.
    fn with_running(&self, node: u64, act: impl FnOnce(&Arc<NodeState<S>>)) {
        let runs =
            self.machines.get(&node).is_some_and(|machine| !Handle::current().is_exit(machine.handle.id()));
        if runs {
            self.with_state(node, act);
        }
    }

    fn with_state(&self, node: u64, act: impl FnOnce(&Arc<NodeState<S>>)) {
        if let Some(machine) = self.machines.get(&node) {
            act(&machine.state);
        }
    }

    fn pause(&self, node: u64, for_ms: u64) {
        let id = self.machines[&node].handle.id();
        if Handle::current().is_exit(id) {
            return;
        }
        let life = self.machines[&node].state.life();
        let state = self.machines[&node].state.clone();
        Handle::current().pause(id);
        madsim::task::spawn(async move {
            runtime::sleep(Duration::from_millis(for_ms)).await;
            if state.lives.load(Ordering::Relaxed) == life {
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

    pub(super) fn rejoin(&self) {
        let ids = self.ids();
        for (from, to) in ids.iter().flat_map(|from| ids.iter().map(move |to| (*from, *to))) {
            self.links().heal(from, to);
        }
    }

    /// Sets how many messages are lost, how many are doubled, and how many break their connection. Also sets the delay of messages. This
    /// affects all links, including the links to and from clients.
    fn weather(&self, weather: &Fault) {
        let Fault::Weather { lost_per_mille, doubled_per_mille, reset_per_mille, slow_ms } = *weather else {
            return;
        };
        let ids = self.ids();
        let everyone: Vec<u64> = ids.iter().copied().chain(self.outsiders.iter().copied()).collect();
        for (node, other) in ids.iter().flat_map(|node| everyone.iter().map(move |other| (*node, *other))) {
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
        let runs = !Handle::current().is_exit(machine.handle.id());
        self.kill(node, Ends::Process);
        machine.state.deploy(machine.handle.id(), build);
        if runs {
            self.restart(node);
        }
    }

    fn with_clock(&self, node: u64, set: impl FnOnce(&Clocks, madsim::task::NodeId)) {
        if let Some(machine) = self.machines.get(&node) {
            set(&Clocks::current(), machine.handle.id());
        }
    }

    /// Ends all faults: operators stop, links work, clocks are right, disks work and all nodes run.
    pub(crate) fn heal(&self) {
        self.setting.checker.fault("heal everything", Vec::new(), String::new);
        self.links().heal_all();
        self.dismiss_operators();
        for node in self.ids() {
            self.with_clock(node, |clocks, id| clocks.set_drift(id, 0));
            self.with_clock(node, |clocks, id| clocks.set_wall_error(id, 0));
            Handle::current().resume(self.machines[&node].handle.id());
            let state = &self.machines[&node].state;
            state.sync_latency.set(Latency::default());
            state.set_space(Space::Free);
            *lock(&state.crash_at_start) = None;
            if *lock(&state.build) == Build::Older {
                self.deploy(node, Build::Newer);
            }
            // If a disk fault is planned for this node and has not happened yet, the node restarts without this fault.
            if state.excused.load(Ordering::Relaxed) {
                self.kill(node, Ends::Process);
            }
            self.restart(node);
        }
    }
}

impl<S: Subject> NodeState<S> {
    fn fail_a_sync(&self, nth: u64) {
        self.excuse();
        self.disk.fail(DiskFault::Sync, nth, io::ErrorKind::Other);
    }

    /// Makes the disk full, or gives it free space again. A node may still stop by itself because its disk was full, even if the disk has
    /// free space again.
    fn set_space(&self, space: Space) {
        if self.full.swap(space == Space::Full, Ordering::Relaxed) || space == Space::Full {
            self.excuse();
        }
        self.disk.set_space(space);
    }
}

/// Selects the part of a data directory that is damaged. Snapshots fill most of the disk. But the log is more important than the snapshots,
/// so the log is damaged most often.
fn part(choice: u64) -> &'static str {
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
fn keeping(survives: Survives) -> impl FnMut() -> bool + Send + 'static {
    let mut chance = match survives {
        Survives::Nothing => None,
        Survives::Subset(number) => Some(Chance::new(number, 0)),
    };
    move || chance.as_mut().is_some_and(Chance::half)
}
