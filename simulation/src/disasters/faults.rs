//! The faults of a run with jobs or archives. None of them allows a node to stop, or to lose anything that was acknowledged.

use std::sync::Arc;
use std::time::Duration;

use lovebird_core::ports::runtime::{self, Clocks};
use madsim::runtime::Handle;

use super::machine::{Arguments, StoryMachine};
use super::supervision::pause;
use super::world::{NODES, StoryWorld};
use crate::cluster::sync_latency::Latency;
use crate::plan::Rng;

/// Longer than the versions of a job wait for the node that has stopped them.
const LONG_PAUSE: Duration = Duration::from_secs(23);

pub(super) struct Faults<'a> {
    world: &'a Arc<StoryWorld>,
    rng: Rng,
    /// Log time tolerates wrong clocks only on a minority of the nodes.
    with_wrong_clock: &'a StoryMachine,
}

impl<'a> Faults<'a> {
    pub(super) fn new(world: &'a Arc<StoryWorld>) -> Self {
        let mut rng = Rng::new(world.seed, 4);
        let machine: &Arc<StoryMachine> = rng.one_of(&world.machines);
        Faults { world, with_wrong_clock: machine, rng }
    }

    pub(super) async fn disturb(&mut self) {
        for _ in 0..self.rng.between(1, 6) {
            self.inflict();
            pause(&mut self.rng, 1500).await;
        }
    }

    fn inflict(&mut self) {
        let (world, rng) = (self.world, &mut self.rng);
        let machine = rng.one_of(&world.machines);
        let record = |kind| world.journal.record(kind, format!("node {}", machine.id));
        match rng.below(13) {
            0 | 1 => machine.lose_power_at(world, rng.between(1, 60), Rng::new(rng.any(), 0)),
            2 => world.cut_all_power(rng),
            3 => {
                record("kills");
                machine.kill();
            }
            4 => world.isolate(machine.id),
            5 => self.heal(),
            6 => {
                record("breaking connections");
                NODES.into_iter().for_each(|from| world.links.set_resets(from, machine.id, 100));
            }
            7 => {
                record("slow links that repeat calls");
                for to in NODES {
                    world.links.set_slow(machine.id, to, Duration::from_millis(rng.below(80)));
                    world.links.set_doubling(machine.id, to, 200);
                }
            }
            8 => {
                record("slow logs");
                let time = Duration::from_millis(rng.between(10, 100));
                machine.syncs.set(Latency { base: time, jitter: time });
            }
            9 | 10 => self.freeze(machine),
            _ => self.set_wrong_clock(),
        }
    }

    fn freeze(&self, machine: &StoryMachine) {
        if let Some(process) = machine.process() {
            self.world.journal.record("pauses", format!("node {}", machine.id));
            Handle::current().pause(process);
        }
    }

    /// The clock stays wrong until the node restarts.
    fn set_wrong_clock(&mut self) {
        let Some(process) = self.with_wrong_clock.process() else { return };
        let (ahead_s, ppm) =
            (*self.rng.one_of(&[-86_400, -3, 3, 60, 86_400]), *self.rng.one_of(&[-10_000, 10_000]));
        self.world
            .journal
            .record("wrong clocks", format!("node {}: {ahead_s} s, {ppm} ppm", self.with_wrong_clock.id));
        Clocks::current().set_wall_error(process, ahead_s * 1_000_000_000);
        Clocks::current().set_drift(process, ppm);
    }

    /// Afterwards, a node may continue a switch that the others have given up.
    pub(super) async fn outlast_a_stop(&mut self) {
        self.heal();
        pause(&mut self.rng, 3000).await;
        let machine = self.rng.one_of(&self.world.machines);
        self.freeze(machine);
        self.world.journal.count("long pauses");
        runtime::sleep(LONG_PAUSE).await;
    }

    pub(super) async fn restart_in_turn(&mut self) {
        self.world.journal.note("the nodes get a new build");
        for machine in &self.world.machines {
            machine.start(self.world);
            pause(&mut self.rng, 800).await;
        }
    }

    pub(super) fn replace_disk(&mut self) {
        let machine = self.rng.one_of(&self.world.machines);
        self.world.journal.record("replaced disks", format!("node {}", machine.id));
        machine.wipe(Arguments::Replace);
    }

    pub(super) fn heal(&self) {
        self.world.heal();
        for process in self.world.machines.iter().filter_map(|machine| machine.process()) {
            Handle::current().resume(process);
        }
    }
}
