//! An archive is true.
//!
//! 1. Each listed point passes the archive's own check, wherever an archiver was killed, and whatever has expired.
//! 2. Each point is one instant of its life, and has nothing that was sent after its time.
//! 3. A clock that was wrong does not affect the times of later points.
//! 4. A search finds the point that it was asked for. It never chooses between unrelated clusters.
//! 5. After the faults, the archivers catch up without a restart.

use std::time::Duration;

use lovebird_backup::{Error, RestorePoint, Until, find, rfc3339, timelines};

use crate::check::Invariant;
use crate::mixed::archive::Archive;
use crate::mixed::scene::{Broken, Scene, until};
use crate::mixed::tools::empty_folder;
use crate::world::true_time;

/// The times of points are whole milliseconds.
const ROUNDING: Duration = Duration::from_millis(1);
/// Clocks that drift can gain this much in one run.
const DRIFT_MAX: Duration = Duration::from_secs(10);

pub(crate) struct Point {
    pub(crate) point: RestorePoint,
    /// The number of its life.
    pub(crate) life: usize,
}

/// The last log index of the first group.
pub(crate) fn first_end(point: &RestorePoint) -> Option<u64> {
    point.groups().into_iter().find(|(label, _)| label == "0").map(|(_, index)| index)
}

fn describe(point: &RestorePoint) -> String {
    format!(
        "point {} of {} at {} with {:?}",
        point.number(),
        point.timeline(),
        rfc3339(point.time()),
        point.groups()
    )
}

/// Heals the archive, waits until it has caught up, and checks it. Returns its last point.
pub(crate) async fn check_at_end(scene: &Scene) -> Result<Option<Point>, Broken> {
    let Some(archive) = &scene.archive else { return Ok(None) };
    archive.heal();
    let healed = true_time();
    let applied = scene.cluster.statuses_of(0).iter().map(|status| status.applied).max();
    until(async || {
        let all = timelines(archive.durable("")).await?;
        let present = all.iter().find(|timeline| archive.life_of(timeline.name()) == archive.present_life());
        let timeline = present.ok_or("the archive has no point of this cluster")?;
        let last = timeline.point(timeline.numbers().last().copied().unwrap_or(0)).await?;
        let instants = scene.cast.as_ref().map(|cast| cast.instants(archive.present_life()));
        let is_complete = instants.is_none_or(|it| it.is_complete(&last.groups(), healed));
        match is_complete && first_end(&last) >= applied {
            true => Ok(()),
            false => Err(format!("the archive still ends with {}", describe(&last)).into()),
        }
    })
    .await?;
    archive.stop();
    Ok(checked_points(scene, archive).await.pop())
}

/// Checks the archive as a power loss would leave it now. Returns its points in the order in which they were made.
pub(crate) async fn checked_points(scene: &Scene, archive: &Archive) -> Vec<Point> {
    let mut points = Vec::new();
    scene.judge(Invariant::History, check(scene, archive, &mut points).await);
    points
}

async fn check(scene: &Scene, archive: &Archive, points: &mut Vec<Point>) -> Result<(), Broken> {
    let place = archive.durable("");
    let mut all = timelines(place.clone()).await?;
    all.sort_by_key(|timeline| archive.life_of(timeline.name()));
    for timeline in all {
        let life = archive.life_of(timeline.name());
        if points.last().is_some_and(|last| last.life == life) {
            return Err("one cluster has two timelines".into());
        }
        for number in timeline.numbers() {
            let point = timeline.point(*number).await?;
            let point = Point { point, life };
            check_point(scene, archive, &point)
                .map_err(|wrong| format!("{} is wrong: {wrong}", describe(&point.point)))?;
            points.push(point);
        }
        for checked in timeline.check(&empty_folder()?.1).await? {
            if let Some(problem) = checked.problem {
                return Err(format!(
                    "point {} of {} cannot be restored: {problem}",
                    checked.last,
                    timeline.name()
                )
                .into());
            }
        }
    }
    let Some(last) = points.last() else { return Ok(()) };
    check_search(scene, points, last, find(place.clone(), Until::Last).await)?;
    // Several points may have one time, and a search finds the last of them.
    let time = points[scene.plan.seed as usize % points.len()].point.time();
    let wanted = points.iter().rfind(|it| it.point.time() == time).unwrap_or(last);
    check_search(scene, points, wanted, find(place, Until::Time(time)).await)?;
    // Within one timeline, a search has no reason to refuse.
    let found = find(archive.durable(wanted.point.timeline()), Until::Time(time)).await?;
    match found.number() == wanted.point.number() {
        true => Ok(()),
        false => Err(format!("the search for {} finds {}", describe(&wanted.point), describe(&found)).into()),
    }
}

fn has_right_clocks(scene: &Scene) -> bool {
    scene.cast.is_some() && scene.cluster.world().clocks.last_wrong().is_none() && !scene.plan.has_drift()
}

fn check_point(scene: &Scene, archive: &Archive, &Point { ref point, life }: &Point) -> Result<(), Broken> {
    let Some(cast) = &scene.cast else { return Ok(()) };
    let instants = cast.instants(life);
    let is_uneven = cast.lineage(life).is_uneven;
    let made_at = archive.made_with_right_clocks(point.time());
    if !point.lost().is_empty() && !is_uneven {
        return Err(format!("it has lost {:?}", point.lost()).into());
    }
    if let Some(made_at) = made_at.filter(|time| instants.has_true_log_time(*time, DRIFT_MAX))
        && point.time() > made_at + DRIFT_MAX
    {
        return Err(format!("it was made at {}, when all clocks were right", rfc3339(made_at)).into());
    }
    if is_uneven {
        return Ok(());
    }
    // The archiver has a clock of its own. It doubts that only if both log time and a node's clock are far behind it.
    let clocks = &scene.cluster.world().clocks;
    let is_outvoted = clocks.has_any_been_late() && instants.has_late_log_time(DRIFT_MAX);
    let knows_time =
        !is_outvoted && !archive.archivers.iter().any(|archiver| clocks.has_been_late(archiver.simulated));
    instants.check(&point.groups(), knows_time.then(|| point.time() + ROUNDING))
}

fn check_search(
    scene: &Scene,
    points: &[Point],
    wanted: &Point,
    found: Result<RestorePoint, Error>,
) -> Result<(), Broken> {
    let origin = |point: &Point| scene.cast.as_ref().map(|cast| cast.lineage(point.life).origin);
    let has_stranger = points.iter().any(|it| it.life < wanted.life && origin(it) != origin(wanted));
    // After a wrong clock, two timelines may seem to have run side by side.
    let may_overlap = !has_right_clocks(scene) && points.iter().any(|it| it.life != wanted.life);
    let found = match found {
        Err(Error::Refused(_)) if has_stranger || may_overlap => return Ok(()),
        Err(error) => format!("fails: {error}"),
        Ok(_) if has_stranger && has_right_clocks(scene) => {
            "does not mention an earlier, unrelated cluster".to_owned()
        }
        Ok(found)
            if (found.timeline(), found.number()) == (wanted.point.timeline(), wanted.point.number()) =>
        {
            return Ok(());
        }
        Ok(found) => format!("finds {}", describe(&found)),
    };
    Err(format!("the search for {} {found}", describe(&wanted.point)).into())
}
