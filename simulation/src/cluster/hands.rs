//! What incidents and the operator do to the machines, beside the faults of a plan.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use lovebird::host::AnyNode;
use lovebird_core::node::formation::IfEmpty;
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::{Member, Standing, Status};

use super::{Cluster, Crash, NodeState};
use crate::check::{Broken, Checker};
use crate::lock;
use crate::plan::{Fault, Rng, unsynced};
use crate::service::Build;
use crate::world::World;

/// All messages of a node that has ended arrive within this time, also the repeated ones.
pub(crate) const DOWNTIME: Duration = Duration::from_secs(4);

impl Cluster {
    pub(crate) fn world(&self) -> &World {
        &self.env.world
    }

    pub(crate) fn machine(&self, id: u64) -> &Arc<NodeState> {
        &self.machines[&id]
    }

    pub(crate) fn node(&self, id: u64) -> Result<AnyNode, String> {
        self.replica(id).map(|replica| replica.node).ok_or_else(|| format!("node {id} does not run"))
    }

    /// Kills a node's process. Nothing starts it again before [`Cluster::let_start`].
    pub(crate) fn keep_down(&self, id: u64) {
        self.machines[&id].downtimes.fetch_add(1, Ordering::Relaxed);
        self.kill(id, Crash::Process);
    }

    pub(crate) fn let_start(&self, id: u64) {
        self.machines[&id].downtimes.fetch_sub(1, Ordering::Relaxed);
        self.restart(id);
    }

    /// Whether the node has become a voter for good, or an operator has changed their mind about it.
    pub(crate) fn has_joined(&self, id: u64) -> bool {
        let machine = &self.machines[&id];
        let is_own = |member: &Member| {
            (member.id, member.incarnation) == (id, machine.incarnation.load(Ordering::Relaxed))
        };
        let votes = |status: Status| {
            self.is_agreed(&status)
                && status.members.iter().any(|it| is_own(it) && it.standing == Standing::Voter)
        };
        self.leader_status().is_some_and(votes) || machine.removal_requested.load(Ordering::Relaxed)
    }

    /// Whether the first group's log on a node's disk has entries.
    pub(crate) fn has_entries(&self, id: u64) -> bool {
        super::node_settings::has_entries(&self.env, &self.machines[&id], 1)
    }

    /// Ends a process from one of its own tasks.
    pub(crate) fn abort_process(&self, id: u64) {
        let machine = &self.machines[&id];
        machine.has_disk_fault.store(true, Ordering::Relaxed);
        machine.disk.kill();
        // An error means that the run has ended.
        let _ = self.power_losses.send(id);
    }

    /// Whether any node has ever lost a write, even one that it had not synced.
    pub(crate) fn has_lost_writes(&self) -> bool {
        self.machines.values().any(|machine| machine.has_lost_writes.load(Ordering::Relaxed))
    }

    /// Stops all nodes for a rescue or a restore, and waits until their last messages have arrived.
    pub(crate) async fn close(&self) {
        self.ids().into_iter().for_each(|id| self.keep_down(id));
        runtime::sleep(DOWNTIME).await;
    }

    /// Ends all faults of a stopped node's disk, so that a tool can write to it.
    pub(crate) fn mend_disk(&self, node: u64) {
        self.inject(&Fault::FreeSpace { node });
        self.machines[&node].leave_free(u64::MAX);
    }

    /// Starts the nodes again after [`Cluster::close`], as they were.
    pub(crate) fn reopen(&self) {
        self.ids().into_iter().for_each(|id| self.let_start(id));
    }

    /// Begins a new cluster after [`Cluster::close`]. Only `founder` keeps its disk. Without one, the initial members
    /// form an empty cluster.
    pub(crate) fn reopen_from(&self, founder: Option<u64>) {
        self.env.checker.on_new_cluster();
        self.env.is_forked.store(founder.is_some(), Ordering::Relaxed);
        for (id, machine) in &self.machines {
            let is_initial = self.env.members.contains_key(id);
            match founder {
                Some(founder) if founder == *id => machine.forget_cluster(IfEmpty::Wait),
                None if is_initial => machine.take_new_disk(IfEmpty::Form),
                _ => machine.take_new_disk(IfEmpty::Wait),
            }
            machine.exists.store(is_initial || founder == Some(*id), Ordering::Relaxed);
            // The data may have a version that only this build supports.
            machine.deploy(Build::Newer);
            machine.was_newer.store(true, Ordering::Relaxed);
        }
        self.reopen();
    }
}

impl NodeState {
    /// Runs a tool that writes to the disk. The power often fails at the first attempt, and the operator repeats it.
    pub(crate) fn run_tool(
        &self,
        checker: &Checker,
        rng: &mut Rng,
        tool: impl Fn(&mut Rng) -> Result<(), Broken>,
    ) -> Result<(), Broken> {
        if rng.coin_flip() {
            self.disk.crash_at(rng.between(1, 120), super::faults::sector_filter(unsynced(rng)), || ());
            let attempt = tool(rng);
            self.disk.kill();
            let Err(error) = attempt else { return Ok(()) };
            checker.record("interrupted tools", error);
        }
        tool(rng).map_err(|error| format!("the tool fails on node {}: {error}", self.id).into())
    }

    /// Allows the node to stop, and to repair itself.
    pub(crate) fn expect_damage(&self) {
        self.data_lost.store(true, Ordering::Relaxed);
        self.has_lost_writes.store(true, Ordering::Relaxed);
    }

    pub(crate) fn forget_damage(&self) {
        self.data_lost.store(false, Ordering::Relaxed);
    }

    pub(crate) fn is_damaged(&self) -> bool {
        self.data_lost.load(Ordering::Relaxed)
    }

    /// Whether the node has opened a data directory, and has not heard of its removal.
    pub(crate) fn has_directory(&self) -> bool {
        self.incarnation.load(Ordering::Relaxed) != 0 && !self.removed.load(Ordering::Relaxed)
    }

    /// The message with which the node has stopped or refused to start, unless its process was killed since.
    pub(crate) fn last_words(&self) -> Option<String> {
        let has_ended =
            self.is_up() && self.ended.load(Ordering::Relaxed) && !self.removed.load(Ordering::Relaxed);
        has_ended.then(|| lock(&self.message).clone())
    }
}
