//! All disks are lost, and the nodes form a new, empty cluster under the old name. Clients and archivers keep running.

use super::Kind;
use crate::mixed::cast::Fork;
use crate::mixed::operator::grow_from;
use crate::mixed::scene::{Broken, Scene};
use crate::plan::Rng;

pub(crate) const KIND: Kind = Kind {
    name: "lost cluster",
    weight: 1,
    fits: |plan| plan.may_fork() && plan.has_archive(),
    play: |scene, rng| Box::pin(play(scene, rng)),
};

async fn play(scene: &Scene, _: Rng) -> Result<(), Broken> {
    let _claim = scene.cluster.claim().await;
    scene.begin(&KIND, &scene.cluster.ids(), "an empty cluster follows");
    scene.cluster.close().await;
    scene.cast().on_fork(Fork::Empty);
    grow_from(scene, None);
    Ok(())
}
