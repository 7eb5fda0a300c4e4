//! The steps of `lovebird rescue`, whose own code needs real files.

use std::path::PathBuf;
use std::sync::Arc;

use lovebird_core::format::identity::{ClusterId, NodeId};
use lovebird_storage::repair;
use lovebird_storage::rescue::{self, Join, Survey, compare, survey};

use super::all_disks::AllDisks;
use super::grow_from;
use crate::mixed::cast::Fork;
use crate::mixed::scene::{Broken, Scene};
use crate::plan::Rng;

/// Joins the directories of these nodes, unless the sound ones are a majority. The cluster must be closed.
pub(crate) fn rescue(scene: &Scene, nodes: &[NodeId], rng: &mut Rng) -> Result<(), Broken> {
    let Scene { cluster, checker, .. } = scene;
    nodes.iter().for_each(|node| cluster.mend_disk(*node));
    let machines = || nodes.iter().map(|node| cluster.machine(*node));
    let mount = || {
        Arc::new(AllDisks(machines().map(|machine| (machine.path.clone(), machine.disk.mount())).collect()))
    };
    let mut paths: Vec<PathBuf> = machines().map(|machine| machine.path.clone()).collect();
    let disks = mount();
    let surveys: Vec<Survey> = paths.iter().filter_map(|path| survey(&*disks, path).ok()).collect();
    let comparison = compare(&surveys).ok();
    paths.sort_by_key(|path| comparison.as_ref().is_none_or(|comparison| comparison.directory != *path));
    let join = Join::look(&*disks, &paths).map_err(|error| format!("the join fails: {error}"))?;

    if let Some(comparison) = comparison.filter(|comparison| comparison.is_majority)
        && join
            .groups()
            .range(1..)
            .all(|(id, _)| comparison.groups.get(id).is_some_and(|group| group.is_majority))
    {
        checker.record("needless rescues", &comparison);
        paths.retain(|path| {
            !surveys.iter().any(|it| it.directory == *path && it.is_usable() && it.metadata.is_some())
        });
        paths.iter().try_for_each(|damaged| repair::request(&*disks, damaged))?;
        cluster.reopen();
        return Ok(());
    }
    checker.record("rescues", format_args!("{join:?}"));
    if join.groups().values().any(|group| group.has_hole) {
        return Err(format!("each record has a good copy, but the join has a hole: {join:?}").into());
    }

    let founder =
        machines().find(|machine| machine.path == join.directory()).ok_or("the join chooses no directory")?;

    founder.run_tool(checker, rng, |rng| {
        let id = ClusterId(rng.any());
        match survey(&founder.disk, &founder.path) {
            Ok(found) if found.unfinished.is_some() => drop(rescue::rescue(mount(), &founder.path, id)?),
            _ => match Join::lock(&*mount(), &paths) {
                Err(error) if error.to_string().contains("has been rescued already") => {}
                join => drop(join?.rescue(mount(), id)?),
            },
        }
        Ok(())
    })?;
    // The join may have copied a store with hidden damage.
    if machines().any(|machine| machine.is_damaged()) {
        founder.expect_damage();
    }
    scene.cast().on_fork(Fork::Rescue);
    grow_from(scene, Some(founder.id));
    Ok(())
}
