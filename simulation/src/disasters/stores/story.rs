//! Chooses the episodes of a seed, and the further faults that meet them.

use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use lovebird_core::format::directory::Arrangement;
use lovebird_core::ports::runtime;
use lovebird_core::ports::transport::{Change, Standing};
use lovebird_storage::disk::{Fault, Space};

use super::supervisor::{Supervisor, times_reached};
use super::{Setup, damage, ending};
use crate::cluster::address;
use crate::cluster::sync_latency::Latency;
use crate::disasters::Broken;
use crate::disasters::machine::{Arguments, StoryMachine};
use crate::disasters::world::{NODES, StoryWorld};
use crate::plan::Rng;

/// The `sometimes!` marks that the summary counts, with their names there.
const COUNTED_MARKS: [(&str, &str); 4] = [
    ("a replica imports the image of a store", "imported images"),
    ("a store is ahead of its checkpoint at a start", "starts with a store ahead of its checkpoint"),
    ("a store fails, and its replica stops", "failures of a store"),
    ("a node erases a group that has moved away", "replicas that have moved away"),
];

struct Story<'a> {
    world: &'a Arc<StoryWorld>,
    setup: &'a Setup,
    supervisor: Supervisor<'a>,
    rng: Rng,
}

pub(in crate::disasters) async fn play(world: &Arc<StoryWorld>, setup: &Setup) -> Result<(), Broken> {
    let mut story =
        Story { world, setup, supervisor: Supervisor::new(world, setup), rng: Rng::new(world.seed, 2) };
    if story.rng.once_in(4) {
        let first = story.any_machine();
        story.start_shakily(first).await?;
    }
    story.recover().await?;
    // Many groups make each episode dearer.
    for _ in 0..if world.named_groups == 0 { 3 } else { 2 } {
        story.episode().await?;
        story.recover().await?;
    }
    if setup.replicas.is_none() && story.rng.once_in(4) {
        story.damage_other_files().await?;
        story.recover().await?;
    }
    // This shows what is not durable. It also completes the upgrade.
    setup.version.store(2, Ordering::Relaxed);
    world.cut_all_power(&mut story.rng);
    story.recover().await?;
    ending::check(&mut story.supervisor, &mut story.rng).await?;
    for (mark, kind) in COUNTED_MARKS {
        (0..times_reached(mark)).for_each(|_| world.journal.count(kind));
    }
    // Two runs that differ anywhere almost certainly differ here.
    world.journal.note(format!("the next random number is {:x}", runtime::random_u64()));
    Ok(())
}

