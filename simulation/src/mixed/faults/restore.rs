//! All nodes vanish, and a new cluster begins at a backup or a restore point, of this life or of an earlier one.

use std::sync::Arc;
use std::time::Duration;

use lovebird_backup::{Until, find};
use lovebird_core::format::identity::ClusterId;
use lovebird_core::node::formation::IfEmpty;
use lovebird_storage::rescue::{Import, import_groups, survey};

use super::Kind;
use crate::cluster::address;
use crate::mixed::cast::Fork;
use crate::mixed::check::archive::{Point, checked_points, first_end};
use crate::mixed::operator::grow_from;
use crate::mixed::scene::{Broken, Scene, pause};
use crate::mixed::tools::{Backup, empty_folder};
use crate::plan::{Plan, Rng};
use crate::world::CLUSTER;

pub(crate) const KIND: Kind =
    Kind { name: "restore", weight: 2, fits: Plan::may_fork, play: |scene, rng| Box::pin(play(scene, rng)) };

async fn play(scene: &Scene, mut rng: Rng) -> Result<(), Broken> {
    let _claim = scene.cluster.claim().await;
    // The checker does not know which rows such a life had before it lost some.
    let is_even = |life: usize| !scene.cast().lineage(life).is_uneven;
    if let Some(archive) = scene.archive.as_ref().filter(|_| !rng.once_in(5)) {
        let mut points = checked_points(scene, archive).await;
        points.retain(|point| is_even(point.life));
        let Some(last) = points.last() else { return Ok(()) };
        let chosen = if rng.once_in(3) { last } else { rng.one_of(&points) };
        if scene.plan.groups.is_some() || chosen.life != last.life || rng.coin_flip() {
            return from_point(scene, chosen, &mut rng).await;
        }
        // A log index has a meaning only within one timeline.
        let (from, to) =
            first_end(&chosen.point).zip(first_end(&last.point)).ok_or("a point lacks the first group")?;
        let index = rng.between(from, to + 1);
        let point = find(archive.durable(last.point.timeline()), Until::Index(index)).await?;
        if first_end(&point) != Some(index) {
            return Err(format!("the search for log index {index} finds {:?}", point.groups()).into());
        }
        // A node that restarts or lacks room gives up the log that an archive has yet to copy. An archiver must have reported such a
        // gap. The operator then takes the point after it.
        let has_gap = |error| matches!(error, lovebird_backup::Error::Files(_));
        if archive.has_reported_gap() && point.fetch(&empty_folder()?.1).await.is_err_and(has_gap) {
            scene.checker.tally("indexes in a gap of the archive");
            return from_point(scene, last, &mut rng).await;
        }
        scene.checker.tally("restores to an index");
        return from_point(scene, &Point { point, life: last.life }, &mut rng).await;
    }
    Backup::take(scene, Duration::from_secs(8)).await?;
    pause(&mut rng, 1000).await;
    let backups: Vec<_> =
        scene.backups.borrow().iter().filter(|backup| is_even(backup.life)).cloned().collect();
    if backups.is_empty() {
        return Ok(());
    }
    let backup = rng.one_of(&backups);
    import(scene, backup, &mut rng).await
}

/// The caller must have claimed the budget.
pub(crate) async fn from_point(
    scene: &Scene,
    Point { point, life }: &Point,
    rng: &mut Rng,
) -> Result<(), Broken> {
    let (disk, folder) = empty_folder()?;
    let files = point.fetch(&folder).await?;
    scene.checker.record("restores of a point", format_args!("{} of {}", point.number(), point.timeline()));
    import(scene, &Backup { disk, files, life: *life, ends: point.groups() }, rng).await
}

async fn import(scene: &Scene, backup: &Backup, rng: &mut Rng) -> Result<(), Broken> {
    let node = scene.any_node(rng);
    scene.begin(&KIND, &[node], format_args!("life {} up to {:?}", backup.life, backup.ends));
    scene.cluster.close().await;
    let machine = scene.cluster.machine(node);
    machine.take_new_disk(IfEmpty::Wait);
    let model = scene.cast().model(0);
    machine.run_tool(&scene.checker, rng, |rng| {
        // Only the last sync of the first attempt was interrupted.
        if survey(&machine.disk, &machine.path)
            .is_ok_and(|found| found.is_usable() && found.unfinished.is_none())
        {
            return Ok(());
        }
        let import = Import {
            cluster: ClusterId(rng.any()),
            cluster_name: CLUSTER.to_owned(),
            node,
            incarnation: rng.any(),
            address: address(node),
            model,
        };
        import_groups(&backup.disk, &backup.files, Arc::new(machine.disk.mount()), &machine.path, &import)?;
        Ok(())
    })?;
    scene.cast().on_fork(Fork::Restore { life: backup.life, ends: &backup.ends });
    grow_from(scene, Some(node));
    Ok(())
}
