//! One caller sends many commands that fail on all nodes, and repeats each of them at once.
//!
//! The usual checks show that no skipped command has an effect. If nothing else happens, another caller must also be served in between.

use std::time::Duration;

use lovebird_core::ports::runtime::{self, Instant};
use lovebird_core::sometimes;

use super::{Kind, VISITOR, poison};
use crate::cluster::Cluster;
use crate::mixed::cast::Errand;
use crate::mixed::scene::{Broken, Scene};
use crate::plan::{Feature, Rng};

pub(crate) const KIND: Kind = Kind {
    name: "failing caller",
    weight: 3,
    // Under these features, no group skips a command by itself.
    fits: |plan| {
        plan.has_diaries()
            && ![Feature::Stops, Feature::Parks, Feature::Primary].iter().any(|it| plan.has(*it))
    },
    play: |scene, rng| Box::pin(play(scene, rng)),
};

/// The number of different commands, and how often the caller sends each.
const COMMANDS: u32 = 10;
const COPIES: u32 = 3;

/// Time limit for the copies of one command, and for one command of the other caller. A limit on the skips of a minute would exceed it.
const ROUND_MAX: Duration = Duration::from_secs(20);

async fn play(scene: &Scene, mut rng: Rng) -> Result<(), Broken> {
    // The claim keeps forks away, across which a repeat could rightly take effect twice. Without damage, nobody needs it for a rescue.
    let Some((_claim, _)) = scene.claim(Cluster::intact_voters).await else { return Ok(()) };
    let cast = scene.cast();
    let group = *rng.one_of(&cast.groups());
    scene.begin(&KIND, &[], format_args!("in group {group}"));
    let caller = cast.visitor(VISITOR, None);
    let other = cast.visitor(VISITOR + 1, None);
    for _ in 0..COMMANDS {
        let deadline = Instant::now() + ROUND_MAX;
        for copy in 0..COPIES {
            let number = cast.next_poison();
            let send = caller.send(group, Errand::Failing { number, is_repeat: copy > 0 });
            // A diary takes a second copy for a flaw. So the caller repeats only what can never take effect.
            if !poison::fail_everywhere(scene, group, number, send).await? {
                break;
            }
            sometimes!(copy + 1 == COPIES, "a caller repeats a failing command again and again");
        }
        if scene.is_calm() {
            let served = runtime::timeout(Instant::now().until(deadline), other.insist(group)).await;
            served.map_err(|_| format!("one caller has held up group {group} for {ROUND_MAX:?}"))?;
            scene.checker.tally("commands between failing ones");
        }
    }
    Ok(())
}
