//! More bytes pass through the logs than the disks have room for, perhaps while the archive takes nothing. The nodes
//! must purge in time, because no backup may harm its cluster.

use std::time::Duration;

use lovebird_core::ports::runtime::{self, Instant};

use super::{Kind, VISITOR};
use crate::cluster::features::FLOOR_BYTES;
use crate::lock;
use crate::mixed::diary::{Action, Caller, Command};
use crate::mixed::operator::{Weather, describe_nodes};
use crate::mixed::scene::{Broken, RECOVERY_TIMEOUT, Scene, pause, until};
use crate::plan::{Feature, Rng};

pub(crate) const KIND: Kind = Kind {
    name: "flood",
    weight: 3,
    // The job's model needs the outcome of each write, which a full disk can leave unknown.
    fits: |plan| plan.has(Feature::SizedDisks) && !plan.has(Feature::Jobs),
    play: |scene, rng| Box::pin(play(scene, rng)),
};

const COMMAND_BYTES: u64 = FLOOR_BYTES / 16;
const PATIENCE: Duration = Duration::from_secs(20);

async fn play(scene: &Scene, mut rng: Rng) -> Result<(), Broken> {
    let cluster = &scene.cluster;
    let group = *rng.one_of(&scene.diaries().groups());
    scene.begin(&KIND, &[], format_args!("in group {group}"));
    if let Some(archive) = scene.archive.as_ref().filter(|_| rng.coin_flip()) {
        *lock(&archive.weather) = Weather::Full;
    }
    cluster.ids().into_iter().for_each(|node| cluster.machine(node).disk.leave_free(5 * FLOOR_BYTES));
    let free_all =
        || cluster.ids().into_iter().for_each(|node| cluster.machine(node).disk.leave_free(u64::MAX));
    let caller = Caller::new(scene, VISITOR);
    for _ in 0..3 * FLOOR_BYTES / COMMAND_BYTES {
        let began = Instant::now();
        until(async || {
            let command =
                Command { text: "x".repeat(COMMAND_BYTES as usize), ..caller.command(Action::Nothing) };
            let sent = runtime::timeout(RECOVERY_TIMEOUT, caller.send(group, &command, None)).await;
            // Unlike a backup, a feed keeps its log. A link cannot deliver into full disks, so the advice is to free some space.
            if began.until(Instant::now()) > PATIENCE && describe_nodes(scene).lines().any(blames_feed) {
                scene.checker.tally("disks that a feed has filled");
                free_all();
            }
            sent.map_err(|_| "a command has no result")???;
            Ok(())
        })
        .await?;
        pause(&mut rng, 150).await;
    }
    free_all();
    Ok(())
}

fn blames_feed(trouble: &str) -> bool {
    trouble
        .split_once("the log that is held by")
        .is_some_and(|(_, holders)| holders.contains("the feed") && !holders.contains("backup"))
}
