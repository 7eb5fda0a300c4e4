//! A process is paused for longer than the others wait for it. It may then continue work that they have given up, such as
//! the switch of a job.

use std::time::Duration;

use lovebird_core::ports::runtime;
use lovebird_core::ports::runtime::Instant;

use super::Kind;
use crate::mixed::scene::{Broken, Scene};
use crate::plan::{Plan, Rng};

pub(crate) const KIND: Kind = Kind {
    name: "long pause",
    weight: 1,
    fits: Plan::has_all_incidents,
    play: |scene, rng| Box::pin(play(scene, rng)),
};

/// Longer than the versions of a job wait for the node that has stopped them.
const LENGTH: Duration = Duration::from_secs(23);

async fn play(scene: &Scene, mut rng: Rng) -> Result<(), Broken> {
    let node = scene.any_node(&mut rng);
    scene.begin(&KIND, &[node], format_args!("{LENGTH:?}"));
    let machine = scene.cluster.machine(node);
    let (starts, end) = (machine.starts(), Instant::now() + LENGTH);
    // The end of the timed faults resumes all processes.
    while Instant::now() < end && machine.starts() == starts {
        scene.cluster.pause(node, Instant::now().until(end).as_millis() as u64);
        runtime::sleep(Duration::from_secs(1)).await;
    }
    Ok(())
}
