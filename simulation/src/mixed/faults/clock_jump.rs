//! Many wall clocks jump together for some seconds: those of the nodes, those of the archivers, or all of them.

use super::Kind;
use crate::mixed::scene::{Broken, Scene, pause};
use crate::plan::{Plan, Rng};

pub(crate) const KIND: Kind = Kind {
    name: "jump of many clocks",
    weight: 2,
    fits: Plan::may_fork,
    play: |scene, rng| Box::pin(play(scene, rng)),
};

const HOUR_MS: i64 = 3_600_000;

async fn play(scene: &Scene, mut rng: Rng) -> Result<(), Broken> {
    // A user's run lets days pass by itself, in steps with which a timer that repeats can keep up.
    let has_calendar = !scene.plan.has_diaries();
    let jumps = &[-HOUR_MS, 60_000, 2 * HOUR_MS, 365 * 24 * HOUR_MS][..if has_calendar { 2 } else { 4 }];
    let ahead_ms = *rng.one_of(jumps);
    let nodes = if scene.archive.is_some() && rng.once_in(4) { Vec::new() } else { scene.cluster.ids() };
    let mut machines: Vec<_> = nodes.iter().map(|node| scene.cluster.machine(*node).simulated).collect();
    if nodes.is_empty() || rng.coin_flip() {
        machines.extend(
            scene.archive.iter().flat_map(|archive| &archive.archivers).map(|machine| machine.simulated),
        );
    }
    scene.begin(&KIND, &nodes, format_args!("{} clocks by {ahead_ms} ms", machines.len()));
    let clocks = &scene.cluster.world().clocks;
    let usual_ms = |machine| if has_calendar { clocks.error_ms(machine) } else { 0 };
    let machines: Vec<_> = machines.into_iter().map(|machine| (machine, usual_ms(machine))).collect();
    machines.iter().for_each(|(machine, usual_ms)| clocks.set_error(*machine, usual_ms + ahead_ms));
    pause(&mut rng, 4000).await;
    scene.checker.note("the clocks jump back");
    machines.iter().for_each(|(machine, usual_ms)| clocks.set_error(*machine, *usual_ms));
    Ok(())
}
