//! Restarts nodes, and waits until the cluster has recovered. Reports each stop and each repair for which the story has given no reason.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use lovebird::host::AnyNode;
use lovebird_core::format::identity::{GroupId, NodeId};
use lovebird_core::ports::runtime::{self, Instant};
use lovebird_core::sometimes;
use lovebird_storage::repair;

use super::Setup;
use super::clients::Clients;
use crate::cluster::OPERATOR;
use crate::disasters::machine::{State, StoryMachine};
use crate::disasters::operator::RECOVERY_TIMEOUT;
use crate::disasters::world::{NODES, StoryWorld};
use crate::disasters::{Broken, members};

/// Pause between two looks at the nodes.
const INTERVAL: Duration = Duration::from_millis(200);

/// Unlike a node's report, this `sometimes!` mark outlasts a crash right after the repair.
const REPLACED: &str = "a replica replaces its store at its start";

pub(super) struct Supervisor<'a> {
    pub(super) world: &'a Arc<StoryWorld>,
    pub(super) setup: &'a Setup,
    pub(super) clients: Vec<Arc<Clients>>,
    /// The node that is neither watched nor started.
    pub(super) ignored: Option<NodeId>,
    /// The node that may stop until the next recovery.
    pub(super) may_stop: Option<NodeId>,
    /// The node that may repair itself until the next recovery.
    pub(super) damaged: Option<NodeId>,
    /// Whether that node has damage outside its stores. It then keeps both rights, and is asked for a repair after each stop.
    pub(super) has_damaged_files: bool,
    replaced_stores: u64,
    /// The events of the nodes that are in the journal.
    seen: BTreeSet<(NodeId, u64)>,
}

impl<'a> Supervisor<'a> {
    pub(super) fn new(world: &'a Arc<StoryWorld>, setup: &'a Setup) -> Self {
        let clients = world.lists().map(|group| Clients::start(world, group)).collect();
        let (ignored, may_stop, damaged, seen) = Default::default();
        Supervisor {
            world,
            setup,
            clients,
            ignored,
            may_stop,
            damaged,
            has_damaged_files: false,
            replaced_stores: times_reached(REPLACED),
            seen,
        }
    }

    /// Looks after the nodes for this long.
    pub(super) async fn watch(&mut self, mut time: Duration) -> Result<(), Broken> {
        while !time.is_zero() {
            self.look().await?;
            runtime::sleep(time.min(INTERVAL)).await;
            time = time.saturating_sub(INTERVAL);
        }
        Ok(())
    }

    /// Looks after the nodes until `attempt` succeeds.
    pub(super) async fn until<T>(
        &mut self,
        attempt: impl AsyncFn(&Self) -> Result<T, Broken>,
    ) -> Result<T, Broken> {
        let deadline = Instant::now() + RECOVERY_TIMEOUT;
        loop {
            let result = attempt(self).await;
            self.look().await?;
            if result.is_ok() || Instant::now() >= deadline {
                return result.map_err(|lack| format!("after {RECOVERY_TIMEOUT:?}, {lack}").into());
            }
            runtime::sleep(INTERVAL).await;
        }
    }

    /// Waits until each replica and the feed have got a new record.
    pub(super) async fn recover(&mut self) -> Result<(), Broken> {
        let before: Vec<_> =
            self.clients.iter().map(|clients| (clients.group, clients.highest_index())).collect();
        self.until(async |this| {
            this.check_members().await?;
            for (group, index) in &before {
                this.check_beyond(*group, *index).await?;
            }
            Ok(())
        })
        .await?;
        self.world.journal.note("the cluster has recovered");
        if !self.has_damaged_files {
            (self.may_stop, self.damaged) = (None, None);
        }
        Ok(())
    }

    async fn look(&mut self) -> Result<(), Broken> {
        let (world, ignored) = (self.world, self.ignored);
        for machine in world.machines.iter().filter(|machine| Some(machine.id) != ignored) {
            match machine.state() {
                State::Down => machine.start(world),
                State::Starting => {}
                State::Running(node) => self.inspect(machine, &node).await?,
                State::Ended(message) => self.on_stop(machine, &message)?,
            }
        }
        let before = std::mem::replace(&mut self.replaced_stores, times_reached(REPLACED));
        if self.replaced_stores > before && self.damaged.is_none() {
            return Err("a node cannot use its store, although nothing was damaged".into());
        }
        world.journal.check()
    }

