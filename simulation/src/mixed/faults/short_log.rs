//! One node lags, all nodes crash, and another node's log loses its end. These two start first, and must not form a majority.

use std::time::Duration;

use lovebird::NodeId;
use lovebird_core::ports::runtime;
use lovebird_storage::Disk;
use lovebird_storage::log::inspect;

use super::straggler::leave_behind;
use super::{Kind, some_of};
use crate::cluster::Cluster;
use crate::mixed::scene::{Broken, Scene};
use crate::plan::{Fault, Rng, unsynced};

pub(crate) const KIND: Kind = Kind {
    name: "short log",
    weight: 1,
    fits: |plan| plan.may_lose_data() && plan.may_fork(),
    play: |scene, rng| Box::pin(play(scene, rng)),
};

/// Long enough for a start, an election and some commands.
const PHASE: Duration = Duration::from_secs(6);

async fn play(scene: &Scene, mut rng: Rng) -> Result<(), Broken> {
    let cluster = &scene.cluster;
    let Some((_claim, spare)) = scene.claim(Cluster::spare_voters).await else { return Ok(()) };
    let [lagging, victim] = some_of(&spare, 2, &mut rng)[..] else { return Ok(()) };
    leave_behind(scene, lagging, &mut rng).await;
    cluster.inject(&Fault::PowerLoss { nodes: cluster.ids(), unsynced: unsynced(&mut rng) });

    let machine = cluster.machine(victim);
    cluster.mend_disk(victim);
    let report = inspect::verify(&machine.disk, &machine.path.join("log"))?;
    let last = report
        .segments
        .iter()
        .rfind(|segment| segment.bytes_used > 0)
        .ok_or("a power loss has destroyed a log")?;
    let length = rng.below(last.bytes_used);
    scene.begin(&KIND, &[victim], format_args!("{} ends at byte {length}", last.path.display()));
    machine.expect_damage();
    let file = machine.disk.open(&last.path)?;
    file.set_len(length)?;
    file.sync_data()?;

    let others: Vec<NodeId> =
        cluster.ids().into_iter().filter(|node| ![lagging, victim].contains(node)).collect();
    others.iter().for_each(|node| cluster.keep_down(*node));
    cluster.inject(&Fault::RestartAll);
    runtime::sleep(PHASE).await;
    if cluster.node(victim).is_ok() {
        return Err(format!("node {victim} takes part with a log that has lost its end").into());
    }
    others.iter().for_each(|node| cluster.let_start(*node));
    Ok(())
}