impl<'a> Story<'a> {
    fn any_machine(&mut self) -> &'a Arc<StoryMachine> {
        self.rng.one_of(&self.world.machines)
    }

    async fn pause(&mut self, below_ms: u64) -> Result<(), Broken> {
        self.supervisor.watch(Duration::from_millis(self.rng.between(1, below_ms))).await
    }

    /// Ends all faults first.
    async fn recover(&mut self) -> Result<(), Broken> {
        self.world.heal();
        self.setup.sink.iter().for_each(|sink| sink.is_down.store(false, Ordering::Relaxed));
        self.supervisor.recover().await
    }

    async fn episode(&mut self) -> Result<(), Broken> {
        self.rng.one_of(&self.supervisor.clients).hurry(self.rng.between(10, 40));
        if let Some(sink) = self.setup.sink.as_ref().filter(|_| self.rng.coin_flip()) {
            self.world.journal.record("outages of the sink", "until the faults end");
            sink.is_down.store(true, Ordering::Relaxed);
        }
        if self.rng.once_in(3) && self.setup.version.swap(2, Ordering::Relaxed) == 1 {
            self.upgrade().await?;
        }
        let victim = self.any_machine();
        match self.rng.below(10) {
            0 | 1 => self.leave_behind(victim).await,
            2 | 3 => self.fail_disk(victim).await,
            4 | 5 => self.damage_store().await,
            // A group on two nodes does not survive the loss of a disk.
            6 if self.setup.replicas.is_none() => self.replace_disk(victim).await,
            6 | 7 => self.remove_and_add(victim).await,
            _ => self.disturb(8).await,
        }
    }

    async fn upgrade(&mut self) -> Result<(), Broken> {
        self.world.journal.record("rolling upgrades", "to version 2");
        for machine in &self.world.machines {
            if let Ok(node) = self.world.node(machine.id) {
                node.shutdown().await;
            }
            machine.start(self.world);
            self.pause(400).await?;
        }
        Ok(())
    }

    /// The others purge their logs meanwhile, so that the node needs an image.
    async fn leave_behind(&mut self, machine: &Arc<StoryMachine>) -> Result<(), Broken> {
        self.world.isolate(machine.id);
        self.supervisor.watch(Duration::from_millis(self.rng.between(1500, 4000))).await?;
        self.world.links.heal_all();
        if self.rng.coin_flip() {
            return self.start_shakily(machine).await;
        }
        self.plan_power_loss(machine, 60);
        self.disturb(3).await
    }

    async fn fail_disk(&mut self, machine: &Arc<StoryMachine>) -> Result<(), Broken> {
        if self.rng.coin_flip() {
            // The failure may then meet an import.
            self.world.isolate(machine.id);
            self.pause(3000).await?;
            self.world.links.heal_all();
        }
        self.supervisor.may_stop = Some(machine.id);
        if self.rng.once_in(3) {
            self.world.journal.record("full disks", format!("node {}", machine.id));
            machine.disk.set_space(Space::Full);
        } else {
            let dir = machine.path.join(self.rng.one_of(&["stores", "stores", "snapshots", "log"]));
            let nth = self.rng.between(1, 20);
            self.world.journal.record("failing disks", format!("call {nth} in {}", dir.display()));
            machine.disk.fail_within(&dir, Fault::Any, nth, ErrorKind::Other);
        }
        self.pause(2500).await?;
        machine.disk.set_space(Space::Free);
        if machine.disk.pending_failures() > 0 {
            machine.kill();
        }
        self.disturb(2).await
    }

    async fn damage_store(&mut self) -> Result<(), Broken> {
        let group = self.rng.one_of(&self.supervisor.clients).group;
        let machine = self.world.machine(*self.rng.one_of(&self.supervisor.holders(group)?));
        let older = damage::image(machine, group).ok_or("a replica has no store")?;
        self.pause(1500).await?;
        (self.supervisor.may_stop, self.supervisor.damaged) = (Some(machine.id), Some(machine.id));
        damage::inflict(self.world, machine, group, older, &mut self.rng)?;
        if self.rng.coin_flip() { self.start_shakily(machine).await } else { self.disturb(2).await }
    }

    /// Damages the log, a checkpoint or the metadata. The node may notice that much later, so no episode follows.
    async fn damage_other_files(&mut self) -> Result<(), Broken> {
        let machine = self.any_machine();
        (self.supervisor.may_stop, self.supervisor.damaged) = (Some(machine.id), Some(machine.id));
        self.supervisor.has_damaged_files = true;
        machine.kill();
        crate::disasters::damage::inflict(self.world, &[machine.id], &mut self.rng)?;
        self.disturb(2).await
    }

    async fn replace_disk(&mut self, machine: &Arc<StoryMachine>) -> Result<(), Broken> {
        self.pause(1000).await?;
        self.world.journal.record("replaced disks", format!("node {}", machine.id));
        machine.wipe(Arguments::Replace);
        self.start_shakily(machine).await
    }

    /// Groups on two nodes move away from the node, and some move back.
    async fn remove_and_add(&mut self, machine: &Arc<StoryMachine>) -> Result<(), Broken> {
        let (world, node) = (self.world, machine.id);
        let others: Vec<_> = NODES.into_iter().filter(|id| *id != node).collect();
        let operator = world.operator(&others);
        world.journal.record("removed and added nodes", format!("node {node}"));
        self.supervisor.ignored = Some(node);
        self.supervisor
            .until(async |_| Ok(operator.change(Change::Remove { node }, None, |_| {}).await?))
            .await?;
        machine.wipe(Arguments::Join(others[0]));
        self.supervisor.ignored = None;
        self.supervisor.until(async |_| world.node(node)).await?;
        let add = Change::Add { node, address: address(node), standing: Standing::Voter };
        self.supervisor.until(async |_| Ok(operator.change(add.clone(), None, |_| {}).await?)).await?;
        if self.setup.replicas.is_some() {
            self.supervisor.until(Supervisor::check_members).await?;
            operator.arrange(Arrangement::Rebalance { at_once: 2 }).await?;
        }
        self.disturb(4).await
    }

    /// Starts a node a few times. The power often fails while the node creates or imports a store.
    async fn start_shakily(&mut self, machine: &Arc<StoryMachine>) -> Result<(), Broken> {
        for _ in 0..self.rng.between(1, 3) {
            machine.start(self.world);
            self.plan_power_loss(machine, 120);
            self.pause(1200).await?;
        }
        self.disturb(2).await
    }

    fn plan_power_loss(&mut self, machine: &Arc<StoryMachine>, within_calls: u64) {
        machine.lose_power_at(self.world, self.rng.between(1, within_calls), Rng::new(self.rng.any(), 0));
    }

    /// Causes faults after which no node may stop, or need a repair.
    async fn disturb(&mut self, faults_max: u64) -> Result<(), Broken> {
        for _ in 0..self.rng.below(faults_max + 1) {
            self.pause(500).await?;
            let (world, machine) = (self.world, self.any_machine());
            match self.rng.below(9) {
                0..=2 => self.plan_power_loss(machine, 30),
                3 => world.cut_all_power(&mut self.rng),
                4 => {
                    world.journal.record("kills", format!("node {}", machine.id));
                    machine.kill();
                }
                5 => world.isolate(machine.id),
                6 => world.links.heal_all(),
                7 => {
                    world.journal.record("breaking connections", format!("to node {}", machine.id));
                    NODES.into_iter().for_each(|from| world.links.set_resets(from, machine.id, 100));
                }
                // The others commit records that this log has not synced. The store must not overtake it.
                _ => {
                    world.journal.record("slow logs", format!("node {}", machine.id));
                    let time = Duration::from_millis(self.rng.between(20, 200));
                    machine.syncs.set(Latency { base: time, jitter: time });
                    self.plan_power_loss(machine, 30);
                }
            }
        }
        self.pause(500).await
    }
}