    fn on_stop(&self, machine: &Arc<StoryMachine>, message: &str) -> Result<(), Broken> {
        if self.may_stop != Some(machine.id) {
            return Err(format!("node {} stops without a fault: {message}", machine.id).into());
        }
        if self.has_damaged_files {
            machine.kill();
            // This fails if an earlier repair has emptied the directory. The node then needs no request.
            let result = repair::request(&machine.disk, &machine.path);
            self.world.journal.record("repair commands", format!("node {}: {result:?}", machine.id));
        }
        machine.start(self.world);
        Ok(())
    }

    /// A restart heals a damaged store, and so does `lovebird repair`. Other files of a group need that command.
    async fn on_stopped_group(
        &self,
        machine: &Arc<StoryMachine>,
        group: GroupId,
        reason: &str,
    ) -> Result<(), Broken> {
        let (world, id) = (self.world, machine.id);
        if self.damaged != Some(id) || !(self.has_damaged_files || world.seed.is_multiple_of(2)) {
            return self.on_stop(machine, reason);
        }
        let result = world.operator(&NODES).for_group(group).repair(&world.transport(OPERATOR), id).await;
        world.journal.record("repair commands", format!("group {group} on node {id}: {result:?}"));
        if result.is_ok() { Ok(()) } else { self.on_stop(machine, reason) }
    }

    async fn inspect(&mut self, machine: &Arc<StoryMachine>, node: &AnyNode) -> Result<(), Broken> {
        let (id, journal) = (machine.id, &self.world.journal);
        if let Some((group, found)) = node.divergences().first() {
            return Err(
                format!("the audit of node {id} finds a difference in group {group}: {found:?}").into()
            );
        }
        let Ok(report) = node.endpoint().report(0).await else { return Ok(()) };
        for event in report.events.iter().filter(|event| self.seen.insert((id, event.id))) {
            journal.note(format!("node {id} reports: {}", event.text));
            if event.text.contains("repaired: ") {
                journal.count("repairs");
                if self.damaged != Some(id) {
                    return Err(format!("node {id} had no damage, but reports: {}", event.text).into());
                }
            }
        }
        for replica in node.groups_report().replicas {
            if let Some(reason) = replica.activity.failure() {
                // A process outlives its power by a moment.
                runtime::sleep(Duration::from_millis(1)).await;
                if matches!(machine.state(), State::Running(_)) {
                    journal.record("stops", format!("group {} on node {id}: {reason}", replica.group));
                    return self.on_stopped_group(machine, replica.group, reason).await;
                }
            }
        }
        Ok(())
    }

    /// The nodes that should hold a group.
    pub(super) fn holders(&self, group: GroupId) -> Result<Vec<NodeId>, Broken> {
        if group == 0 {
            return Ok(NODES.into());
        }
        let directory =
            self.world.node(NODES[0])?.groups_report().directory.ok_or("there is no directory")?;
        let placement = directory.placements.get(&group).ok_or("the groups do not exist")?;
        Ok(placement.replicas().map(|replica| replica.node).collect())
    }

    pub(super) async fn check_members(&self) -> Result<(), Broken> {
        let has_directory = self.world.named_groups > 0 || self.setup.sink.is_some();
        members::check(self.world, has_directory, self.setup.replicas).await
    }

    async fn check_beyond(&self, group: GroupId, index: u64) -> Result<(), Broken> {
        for id in self.holders(group)? {
            let node = self.world.node(id)?;
            if node.endpoint().status(group).await?.applied <= index {
                return Err(format!("group {group} on node {id} has no record after {index}").into());
            }
            if self.damaged == Some(id) {
                node.describe_store(group).await?;
            }
        }
        if self
            .setup
            .delivered(group)
            .is_some_and(|events| events.last().is_none_or(|(last, _)| *last <= index))
        {
            return Err(format!("the feed of group {group} has delivered no record after {index}").into());
        }
        Ok(())
    }
}

/// How often this process has reached a `sometimes!` mark.
pub(super) fn times_reached(mark: &str) -> u64 {
    sometimes::points()
        .into_iter()
        .find(|point| point.what() == mark)
        .expect("the library has this mark")
        .reached()
}
