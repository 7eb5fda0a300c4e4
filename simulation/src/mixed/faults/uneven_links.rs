//! Single links are slow, while a client goes from group to group. The nodes then know different parts of the logs, and
//! answer one round of questions at different times.

use std::time::Duration;

use lovebird_core::ports::runtime;

use super::{Kind, VISITOR};
use crate::mixed::scene::{Broken, Scene};
use crate::plan::Rng;

pub(crate) const KIND: Kind =
    Kind { name: "uneven links", weight: 2, fits: |_| true, play: |scene, rng| Box::pin(play(scene, rng)) };

async fn play(scene: &Scene, mut rng: Rng) -> Result<(), Broken> {
    scene.begin(&KIND, &[], "until the faults end");
    for _ in 0..rng.between(1, 5) {
        let (from, to) = (scene.any_node(&mut rng), scene.any_node(&mut rng));
        scene.cluster.links().set_slow(from, to, Duration::from_millis(rng.between(10, 80)));
    }
    let Some(cast) = &scene.cast else { return Ok(()) };
    let visitor = cast.visitor(VISITOR, None);
    let writes = async {
        for _ in 0..60 {
            visitor.insist(*rng.one_of(&cast.groups())).await;
        }
    };
    _ = runtime::timeout(Duration::from_secs(4), writes).await;
    Ok(())
}
