//! Harms the files of a store: while its node runs, after a kill or a power cut, or within a checkpoint.
//!
//! If the node is down, `verify` looks at the store first. A store that it calls sound must need no repair.

mod harm;

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use lovebird::shards::GroupId;
use lovebird_core::ports::runtime::{self, Instant};
use lovebird_storage::snapshot::inspect::verify_store;
use lovebird_storage::synced::{redb, sqlite};
use lovebird_storage::{Disk, MemoryDisk, disk};

use self::harm::{Files, Harm, SectorHarm};
use super::Kind;
use super::straggler::start_shakily;
use crate::cluster::{Cluster, NodeState};
use crate::mixed::check::recovery::check_recovery;
use crate::mixed::check::repairs;
use crate::mixed::scene::{Broken, Scene, pause};
use crate::plan::{Fault, Feature, Rng, Target, unsynced};

pub(crate) const KIND: Kind = Kind {
    name: "damaged store",
    weight: 3,
    fits: |plan| plan.may_lose_data() && plan.has(Feature::OnDisk),
    play: |scene, rng| Box::pin(play(scene, rng)),
};

/// A store that is in use writes into its database file within this time.
const CHECKPOINT_TIME: Duration = Duration::from_secs(4);

/// When the harm comes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Moment {
    WhileRunning,
    BeforeShutdown,
    AfterKill,
    AfterPowerCut,
    /// The process has ended while the store wrote into its database file.
    AfterCutCheckpoint,
    /// Such a write has failed.
    AfterFailedCheckpoint,
    /// A sync has failed. The next start finds pages in the cache that the disk may lack.
    AfterFailedSync,
}

const MOMENTS: [Moment; 9] = [
    Moment::WhileRunning,
    Moment::WhileRunning,
    Moment::BeforeShutdown,
    Moment::AfterKill,
    Moment::AfterPowerCut,
    Moment::AfterCutCheckpoint,
    Moment::AfterCutCheckpoint,
    Moment::AfterFailedCheckpoint,
    Moment::AfterFailedSync,
];

async fn play(scene: &Scene, mut rng: Rng) -> Result<(), Broken> {
    let Some((_claim, spare)) = scene.claim(Cluster::spare_voters).await else { return Ok(()) };
    let machine = scene.cluster.machine(*rng.one_of(&spare));
    let mut groups = scene.cast().groups();
    groups.retain(|group| scene.cast().is_on_disk(*group) && !folders(machine, *group).is_empty());
    if groups.is_empty() {
        return Ok(());
    }
    let group = *rng.one_of(&groups);
    let Some(older) = current(machine, group).map(|folder| Files::of(&machine.disk, &folder)) else {
        return Ok(());
    };
    pause(&mut rng, 1500).await;

    // A store other than SQLite or redb has only an `image` file here, which nothing reads before the next start.
    let database = [sqlite::DATABASE, redb::DATABASE].into_iter().find(|name| older.has(name));
    let moment = if database.is_some() { *rng.one_of(&MOMENTS) } else { Moment::AfterKill };
    let is_down = !matches!(moment, Moment::WhileRunning | Moment::BeforeShutdown);
    scene.begin(&KIND, &[machine.id], format_args!("group {group}, {moment:?}"));
    let had_damage = machine.is_damaged();
    if let Some(folder) = current(machine, group).filter(|_| is_down) {
        bring_down(scene, machine, moment, &folder.join(database.unwrap_or_default()), &mut rng).await;
        scene.cluster.keep_down(machine.id);
        scene.cluster.mend_disk(machine.id);
    } else if is_down {
        return Ok(());
    }

    // A failed sync alone must cost nothing, even if the power fails after the next start.
    let folder = current(machine, group);
    if let Some(folder) = folder.as_ref().filter(|_| moment != Moment::AfterFailedSync) {
        let foreign =
            groups.iter().filter(|other| **other != group).find_map(|other| current(machine, *other));
        let foreign = foreign.map(|folder| Files::of(&machine.disk, &folder));
        let prefers_journal =
            !matches!(moment, Moment::WhileRunning | Moment::AfterKill | Moment::AfterPowerCut);
        let harm = match Harm::draw(is_down, prefers_journal, &mut rng) {
            // An image stands for files that the library does not read itself. So it cannot judge their read errors.
            Harm::Sector(SectorHarm::Unreadable, aim) if database.is_none() => {
                Harm::Sector(SectorHarm::Zeros, aim)
            }
            harm => harm,
        };
        // A fault that waits on this disk may interrupt the harm.
        let place = harm.inflict(&machine.disk, folder, &older, foreign.as_ref(), &mut rng);
        let is_complete = place.is_ok();
        scene.checker.record(harm.kind(), place.unwrap_or_else(|error| error.to_string()));
        let needs_no_repair = is_down
            && is_complete
            && database.is_some()
            && harm.shows_in(&machine.disk, folder)
            && is_sound(&machine.disk, folder);
        match needs_no_repair {
            true => scene.checker.tally("harmed stores that verify calls sound"),
            false => machine.expect_damage(),
        }
        // Such a sector may lie where nothing is stored yet, and fail a later read.
        if matches!(harm, Harm::Sector(SectorHarm::Unreadable, _)) {
            machine.expect_damage();
        }
    }
    if is_down {
        scene.cluster.let_start(machine.id);
    }
    match moment {
        Moment::BeforeShutdown => {
            scene.cluster.inject(&Fault::RestartInProcess { target: Target::Node(machine.id) })
        }
        Moment::WhileRunning | Moment::AfterFailedSync => pause(&mut rng, 4000).await,
        _ => {}
    }
    start_shakily(scene, machine.id, &mut rng).await;

    // A node that has replaced its store is repaired, so from then on it may no longer stop or repair itself.
    if scene.is_calm() && !had_damage && scene.plan.has_diaries() {
        scene.cluster.heal();
        check_recovery(scene).await?;
        runtime::sleep(repairs::WATCH_INTERVAL * 2).await;
        if current(machine, group) != folder {
            // `repairs::watch` must first have read the node's report of its repair.
            runtime::sleep(repairs::WATCH_INTERVAL * 2).await;
            machine.forget_damage();
        }
    }
    Ok(())
}

