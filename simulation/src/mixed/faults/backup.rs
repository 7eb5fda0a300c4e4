//! The operator takes a backup. The tool may be killed at any time.

use std::time::Duration;

use super::Kind;
use crate::mixed::scene::{Broken, Scene};
use crate::mixed::tools::Backup;
use crate::plan::Rng;

pub(crate) const KIND: Kind =
    Kind { name: "backup", weight: 1, fits: |_| true, play: |scene, rng| Box::pin(play(scene, rng)) };

async fn play(scene: &Scene, mut rng: Rng) -> Result<(), Broken> {
    let time = Duration::from_millis(if rng.once_in(3) { rng.between(1, 300) } else { 8000 });
    scene.begin(&KIND, &[], format_args!("for at most {time:?}"));
    Backup::take(scene, time).await
}
