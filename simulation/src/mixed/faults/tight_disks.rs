//! Other programs take nearly all room on some disks. No node stops. If nothing else happens, reads go on, and commands
//! are taken exactly if a majority has room.

use std::path::Path;
use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use lovebird::{NodeId, Read};
use lovebird_core::ports::runtime;
use lovebird_storage::Disk;

use super::{Kind, VISITOR, some_of};
use crate::cluster::NodeState;
use crate::cluster::copies::is_snapshot;
use crate::cluster::features::FLOOR_BYTES;
use crate::mixed::scene::{Broken, INTERVAL, Scene};
use crate::plan::{Feature, Rng};
use crate::world::files_in;

pub(crate) const KIND: Kind = Kind {
    name: "tight disks",
    weight: 3,
    // The job's model needs the outcome of each write, which a full disk can leave unknown.
    fits: |plan| plan.has(Feature::SizedDisks) && !plan.has(Feature::Jobs),
    play: |scene, rng| Box::pin(play(scene, rng)),
};

/// Long enough for all nodes to hear of a shortage, and for the leaders to hand over.
const PHASE: Duration = Duration::from_secs(8);

/// The time within which each store syncs. A store that is no database then writes its whole state to its `image` file.
const SYNC_TIME: Duration = Duration::from_secs(2);

async fn play(scene: &Scene, mut rng: Rng) -> Result<(), Broken> {
    let cluster = &scene.cluster;
    let Some((claim, members)) = scene.claim(|cluster| cluster.whole_members().ok()).await else {
        return Ok(());
    };
    // A flood of large replies may just have ended.
    if scene.plan.has(Feature::SmallDisks) {
        runtime::sleep(SYNC_TIME).await;
    }
    drop(claim);
    let tight = some_of(&members, rng.between(1, members.len() as u64 + 1), &mut rng);
    let free = rng.below(3) * FLOOR_BYTES + FLOOR_BYTES / 2;
    scene.begin(&KIND, &tight, format_args!("{free} bytes are free"));
    for machine in tight.iter().map(|node| cluster.machine(*node)) {
        machine.leave_free(free + room_for_images(machine));
    }
    try_join_all(tight.iter().map(|node| watch_floor(scene, cluster.machine(*node)))).await?;
    // Another workload may have commands that need more room, or groups without commands. A database takes and
    // gives back room in whole pages, so it may cross the mark during the check.
    let has_database = scene.plan.has(Feature::Sqlite) || scene.plan.has(Feature::Redb);
    if scene.is_calm() && scene.plan.has_diaries() && !has_database {
        check_service(scene, &members).await?;
    }
    scene.checker.note("the disks have room again");
    tight.iter().for_each(|node| cluster.machine(*node).leave_free(u64::MAX));
    Ok(())
}

/// A database syncs in place, but any other store writes its whole image anew. A small image fits into what is left anyway.
pub(super) fn room_for_images(machine: &NodeState) -> u64 {
    let images = files_in(&machine.disk, &machine.path.join("stores"));
    let images = images.iter().filter(|file| file.ends_with("image"));
    let largest = images.filter_map(|image| machine.disk.open(image).ok()?.len().ok()).max();
    largest.filter(|bytes| *bytes > FLOOR_BYTES / 4).unwrap_or(0)
}

/// Lets one phase pass. The last three quarters of the floor are for votes and restarts, so no snapshot of a state in
/// memory may take from them.
async fn watch_floor(scene: &Scene, machine: &NodeState) -> Result<(), Broken> {
    let files = || files_in(&machine.disk, &machine.path.join("snapshots"));
    let before = files();
    let starts = machine.starts();
    let has_store = scene.cast().groups().into_iter().any(|group| scene.cast().is_on_disk(group));
    let mut applies = !has_store && before.iter().all(|file| is_snapshot(file));
    for _ in 0..PHASE.div_duration_f32(INTERVAL) as u32 {
        runtime::sleep(INTERVAL).await;
        // A power loss can bring back an old snapshot whose removal was not synced.
        applies &= machine.is_up()
            && machine.starts() == starts
            && machine.disk.free_bytes(&machine.path).is_some_and(|free| free < FLOOR_BYTES * 2 / 3);
        if let Some(new) = files().iter().find(|file| applies && is_snapshot(file) && !before.contains(file))
        {
            return Err(format!("{} takes room that the node needs for its next start", new.display()).into());
        }
    }
    Ok(())
}

async fn check_service(scene: &Scene, members: &[NodeId]) -> Result<(), Broken> {
    let caller = scene.cast().visitor(VISITOR, None);
    for group in scene.cast().groups() {
        let voters = scene.cluster.leader_of(group).ok_or("no node leads")?.voters();
        let has_room = |node: &&NodeId| {
            scene.cluster.machine(**node).disk.free_bytes(Path::new("/")) >= Some(3 * FLOOR_BYTES)
        };
        let with_room = voters.iter().filter(has_room).count();
        let before = scene.cast().commands_taken(group);
        let is_taken = runtime::timeout(PHASE / 2, caller.insist(group)).await.is_ok()
            || scene.cast().commands_taken(group) > before;
        scene.checker.tally("exact checks of tight disks");
        if is_taken != (2 * with_room > voters.len()) {
            return Err(format!("{with_room} of the voters {voters:?} of group {group} have room. A command is taken: {is_taken}").into());
        }
        // A paused follower is behind, so any node may answer.
        let ask = async |node| {
            let reader = scene.cast().visitor(VISITOR, Some(&[node]));
            reader.read(group, Read::Linearizable, PHASE / 4).await
        };
        if join_all(members.iter().copied().map(ask)).await.iter().all(Result::is_err) {
            return Err(format!("no node serves reads of group {group} while the disks are tight").into());
        }
    }
    Ok(())
}