/// Whether the store passes `verify`, both now and after a power cut. The power may fail before the next start has synced the cache.
fn is_sound(disk: &MemoryDisk, folder: &Path) -> bool {
    let after_power_cut = disk.copy();
    after_power_cut.crash();
    verify_store(disk, folder).is_ok() && verify_store(&after_power_cut, folder).is_ok()
}

/// Lets the node meet the fault of this moment. A node that writes nothing meanwhile stays up.
async fn bring_down(scene: &Scene, machine: &Arc<NodeState>, moment: Moment, database: &Path, rng: &mut Rng) {
    let nth = rng.between(1, 9);
    if !machine.is_up() && moment != Moment::AfterPowerCut {
        return;
    }
    match moment {
        Moment::AfterPowerCut => scene.cluster.lose_power(&[machine.id], unsynced(rng)),
        Moment::AfterCutCheckpoint => {
            let unsynced = rng.once_in(3).then(|| unsynced(rng));
            scene.cluster.schedule_crash_within(machine, database, nth, unsynced);
        }
        Moment::AfterFailedSync => {
            machine.expect_disk_fault();
            let folder = database.parent().unwrap_or(database);
            machine.disk.fail_within(folder, disk::Fault::Sync, nth, ErrorKind::Other);
        }
        Moment::AfterFailedCheckpoint => {
            machine.expect_disk_fault();
            let error = *rng.one_of(&[ErrorKind::Other, ErrorKind::Other, ErrorKind::StorageFull]);
            // A command may meet the full disk instead. Its replica then takes over a later state.
            if error == ErrorKind::StorageFull {
                machine.expect_damage();
            }
            machine.disk.fail_within(database, disk::Fault::Any, nth, error);
        }
        _ => return,
    }
    let deadline = Instant::now() + CHECKPOINT_TIME;
    while machine.is_up() && machine.last_words().is_none() && Instant::now() < deadline {
        runtime::sleep(Duration::from_millis(20)).await;
    }
}

/// The folders of a group's stores, oldest first.
pub(crate) fn folders(machine: &NodeState, group: GroupId) -> Vec<PathBuf> {
    let dir = machine.path.join(format!("stores/group-{group}"));
    machine.disk.list(&dir).unwrap_or_default().iter().map(|name| dir.join(name)).collect()
}

fn current(machine: &NodeState, group: GroupId) -> Option<PathBuf> {
    let is_store = |folder: &PathBuf| folder.extension().is_none() && machine.disk.list(folder).is_ok();
    folders(machine, group).into_iter().rfind(is_store)
}
