//! Commands become slow, and callers offer one group several times what it can apply. Some callers leave early, and a member may be far or
//! congested.
//!
//! Other faults overlap, so this asserts no time. The usual checks show that no refusal breaks the order of a session, that each command
//! takes effect once, and that none does after its caller has heard "not committed".

use std::time::Duration;

use super::far_member::{self, Trouble};
use super::{Kind, VISITOR};
use crate::mixed::load::{Callers, Load, PATIENCE, Way};
use crate::mixed::scene::{Broken, Scene};
use crate::plan::{Feature, Rng};

pub(crate) const KIND: Kind = Kind {
    name: "storm",
    weight: 1,
    fits: |plan| plan.has(Feature::SlowCommands),
    play: |scene, rng| Box::pin(play(scene, rng)),
};

/// A storm offers one of these multiples of the capacity.
pub(super) const FACTORS: [u32; 3] = [10, 5, 2];

/// Commands are this slow so that a few hundred of them are a storm, and a run stays cheap.
pub(super) fn draw_command_time(rng: &mut Rng) -> Duration {
    Duration::from_millis(rng.between(30, 60))
}

async fn play(scene: &Scene, mut rng: Rng) -> Result<(), Broken> {
    let group = *rng.one_of(&scene.cast().groups());
    let command_time = draw_command_time(&mut rng);
    let load = Load {
        interval: command_time / *rng.one_of(&FACTORS),
        length: Duration::from_millis(rng.between(500, 3000)),
        patience: if rng.once_in(3) { Duration::from_millis(rng.between(100, 2000)) } else { PATIENCE },
    };
    scene.begin(&KIND, &[], format_args!("in group {group}, with commands of {command_time:?}: {load:?}"));

    // Only the first group is sure to be on each node.
    let other_way = if group == 0 { Way::Through(scene.any_node(&mut rng)) } else { Way::ByItself };
    let callers = Callers::draw(scene, group, VISITOR, &[Way::ByItself, other_way], &mut rng);
    callers.connect().await;
    let far = rng.coin_flip().then(|| scene.any_node(&mut rng));
    if let Some(node) = far {
        let trouble = *rng.one_of(&[Trouble::Far, Trouble::Congested]);
        far_member::begin(scene, node, trouble, &mut rng);
    }

    // The leader has seen only fast commands so far.
    scene.cast().set_command_time(command_time);
    for call in callers.write(load).await {
        scene.checker.tally(match call.result {
            Some(Ok(())) => "commands served in storms",
            Some(Err(_)) => "commands not served in storms",
            None => "callers who leave storms",
        });
    }
    scene.cast().set_command_time(Duration::ZERO);
    if let Some(node) = far {
        far_member::end(scene, node);
    }
    Ok(())
}
