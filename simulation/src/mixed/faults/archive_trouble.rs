//! An archiver is killed, paused or cut off, or the archive's server fails. The server's faults last until the cluster
//! has shown that it serves all the same.

use madsim::runtime::Handle;

use super::Kind;
use crate::lock;
use crate::mixed::archive::Weather;
use crate::mixed::scene::{Broken, Scene, pause};
use crate::plan::{Plan, Rng};
use crate::world::Crash;

pub(crate) const KIND: Kind = Kind {
    name: "archive trouble",
    weight: 4,
    fits: Plan::has_archive,
    play: |scene, rng| Box::pin(play(scene, rng)),
};

async fn play(scene: &Scene, mut rng: Rng) -> Result<(), Broken> {
    let archive = scene.archive.as_ref().ok_or("there is no archive")?;
    let links = scene.cluster.links();
    for _ in 0..rng.between(1, 4) {
        let archiver = rng.one_of(&archive.archivers);
        let node = scene.any_node(&mut rng);
        let what = match rng.below(7) {
            0 => {
                archiver.crash(Crash::Process);
                "is killed"
            }
            1 => {
                Handle::current().pause(archiver.simulated);
                "is paused"
            }
            2 => {
                links.cut(archiver.id, node);
                "loses a node"
            }
            3 => {
                links.set_resets(node, archiver.id, 100);
                "has connections that break"
            }
            4 => {
                let mut sectors = Rng::new(rng.any(), 0);
                archive.disk.crash_at(rng.between(1, 60), move || sectors.coin_flip(), || ());
                "has a server that loses its power"
            }
            _ => {
                *lock(&archive.weather) = *rng.one_of(&[Weather::Flaky, Weather::Flaky, Weather::Full]);
                "has a server that fails"
            }
        };
        scene.begin(&KIND, &[], format_args!("archiver {} {what}", archiver.id));
        pause(&mut rng, 2500).await;
        Handle::current().resume(archiver.simulated);
        archive.start_archivers();
    }
    Ok(())
}
