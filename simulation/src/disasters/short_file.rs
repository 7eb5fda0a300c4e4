//! One node lags, all nodes crash, and another node's log loses its end. These two must not form a majority.

use std::sync::Arc;
use std::time::Duration;

use lovebird_core::ports::runtime;
use lovebird_storage::Disk;
use lovebird_storage::log::inspect;

use super::Broken;
use super::machine::{State, StoryMachine};
use super::world::{NODES, StoryWorld};
use crate::plan::Rng;

/// Long enough for a start, an election and some commands.
const PHASE: Duration = Duration::from_secs(6);

/// Leaves the recovery to the caller.
pub(super) async fn play(world: &Arc<StoryWorld>, rng: &mut Rng) -> Result<(), Broken> {
    let mut nodes = NODES;
    nodes.rotate_left(rng.below(3) as usize);
    let lagging = world.machine(nodes[0]);
    let victim = world.machine(nodes[1]);
    world.isolate(lagging.id);
    runtime::sleep(PHASE).await;
    world.cut_all_power(rng);
    world.links.heal_all();
    cut_log(world, victim, rng)?;

    lagging.start(world);
    victim.start(world);
    runtime::sleep(PHASE).await;
    if matches!(victim.state(), State::Running(_)) {
        return Err(format!("node {} takes part with a log that has lost its end", victim.id).into());
    }
    match lagging.state() {
        State::Ended(message) => {
            Err(format!("node {} takes a power loss for damage: {message}", lagging.id).into())
        }
        _ => Ok(()),
    }
}

fn cut_log(world: &StoryWorld, machine: &StoryMachine, rng: &mut Rng) -> Result<(), Broken> {
    let report = inspect::verify(&machine.disk, &machine.path.join("log"))?;
    let last = report.segments.last().ok_or("a power loss has destroyed a log")?;
    let length = rng.below(last.bytes_used);
    world.journal.record("short files", format!("{} ends at byte {length}", last.path.display()));
    let file = machine.disk.open(&last.path)?;
    file.set_len(length)?;
    Ok(file.sync_data()?)
}
